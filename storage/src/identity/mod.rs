//! The IDENTITY file: which cluster, node and disk a data directory belongs
//! to, and how often it was started.
//!
//! ```text
//!   0         8          12        16            24
//!   │ QUIPUID\0 │ level    │ length  │ checksum    │ quipu.stored.v1.Identity, then zeros to a block
//!               └ u32 ─────┴ u32 ────┘ u64, XXH3 of level, length and message
//! ```
//!
//! Integers are little-endian. This head stays the same in every release, so
//! that a build can tell the directory of another one from a damaged one.
//!
//! The level guards all files of the directory: a node raises it before it writes anything in a newer format.
//!
//! The file is created first in a data directory, and replaced atomically. A directory
//! with data but without an identity is therefore damaged, not new. A node that returns
//! under its old id without its data could contradict its own votes, so a lost disk
//! returns as a new incarnation.

use std::hash::Hasher;
use std::io::{self, ErrorKind};

use bytes::Buf;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::environment::Random;
use quipu_protocol::lossless;
use quipu_protocol::{ClusterId, ClusterLevel, NodeId, SupportedLevels, UnsupportedLevel};
use twox_hash::XxHash3_64;

use crate::disk::{ALIGNMENT, Disk, read_whole_file, write_whole_file};

/// The file's path in the data directory.
pub const IDENTITY_FILE: &str = "IDENTITY";

/// Name of the file that marks a directory which was emptied after its node's removal. Its content does not count.
pub const EMPTIED_FILE: &str = "EMPTIED_AFTER_REMOVAL";

/// Maximum size of an identity, in bytes: enough for some thousand peers.
pub const MAX_IDENTITY_BYTES: usize = 1024 * 1024;

/// Directories that are created only after the identity.
const DATA_DIRECTORIES: [&str; 2] = ["journal", "metadata"];

const MAGIC: [u8; 8] = *b"QUIPUID\0";
const HEAD_BYTES: usize = 24;

/// Error that makes a data directory unusable.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory has a level that this build does not support.
    #[error("the data directory has {0}. Nothing in it was changed")]
    Level(#[from] UnsupportedLevel),
    /// The identity has more fields than its level allows. Writing it again would drop them.
    #[error(
        "the data directory's identity has a field that this build does not know: it needs the later release of Quipu \
         that has written it. Nothing in the directory was changed"
    )]
    UnknownField,
    /// The file is damaged or missing.
    #[error("the data directory's identity is damaged: {reason}")]
    Damaged {
        /// Description of the damage.
        reason: &'static str,
    },
    /// The directory belongs to another node.
    #[error("the data directory belongs to node {found}, not to node {expected}")]
    OtherNode {
        /// Node that owns the directory.
        found: NodeId,
        /// Node that tried to open it.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error("the data directory belongs to cluster {found}, not to cluster {expected}")]
    OtherCluster {
        /// Cluster of the directory.
        found: ClusterId,
        /// Expected cluster.
        expected: ClusterId,
    },
    /// The identity is larger than [`MAX_IDENTITY_BYTES`].
    #[error("the identity has {bytes} bytes: the limit is {MAX_IDENTITY_BYTES}")]
    TooLarge {
        /// Size of the identity, in bytes.
        bytes: usize,
    },
    /// The disk failed.
    #[error("cannot {operation} the data directory's identity")]
    Io {
        /// Failed operation: look for, read or write.
        operation: &'static str,
        /// The disk's error.
        source: io::Error,
    },
}

/// A data directory that was opened.
#[derive(Clone, Debug, PartialEq)]
pub struct Opened {
    /// The directory's identity, in which this start is already counted. It is durable.
    pub identity: stored::Identity,
    /// True if the directory was empty and has just received its identity.
    pub is_new: bool,
}

/// Opens the data directory of `node`. An empty one gets an identity with a new
/// incarnation; in an existing one the boot count is incremented. Both are durable on
/// return. Call it before any other file is created in the directory.
///
/// `cluster` is the expected cluster of the node, if known. A directory that has not
/// joined a cluster yet matches any. An empty directory gets the lowest of the `supported` levels.
///
/// # Errors
/// See [`IdentityError`]. The directory is unchanged then.
pub fn open(
    disk: &dyn Disk,
    random: &dyn Random,
    node: NodeId,
    cluster: Option<ClusterId>,
    supported: SupportedLevels,
) -> Result<Opened, IdentityError> {
    let (identity, is_new) = match read(disk, supported)? {
        Some(identity) => (count_start(identity, node, cluster)?, false),
        None => {
            check_empty(disk)?;
            (new_identity(random, node, supported.min), true)
        }
    };
    write(disk, &identity)?;
    Ok(Opened { identity, is_new })
}

/// Reads the identity for a build with the `supported` levels; `None` if there is none.
///
/// # Errors
/// See [`IdentityError`].
pub fn read(disk: &dyn Disk, supported: SupportedLevels) -> Result<Option<stored::Identity>, IdentityError> {
    let content = match read_whole_file(disk, IDENTITY_FILE) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => return Err(damaged("it is too long")),
        read => read.map_err(|source| IdentityError::Io { operation: "read", source })?,
    };
    content.map(|content| decode(&content, supported)).transpose()
}

