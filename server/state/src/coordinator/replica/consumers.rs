//! Requests of Kafka's consumers to a coordinator's leader. Each request of a member also renews its session, except for
//! those that only propose an action.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Action, Assign, Join, Reconcile, ShareHeartbeat};
use quipu_formats::stored::{self, Consumer, ConsumerId, NamedBytes, TopicPartition};
use quipu_protocol::v1::ConsumerGroupState as State;

use super::{CoordinatorError, CoordinatorReplica, NO_MAJORITY, PROPOSAL_TIMEOUT, Shared};
use crate::coordinator::{ConsumerGroup, ConsumerRefusal, Owner, Refused, commands};

/// The generation that a consumer has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGeneration {
    /// Number of the generation.
    pub generation: i32,
    /// Protocol that the members have elected, such as `range`.
    pub protocol: String,
    /// Member that computes the assignments.
    pub leader: String,
    /// All members, if the consumer is the leading member; otherwise empty.
    pub members: Vec<MemberMetadata>,
    /// True if the assignments exist already.
    pub is_assigned: bool,
}

/// A member, as the leading member needs it to compute the assignments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    /// Id of the member.
    pub id: String,
    /// Instance id of a static member; `None` for any other.
    pub instance: Option<String>,
    /// The member's subscription, in the format of the generation's protocol.
    pub metadata: Bytes,
}

/// The assignment of a member in the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncedAssignment {
    /// The partitions of the member.
    pub assignment: ClassicAssignment,
    /// Kind of the members, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Protocol of the generation, such as `range`.
    pub protocol: String,
}

/// The partitions of a classic member, in the form of whoever has assigned them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassicAssignment {
    /// The bytes that the leading member has computed.
    ByLeader(Bytes),
    /// The sorted partitions that the coordinator has assigned.
    ByCoordinator(Vec<TopicPartition>),
}

/// The protocol for which a member expects its assignment. A field that is `None` matches anything.
#[derive(Clone, Debug, Default)]
pub struct ExpectedProtocol {
    /// Kind of the members, such as `consumer` or `connect`.
    pub protocol_type: Option<String>,
    /// Name of the protocol, such as `range`.
    pub name: Option<String>,
}

impl ExpectedProtocol {
    fn matches(&self, group: &ConsumerGroup, member: &Consumer) -> bool {
        let has_type = self.protocol_type.as_ref().is_none_or(|expected| *expected == group.protocol_type);
        has_type && self.name.as_ref().is_none_or(|expected| expected == protocol_of(group, member))
    }
}

