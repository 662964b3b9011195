//! Recent entries in memory, bounded over all replicas together.
//!
//! ```text
//!   one replica:   on disk only │ in memory, durable │ in memory, not durable
//!                               └ base + 1           └ never evicted
//! ```
//!
//! Entries that are not durable yet can be read only from memory, so they stay even
//! beyond the budget; callers limit them by
//! [`Journal::staged_bytes`](crate::journal::Journal::staged_bytes). Beyond the budget
//! the oldest durable appends are evicted first, of any replica.

use std::collections::VecDeque;
use std::ops::Range;

use quipu_protocol::Index;

use crate::journal::entry::{Entry, EntryId, ReplicaKey};

/// Memory overhead of an entry, in bytes.
const ENTRY_COST: u64 = size_of::<Recent>() as u64;

/// Memory overhead of an append, in bytes.
const APPEND_COST: u64 = size_of::<(ReplicaKey, Ticket)>() as u64;

/// Number of newest entries that are searched one by one for the last durable entry. A replica rarely has more
/// entries that are not durable.
const USUALLY_STAGED: usize = 8;

/// Position of an operation in the order of staging.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::journal) struct Ticket(u64);

impl Ticket {
    /// The next ticket; never the same twice.
    pub(in crate::journal) fn next(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

#[derive(Clone, Debug)]
struct Recent {
    entry: Entry,
    ticket: Ticket,
}

/// The end of one replica's entries.
#[derive(Clone, Debug, Default)]
pub(in crate::journal) struct Tail {
    /// The last entry before those in memory.
    base: Option<EntryId>,
    recent: VecDeque<Recent>,
}

impl Tail {
    /// A tail with nothing in memory after `base`.
    pub(in crate::journal) fn after(base: Option<EntryId>) -> Self {
        Self { base, recent: VecDeque::new() }
    }

    /// The last entry.
    pub(in crate::journal) fn last(&self) -> Option<EntryId> {
        self.recent.back().map(|recent| recent.entry.id).or(self.base)
    }

    /// The last entry whose ticket, and those of all before it, is `synced` or
    /// older.
    pub(in crate::journal) fn durable(&self, synced: Ticket) -> Option<EntryId> {
        let is_durable = |recent: &Recent| recent.ticket <= synced;
        // A binary search would miss the processor's cache at each step.
        if let Some(recent) = self.recent.iter().rev().take(USUALLY_STAGED).find(|recent| is_durable(recent)) {
            return Some(recent.entry.id);
        }
        let durable = self.recent.partition_point(is_durable);
        match durable.checked_sub(1) {
            Some(last) => Some(self.recent[last].entry.id),
            None => self.base,
        }
    }

    /// The first index in memory, if there is any.
    pub(in crate::journal) fn start(&self) -> Option<Index> {
        self.recent.front().map(|recent| recent.entry.id.index)
    }

    /// The id of the entry at `index`, if it is in memory or the one before.
    pub(in crate::journal) fn entry_id(&self, index: Index) -> Option<EntryId> {
        let in_memory = self.position(index).map(|at| self.recent[at].entry.id);
        in_memory.or_else(|| self.base.filter(|base| base.index == index))
    }

    /// Appends the entries of `range` to `entries`, as many as fit into `max_bytes`, but at least one if `entries`
    /// is empty. Appends nothing unless `range` starts in memory.
    pub(in crate::journal) fn read(&self, range: &Range<Index>, max_bytes: u64, entries: &mut Vec<Entry>) {
        let Some(start) = self.position(range.start) else { return };
        let mut bytes = 0;
        for recent in self.recent.range(start..).take_while(|recent| recent.entry.id.index < range.end) {
            bytes += recent.entry.payload.len() as u64;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(recent.entry.clone());
        }
    }

    fn position(&self, index: Index) -> Option<usize> {
        let offset = index.get().checked_sub(self.start()?.get())?;
        usize::try_from(offset).ok().filter(|offset| *offset < self.recent.len())
    }
}

/// The budget that all tails share, and the order of eviction.
#[derive(Debug)]
pub(in crate::journal) struct TailCache {
    budget: u64,
    used: u64,
    appends: VecDeque<(ReplicaKey, Ticket)>,
}

impl TailCache {
    pub(in crate::journal) fn new(budget: u64) -> Self {
        Self { budget, used: 0, appends: VecDeque::new() }
    }

    /// Memory in use, in bytes.
    pub(in crate::journal) fn used(&self) -> u64 {
        self.used
    }

    /// Appends entries that were staged with `ticket`.
    pub(in crate::journal) fn append(&mut self, key: ReplicaKey, tail: &mut Tail, entries: &[Entry], ticket: Ticket) {
        assert!(self.appends.back().is_none_or(|(_, last)| *last < ticket), "{key}: tickets ascend");
        self.used += APPEND_COST;
        self.appends.push_back((key, ticket));
        for entry in entries {
            self.used += cost(entry);
            tail.recent.push_back(Recent { entry: entry.clone(), ticket });
        }
    }

    /// Adds durable `entries` that were read from the disk, and that follow the entry `before`. Does nothing unless
    /// they are the last ones of `tail`, none of them is in memory, and they fit into the budget.
    pub(in crate::journal) fn restore(
        &mut self,
        key: ReplicaKey,
        tail: &mut Tail,
        before: EntryId,
        entries: Vec<Entry>,
    ) {
        let are_last = entries.last().is_some_and(|last| tail.base == Some(last.id));
        let cost = cost_of(&entries);
        if !are_last || !tail.recent.is_empty() || self.used + cost > self.budget {
            return;
        }
        // This ticket is older than that of any append, so the entries count as durable and are evicted first.
        let ticket = Ticket::default();
        self.used += cost;
        self.appends.push_front((key, ticket));
        tail.base = Some(before);
        tail.recent.extend(entries.into_iter().map(|entry| Recent { entry, ticket }));
    }

    /// Drops the entries from `from` on; `last` is then the last one.
    pub(in crate::journal) fn truncate(&mut self, tail: &mut Tail, from: Index, last: Option<EntryId>) {
        while tail.recent.back().is_some_and(|recent| recent.entry.id.index >= from) {
            self.release(tail.recent.pop_back());
        }
        if tail.recent.is_empty() {
            tail.base = last;
        }
    }

    /// Drops the entries through `through`.
    pub(in crate::journal) fn purge(&mut self, tail: &mut Tail, through: EntryId) {
        while tail.recent.front().is_some_and(|recent| recent.entry.id.index <= through.index) {
            self.release(tail.recent.pop_front());
        }
        if tail.base.is_none_or(|base| base.index < through.index) {
            tail.base = Some(through);
        }
    }

    /// Drops everything of a tail.
    pub(in crate::journal) fn clear(&mut self, tail: &mut Tail) {
        while !tail.recent.is_empty() {
            self.release(tail.recent.pop_front());
        }
    }

    fn release(&mut self, recent: Option<Recent>) {
        self.used -= recent.map_or(0, |recent| cost(&recent.entry));
    }

    /// Takes the next append to evict: the oldest one, if it is durable and more than the
    /// budget is used.
    pub(in crate::journal) fn next_to_evict(&mut self, synced: Ticket) -> Option<(ReplicaKey, Ticket)> {
        if self.used <= self.budget || self.appends.front()?.1 > synced {
            return None;
        }
        self.used -= APPEND_COST;
        self.appends.pop_front()
    }

    /// Drops the remaining entries of an append that [`next_to_evict`](Self::next_to_evict) returned.
    pub(in crate::journal) fn evict(&mut self, tail: &mut Tail, append: Ticket) {
        while tail.recent.front().is_some_and(|recent| recent.ticket == append) {
            let oldest = tail.recent.pop_front();
            tail.base = oldest.as_ref().map(|recent| recent.entry.id);
            self.release(oldest);
        }
        if tail.recent.is_empty() {
            // The log may stay idle, and this memory is outside the budget.
            tail.recent.shrink_to_fit();
        }
    }
}

/// Memory that an append of these entries uses, in bytes.
pub(in crate::journal) fn cost_of(entries: &[Entry]) -> u64 {
    APPEND_COST + entries.iter().map(cost).sum::<u64>()
}

fn cost(entry: &Entry) -> u64 {
    ENTRY_COST + entry.payload.len() as u64
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_protocol::{LogId, ReplicaId, Term};

    use super::*;

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };

    fn entries(range: Range<u64>) -> Vec<Entry> {
        let entry = |index| Entry {
            id: EntryId { term: Term::new(1), index: Index::new(index) },
            payload: Bytes::from(vec![7; 1000]),
        };
        range.map(entry).collect()
    }

    fn shrink(cache: &mut TailCache, tail: &mut Tail, synced: Ticket) {
        while let Some((_, append)) = cache.next_to_evict(synced) {
            cache.evict(tail, append);
        }
    }

    #[test]
    fn entries_that_are_not_durable_stay_cached_beyond_the_budget() {
        let (mut cache, mut tail, mut tickets) = (TailCache::new(0), Tail::default(), Ticket::default());
        let first = tickets.next();
        cache.append(KEY, &mut tail, &entries(1..3), first);
        cache.append(KEY, &mut tail, &entries(3..5), tickets.next());
        shrink(&mut cache, &mut tail, Ticket::default());
        assert_eq!(tail.start(), Some(Index::new(1)));
        shrink(&mut cache, &mut tail, first);
        assert_eq!(tail.start(), Some(Index::new(3)));
        assert_eq!(tail.durable(first).unwrap().index, Index::new(2));
    }

    #[test]
    fn purged_appends_do_not_accumulate_in_the_cache() {
        let (mut cache, mut tail, mut tickets) = (TailCache::new(10_000), Tail::default(), Ticket::default());
        for index in 1..10_000 {
            let (added, ticket) = (entries(index..index + 1), tickets.next());
            cache.append(KEY, &mut tail, &added, ticket);
            cache.purge(&mut tail, added[0].id);
            shrink(&mut cache, &mut tail, ticket);
            assert!(cache.used <= 10_000, "{} bytes are in use", cache.used);
        }
        assert!(cache.appends.len() < 1000, "{} appends are remembered", cache.appends.len());
    }
}
