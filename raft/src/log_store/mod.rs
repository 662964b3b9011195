//! openraft's log storage for one replica, on top of the node's journal.
//!
//! An append returns once its entries are readable, and reports stable storage later from the
//! thread that committed them. Votes, truncations and purges wait for stable storage. The journal
//! preserves the order of all four.

mod copies;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::errors::LeaderChanged;
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::{IOFlushed, LeaderBoundedStreamError, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use openraft_rt::AsyncRuntime as _;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{Index, ReplicaId, Term};
use quipu_storage::journal::{EntryId, Journal, JournalError, ReadDone, ReadError, ReadTicket, ReplicaKey};
use tokio::sync::{oneshot, watch};

use crate::points::replica_point;
use crate::runtime::Runtime;
use crate::term_ends;
use crate::traces::Traces;
use crate::types::{self, Entry, RaftLogId, TypeConfig, Vote, entry};

pub(crate) use copies::Copies;
pub use copies::CopyRead;

/// Size limit of a short read for a follower, in bytes. Reading and sending that much takes about as long as an append.
const SHORT_READ_BYTES: u64 = 64 << 10;

/// Delay before a read is retried if the journal could not locate its entries.
const INDEX_RETRY: Duration = Duration::from_millis(100);

/// One replica's entries and vote. Clones share them.
#[derive(Clone)]
pub struct LogStore {
    key: ReplicaKey,
    journal: Journal,
    /// Largest size of the entries that one read returns, in bytes.
    read_bytes: u64,
    durable: Arc<watch::Sender<Durable>>,
    traces: Option<Traces>,
    /// May delay the reports of fsyncs to openraft.
    gate: Option<Arc<dyn FlushGate>>,
    vote_watcher: Option<Arc<dyn VoteWatcher>>,
    copies: Copies,
    /// Index after the last entry that this clone has read for a follower.
    next_sent: Option<u64>,
    ahead: ReadAhead,
}

/// Entries that one reader has read beyond its last request. They are committed, so they never change.
#[derive(Clone, Default)]
struct ReadAhead {
    /// Index after the last request.
    next: Option<u64>,
    /// Entries from `next` on, at most one read.
    entries: VecDeque<Entry>,
}

/// One of the journal's methods that read entries.
type ReadMethod = fn(&Journal, ReplicaKey, Range<Index>, u64, ReadDone) -> Option<ReadTicket>;

/// Tells openraft that entries are on stable storage.
pub(crate) type FlushReport = Box<dyn FnOnce() + Send>;

/// Chooses the moment of each [`FlushReport`].
pub(crate) trait FlushGate: Send + Sync {
    /// Calls `report`, which covers the entries through `index`, now or later. Reports must keep the order of these
    /// calls.
    fn on_flushed(&self, index: u64, report: FlushReport);
}

/// Is notified at the start and at the end of each save of a vote. Saves do not overlap.
pub(crate) trait VoteWatcher: Send + Sync {
    fn on_saving(&self);
    fn on_saved(&self);
}

/// Number of the replica's appends that have reached stable storage; an error once the journal has
/// stopped.
pub(crate) type Durable = Result<u64, JournalError>;

impl LogStore {
    /// Creates the log storage of replica `key`. One read returns at most `read_bytes` of entries,
    /// but at least one entry.
    pub fn new(key: ReplicaKey, journal: Journal, read_bytes: u64) -> Self {
        let durable = Arc::new(watch::channel(Ok(0)).0);
        Self {
            key,
            journal,
            read_bytes,
            durable,
            traces: None,
            gate: None,
            vote_watcher: None,
            copies: Copies::default(),
            next_sent: None,
            ahead: ReadAhead::default(),
        }
    }

    /// Records spans of traced appends, if `traces` is set.
    pub(crate) fn traced(self, traces: Option<Traces>) -> Self {
        Self { traces, ..self }
    }

    pub(crate) fn gated(self, gate: Arc<dyn FlushGate>) -> Self {
        Self { gate: Some(gate), ..self }
    }

    pub(crate) fn with_vote_watcher(self, watcher: Arc<dyn VoteWatcher>) -> Self {
        Self { vote_watcher: Some(watcher), ..self }
    }

    pub(crate) fn traces(&self) -> Option<&Traces> {
        self.traces.as_ref()
    }

    pub(crate) fn copies(&self) -> Copies {
        self.copies.clone()
    }

    pub(crate) fn key(&self) -> ReplicaKey {
        self.key
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Notifies whenever more entries may be on stable storage.
    pub(crate) fn durable(&self) -> watch::Receiver<Durable> {
        self.durable.subscribe()
    }

    /// Reads entries of `range`, at least one if there is any. Retries while the journal's
    /// index cannot be read: the index is a cache, and its failure must not stop the replica.
    async fn read(&self, method: ReadMethod, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let entries = loop {
            match read_as(method, &self.journal, self.key, range.clone(), max_bytes).await {
                Err(ReadError::Index(error)) if error.is_transient() => {
                    tracing::debug!(key = %self.key, %error, "entries cannot be read yet");
                    Runtime::sleep(INDEX_RETRY).await;
                }
                read => break read.map_err(io::Error::other)?,
            }
        };
        assert!(
            entries.is_sorted_by(|one, next| one.id.index.next() == next.id.index),
            "{}: a read has no gap",
            self.key
        );
        assert!(
            entries.iter().all(|entry| range.contains(&entry.id.index.get())),
            "{}: a read keeps to its range",
            self.key
        );
        entries.into_iter().map(entry::from_stored).collect()
    }

    /// Returns the entries of `range`, from the entries that were read ahead or from a read that continues up to
    /// `committed_end`.
    async fn read_with_following(&mut self, range: Range<u64>, committed_end: u64) -> io::Result<Vec<Entry>> {
        let mut ahead = std::mem::take(&mut self.ahead.entries);
        let mut entries = Vec::new();
        for index in range {
            if ahead.is_empty() {
                ahead = self.read(Journal::read, index..committed_end, self.read_bytes).await?.into();
            }
            let entry = ahead.pop_front().ok_or_else(|| gone(index))?;
            assert_eq!(
                entry.log_id.index, index,
                "{}: the entries that were read ahead follow the last ones",
                self.key
            );
            entries.push(entry);
        }
        self.ahead.entries = ahead;
        Ok(entries)
    }

    /// The replica's current term, if it was elected leader in that term.
    fn term_as_leader(&self) -> Option<Term> {
        let vote = self.journal.replica(self.key)?.vote?;
        (vote.committed && vote.voted_for == Some(self.key.replica)).then_some(vote.term)
    }

    /// Returns the id of the entry at `index`. The entry is read only if the journal's index does not answer.
    async fn entry_id(&self, index: Index) -> io::Result<EntryId> {
        tokio::task::coop::consume_budget().await;
        if let Ok(Some(id)) = self.journal.entry_id(self.key, index) {
            return Ok(id);
        }
        let entries: Vec<Entry> = self.entries(index.get()..index.next().get()).try_collect().await?;
        let entry = entries.first().expect("the stream fails if an entry is gone");
        Ok(types::entry_id(&entry.log_id))
    }

    /// Indexes of `range` that the journal holds.
    fn held(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let state = self.journal.replica(self.key);
        let first = state.as_ref().and_then(|state| state.purged).map_or(0, |purged| purged.index.next().get());
        let end = state.as_ref().and_then(|state| state.last).map_or(0, |last| last.index.next().get());
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let limit = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(limit) => *limit,
            Bound::Unbounded => u64::MAX,
        };
        start.max(first)..limit.min(end)
    }

    /// Streams the entries of `range` in bounded reads. The journal must hold all of them.
    fn entries(&self, range: Range<u64>) -> impl Stream<Item = io::Result<Entry>> + Send + use<> {
        let Range { start, end } = range;
        let this = self.clone();
        let reads = stream::try_unfold(start, move |next| {
            let this = this.clone();
            async move {
                if next >= end {
                    return Ok(None);
                }
                let entries = this.read(Journal::read, next..end, this.read_bytes).await?;
                let last = entries.last().ok_or_else(|| gone(next))?;
                let after = last.log_id.index + 1;
                io::Result::Ok(Some((stream::iter(entries.into_iter().map(Ok)), after)))
            }
        });
        reads.try_flatten()
    }
}

/// Reads entries for the node itself, from the journal's cache or from the disk.
pub async fn read(
    journal: &Journal,
    key: ReplicaKey,
    range: Range<u64>,
    max_bytes: u64,
) -> Result<Vec<quipu_storage::journal::Entry>, ReadError> {
    read_as(Journal::read, journal, key, range, max_bytes).await
}

/// Reads entries for a client. Fails with [`ReadError::Overloaded`] if too many client reads wait
/// for the disk.
pub async fn read_for_client(
    journal: &Journal,
    key: ReplicaKey,
    range: Range<u64>,
    max_bytes: u64,
) -> Result<Vec<quipu_storage::journal::Entry>, ReadError> {
    read_as(Journal::read_for_client, journal, key, range, max_bytes).await
}

/// Calls `read`, and waits for its result.
async fn read_as(
    read: ReadMethod,
    journal: &Journal,
    key: ReplicaKey,
    range: Range<u64>,
    max_bytes: u64,
) -> Result<Vec<quipu_storage::journal::Entry>, ReadError> {
    let (done, result) = oneshot::channel();
    let range = Index::new(range.start)..Index::new(range.end);
    let ticket = read(journal, key, range, max_bytes, Box::new(move |entries| drop(done.send(entries))));
    let _waiting = ticket.map(|ticket| PendingRead { journal, ticket });
    result.await.map_err(|_| ReadError::Disk(Arc::new(dropped())))?
}

/// Cancels a read that waits for the disk if its caller drops it.
struct PendingRead<'a> {
    journal: &'a Journal,
    ticket: ReadTicket,
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.journal.cancel_read(self.ticket);
    }
}