impl CoordinatorReplica {
    /// Returns an id with which `client` can join as a new member. A client that repeats its join with it
    /// does not become two members.
    ///
    /// # Errors
    /// Unless this replica leads.
    pub async fn issue_member_id(&self, client: &str) -> Result<String, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.group.wait_for_leader().await;
        shared.leads()?;
        let random = &shared.environment.random;
        let id = format!("{client:.200}-{:016x}{:016x}", random.next(), random.next());
        shared.issued_ids.lock().add(id.clone());
        Ok(id)
    }

    /// Joins a consumer group, and waits until all its members have joined.
    ///
    /// # Errors
    /// Joining again is harmless.
    pub async fn join_consumer(
        &self,
        id: &str,
        owner: &Owner,
        mut join: Join,
    ) -> Result<JoinedGeneration, CoordinatorError> {
        let shared = &self.inner.shared;
        let member = join.member.as_ref().ok_or(Refused::UnknownMember)?;
        let sender = ConsumerId { member: member.id.clone(), instance: member.instance.clone(), generation: -1 };
        loop {
            join.is_new = shared.issued_ids.lock().redeem(&sender.member);
            let command = commands::change_consumer_group(id, owner, None, Action::Join(join.clone()));
            let awaited_generation: i32 = shared.in_time(shared.propose(command)).await?;
            let outcome = |group: &ConsumerGroup, member: &Consumer| {
                if group.is_server_assigned {
                    // An upgrade ends the wait for the other members, and the client has to join again.
                    let joined = epoch_of(group, member).ok_or(ConsumerRefusal::Rebalancing)?;
                    return Ok(Some(JoinOutcome::Joined(joined)));
                }
                if group.generation < awaited_generation {
                    return Ok(None);
                }
                if group.state == State::PreparingRebalance {
                    return Ok(Some(JoinOutcome::Superseded));
                }
                Ok(Some(JoinOutcome::Joined(generation_of(group, member))))
            };
            if let JoinOutcome::Joined(joined) = shared.wait_for_consumer_group(id, &sender, outcome).await? {
                return Ok(joined);
            }
        }
    }

    /// Waits for a member's assignment. The leading member brings the `assignments` of all.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn sync_consumer(
        &self,
        id: &str,
        owner: &Owner,
        sender: &ConsumerId,
        expected: &ExpectedProtocol,
        assignments: Vec<NamedBytes>,
    ) -> Result<SyncedAssignment, CoordinatorError> {
        let shared = &self.inner.shared;
        let is_leading_member = |group: &ConsumerGroup, member: &Consumer| {
            // An upgrade or a downgrade changes the protocol within the member's generation.
            let is_converted = member.progress.is_some() && !member.has_joined;
            if group.current(sender).is_ok() && !is_converted && !expected.matches(group, member) {
                return Err(ConsumerRefusal::InconsistentProtocol.into());
            }
            Ok(Some(member.id == group.leader))
        };
        if shared.wait_for_consumer_group(id, sender, is_leading_member).await? {
            self.change_consumers(id, owner, Some(sender.clone()), Action::Assign(Assign { assignments })).await?;
        }
        let assigned = |group: &ConsumerGroup, _: &Consumer| {
            let member = group.current(sender)?;
            let assignment = match (&member.progress, group.state) {
                (Some(progress), _) if member.has_joined => ClassicAssignment::ByCoordinator(progress.assigned.clone()),
                (None, State::Stable) => ClassicAssignment::ByLeader(member.assignment.clone()),
                (None, State::CompletingRebalance) => return Ok(None),
                _ => return Err(ConsumerRefusal::Rebalancing.into()),
            };
            let protocol = protocol_of(group, member).to_owned();
            Ok(Some(SyncedAssignment { assignment, protocol_type: group.protocol_type.clone(), protocol }))
        };
        shared.wait_for_consumer_group(id, sender, assigned).await
    }

    /// Renews the session of a member in the classic protocol. Returns the member if the coordinator assigns its
    /// partitions, so that the caller can check whether its topics have changed.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn renew_consumer(&self, id: &str, sender: &ConsumerId) -> Result<Option<Consumer>, CoordinatorError> {
        let look = |group: &ConsumerGroup, _: &Consumer| {
            let member = group.current(sender)?;
            if !group.is_server_assigned {
                return Ok(Some((group.state == State::PreparingRebalance, None)));
            }
            Ok(Some((group.has_step_to_take(member), Some(member.clone()))))
        };
        let (must_join, member) = self.inner.shared.wait_for_consumer_group(id, sender, look).await?;
        if must_join {
            return Err(Refused::from(ConsumerRefusal::Rebalancing).into());
        }
        Ok(member)
    }

    /// Renews the session of a member under `group.protocol=consumer`, and returns it.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn renew_member(&self, id: &str, sender: &ConsumerId) -> Result<Consumer, CoordinatorError> {
        self.inner.shared.wait_for_consumer_group(id, sender, |_, member| Ok(Some(member.clone()))).await
    }

    /// Applies a heartbeat under `group.protocol=consumer`, with an entry only if it changes something. Returns the member's
    /// progress, and the state of its consumer group.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn reconcile_member(
        &self,
        id: &str,
        owner: &Owner,
        sender: &ConsumerId,
        heartbeat: Reconcile,
    ) -> Result<(stored::MemberProgress, State), CoordinatorError> {
        let is_unchanged = self.group().view(|coordinator| {
            let group = coordinator.consumers.all().get(id);
            group.is_some_and(|group| group.is_unchanged_by(sender, &heartbeat))
        });
        if !is_unchanged {
            self.change_consumers(id, owner, Some(sender.clone()), Action::Reconcile(heartbeat)).await?;
        }
        let progress = |group: &ConsumerGroup, member: &Consumer| {
            Ok(Some((member.progress.clone().unwrap_or_default(), group.state)))
        };
        self.inner.shared.wait_for_consumer_group(id, sender, progress).await
    }

    /// Applies the heartbeat of a `member` of a share group, with an entry only if it changes something. Returns the member
    /// with its epoch.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn update_sharer(
        &self,
        id: &str,
        owner: &Owner,
        sender: &ConsumerId,
        member: Consumer,
    ) -> Result<Consumer, CoordinatorError> {
        let is_unchanged = self.group().view(|coordinator| {
            let group = coordinator.consumers.all().get(id);
            group.is_some_and(|group| group.is_unchanged_by_sharer(sender, &member))
        });
        if !is_unchanged {
            let heartbeat = Action::ShareHeartbeat(ShareHeartbeat { member: Some(member) });
            self.change_consumers(id, owner, Some(sender.clone()), heartbeat).await?;
        }
        self.renew_member(id, sender).await
    }

    /// Applies an action other than a join. Returns the number of things that it has changed.
    ///
    /// # Errors
    /// Every action may be repeated.
    pub async fn change_consumers(
        &self,
        id: &str,
        owner: &Owner,
        sender: Option<ConsumerId>,
        action: Action,
    ) -> Result<usize, CoordinatorError> {
        let shared = &self.inner.shared;
        let command = commands::change_consumer_group(id, owner, sender, action);
        shared.in_time(shared.done(command)).await
    }

    /// Calls `look` with the consumer groups, including everything that was acknowledged before the call.
    ///
    /// # Errors
    /// Unless this replica leads.
    pub async fn consumer_groups<T>(
        &self,
        look: impl FnOnce(&BTreeMap<String, ConsumerGroup>) -> T,
    ) -> Result<T, CoordinatorError> {
        self.confirmed(|coordinator| look(coordinator.consumers.all())).await
    }

    /// Returns true if this replica knows of any consumer group.
    pub fn has_consumer_groups(&self) -> bool {
        self.group().view(|coordinator| !coordinator.consumers.all().is_empty())
    }
}

