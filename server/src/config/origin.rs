//! Values of a configuration, and their sources.

use std::path::PathBuf;

/// Source of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Origin {
    /// Default value.
    #[display("default")]
    Default,
    /// A default that follows from the node's memory, or from the size of its volume.
    #[display("fitted")]
    Fitted,
    /// A configuration file.
    #[display("{}", _0.display())]
    File(PathBuf),
    /// Environment variable with this name.
    Environment(String),
    /// A flag, or the program itself.
    #[default]
    #[display("flag")]
    Flag,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `section.name`, as in the file.
    pub key: String,
    /// Value as users write it. `None` if it is not set and has no default.
    pub value: Option<String>,
    /// Source of the value.
    pub origin: Origin,
}