/// Replaces the identity, atomically; durable on return.
///
/// # Errors
/// [`IdentityError::TooLarge`], and errors of the disk.
pub fn write(disk: &dyn Disk, identity: &stored::Identity) -> Result<(), IdentityError> {
    let content = encode(identity)?;
    write_whole_file(disk, IDENTITY_FILE, &content)
        .map_err(|source| IdentityError::Io { operation: "write", source })?;
    quipu_protocol::point!("identity-written");
    Ok(())
}

/// Encodes the file's content.
///
/// # Errors
/// [`IdentityError::TooLarge`].
pub fn encode(identity: &stored::Identity) -> Result<Vec<u8>, IdentityError> {
    let message = identity.encode_to_vec();
    let bytes = message.len();
    let length = u32::try_from(bytes).ok().filter(|_| bytes <= MAX_IDENTITY_BYTES);
    let Some(length) = length else { return Err(IdentityError::TooLarge { bytes }) };
    let mut content = Vec::with_capacity(HEAD_BYTES + bytes);
    content.extend(MAGIC);
    content.extend(identity.level.to_le_bytes());
    content.extend(length.to_le_bytes());
    content.extend(checksum(identity.level, length, &message).to_le_bytes());
    content.extend(message);
    content.resize(content.len().next_multiple_of(ALIGNMENT), 0);
    Ok(content)
}

/// Decodes the identity from a file's content.
///
/// # Errors
/// If the content is damaged, or a build with the `supported` levels must not use it.
pub fn decode(content: &[u8], supported: SupportedLevels) -> Result<stored::Identity, IdentityError> {
    if content.len() < HEAD_BYTES {
        return Err(damaged("it is too short"));
    }
    let (mut head, rest) = content.split_at(HEAD_BYTES);
    let mut magic = [0; MAGIC.len()];
    head.copy_to_slice(&mut magic);
    let level = head.get_u32_le();
    let length = head.get_u32_le();
    let sum = head.get_u64_le();
    if magic != MAGIC {
        return Err(damaged("its magic number is wrong"));
    }
    let parts = usize::try_from(length).ok().and_then(|length| rest.split_at_checked(length));
    let (message, padding) = parts.ok_or(damaged("it is cut short"))?;
    if checksum(level, length, message) != sum {
        return Err(damaged("its checksum does not match"));
    }
    // The level is reliable only now that the checksum was verified. Of a higher level, only the release is read.
    let decoded = stored::Identity::decode(message);
    let release = decoded.as_ref().map_or("", |identity| &identity.release);
    supported.check(ClusterLevel::new(level), release)?;
    if !content.len().is_multiple_of(ALIGNMENT) || padding.len() >= ALIGNMENT || padding.iter().any(|byte| *byte != 0) {
        return Err(damaged("its padding is wrong"));
    }
    let identity = decoded.map_err(|_| damaged("it cannot be decoded"))?;
    if identity.level != level {
        return Err(damaged("it has two levels"));
    }
    lossless::check(&identity, message.len()).map_err(|_| IdentityError::UnknownField)?;
    Ok(identity)
}

/// Raises the level in `identity` to `level`, unless it is higher already.
pub fn raise_level(identity: &mut stored::Identity, level: ClusterLevel) {
    if level.get() > identity.level {
        identity.level = level.get();
        level.first_release().clone_into(&mut identity.release);
    }
}

fn new_identity(random: &dyn Random, node: NodeId, level: ClusterLevel) -> stored::Identity {
    stored::Identity {
        level: level.get(),
        release: level.first_release().to_owned(),
        node: node.get(),
        // 0 means "unknown" in messages.
        incarnation: random.next().max(1),
        boot_count: 1,
        ..stored::Identity::default()
    }
}

/// Checks that `identity` belongs to `node` and `cluster`, and increments its boot count.
fn count_start(
    mut identity: stored::Identity,
    node: NodeId,
    cluster: Option<ClusterId>,
) -> Result<stored::Identity, IdentityError> {
    if identity.node != node.get() {
        return Err(IdentityError::OtherNode { found: NodeId::new(identity.node), expected: node });
    }
    let joined = Some(ClusterId::new(identity.cluster_id)).filter(|cluster| cluster.get() != 0);
    if let (Some(found), Some(expected)) = (joined, cluster)
        && found != expected
    {
        return Err(IdentityError::OtherCluster { found, expected });
    }
    identity.boot_count = identity.boot_count.checked_add(1).ok_or(damaged("its boot count cannot be incremented"))?;
    Ok(identity)
}

/// Fails if a directory without an identity has data.
fn check_empty(disk: &dyn Disk) -> Result<(), IdentityError> {
    for directory in DATA_DIRECTORIES {
        match disk.list(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Ok(names) if names.is_empty() => {}
            Ok(_) => return Err(damaged("the directory has data, but no identity")),
            Err(source) => return Err(IdentityError::Io { operation: "look for", source }),
        }
    }
    Ok(())
}

/// Checksum of everything after the magic: level, length and message.
fn checksum(level: u32, length: u32, message: &[u8]) -> u64 {
    let mut hasher = XxHash3_64::new();
    hasher.write(&level.to_le_bytes());
    hasher.write(&length.to_le_bytes());
    hasher.write(message);
    hasher.finish()
}

fn damaged(reason: &'static str) -> IdentityError {
    IdentityError::Damaged { reason }
}

#[cfg(test)]
mod tests;
