//! Returns logs to their preferred leaders at an operator's request, wherever their present leaders are.
//!
//! A leader hands over only to a replica that has all its entries. So these elections lose no record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use quipu_protocol::{LogId, NodeId};

use super::Placement;
use crate::leadership::MAX_ELECTIONS;
use crate::table::RunState;

/// Number of attempts for each log. A replica that has just woken up can take over only after it has answered its
/// leader.
const MAX_ATTEMPTS: usize = 3;

/// Longest wait for one log: its wake-up, its election, and the transfer.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of an election of a log's preferred leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The preferred leader led before. The log was not woken.
    NotNeeded,
    /// The preferred leader has taken over.
    Won,
    /// The preferred leader, on this node, does not answer or cannot take over.
    Unfit(NodeId),
    /// No majority of the log's replicas answers, or the log was deleted.
    NoMajority,
    /// The request's time was up before the log's turn.
    TimedOut,
}

/// A leadership that is to be transferred.
#[derive(Clone, Copy)]
struct Transfer {
    log: LogId,
    from: NodeId,
    to: NodeId,
}

impl Placement {
    /// Makes the preferred leader of each of `logs` its leader, and returns the outcome for each. No transfer begins
    /// after `timeout`.
    ///
    /// 1. The leaders are located, which wakes no log.
    /// 2. Each leader that is not the preferred one is asked to hand over.
    /// 3. Both steps are repeated for the logs whose transfer has failed.
    pub async fn elect_preferred(&self, logs: &BTreeSet<LogId>, timeout: Duration) -> BTreeMap<LogId, Election> {
        let clock = self.context.clock();
        let deadline = clock.monotonic() + timeout;
        let mut outcomes = BTreeMap::new();
        let mut remaining = logs.clone();
        for attempt in 1..=MAX_ATTEMPTS {
            let transfers = self.find_transfers(&remaining, &mut outcomes).await;
            let transferred = stream::iter(transfers).map(|transfer| self.transfer(transfer, deadline));
            let transferred: Vec<(LogId, Election)> =
                transferred.buffer_unordered(MAX_ELECTIONS).collect().boxed().await;
            remaining.clear();
            for (log, outcome) in transferred {
                outcomes.insert(log, outcome);
                if matches!(outcome, Election::Unfit(_)) {
                    remaining.insert(log);
                }
            }
            if remaining.is_empty() || attempt == MAX_ATTEMPTS {
                break;
            }
            clock.sleep(self.context.config().group.heartbeat).await;
        }
        outcomes
    }

    /// Returns the transfers that `logs` need. Records the outcome of each log that needs none, or can have none.
    async fn find_transfers(&self, logs: &BTreeSet<LogId>, outcomes: &mut BTreeMap<LogId, Election>) -> Vec<Transfer> {
        let answering = Box::pin(self.reports.survey()).await;
        let locations = Box::pin(self.leaders.locate_leaders(logs)).await;
        let mut transfers = Vec::new();
        for log in logs.iter().copied() {
            let location = locations.logs.get(&log);
            let leader = location.and_then(|location| location.leader);
            let preferred = location.and_then(|location| location.replicas.first().copied());
            let outcome = match leader.zip(preferred) {
                None => Election::NoMajority,
                // An earlier attempt has taken effect after its answer.
                Some((from, to)) if from == to && outcomes.contains_key(&log) => Election::Won,
                Some((from, to)) if from == to => Election::NotNeeded,
                Some((_, to)) if !answering.contains_key(&to) => Election::Unfit(to),
                Some((from, to)) => {
                    transfers.push(Transfer { log, from, to });
                    continue;
                }
            };
            outcomes.insert(log, outcome);
        }
        transfers
    }

    /// Asks a log's leader, which may be this node, to hand over. `deadline` is a monotonic time.
    async fn transfer(&self, Transfer { log, from, to }: Transfer, deadline: Duration) -> (LogId, Election) {
        if self.context.clock().monotonic() > deadline {
            return (log, Election::TimedOut);
        }
        let leads = if self.context.is_me(from) {
            Box::pin(self.hand_over(log, to)).await
        } else {
            let answer = Box::pin(self.context.peers().hand_over(from, log, to, HAND_OVER_TIMEOUT)).await;
            matches!(answer, Ok(true))
        };
        (log, if leads { Election::Won } else { Election::Unfit(to) })
    }

    /// Wakes `log`, and transfers its leadership to the node `to` if this node leads. Returns true if `to` leads then.
    pub(crate) async fn hand_over(&self, log: LogId, to: NodeId) -> bool {
        let hand_over = async {
            let Ok(Some(RunState::Running(replica))) = self.replicas.awake(log, None).await else { return false };
            replica.wait_for_first_leader(self.context.election_limit()).await;
            if self.leadership.transfer_to(log, to).await.is_ok() {
                replica.wait_for_leader().await;
            }
            replica.group().status().leader.is_some_and(|(_, node)| node == to)
        };
        self.context.clock().timeout(HAND_OVER_TIMEOUT, hand_over).await.unwrap_or(false)
    }
}
