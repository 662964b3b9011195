//! Models the content of a journal with plain maps.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quipu_protocol::Index;
use quipu_storage::journal::{Entry, EntryId, Journal, ReadError, ReplicaKey, Vote};

/// A change of one replica, which a crash keeps or loses as a whole.
#[derive(Clone)]
pub(super) enum Change {
    Entry(Entry),
    Vote(Vote),
    Truncate(Index),
    Purge(EntryId),
    Snapshot(EntryId, Bytes),
    Committed(EntryId),
    Retire,
}

#[derive(Clone, Default)]
pub(super) struct Replica {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<EntryId>,
    pub(super) committed: Option<EntryId>,
    pub(super) snapshot: Option<(EntryId, Bytes)>,
    pub(super) entries: Vec<Entry>,
}

pub(super) type Model = BTreeMap<ReplicaKey, Replica>;

impl Change {
    pub(super) fn apply(self, model: &mut Model, key: ReplicaKey) {
        let replica = model.entry(key).or_default();
        match self {
            Self::Entry(entry) => replica.entries.push(entry),
            Self::Vote(vote) => replica.vote = Some(vote),
            Self::Truncate(from) => replica.entries.retain(|entry| entry.id.index < from),
            Self::Purge(through) => {
                replica.entries.retain(|entry| entry.id.index > through.index);
                replica.purged = Some(through);
            }
            Self::Snapshot(at, bytes) => replica.snapshot = Some((at, bytes)),
            Self::Committed(id) => replica.committed = replica.committed.max(Some(id)),
            Self::Retire => drop(model.remove(&key)),
        }
    }
}

impl Replica {
    /// Reads all of it, from a disk that completes each operation at once.
    pub(super) fn read(journal: &Journal, key: ReplicaKey) -> Result<Self, ReadError> {
        let state = journal.replica(key).unwrap_or_default();
        let snapshot = at_once(|done| journal.read_snapshot(key, done))?;
        let mut replica =
            Self { vote: state.vote, purged: state.purged, committed: state.committed, snapshot, entries: Vec::new() };
        while replica.last() != state.last {
            let index = replica.end();
            match at_once(|done| _ = journal.read(key, index..after(state.last), u64::MAX, done))? {
                entries if entries.is_empty() => return Err(ReadError::Missing { key, index }),
                entries => replica.entries.extend(entries),
            }
        }
        Ok(replica)
    }

    pub(super) fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|entry| entry.id).or(self.purged)
    }

    pub(super) fn end(&self) -> Index {
        after(self.last())
    }

    pub(super) fn between(&self, start: Index, end: Index) -> &[Entry] {
        let [start, end] = [start, end].map(|index| self.entries.partition_point(|entry| entry.id.index < index));
        &self.entries[start..end]
    }

    pub(super) fn has(&self, id: EntryId) -> bool {
        self.entries.binary_search_by_key(&id, |entry| entry.id).is_ok()
    }

    /// True if `found` is the same. Hints may have moved its commit up to any of its entries.
    pub(super) fn explains(&self, found: &Self) -> bool {
        (self.vote, self.purged, &self.snapshot) == (found.vote, found.purged, &found.snapshot)
            && self.committed <= found.committed
            && found.committed.is_none_or(|id| id.index < after(self.purged) || self.has(id))
            && self.entries == found.entries
    }
}

/// Describes each replica that is not as expected. An empty one is as good as none.
pub(super) fn differences(expected: &Model, found: &Model) -> Vec<String> {
    let none = Replica::default();
    let keys = expected.keys().chain(found.keys().filter(|key| !expected.contains_key(key)));
    keys.filter_map(|key| {
        let [expected, found] = [expected, found].map(|model| model.get(key).unwrap_or(&none));
        (!expected.explains(found)).then(|| format!("{key} is {found:?}, and not {expected:?}"))
    })
    .collect()
}

pub(super) fn after(id: Option<EntryId>) -> Index {
    id.map_or(Index::new(0), |id| id.index.next())
}

/// The result of a call, while the disk completes each operation at once.
pub(super) fn at_once<T: Send + 'static>(call: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> T {
    let (done, result) = std::sync::mpsc::channel();
    call(Box::new(move |answer| drop(done.send(answer))));
    result.try_recv().expect("a journal whose disk is idle has answered")
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry(entry) => write!(f, "append {}, {} bytes", entry.id, entry.payload.len()),
            Self::Vote(vote) => write!(f, "vote in term {}", vote.term),
            Self::Truncate(from) => write!(f, "truncate from {from}"),
            Self::Purge(id) => write!(f, "purge through {id}"),
            Self::Snapshot(id, _) => write!(f, "snapshot at {id}"),
            Self::Committed(id) => write!(f, "commit {id}"),
            Self::Retire => f.write_str("retire"),
        }
    }
}

/// Without payloads.
impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [purged, snapshot, committed, last] =
            [self.purged, self.snapshot.as_ref().map(|snapshot| snapshot.0), self.committed, self.last()]
                .map(|id| id.map_or("none".to_owned(), |id| id.to_string()));
        write!(f, "(purged {purged}, snapshot {snapshot}, committed {committed}, last {last}, {:?})", self.vote)
    }
}
