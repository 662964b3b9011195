//! Makes a cut: one state of all coordinators, which a backup saves. Each of its three steps goes to all of them at once.
//!
//! 1. Pause the commits, and collect the unfinished transactions.
//! 2. Collect the offsets of the consumer groups, with those of the committed transactions.
//! 3. Resume the commits.
//!
//! The cut is valid if no coordinator has committed a transaction or changed its leader between its first and its last
//! step. Then all of them had the collected state during the second one. Otherwise the steps are repeated.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::transact_request::Step;
use quipu_formats::peer::{TransactReply, TransactRequest};
use quipu_protocol::v1::{self, CutTransactionsResponse, TransactionCut};
use quipu_protocol::{LogId, NodeId, point};
use quipu_state::catalog::Catalog;
use quipu_state::coordinator::{CoordinatorError, REST_PER_PAUSE};

use super::Transactions;
use super::steps::no_coordinator;

/// Longest pause of the commits in each attempt, in ms. The caller's limit caps each value.
const PAUSES_MS: [u64; 12] = [50, 50, 50, 50, 50, 50, 50, 50, 100, 200, 400, MAX_PAUSE_MS];
/// Limit of the pause if the caller sets none.
const DEFAULT_PAUSE_MS: u64 = 50;
/// Highest limit that a caller can set.
const MAX_PAUSE_MS: u64 = 800;

/// A coordinator, and the node that leads it.
#[derive(Clone, Copy)]
struct Leader {
    coordinator: LogId,
    node: NodeId,
}

impl Transactions {
    /// Fixes which transactions are committed now, and returns that with the offsets of all consumer groups. Commits
    /// wait for at most `max_pause_ms`, which is capped at 800 ms. The value 0 selects the default of 50 ms.
    ///
    /// # Errors
    /// If a coordinator does not answer, or not in time. The call may be repeated.
    pub async fn cut(&self, max_pause_ms: u64) -> Result<CutTransactionsResponse, v1::Error> {
        let clock = self.context.clock();
        let max_pause_ms = if max_pause_ms == 0 { DEFAULT_PAUSE_MS } else { max_pause_ms.min(MAX_PAUSE_MS) };
        for pause_ms in PAUSES_MS {
            let pause_ms = pause_ms.min(max_pause_ms);
            let time = clock.wall().get();
            let leaders = self.coordinator_leaders().await?;
            let began = clock.monotonic();
            if let Some(cut) = self.try_cut(&leaders, pause_ms).await? {
                return Ok(CutTransactionsResponse { time, ..cut });
            }
            point!("cut-repeated");
            // A coordinator refuses to pause again until `REST_PER_PAUSE` times its last pause has passed.
            let paused = clock.monotonic().saturating_sub(began).min(Duration::from_millis(pause_ms));
            clock.sleep(self.context.environment().random.jittered(paused * 2 * (REST_PER_PAUSE + 1))).await;
        }
        Err(v1::Error::unavailable(format!(
            "the coordinators need more than {max_pause_ms} ms to pause their commits: allow more with --max-pause-ms, up \
             to {MAX_PAUSE_MS}"
        )))
    }

    /// Finds the leader of each coordinator, in the order of the coordinators. Fails if one has no leader.
    async fn coordinator_leaders(&self) -> Result<Vec<Leader>, v1::Error> {
        let known = || self.catalog.view(Catalog::coordinators).unwrap_or_default();
        if known().is_empty() {
            self.catalog.refresh().await.map_err(no_coordinator)?;
        }
        let coordinators = known();
        let by_leader = self.leaders.by_leader(&coordinators.iter().copied().collect()).await;
        let mut leaders = Vec::new();
        for coordinator in coordinators {
            let Some((&node, _)) = by_leader.iter().find(|(_, led)| led.contains(&coordinator)) else {
                return Err(no_coordinator("it has no leader"));
            };
            leaders.push(Leader { coordinator, node });
        }
        Ok(leaders)
    }

    /// Makes one attempt at a cut. Returns `None` if a coordinator has committed a transaction or changed its term
    /// meanwhile.
    async fn try_cut(&self, leaders: &[Leader], pause_ms: u64) -> Result<Option<CutTransactionsResponse>, v1::Error> {
        let step = |step: Step| TransactRequest { step: step.into(), ..TransactRequest::default() };
        let paused = self.ask_all(leaders, TransactRequest { pause_ms, ..step(Step::Pause) }).await?;
        let coordinators = paused.iter().map(|reply| reply.cut.clone().unwrap_or_default()).collect();
        let cut = Some(TransactionCut { coordinators });
        let offsets = self.ask_all(leaders, TransactRequest { cut: cut.clone(), ..step(Step::Offsets) }).await?;
        let resumed = self.ask_all(leaders, step(Step::Resume)).await?;

        let is_unchanged =
            |(first, last): (&TransactReply, &TransactReply)| first.term == last.term && first.commits == last.commits;
        if !paused.iter().zip(&resumed).all(is_unchanged) {
            return Ok(None);
        }
        let groups = offsets.into_iter().flat_map(|reply| reply.groups).collect();
        Ok(Some(CutTransactionsResponse { cut, groups, ..CutTransactionsResponse::default() }))
    }

    /// Sends one step to all coordinators at once. Returns their replies in the order of `leaders`.
    async fn ask_all(&self, leaders: &[Leader], request: TransactRequest) -> Result<Vec<TransactReply>, v1::Error> {
        let request = &request;
        let ask = |&Leader { coordinator, node }: &Leader| async move {
            let request = TransactRequest { participants: vec![coordinator.get()], ..request.clone() };
            let reply = self.call(node, request).await;
            if reply.is_err() {
                self.leaders.invalidate(coordinator);
            }
            reply.map_err(|error| v1::Error::unavailable(format!("a coordinator does not answer: {}", error.message)))
        };
        join_all(leaders.iter().map(ask)).await.into_iter().collect()
    }

    /// Answers one step of a cut, as the leader of a coordinator.
    pub(super) async fn answer_for_cut(&self, request: TransactRequest) -> Result<TransactReply, CoordinatorError> {
        let coordinator = request.participants.first().and_then(|id| self.local_coordinator(LogId::new(*id)));
        let coordinator = coordinator.ok_or(CoordinatorError::NotLeader { leader: None })?;
        match request.step() {
            Step::Pause => coordinator.pause_for_cut(Duration::from_millis(request.pause_ms.min(MAX_PAUSE_MS))).await,
            Step::Offsets => coordinator.offsets_for_cut(&request.cut.unwrap_or_default()),
            _ => coordinator.resume_after_cut().await,
        }
    }
}
