//! The limits to which a node [fits](super::fit) its defaults.

/// The limits of the machine or the container in which a node runs. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Number of cores that the process can keep busy.
    pub cores: Option<u64>,
    /// Memory beyond which the process is killed, in bytes.
    pub memory_bytes: Option<u64>,
    /// Size of the file system with the data directory, in bytes.
    pub volume_bytes: Option<u64>,
}
