//! One consumer group, with what both protocols have in common. Each action checks everything before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::consumer_group_command::Action;
use quipu_formats::stored::{CommittedOffset, Consumer, ConsumerId};
use quipu_protocol::v1::ConsumerGroupState as State;
use quipu_protocol::{LogId, Timestamp};

use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, CoordinatorAnswer, Owner, Refused};

/// Time to keep a consumer group that has neither members nor offsets, in ms.
const UNUSED_MS: u64 = 10 * 60 * 1_000;

/// Bytes that each string of a member is charged against the limits, in addition to its length.
const NAME_BYTES: usize = 32;

/// Bytes that each partition of a server-assigned consumer group is charged against the limits.
pub(super) const PARTITION_BYTES: usize = 32;

/// A check of the limits and quotas. An action calls it, before any change, with the size that the consumer group would
/// have afterwards.
pub(super) type Fits<'a> = &'a dyn Fn(Usage) -> Result<(), Refused>;

/// A consumer group. Its members have at least one protocol in common.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroup {
    /// State of the rebalance protocol.
    pub state: State,
    /// Number that fences the members of earlier assignments. Each rebalance raises it.
    pub generation: i32,
    /// Kind of the members, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Protocol of this generation.
    pub protocol: String,
    /// Member that computes the assignments of this generation.
    pub leader: String,
    /// The members, by id.
    pub members: BTreeMap<String, Consumer>,
    /// The committed offset for each log.
    pub offsets: BTreeMap<LogId, CommittedOffset>,
    /// Offsets of open transactions, by producer id and log.
    pub pending: BTreeMap<(i64, LogId), CommittedOffset>,
    /// The topics in whose partitions a share group may have queues. Each counts like an offset against the limits.
    pub shared_topics: BTreeSet<LogId>,
    /// True if the coordinator computes the assignments: in a share group, or if any member uses
    /// `group.protocol=consumer`. An empty consumer group keeps the last value.
    pub is_server_assigned: bool,
    /// The user that has created the consumer group, and whose quotas it counts against.
    pub owner: Owner,
    /// Counts the changes of `state`. A timeout names its step, so that a late one has no effect.
    pub step: u64,
    /// Time for which the first rebalance waits for further members, in ms; 0 afterwards.
    pub(in crate::coordinator) delay_ms: u32,
    /// Time of the last change, by the coordinator's clock.
    pub(super) used_at: Timestamp,
    /// Time for which an unused consumer group keeps its offsets, in ms. Each commit sets it.
    pub(super) retention_ms: u64,
    /// Number of commits so far, with and without a transaction. It gives each commit its place in the order of
    /// arrival.
    pub(super) last_arrival: u64,
    /// Size of the id, the members and the metadata of the offsets, in bytes. Derived from these fields.
    pub(super) bytes: usize,
}

/// No field is a floating-point number.
impl Eq for ConsumerGroup {}

impl ConsumerGroup {
    pub(super) fn new(id: &str, owner: Owner) -> Self {
        Self { owner, bytes: id.len(), ..Self::default() }
    }

    /// Applies an action of the member `sender`, or of a client that is no member.
    pub(super) fn apply(
        &mut self,
        sender: Option<ConsumerId>,
        action: Action,
        fits: Fits<'_>,
    ) -> Result<CoordinatorAnswer, Refused> {
        let changes = match action {
            Action::Join(join) => return self.join(join, fits).map(CoordinatorAnswer::Admitted),
            Action::Assign(assign) => self.assign(&sender.unwrap_or_default(), assign.assignments, fits)?,
            Action::TimeOut(step) => self.time_out(step),
            Action::Reconcile(heartbeat) => {
                self.reconcile(&sender.unwrap_or_default(), &heartbeat, fits)?;
                1
            }
            Action::ShareHeartbeat(heartbeat) => {
                self.on_share_heartbeat(&sender.unwrap_or_default(), heartbeat.member.unwrap_or_default(), fits)?;
                1
            }
            Action::ChangeSharedTopics(change) => {
                self.change_shared_topics(&change, fits)?;
                1
            }
            Action::Leave(leave) => self.remove(&leave.members),
            Action::Commit(commit) => self.commit(sender.as_ref(), commit, fits)?,
            Action::DeleteOffsets(delete) => self.delete_offsets(&delete.logs.into_iter().collect()),
            Action::Delete(_) if self.is_in_use() => return Err(ConsumerRefusal::NotEmpty.into()),
            // The caller drops the consumer group.
            Action::Delete(_) => 1,
        };
        Ok(CoordinatorAnswer::Done(changes))
    }