/// Appends entries and waits until they are on stable storage. An append of a few small entries is atomic: a crash
/// leaves all of them or none.
pub async fn append_durably(journal: &Journal, key: ReplicaKey, entries: Vec<Entry>) -> io::Result<()> {
    let entries = entries.into_iter().map(entry::to_stored).collect();
    done(|done| journal.append(key, entries, done)).await
}

/// Saves a vote and waits until it is on stable storage.
pub async fn save_vote(journal: &Journal, key: ReplicaKey, vote: quipu_storage::journal::Vote) -> io::Result<()> {
    done(|done| journal.save_vote(key, vote, done)).await
}

/// Deletes the entries up to and including `through`, and waits until that is on stable storage.
pub async fn purge(journal: &Journal, key: ReplicaKey, through: EntryId) -> io::Result<()> {
    done(|done| journal.purge(key, through, done)).await
}

/// Reads the replica's newest snapshot.
pub(crate) async fn read_snapshot(journal: &Journal, key: ReplicaKey) -> io::Result<Option<(EntryId, Bytes)>> {
    let (done, result) = oneshot::channel();
    journal.read_snapshot(key, Box::new(move |snapshot| drop(done.send(snapshot))));
    result.await.map_err(|_| dropped())?.map_err(io::Error::other)
}

