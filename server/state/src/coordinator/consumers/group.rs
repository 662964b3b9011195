//! One consumer group, and its transitions. Each checks everything before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Commit, Join};
use quipu_formats::stored::{self, CommittedOffset, Consumer, ConsumerId, NamedBytes};
use quipu_protocol::v1::ConsumerGroupState::{self as State, CompletingRebalance, Empty, PreparingRebalance, Stable};
use quipu_protocol::{LogId, Timestamp, point};

use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Owner, Refused};

/// Time to keep a group that has neither members nor offsets, in ms.
const UNUSED_MS: u64 = 10 * 60 * 1_000;

/// Size that each name of a member counts with, in addition to its length.
const NAME_BYTES: usize = 32;

/// Size that each partition of a server-assigned group counts with.
pub(super) const PARTITION_BYTES: usize = 32;

/// Checks the size that the group would have.
pub(super) type Fits<'a> = &'a dyn Fn(Usage) -> Result<(), Refused>;

/// A consumer group. Its members have at least one protocol in common.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroup {
    /// Its step of the protocol.
    pub state: State,
    /// Raised whenever all members have joined.
    pub generation: i32,
    /// Such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Protocol of this generation.
    pub protocol: String,
    /// Member that computes the assignments of this generation.
    pub leader: String,
    /// Its members, by id.
    pub members: BTreeMap<String, Consumer>,
    /// Its committed offsets.
    pub offsets: BTreeMap<LogId, CommittedOffset>,
    /// Offsets of open transactions, by producer id.
    pub pending: BTreeMap<(i64, LogId), CommittedOffset>,
    /// True if its last member has joined under `group.protocol=consumer`.
    pub is_server_assigned: bool,
    /// The user that has created it.
    pub owner: Owner,
    /// Number of changes of `state`.
    pub(in crate::coordinator) step: u64,
    /// Time for which the first rebalance waits for further members, in ms; 0 afterwards.
    pub(in crate::coordinator) delay_ms: u32,
    pub(super) used_at: Timestamp,
    retention_ms: u64,
    /// Number of commits that it has received, with and without a transaction.
    last_arrival: u64,
    /// See [`Usage::bytes`]. Derived from the other fields, and from the id.
    pub(super) bytes: usize,
}

/// No field is a floating-point number.
impl Eq for ConsumerGroup {}

impl ConsumerGroup {
    pub(super) fn new(id: &str, owner: Owner) -> Self {
        Self { owner, bytes: id.len(), ..Self::default() }
    }

    /// The metadata of `member` for the protocol of this generation.
    pub fn metadata_of(&self, member: &Consumer) -> Bytes {
        member
            .protocols
            .iter()
            .find(|protocol| protocol.name == self.protocol)
            .map(|protocol| protocol.bytes.clone())
            .unwrap_or_default()
    }

    /// The static member with this instance id.
    pub fn static_member(&self, instance: &str) -> Option<&Consumer> {
        self.members.values().find(|member| member.instance.as_deref() == Some(instance))
    }

    /// The member that names itself so.
    ///
    /// # Errors
    /// If it was removed, or another one has taken its instance id.
    pub fn member(&self, id: &str, instance: Option<&str>) -> Result<&Consumer, Refused> {
        match (self.members.get(id), instance) {
            (Some(member), _) if instance.is_none() || member.instance.as_deref() == instance => Ok(member),
            (_, Some(instance)) if self.static_member(instance).is_some() => {
                Err(ConsumerRefusal::FencedInstance.into())
            }
            _ => Err(Refused::UnknownMember),
        }
    }

    /// Like [`member`](Self::member), if it also has the present generation.
    pub(in crate::coordinator) fn current(&self, sender: &ConsumerId) -> Result<&Consumer, Refused> {
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        if sender.generation == self.generation { Ok(member) } else { Err(ConsumerRefusal::IllegalGeneration.into()) }
    }

