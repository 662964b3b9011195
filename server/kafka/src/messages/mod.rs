//! The fields of all messages, in wire order, and the macro that derives their structs and codecs.
//!
//! ```text
//! acks: i16;                          in every version
//! leader_epoch: i32 = -1, in 7..;     from version 7; the default is -1
//! rack: Option<String>;               nullable in every version
//! name: Option<String>, null 12..;    nullable from version 12; earlier versions write None as empty
//! ```
//!
//! Names, types and versions follow the message schemas of Apache Kafka 4.2.

macro_rules! messages {
    ($($(#[$doc:meta])* mod $module:ident { $($name:ident $fields:tt)* })*) => {$(
        $(#[$doc])*
        #[expect(missing_docs, reason = "Kafka's protocol guide documents the fields under the same names")]
        pub mod $module {
            use super::super::vocabulary::*;

            $(structure! { $name $fields })*
        }
    )*};
}

/// Defines one struct with its `Default` and its codec. A field is read and written only in the versions after
/// `in`. Outside of the versions after `null`, an `Option` is encoded like its content.
macro_rules! structure {
    ($name:ident { $($field:ident: $type:ty $(= $default:expr)? $(, in $versions:expr)? $(, null $null:expr)?;)* }) => {
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: first!($($default,)? Default::default()),)* }
            }
        }

        impl Wire for $name {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                let mut value = Self::default();
                $($(if ($versions).contains(&reader.version))? {
                    value.$field = $(if !($null).contains(&reader.version) { Some(Wire::read(reader)?) } else)? {
                        Wire::read(reader)?
                    };
                })*
                reader.tagged_fields()?;
                Ok(value)
            }

            fn write(&self, writer: &mut Writer) {
                $($(if ($versions).contains(&writer.version))? {
                    $(if !($null).contains(&writer.version) { write_or_empty(self.$field.as_ref(), writer) } else)? {
                        self.$field.write(writer);
                    }
                })*
                writer.tagged_fields();
            }
        }
    };
}

/// Expands to its first argument. With an optional first argument, that selects a field's default.
macro_rules! first {
    ($first:expr $(, $fallback:expr)?) => {
        $first
    };
}

/// Names in scope in the module of each API.
mod vocabulary {
    pub(super) use bytes::Bytes;

    pub(super) use crate::reader::Reader;
    pub(super) use crate::wire::{Wire, write_or_empty};
    pub(super) use crate::writer::Writer;
    pub(super) use crate::{DecodeError, ErrorCode, Records, Uuid};
}

pub(crate) mod acls;
pub(crate) mod cluster;
pub(crate) mod credentials;
pub(crate) mod groups;
pub(crate) mod members;
pub(crate) mod offsets;
pub(crate) mod placement;
pub(crate) mod quorum;
pub(crate) mod quotas;
pub(crate) mod records;
pub(crate) mod shares;
pub(crate) mod topics;
pub(crate) mod transactions;
