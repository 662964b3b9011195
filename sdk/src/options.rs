//! The macro that gives a type of options its builder methods.
//!
//! Such a type is `#[non_exhaustive]`, so that a later version can add a field. Programs start from its default or its
//! constructor, and then chain these methods or assign to the fields.

/// Declares a method for each field, with the field's name. `impl Into<…>` lets a caller omit the `Some`.
macro_rules! setters {
    ($options:ident { $($field:ident: $type:ty),* $(,)? }) => {
        impl $options {
            $(
                #[doc = concat!("Sets [`", stringify!($field), "`](#structfield.", stringify!($field), ").")]
                #[must_use]
                pub fn $field(mut self, $field: $type) -> Self {
                    self.$field = $field.into();
                    self
                }
            )*
        }
    };
}

pub(crate) use setters;
