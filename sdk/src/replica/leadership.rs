//! A replica as the leader of its log.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{Offset, WriterEpoch};

use super::proposer::Proposer;
use super::waiters::Content;
use super::{Progress, Replica, StateMachine, View};
use crate::{Lost, ProposeError, ReplicaError, WriterError, WriterLease};

/// Time between two checks whether a replica that wants to campaign has become fit to lead.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The leadership of a replica: it holds the log's writer epoch. See [`Replica::campaign`]. Dropping it
/// resigns in the background.
///
/// On a log with [`Writers::Exclusive`](crate::Writers::Exclusive), only the leader can append. Its state
/// then includes every proposal that has returned, and it can answer reads without a request:
///
/// ```
/// # use quipu_sdk::{Leadership, ReplicaError, StateMachine};
/// # async fn example<M: StateMachine + Clone>(leadership: &Leadership<M>) -> Result<Option<M>, ReplicaError> {
/// let state = leadership.peek(|state| M::clone(state)).await?;
/// // After the read, and before the reply.
/// Ok(leadership.may_answer().then_some(state))
/// # }
/// ```
///
/// Such reads are linearizable among themselves. A [`Replica::read`] elsewhere may see a command earlier,
/// while its proposal has not returned yet.
pub struct Leadership<M: StateMachine> {
    lease: WriterLease,
    proposer: Proposer<M>,
    replica: Replica<M>,
}

impl<M: StateMachine> Replica<M> {
    /// Waits until this replica leads its log under `name`, 1 to 256 bytes that others see. Its state then
    /// includes all records of earlier leaders.
    ///
    /// It catches up before it competes. It never deposes a leader whose session is alive: it takes over
    /// once that has resigned, or has sent no heartbeat for its
    /// [`session_timeout`](crate::ClientConfig::session_timeout). Retries have no time limit. Dropping the
    /// future ends the campaign. A replica that has [stalled](crate::ReplicaBuilder::stall_timeout) does not compete.
    pub async fn campaign(&self, name: &str) -> Result<Leadership<M>, ReplicaError> {
        // 1. The replica catches up, and waits while it is unfit to lead.
        // 2. It wins the lease. If it has become unfit meanwhile, it drops the lease and begins again.
        // 3. It applies the records up to the log's end at the acquisition, which are all those of earlier leaders.
        let shared = &self.inner.shared;
        self.caught_up().await?;
        while !shared.is_closing.load(Ordering::SeqCst) {
            self.caught_up().await?;
            if shared.is_unfit_to_lead() {
                shared.environment().clock.sleep(STALL_POLL_INTERVAL).await;
                continue;
            }
            let applied = *shared.applied.borrow();
            let lease = shared.unless_stopped(shared.client.campaign(shared.log(), name)).await??;
            shared.add_lease(lease.state());
            shared.check_end(applied, lease.writer().end);
            if shared.is_closing.load(Ordering::SeqCst) {
                break;
            }
            // It may have stalled, or have begun to rebuild its state, during the campaign.
            if shared.is_unfit_to_lead() || !matches!(*shared.progress.borrow(), Progress::Live { .. }) {
                continue;
            }
            tokio::select! {
                biased;
                _ = lease.lost() => continue,
                applied = shared.apply_until(lease.writer().end) => applied?,
            }
            let state = Arc::clone(lease.state());
            let end = async move { ProposeError::NotLeader(state.lost().await) };
            let proposer = Proposer::start(shared, Some(lease.writer().epoch), end)?;
            return Ok(Leadership { lease, proposer, replica: self.clone() });
        }
        Err(ReplicaError::Closed)
    }
}

impl<M: StateMachine> fmt::Debug for Leadership<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Leadership");
        fields.field("epoch", &self.epoch()).field("may_answer", &self.may_answer());
        fields.field("replica", &self.replica).finish()
    }
}

impl<M: StateMachine> Leadership<M> {
    /// Same as [`Replica::propose`], under this leader's epoch.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] once the leadership is lost. A proposal that was under way then has an
    /// unknown outcome if the cluster does not answer within `request_timeout`.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Output, ProposeError> {
        self.propose_if(None, Content::from(command)).await
    }

    /// Same as [`propose`](Self::propose), as a record with a key, for a compacted log. Without a value, it is a tombstone.
    pub async fn propose_keyed(&self, key: impl Into<Bytes>, value: Option<Bytes>) -> Result<M::Output, ProposeError> {
        self.propose_if(None, Content { key: Some(key.into()), value }).await
    }

    /// Same as [`Replica::propose_at`], under this leader's epoch.
    pub async fn propose_at(&self, expected: Offset, command: impl Into<Bytes>) -> Result<M::Output, ProposeError> {
        self.propose_if(Some(expected), Content::from(command)).await
    }

    async fn propose_if(&self, expected_end: Option<Offset>, command: Content) -> Result<M::Output, ProposeError> {
        let outcome = self.proposer.propose(expected_end, command).await;
        if let Err(ProposeError::NotLeader(lost)) = &outcome {
            self.lease.state().end(lost.clone());
        }
        outcome
    }

    /// Same as [`Replica::peek`]. Call [`may_answer`](Self::may_answer) afterwards.
    pub async fn peek<T>(&self, look: impl FnOnce(&View<M>) -> T) -> Result<T, ReplicaError> {
        self.replica.peek(look).await
    }

    /// Returns true only if no later leader of the log exists. Sends no request.
    ///
    /// **Call it after reading the state, and before replying.** A check before the read proves nothing:
    /// the program may pause in between. [`WriterLease::may_answer`] names the assumptions.
    pub fn may_answer(&self) -> bool {
        self.lease.may_answer()
    }

    /// Waits until the leadership has ended for good, and returns the reason. The replica continues, and
    /// may campaign again.
    pub async fn lost(&self) -> Lost {
        self.lease.lost().await
    }

    /// Ends the leadership; see [`WriterLease::resign`].
    pub async fn resign(&self) -> Result<(), WriterError> {
        self.lease.resign().await
    }

    /// The replica that leads, for example for a [`read`](Replica::read) while `may_answer` is false.
    pub const fn replica(&self) -> &Replica<M> {
        &self.replica
    }

    /// The writer epoch. Each leader has a higher one than all before it, so that other systems can use it
    /// as a fencing token.
    pub const fn epoch(&self) -> WriterEpoch {
        self.lease.writer().epoch
    }
}
