//! The object store, as the archives use it.
//!
//! | module | task |
//! |---|---|
//! | `identity` | proves that this node and its peers use the cluster's store |
//! | `witnesses` | names the peers that have to confirm that |
//! | `objects` | looks for the objects that an archive names |
//! | `findings` | remembers lost objects, and problems of the store |
//! | `sweep` | names new objects, and deletes unused ones |

mod findings;
mod identity;
mod objects;
mod sweep;
mod witnesses;

pub(crate) use findings::{Obstacle, StoreFindings};
pub(crate) use identity::check_identity;
pub(crate) use objects::{LostObject, StoredObject, find_missing, find_unreadable, objects_from, ranges_of};
pub(crate) use witnesses::Witnesses;
