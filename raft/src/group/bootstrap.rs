//! Writes the first entry of a new group, in the journal of each founder. The founders are the group's first
//! voters.
//!
//! ```text
//!   journal of each founder     index 0, term 0: the founders vote
//!   bootstrap ──▶ durable ──▶ Group::start ──▶ the first founder campaigns at once,
//!                                              the others if there is no leader
//! ```
//!
//! openraft's own `initialize` refuses a replica that has voted. A founder may receive a vote
//! request before anything else. If the candidate were lost then, no replica could initialize
//! the group any more. Therefore the entry is in the journal before openraft starts.
//!
//! # Invariants
//! - Every founder writes the same entry with the same id. Their logs agree from the first
//!   entry on, whichever founder leads first.
//! - Only a founder writes it, on the disk to which its replica id is bound. A replica that
//!   replaces a lost founder has another id and receives the entry from its leader. The id of a
//!   lost founder is never used on another disk.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use quipu_protocol::{Index, NodeId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};

use super::StartError;
use crate::log_store;
use crate::types::entry::Membership;
use crate::types::{self, Entry, Member};

/// Makes the first entry of a group durable in the journal of its founder `key`, unless the
/// journal has entries of it already. Call it before the replica starts. It is safe to repeat,
/// also after a crash. The caller makes sure that `key` is one of `founders` and bound to this
/// disk.
///
/// # Errors
/// [`StartError::Bootstrap`] if the journal cannot write the entry.
///
/// # Panics
/// If `key` is not one of `founders`.
pub async fn bootstrap(
    journal: &Journal,
    key: ReplicaKey,
    founders: &BTreeMap<ReplicaId, NodeId>,
) -> Result<(), StartError> {
    assert!(founders.contains_key(&key.replica), "replica {} is not among the founders {founders:?}", key.replica);
    let holds_entries = journal.replica(key).is_some_and(|state| state.last.is_some() || state.purged.is_some());
    // Nothing is written to a damaged journal. The start reports the damage.
    if holds_entries || journal.damage(key).is_some() {
        return Ok(());
    }
    log_store::append_durably(journal, key, vec![first_entry(founders)]).await.map_err(StartError::Bootstrap)
}

/// The entry that openraft would write for these members.
fn first_entry(founders: &BTreeMap<ReplicaId, NodeId>) -> Entry {
    let members: BTreeMap<u64, Member> =
        founders.iter().map(|(replica, node)| (replica.get(), Member { node: *node })).collect();
    let log_id = types::log_id(EntryId { term: Term::new(0), index: Index::new(0) });
    Entry { log_id, payload: EntryPayload::Membership(Membership::from(members)) }
}

/// Appends the entry `first`, which makes `key` on `node` the only member of its group. `command`
/// follows, if there is one.
pub async fn restart_alone(
    journal: &Journal,
    key: ReplicaKey,
    node: NodeId,
    first: EntryId,
    command: Option<types::Command>,
) -> std::io::Result<()> {
    let membership = Entry { log_id: types::log_id(first), ..first_entry(&BTreeMap::from([(key.replica, node)])) };
    let command = command.map(|command| types::command_entry(EntryId { index: first.index.next(), ..first }, command));
    log_store::append_durably(journal, key, [membership].into_iter().chain(command).collect()).await
}