    pub(in crate::coordinator) fn has_expired(&self, now: Timestamp) -> bool {
        let keep_ms = if self.offsets.is_empty() { UNUSED_MS } else { self.retention_ms };
        self.members.is_empty()
            && self.pending.is_empty()
            && now.get() > self.used_at.get().saturating_add_unsigned(keep_ms)
    }

    pub(super) fn usage(&self) -> Usage {
        let partitions: usize = self
            .members
            .values()
            .map_while(|member| member.progress.as_ref())
            .map(|progress| progress.target.len())
            .sum();
        Usage {
            groups: 1,
            members: self.members.len(),
            offsets: self.offsets.len() + self.pending.len(),
            bytes: self.bytes + partitions * PARTITION_BYTES,
        }
    }

    /// Adds a member, or lets it join again. Returns the first generation that answers it.
    pub(super) fn join(&mut self, join: Join, fits: Fits<'_>) -> Result<i32, Refused> {
        let mut member = join.member.unwrap_or_default();
        self.check_protocols(&join.protocol_type, &member.protocols)?;
        let before = if join.is_new && !self.members.contains_key(&member.id) {
            member.instance.as_deref().and_then(|instance| self.static_member(instance)).cloned()
        } else {
            Some(self.member(&member.id, member.instance.as_deref())?.clone())
        };
        let others =
            || self.members.values().filter(|other| before.as_ref().is_none_or(|before| before.id != other.id));
        for protocol in &mut member.protocols {
            protocol.bytes = owned(&protocol.bytes);
        }
        member.assignment = before.as_ref().map(|before| before.assignment.clone()).unwrap_or_default();
        let bytes = self.bytes + bytes_of(&member) - before.as_ref().map_or(0, bytes_of);
        fits(Usage { members: others().count() + 1, bytes, ..self.usage() })?;

        let continues = before.as_ref().is_some_and(|before| self.continues_with(before, &member));
        if self.members.is_empty() {
            self.protocol_type = join.protocol_type;
            self.delay_ms = join.delay_ms;
            self.is_server_assigned = false;
        }
        if let Some(before) = before
            && let Some(removed) = self.members.remove(&before.id)
            && removed.id == self.leader
        {
            self.leader.clone_from(&member.id);
        }
        if !continues {
            self.prepare_rebalance();
        }
        self.bytes = bytes;
        self.members.insert(member.id.clone(), Consumer { has_joined: true, ..member });
        let generation = self.generation.saturating_add((!continues).into());
        self.complete_if_all_joined();
        Ok(generation)
    }

    /// Checks that a member with these protocols could join.
    ///
    /// # Errors
    /// Unless all present members support one of them. That includes the member itself, if it joins again.
    pub fn check_protocols(&self, protocol_type: &str, protocols: &[NamedBytes]) -> Result<(), Refused> {
        let is_common = |protocol: &NamedBytes| self.members.values().all(|member| supports(member, &protocol.name));
        let has_other_type =
            !self.members.is_empty() && (self.is_server_assigned || protocol_type != self.protocol_type);
        if protocol_type.is_empty() || has_other_type || !protocols.iter().any(is_common) {
            return Err(ConsumerRefusal::InconsistentProtocol.into());
        }
        Ok(())
    }

    /// Returns true if this generation stays valid although a member joins again.
    fn continues_with(&self, before: &Consumer, now: &Consumer) -> bool {
        let is_unchanged = before.id == now.id && before.protocols == now.protocols;
        let has_same_protocols = before
            .protocols
            .iter()
            .map(|protocol| &protocol.name)
            .eq(now.protocols.iter().map(|protocol| &protocol.name));
        match self.state {
            Empty | PreparingRebalance => false,
            CompletingRebalance => is_unchanged,
            // A static member has restarted.
            Stable if before.id != now.id => has_same_protocols && before.topics == now.topics,
            // The leading member joins again to request a rebalance.
            Stable => is_unchanged && now.id != self.leader,
        }
    }