impl Shared {
    /// Calls `look` with a consumer group and its member `sender`, until it returns a value. Renews the member's session
    /// meanwhile.
    ///
    /// A deposed leader has a stale state. It must neither refuse a member because of that state, nor keep the member
    /// from looking for the new leader. So the barrier is skipped only if `look` succeeds, and a majority has recently
    /// confirmed this leader.
    async fn wait_for_consumer_group<T>(
        &self,
        id: &str,
        sender: &ConsumerId,
        look: impl Fn(&ConsumerGroup, &Consumer) -> Result<Option<T>, Refused>,
    ) -> Result<T, CoordinatorError> {
        let look = || {
            self.group.view(|coordinator| {
                let group = coordinator.consumers.all().get(id).ok_or(Refused::UnknownMember)?;
                let member = group.member(&sender.member, sender.instance.as_deref())?;
                let session = Duration::from_millis(member.session_ms.into());
                Ok::<_, Refused>((look(group, member)?, session))
            })
        };
        let has_recent_majority =
            |session: Duration| self.group.majority_age().is_some_and(|age| age <= session.min(PROPOSAL_TIMEOUT) / 2);
        let mut applied = self.group.applied();
        loop {
            applied.mark_unchanged();
            let (value, session) = match look() {
                Ok((value, session)) if has_recent_majority(session) => (value, session),
                _ => {
                    Box::pin(self.barrier()).await?;
                    look()?
                }
            };
            self.consumer_timers.lock().latest().on_heartbeat(id, &sender.member, session, self.now());
            if let Some(value) = value {
                return Ok(value);
            }
            let renewal_interval = session.min(PROPOSAL_TIMEOUT) / 4;
            let woken = self.environment.clock.timeout(renewal_interval, applied.changed()).await;
            let has_stopped = matches!(woken, Ok(Err(_)));
            if has_stopped {
                return Err(CoordinatorError::Unavailable { reason: NO_MAJORITY });
            }
        }
    }
}

/// The end of the wait after a join.
enum JoinOutcome {
    Joined(JoinedGeneration),
    /// The next rebalance has begun already, so that the member has to join again.
    Superseded,
}

/// Returns the protocol under which a classic member reads. In a server-assigned consumer group, the members need not
/// agree, and each one gets its preferred protocol.
fn protocol_of<'a>(group: &'a ConsumerGroup, member: &'a Consumer) -> &'a str {
    match member.protocols.first() {
        Some(preferred) if group.is_server_assigned => &preferred.name,
        _ => &group.protocol,
    }
}

/// Returns the epoch of a classic member of a server-assigned consumer group, as a generation that no member leads.
/// Returns `None` if the member has not joined since the upgrade.
fn epoch_of(group: &ConsumerGroup, member: &Consumer) -> Option<JoinedGeneration> {
    let progress = member.progress.as_ref().filter(|_| member.has_joined)?;
    Some(JoinedGeneration {
        generation: progress.epoch,
        protocol: protocol_of(group, member).to_owned(),
        leader: String::new(),
        members: Vec::new(),
        is_assigned: true,
    })
}

fn generation_of(group: &ConsumerGroup, member: &Consumer) -> JoinedGeneration {
    let mut members = Vec::new();
    if member.id == group.leader {
        for member in group.members.values() {
            let metadata = group.metadata_of(member);
            members.push(MemberMetadata { id: member.id.clone(), instance: member.instance.clone(), metadata });
        }
    }
    JoinedGeneration {
        generation: group.generation,
        protocol: group.protocol.clone(),
        leader: group.leader.clone(),
        members,
        is_assigned: group.state == State::Stable,
    }
}