    /// Returns the static member with this instance id.
    pub fn static_member(&self, instance: &str) -> Option<&Consumer> {
        self.members.values().find(|member| member.instance.as_deref() == Some(instance))
    }

    /// Returns the member with this id, and with this instance id if the request has one.
    ///
    /// # Errors
    /// If the member was removed, or if another member has taken its instance id.
    pub fn member(&self, id: &str, instance: Option<&str>) -> Result<&Consumer, Refused> {
        if let Some(member) = self.members.get(id)
            && (instance.is_none() || member.instance.as_deref() == instance)
        {
            return Ok(member);
        }
        if instance.is_some_and(|instance| self.static_member(instance).is_some()) {
            return Err(ConsumerRefusal::FencedInstance.into());
        }
        Err(Refused::UnknownMember)
    }

    /// Returns the classic [member](Self::member) that has sent a request, if the request has the present generation. For
    /// a member with a progress, that is its epoch.
    pub(in crate::coordinator) fn current(&self, sender: &ConsumerId) -> Result<&Consumer, Refused> {
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        if !is_classic(member) {
            return Err(Refused::UnknownMember);
        }
        let generation = member.progress.as_ref().map_or(self.generation, |progress| progress.epoch);
        if sender.generation != generation {
            return Err(ConsumerRefusal::IllegalGeneration.into());
        }
        Ok(member)
    }

    /// Returns all members but the one that is being `replaced`.
    pub(super) fn members_without(&self, replaced: Option<&Consumer>) -> impl Iterator<Item = &Consumer> {
        self.members.values().filter(move |member| replaced.is_none_or(|replaced| replaced.id != member.id))
    }

    /// Removes `members`, and begins a rebalance if any of them existed. Returns the number of those that existed.
    pub(super) fn remove(&mut self, members: &[String]) -> usize {
        let mut removed = 0;
        for id in members {
            if let Some(member) = self.members.remove(id) {
                self.bytes -= bytes_of(&member);
                removed += 1;
            }
        }
        if removed == 0 {
            return 0;
        }
        if self.is_share_group() {
            self.begin_share_generation();
        } else if self.is_server_assigned {
            self.assign_targets();
            self.downgrade_if_all_classic();
        } else {
            self.prepare_rebalance();
            self.complete_if_all_joined();
        }
        removed
    }

    /// Begins a step in `state`. A timeout of an earlier step has no effect from now on.
    pub(super) fn enter(&mut self, state: State) {
        assert!(state != State::Empty || self.members.is_empty(), "an empty consumer group has members");
        self.state = state;
        self.step = self.step.wrapping_add(1);
    }

    /// Returns true if the consumer group has neither members nor pending offsets, and was last used longer ago than
    /// its retention. A share group stays as long as it has topics, because its queues never expire.
    pub(in crate::coordinator) fn has_expired(&self, now: Timestamp) -> bool {
        let keep_ms = if self.offsets.is_empty() { UNUSED_MS } else { self.retention_ms };
        let is_unused = !self.is_in_use() && self.shared_topics.is_empty();
        is_unused && now.get() > self.used_at.get().saturating_add_unsigned(keep_ms)
    }

    /// Returns true if the consumer group has members, or offsets of open transactions.
    fn is_in_use(&self) -> bool {
        !self.members.is_empty() || !self.pending.is_empty()
    }

    pub(super) fn usage(&self) -> Usage {
        let partitions: usize =
            if self.is_server_assigned { self.progresses().map(|progress| progress.target.len()).sum() } else { 0 };
        Usage {
            groups: 1,
            members: self.members.len(),
            offsets: self.offsets.len() + self.pending.len() + self.shared_topics.len(),
            bytes: self.bytes + partitions * PARTITION_BYTES,
        }
    }
}

/// Returns true if `member` uses `group.protocol=classic`. Only such a member names protocols, and always at least one.
pub fn is_classic(member: &Consumer) -> bool {
    !member.protocols.is_empty()
}

/// Returns the bytes that `member` is charged against the limits, apart from its partitions.
pub(super) fn bytes_of(member: &Consumer) -> usize {
    let mut bytes = member.assignment.len();
    let names = [&member.id, &member.client, &member.host].into_iter().chain(&member.instance).chain(&member.topics);
    for name in names {
        bytes += NAME_BYTES + name.len();
    }
    for protocol in &member.protocols {
        bytes += NAME_BYTES + protocol.name.len() + protocol.bytes.len();
    }
    if let Some(subscription) = &member.subscription {
        bytes += NAME_BYTES + subscription.regex.len() + size_of_val(&subscription.last_partitions[..]);
    }
    bytes
}