    /// Stores the assignments of the leading member. A member without one gets nothing.
    pub(super) fn assign(
        &mut self,
        sender: &ConsumerId,
        assignments: Vec<NamedBytes>,
        fits: Fits<'_>,
    ) -> Result<usize, Refused> {
        if self.current(sender)?.id != self.leader || self.state != CompletingRebalance {
            return Ok(0);
        }
        let assignments: BTreeMap<String, Bytes> =
            assignments.into_iter().map(|assignment| (assignment.name, assignment.bytes)).collect();
        let of = |member: &Consumer| assignments.get(&member.id).map_or(&[][..], |bytes| bytes);
        let bytes =
            self.members.values().fold(self.bytes, |sum, member| sum + of(member).len() - member.assignment.len());
        fits(Usage { bytes, ..self.usage() })?;
        for member in self.members.values_mut() {
            member.assignment = owned(of(member));
        }
        self.bytes = bytes;
        self.enter(Stable);
        Ok(self.members.len())
    }

    /// Stores offsets of a member, or of anybody while the group has none. A transaction needs no member: its producer
    /// is fenced instead.
    pub(super) fn commit(
        &mut self,
        sender: Option<&ConsumerId>,
        commit: Commit,
        fits: Fits<'_>,
    ) -> Result<usize, Refused> {
        let producer = commit.transaction.map(|key| key.producer_id());
        match sender {
            Some(sender) => {
                if let Err(refused) = self.check_committer(sender, producer.is_some()) {
                    point!("consumer-commit-fenced");
                    return Err(refused);
                }
            }
            None if !self.members.is_empty() && producer.is_none() => return Err(ConsumerRefusal::NotEmpty.into()),
            None => {}
        }
        let offsets: BTreeMap<_, _> =
            commit.offsets.into_iter().map(|offset| (LogId::new(offset.log), offset)).collect();
        let mut usage = self.usage();
        let mut bytes = self.bytes;
        let count = offsets.len();
        for (log, offset) in &offsets {
            let before = producer.map_or(self.offsets.get(log), |producer| self.pending.get(&(producer, *log)));
            usage.offsets += usize::from(before.is_none());
            bytes = bytes + offset.metadata.len() - before.map_or(0, |before| before.metadata.len());
        }
        fits(Usage { bytes: usage.bytes + bytes - self.bytes, ..usage })?;
        self.bytes = bytes;
        self.retention_ms = commit.retention_ms;
        self.last_arrival = self.last_arrival.saturating_add(1);
        for (log, offset) in offsets {
            let mut offset = CommittedOffset { arrival: self.last_arrival, ..offset };
            // Consumers repeat their commits while they are idle.
            if let Some(same) = self.offsets.get(&log).filter(|before| before.offset == offset.offset) {
                offset.committed_at = same.committed_at;
            }
            match producer {
                Some(producer) => self.pending.insert((producer, log), offset),
                None => self.offsets.insert(log, offset),
            };
        }
        Ok(count)
    }

    fn check_committer(&self, sender: &ConsumerId, is_transactional: bool) -> Result<(), Refused> {
        if let Some(progress) = &self.member(&sender.member, sender.instance.as_deref())?.progress {
            let is_valid = (progress.commits_from..=progress.epoch).contains(&sender.generation);
            return if is_valid { Ok(()) } else { Err(ConsumerRefusal::StaleEpoch.into()) };
        }
        self.current(sender)?;
        if self.state == CompletingRebalance && !is_transactional {
            Err(ConsumerRefusal::Rebalancing.into())
        } else {
            Ok(())
        }
    }

    /// Gives the pending offsets of a producer the time at which its transaction was committed.
    pub(super) fn date_pending(&mut self, producer: i64, decided_at: i64) {
        for ((of, _), offset) in &mut self.pending {
            if *of == producer {
                offset.committed_at = decided_at;
            }
        }
    }

