//! Share sessions: the partitions that a member fetches from this node, and the order of its requests.
//!
//! ```text
//!   epoch 0 ─▶ 1 ─▶ 2 ─▶ … ─▶ -1, or the connection closes
//!   opens      continues      ends: the member's remaining records are released
//! ```
//!
//! A session belongs to its connection, as in Kafka. It has its locks under a random number. So no other client can
//! acknowledge its records, and the late end of a connection does not release those that its member has got since.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quipu_kafka::{ErrorCode, Uuid};

use crate::kafka::call::Call;
use crate::kafka::failure::Failure;
use crate::services::group_settings::ShareGroupId;
use crate::services::{ShareQueue, ShareStep};

/// Epoch of the request that opens a session.
pub(super) const OPENS: i32 = 0;
/// Epoch of the request that ends a session.
pub(super) const ENDS: i32 = -1;

/// Maximum number of sessions on one connection. Kafka's clients need one.
const MAX_SESSIONS: usize = 4;
/// Maximum number of partitions in one session.
const MAX_PARTITIONS: usize = 20_000;

/// A partition as the requests of share groups name it: by the id of its topic, and its number.
pub(super) type PartitionKey = (Uuid, i32);

/// The ids of a group and of its member.
pub(super) type MemberKey = (String, String);

/// The share sessions of one connection.
#[derive(Default)]
pub(in crate::kafka) struct Sessions(BTreeMap<MemberKey, Session>);

/// The session of one member.
pub(super) struct Session {
    pub(super) group: ShareGroupId,
    /// The number under which the member has its locks.
    pub(super) worker: u64,
    /// Epoch that the next request must have.
    next_epoch: i32,
    pub(super) partitions: BTreeMap<PartitionKey, SessionPartition>,
    /// The partition that has delivered last. The next request begins after it, so that none starves.
    pub(super) last_served: PartitionKey,
}

/// A partition that the member fetches, or in which it may still have locks.
#[derive(Default)]
pub(super) struct SessionPartition {
    pub(super) is_fetched: bool,
    /// `None` until it was opened.
    pub(super) queue: Option<ShareQueue>,
}

impl Sessions {
    /// Opens the session of `member`. If it has one, that keeps its locks, and forgets which partitions it has fetched.
    pub(super) fn open(
        &mut self,
        call: &Call,
        member: MemberKey,
        group: ShareGroupId,
    ) -> Result<&mut Session, Failure> {
        if self.0.len() >= MAX_SESSIONS && !self.0.contains_key(&member) {
            let reason = format!("a connection may have {MAX_SESSIONS} share sessions");
            return Err(Failure::new(ErrorCode::SHARE_SESSION_LIMIT_REACHED, reason));
        }
        let session = self.0.entry(member).or_insert_with(|| Session {
            group,
            worker: call.shared().environment.random.next(),
            next_epoch: OPENS,
            partitions: BTreeMap::new(),
            last_served: PartitionKey::default(),
        });
        session.next_epoch = OPENS + 1;
        for partition in session.partitions.values_mut() {
            partition.is_fetched = false;
        }
        Ok(session)
    }

    /// Returns the session of `member` for its request with this `epoch`, which has to be the next or the last one.
    pub(super) fn resume(&mut self, member: &MemberKey, epoch: i32) -> Result<&mut Session, Failure> {
        let Some(session) = self.0.get_mut(member) else {
            return Err(Failure::new(
                ErrorCode::SHARE_SESSION_NOT_FOUND,
                "the connection has no session of this member",
            ));
        };
        if epoch == session.next_epoch {
            session.next_epoch = epoch % i32::MAX + 1;
        } else if epoch != ENDS {
            let reason = format!("the request has the epoch {epoch}: expected {}", session.next_epoch);
            return Err(Failure::new(ErrorCode::INVALID_SHARE_SESSION_EPOCH, reason));
        }
        Ok(session)
    }

    /// Removes the session of `member`, whose last request has released its records.
    pub(super) fn remove(&mut self, member: &MemberKey) {
        self.0.remove(member);
    }

    /// Releases the records of all sessions, after their connection has closed. If that fails, the locks expire.
    pub(in crate::kafka) async fn end_all(self) {
        let mut releases = Vec::new();
        for session in self.0.into_values() {
            for partition in session.partitions.into_values() {
                if let Some(mut queue) = partition.queue.filter(ShareQueue::may_have_locks) {
                    let release = ShareStep { releases_rest: true, ..ShareStep::default() };
                    releases.push(async move { queue.step(release, std::future::ready(())).await.is_ok() });
                }
            }
        }
        join_all(releases).await;
    }
}

impl Session {
    /// Adds the partitions that a request names. Removes those that are no longer needed first.
    pub(super) fn add(&mut self, named: &[PartitionKey]) -> Result<(), Failure> {
        let has_locks = |partition: &SessionPartition| partition.queue.as_ref().is_some_and(ShareQueue::may_have_locks);
        self.partitions.retain(|_, partition| partition.is_fetched || has_locks(partition));
        let added = named.iter().filter(|key| !self.partitions.contains_key(key)).count();
        if self.partitions.len() + added > MAX_PARTITIONS {
            let reason = format!("a share session may have {MAX_PARTITIONS} partitions");
            return Err(Failure::new(ErrorCode::INVALID_REQUEST, reason));
        }
        for key in named {
            self.partitions.entry(*key).or_default();
        }
        Ok(())
    }

    /// Sets whether the member fetches from those of `partitions` that the session has.
    pub(super) fn set_fetched(&mut self, partitions: impl IntoIterator<Item = PartitionKey>, is_fetched: bool) {
        for key in partitions {
            if let Some(partition) = self.partitions.get_mut(&key) {
                partition.is_fetched = is_fetched;
            }
        }
    }
}
