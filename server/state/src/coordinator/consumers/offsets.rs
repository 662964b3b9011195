//! The offsets of a consumer group.
//!
//! An offset that is sent in a transaction is *pending* until the transaction's marker commits or drops it. Each commit
//! gets a number on its arrival, and an offset never replaces one with a higher number.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::consumer_group_command::Commit;
use quipu_formats::stored::{CommittedOffset, ConsumerId};
use quipu_protocol::v1::ConsumerGroupState::CompletingRebalance;
use quipu_protocol::{LogId, point};

use super::group::{ConsumerGroup, Fits, is_classic};
use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Refused};
use crate::participant::Decision;

impl ConsumerGroup {
    /// Stores offsets, and returns their number.
    ///
    /// A client that is no member may commit only while there are no members, or in a transaction. A transaction needs
    /// no membership, because the epoch of its producer fences outdated clients.
    pub(super) fn commit(
        &mut self,
        sender: Option<&ConsumerId>,
        commit: Commit,
        fits: Fits<'_>,
    ) -> Result<usize, Refused> {
        let producer = commit.transaction.map(|key| key.producer_id());
        if let Some(sender) = sender {
            if let Err(refused) = self.check_committer(sender, producer) {
                point!("consumer-commit-fenced");
                return Err(refused);
            }
        } else if !self.members.is_empty() && producer.is_none() {
            return Err(ConsumerRefusal::NotEmpty.into());
        }
        let offsets: BTreeMap<_, _> =
            commit.offsets.into_iter().map(|offset| (LogId::new(offset.log), offset)).collect();
        fits(self.usage_with(&offsets, producer))?;

        self.retention_ms = commit.retention_ms;
        self.last_arrival = self.last_arrival.saturating_add(1);
        let count = offsets.len();
        for (log, mut offset) in offsets {
            offset.arrival = self.last_arrival;
            // Consumers repeat their commits while they are idle. A repeat keeps the time of the first one.
            if let Some(committed) = self.offsets.get(&log)
                && committed.offset == offset.offset
            {
                offset.committed_at = committed.committed_at;
            }
            match producer {
                Some(producer) => self.store_pending(producer, offset),
                None => self.store(offset),
            }
        }
        Ok(count)
    }

    /// Checks that the member `sender` may commit, in a transaction of `producer` if there is one.
    fn check_committer(&self, sender: &ConsumerId, producer: Option<i64>) -> Result<(), Refused> {
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        if let Some(progress) = &member.progress {
            // An older epoch is valid as long as the member has lost no partition since.
            if !(progress.commits_from..=progress.epoch).contains(&sender.generation) {
                let refusal =
                    if is_classic(member) { ConsumerRefusal::IllegalGeneration } else { ConsumerRefusal::StaleEpoch };
                return Err(refusal.into());
            }
            return Ok(());
        }
        self.current(sender)?;
        if self.state == CompletingRebalance && producer.is_none() {
            return Err(ConsumerRefusal::Rebalancing.into());
        }
        Ok(())
    }

    /// Returns the size after `offsets` are stored, as pending ones of `producer` if there is one.
    fn usage_with(&self, offsets: &BTreeMap<LogId, CommittedOffset>, producer: Option<i64>) -> Usage {
        let mut usage = self.usage();
        for (log, offset) in offsets {
            let replaced = match producer {
                Some(producer) => self.pending.get(&(producer, *log)),
                None => self.offsets.get(log),
            };
            usage.bytes += offset.metadata.len();
            match replaced {
                Some(replaced) => usage.bytes -= replaced.metadata.len(),
                None => usage.offsets += 1,
            }
        }
        usage
    }

    /// Commits or drops the pending offsets of a producer.
    pub(super) fn end_transaction(&mut self, producer: i64, decision: Decision) {
        let pending = self.take_pending(|sender, _| sender == producer);
        let Decision::Commit { at } = decision else { return };
        for offset in pending {
            // Markers arrive in any order. The offset that was sent last wins, as in Kafka.
            if self.is_newer_than_committed(&offset) {
                self.store(CommittedOffset { committed_at: at.get(), ..offset });
            }
        }
    }

    /// Returns the committed offsets as they will be once the markers of some transactions have arrived. `decided_at`
    /// selects these transactions: for a producer id, it returns the time of the commit, or `None`.
    pub(super) fn offsets_after(&self, decided_at: impl Fn(i64) -> Option<i64>) -> Vec<CommittedOffset> {
        let mut offsets = self.offsets.clone();
        for ((producer, log), pending) in &self.pending {
            let Some(committed_at) = decided_at(*producer) else { continue };
            if offsets.get(log).is_none_or(|other| other.arrival < pending.arrival) {
                offsets.insert(*log, CommittedOffset { committed_at, ..pending.clone() });
            }
        }
        offsets.into_values().collect()
    }

    fn is_newer_than_committed(&self, offset: &CommittedOffset) -> bool {
        let committed = self.offsets.get(&LogId::new(offset.log));
        committed.is_none_or(|committed| committed.arrival < offset.arrival)
    }

    fn store(&mut self, offset: CommittedOffset) {
        self.bytes += offset.metadata.len();
        if let Some(replaced) = self.offsets.insert(LogId::new(offset.log), offset) {
            self.bytes -= replaced.metadata.len();
        }
    }

    /// Returns the logs that have a committed or a pending offset, and the first log of each shared topic. A log may occur
    /// several times.
    pub(in crate::coordinator) fn logs(&self) -> impl Iterator<Item = LogId> {
        let pending = self.pending.keys().map(|(_, log)| *log);
        self.offsets.keys().copied().chain(pending).chain(self.shared_topics.iter().copied())
    }

    fn store_pending(&mut self, producer: i64, offset: CommittedOffset) {
        self.bytes += offset.metadata.len();
        if let Some(replaced) = self.pending.insert((producer, LogId::new(offset.log)), offset) {
            self.bytes -= replaced.metadata.len();
        }
    }

    /// Removes and returns the pending offsets for whose producer and log `is_selected` holds.
    fn take_pending(&mut self, is_selected: impl Fn(i64, LogId) -> bool) -> Vec<CommittedOffset> {
        let keys: Vec<_> =
            self.pending.keys().copied().filter(|(producer, log)| is_selected(*producer, *log)).collect();
        let mut taken = Vec::new();
        for key in &keys {
            if let Some(offset) = self.pending.remove(key) {
                self.bytes -= offset.metadata.len();
                taken.push(offset);
            }
        }
        taken
    }

    /// Deletes the committed and the pending offsets of `logs`. Returns the number of the committed ones.
    pub(super) fn delete_offsets(&mut self, logs: &BTreeSet<u64>) -> usize {
        self.take_pending(|_, log| logs.contains(&log.get()));
        self.shared_topics.retain(|topic| !logs.contains(&topic.get()));
        let deleted: Vec<LogId> = self.offsets.keys().copied().filter(|log| logs.contains(&log.get())).collect();
        for log in &deleted {
            if let Some(offset) = self.offsets.remove(log) {
                self.bytes -= offset.metadata.len();
            }
        }
        deleted.len()
    }
}