    /// The offsets that the group has once some transactions have their markers. `decided_at` returns the time of the
    /// commit for the producer of each of these.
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

    /// Commits or drops the pending offsets of a producer.
    pub(super) fn settle(&mut self, producer: i64, commits: bool) {
        let pending = self.take_pending(|(of, _)| *of == producer);
        if !commits {
            return;
        }
        for offset in pending {
            // Markers arrive in any order. The offset that was sent last wins, as in Kafka.
            if self.is_newer_than_committed(&offset) {
                self.store(offset);
            }
        }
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

    /// The logs for which it has a committed or a pending offset. One may occur several times.
    pub(in crate::coordinator) fn logs(&self) -> impl Iterator<Item = LogId> {
        let pending = self.pending.keys().map(|(_, log)| *log);
        self.offsets.keys().copied().chain(pending)
    }

    fn take_pending(&mut self, is_meant: impl Fn(&(i64, LogId)) -> bool) -> Vec<CommittedOffset> {
        let keys: Vec<_> = self.pending.keys().copied().filter(is_meant).collect();
        let mut taken = Vec::new();
        for key in &keys {
            if let Some(offset) = self.pending.remove(key) {
                self.bytes -= offset.metadata.len();
                taken.push(offset);
            }
        }
        taken
    }

    pub(super) fn delete_offsets(&mut self, logs: &BTreeSet<u64>) -> usize {
        self.take_pending(|(_, log)| logs.contains(&log.get()));
        let before = self.offsets.len();
        self.bytes -= self
            .offsets
            .values()
            .filter(|offset| logs.contains(&offset.log))
            .map(|offset| offset.metadata.len())
            .sum::<usize>();
        self.offsets.retain(|_, offset| !logs.contains(&offset.log));
        before - self.offsets.len()
    }

    /// Removes members, and returns the number of those that it had.
    pub(super) fn remove(&mut self, members: &[String]) -> usize {
        let mut removed: Vec<Consumer> = Vec::new();
        for id in members {
            if let Some(member) = self.members.remove(id) {
                removed.push(member);
            }
        }
        self.bytes -= removed.iter().map(bytes_of).sum::<usize>();
        if !removed.is_empty() && self.is_server_assigned {
            self.assign_targets();
        } else if !removed.is_empty() {
            self.prepare_rebalance();
            self.complete_if_all_joined();
        }
        removed.len()
    }

    /// Continues without the members that `step` waits for. Static members stay until their sessions end.
    pub(super) fn time_out(&mut self, step: u64) -> usize {
        match self.state {
            _ if self.is_server_assigned => 0,
            CompletingRebalance if step == self.step => {
                let leader = std::mem::take(&mut self.leader);
                self.remove(&[leader])
            }
            PreparingRebalance if step == self.step => {
                let late = self.members.values().filter(|member| !member.has_joined && member.instance.is_none());
                let removed = self.remove(&late.map(|member| member.id.clone()).collect::<Vec<_>>());
                if self.state == PreparingRebalance {
                    self.complete_joins();
                }
                removed
            }
            _ => 0,
        }
    }

    fn prepare_rebalance(&mut self) {
        if self.state != PreparingRebalance {
            for member in self.members.values_mut() {
                member.has_joined = false;
            }
            self.enter(PreparingRebalance);
        }
    }

    fn complete_if_all_joined(&mut self) {
        let waits = self.delay_ms > 0 && !self.members.is_empty();
        if self.state == PreparingRebalance && !waits && self.members.values().all(|member| member.has_joined) {
            self.complete_joins();
        }
    }

    fn complete_joins(&mut self) {
        let leader =
            self.members.get(&self.leader).into_iter().chain(self.members.values()).find(|member| member.has_joined);
        self.delay_ms = 0;
        if leader.is_none() && !self.members.is_empty() {
            return self.enter(PreparingRebalance);
        }
        (self.leader, self.protocol) =
            leader.map(|leader| (leader.id.clone(), self.elect_protocol(leader))).unwrap_or_default();
        self.generation = self.generation.saturating_add(1);
        self.enter(if self.members.is_empty() { Empty } else { CompletingRebalance });
    }

    /// Each member votes for the first of its protocols that all support. The `leader` breaks ties.
    fn elect_protocol(&self, leader: &Consumer) -> String {
        let names = leader.protocols.iter().map(|protocol| &protocol.name);
        let common: Vec<&String> =
            names.filter(|name| self.members.values().all(|member| supports(member, name))).collect();
        let votes: Vec<_> = self
            .members
            .values()
            .filter_map(|member| member.protocols.iter().find(|protocol| common.contains(&&protocol.name)))
            .collect();
        let count = |name: &&String| votes.iter().filter(|vote| vote.name == **name).count();
        common.into_iter().rev().max_by_key(count).cloned().unwrap_or_default()
    }

    pub(super) fn enter(&mut self, state: State) {
        self.state = state;
        self.step = self.step.wrapping_add(1);
    }

    pub(super) fn to_stored(&self, id: &str) -> stored::ConsumerGroup {
        stored::ConsumerGroup {
            id: id.to_owned(),
            state: self.state.into(),
            step: self.step,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            delay_ms: self.delay_ms,
            members: self.members.values().cloned().collect(),
            offsets: self.offsets.values().cloned().collect(),
            used_at: self.used_at.get(),
            is_server_assigned: self.is_server_assigned,
            pending: self
                .pending
                .iter()
                .map(|((producer, _), offset)| stored::PendingOffset {
                    producer: *producer,
                    offset: Some(offset.clone()),
                })
                .collect(),
            retention_ms: self.retention_ms,
            last_arrival: self.last_arrival,
            owner: self.owner.to_stored(),
        }
    }

    pub(super) fn from_stored(stored: stored::ConsumerGroup) -> Self {
        let mut group = Self {
            state: stored.state(),
            generation: stored.generation,
            protocol_type: stored.protocol_type,
            protocol: stored.protocol,
            leader: stored.leader,
            members: stored.members.into_iter().map(|member| (member.id.clone(), member)).collect(),
            offsets: stored.offsets.into_iter().map(|offset| (LogId::new(offset.log), offset)).collect(),
            owner: Owner::from_stored(stored.owner),
            step: stored.step,
            is_server_assigned: stored.is_server_assigned,
            pending: stored
                .pending
                .into_iter()
                .filter_map(|pending| pending.offset.map(|offset| ((pending.producer, LogId::new(offset.log)), offset)))
                .collect(),
            delay_ms: stored.delay_ms,
            used_at: Timestamp::new(stored.used_at),
            retention_ms: stored.retention_ms,
            last_arrival: stored.last_arrival,
            bytes: stored.id.len(),
        };
        group.bytes += group
            .members
            .values()
            .map(bytes_of)
            .chain(group.offsets.values().chain(group.pending.values()).map(|offset| offset.metadata.len()))
            .sum::<usize>();
        group
    }
}

fn supports(member: &Consumer, protocol: &str) -> bool {
    member.protocols.iter().any(|supported| supported.name == protocol)
}

pub(super) fn bytes_of(member: &Consumer) -> usize {
    let names = [&member.id, &member.client, &member.host].into_iter().chain(&member.instance).chain(&member.topics);
    let protocols = member.protocols.iter().map(|protocol| protocol.name.len() + protocol.bytes.len());
    let subscription = member
        .subscription
        .as_ref()
        .map(|subscription| subscription.regex.len() + size_of_val(&subscription.last_partitions[..]));
    names.map(String::len).chain(protocols).chain(subscription).map(|bytes| bytes + NAME_BYTES).sum::<usize>()
        + member.assignment.len()
}

/// Copies a slice of a command, which would keep the whole buffer of its entry in memory.
fn owned(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
