//! Values of a configuration, and their sources.

use std::fmt;
use std::path::PathBuf;

/// Source of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Default value.
    Default,
    /// A configuration file.
    File(PathBuf),
    /// Environment variable with this name.
    Environment(String),
    /// A flag, or the program itself.
    #[default]
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Environment(variable) => f.write_str(variable),
            Self::Flag => f.write_str("flag"),
        }
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `section.name`, as in the file.
    pub key: &'static str,
    /// Value as users write it. `None` if it is not set and has no default.
    pub value: Option<String>,
    /// Source of the value.
    pub origin: Origin,
}