/// Saves a snapshot and waits until it is on stable storage.
pub(crate) async fn save_snapshot(journal: &Journal, key: ReplicaKey, at: EntryId, snapshot: Bytes) -> io::Result<()> {
    done(|done| journal.save_snapshot(key, at, snapshot, done)).await
}

/// Saves `committed` as the group's last committed entry. Waits until that and the entries up to
/// it are on stable storage.
pub(crate) async fn sync_committed(journal: &Journal, key: ReplicaKey, committed: EntryId) -> io::Result<()> {
    done(|done| journal.sync_committed(key, committed, done)).await
}

/// Deletes the replica permanently, and waits until that is on stable storage.
pub async fn retire(journal: &Journal, key: ReplicaKey) -> io::Result<()> {
    done(|done| journal.retire(key, done)).await
}

/// Submits an operation to the journal, and waits until the journal calls its completion callback.
async fn done(submit: impl FnOnce(quipu_storage::journal::Done)) -> io::Result<()> {
    let (done, result) = oneshot::channel();
    submit(Box::new(move |outcome| drop(done.send(outcome))));
    result.await.map_err(|_| dropped())?.map_err(io::Error::other)
}

fn gone(index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("entry {index} is gone"))
}

fn dropped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the journal dropped an operation")
}

pub(crate) fn vote_of(vote: &quipu_storage::journal::Vote) -> Vote {
    // openraft's votes always name a candidate.
    let voted_for = vote.voted_for.map_or(0, ReplicaId::get);
    Vote { leader_id: LeaderId { term: vote.term.get(), voted_for }, committed: vote.committed }
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// Reads all entries of `range`. After a restart, openraft requests the entries that it applies again 64 at a time.
    /// So a request for committed entries that continues the last one reads ahead.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let range = self.held(&range);
        let committed = self.journal.replica(self.key).and_then(|state| state.committed);
        let committed_end = committed.map_or(0, |committed| committed.index.next().get());
        // Single entries are requested by a binary search, which reads no neighbours.
        let continues = self.ahead.next == Some(range.start) && range.start + 1 < range.end;
        self.ahead.next = Some(range.end);
        if continues && range.end <= committed_end {
            return self.read_with_following(range, committed_end).await;
        }
        self.ahead.entries.clear();
        self.entries(range).try_collect().await
    }

    /// Reads entries that a leader sends to its followers.
    ///
    /// The first read for a follower is short, because the copies of many logs to a new node begin at the same moment,
    /// and each is paced only after its read.
    ///
    /// Returns no entries instead of an error in two cases:
    ///
    /// - The entries are corrupt. The leader then sends only heartbeats, until its node has
    ///   transferred the leadership and stops this replica.
    /// - The replica has lost its leadership, and purged the entries while the read waited for the
    ///   disk.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let is_purged = || {
            let purged = self.journal.replica(self.key).and_then(|state| state.purged);
            purged.is_some_and(|purged| start <= purged.index.get())
        };
        let copy = self.copies.read_from(start);
        let is_short = copy == Some(CopyRead::Short) || self.next_sent != Some(start);
        let max_bytes = if is_short { self.read_bytes.min(SHORT_READ_BYTES) } else { self.read_bytes };
        let method: ReadMethod = if copy.is_some() {
            quipu_protocol::point!("copy-read-in-background");
            Journal::read_in_background
        } else {
            Journal::read
        };
        let entries = match self.read(method, start..end, max_bytes).await {
            Err(_) if self.journal.damage(self.key).is_some() || is_purged() => Vec::new(),
            read => read?,
        };
        self.next_sent = entries.last().map(|last| last.log_id.index + 1);
        Ok(entries)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Box::pin(self.entries(self.held(&range)))
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId<u64, u64>,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let this = self.clone();
        let still_leads = move || {
            let vote = this.journal.replica(this.key).and_then(|state| state.vote).as_ref().map(vote_of);
            match vote {
                Some(vote) if vote.committed && vote.leader_id == leader => Ok(()),
                vote => Err(LeaderBoundedStreamError::LeaderChanged(LeaderChanged::new(leader, vote))),
            }
        };
        // The vote is checked before the first read and after each entry. An entry belongs to this leader's log
        // only if the vote did not change while it was read.
        let before = stream::iter(still_leads().err().map(Err));
        let bounded = before.chain(self.entries(self.held(&range)).map(move |entry| {
            let entry = entry.map_err(LeaderBoundedStreamError::from)?;
            still_leads().map(|()| entry)
        }));
        // The stream ends after its first error.
        let mut has_failed = false;
        Box::pin(bounded.take_while(move |item| {
            let go_on = !has_failed;
            has_failed = item.is_err();
            std::future::ready(go_on)
        }))
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<RaftLogId>) -> Result<Vec<RaftLogId>, io::Error> {
        let store = &*self;
        let first = types::entry_id(range.start());
        let last = types::entry_id(range.end());
        let ends = term_ends::find(first, last, |index| store.entry_id(index)).await?;
        Ok(ends.into_iter().map(types::log_id).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.journal.replica(self.key).and_then(|state| state.vote).as_ref().map(vote_of))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.journal.replica(self.key);
        let purged = state.as_ref().and_then(|state| state.purged).map(types::log_id);
        let last = state.as_ref().and_then(|state| state.last).map(types::log_id);
        Ok(LogState { last_log_id: last.max(purged), last_purged_log_id: purged })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = quipu_storage::journal::Vote {
            term: Term::new(vote.leader_id.term),
            voted_for: Some(ReplicaId::new(vote.leader_id.voted_for)),
            committed: vote.committed,
        };
        if let Some(watcher) = &self.vote_watcher {
            watcher.on_saving();
        }
        done(|done| self.journal.save_vote(self.key, vote, done)).await?;
        if let Some(watcher) = &self.vote_watcher {
            watcher.on_saved();
        }
        quipu_protocol::point!("vote-saved");
        if self.term_as_leader() == Some(vote.term) {
            quipu_protocol::point!("leader-elected");
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            replica_point!(
                "commit-advanced",
                self.key,
                Some(types::entry_id(&committed)),
                term = self.term_as_leader().map(Term::get)
            );
            self.journal.save_committed(self.key, types::entry_id(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.journal.replica(self.key).and_then(|state| state.committed).map(types::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        for entry in entries.iter().filter(|entry| matches!(entry.payload, EntryPayload::Membership(_))) {
            replica_point!("membership-appended", self.key, Some(types::entry_id(&entry.log_id)));
        }
        self.copies.on_append(&entries);
        let traced = self.traces.clone().map(|traces| TracedEntries::of(traces, &entries));
        let entries: Vec<_> = entries.into_iter().map(entry::to_stored).collect();
        let durable = Arc::clone(&self.durable);
        let gate = self.gate.clone().zip(entries.last().map(|last| last.id.index.get()));
        let done = Box::new(move |outcome: Result<(), JournalError>| {
            durable.send_modify(|durable| match &outcome {
                Ok(()) => *durable = durable.clone().map(|count| count + 1),
                Err(error) => *durable = Err(error.clone()),
            });
            if let (Some(traced), Ok(())) = (traced, &outcome) {
                traced.fsynced();
            }
            match (gate, outcome) {
                (Some((gate, index)), Ok(())) => gate.on_flushed(index, Box::new(|| callback.io_completed(Ok(())))),
                (_, outcome) => callback.io_completed(outcome.map_err(io::Error::other)),
            }
        });
        // While the plug is held, the journal delays its next commit, so that appends of other tasks can join it.
        let plug = self.journal.plug();
        self.journal.append(self.key, entries, done);
        if plug.is_some() {
            crate::runtime::gather().await;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(types::entry_id);
        done(|done| self.journal.truncate_after(self.key, last, done)).await?;
        quipu_protocol::point!("entries-truncated");
        Ok(())
    }

    async fn purge(&mut self, through: RaftLogId) -> Result<(), io::Error> {
        done(|done| self.journal.purge(self.key, types::entry_id(&through), done)).await
    }
}

/// Traced entries of one append to the journal.
struct TracedEntries {
    traces: Traces,
    start: Duration,
    entries: Vec<(EntryId, TraceContext)>,
}

impl TracedEntries {
    fn of(traces: Traces, entries: &[Entry]) -> Self {
        let traced = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(command) => {
                Some((types::entry_id(&entry.log_id), Traces::proposed_by(&command.body())?))
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        Self { start: traces.now(), entries: entries.iter().filter_map(traced).collect(), traces }
    }

    /// Records that the entries are on stable storage.
    fn fsynced(self) {
        for (entry, proposed_by) in self.entries {
            self.traces.record_step(entry, proposed_by, "journal", self.start);
        }
    }
}

#[cfg(test)]
mod tests;
