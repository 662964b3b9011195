//! Retries of one operation: selects the next node, waits between rounds, and stops at a time
//! limit.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::error::Kind;

use super::backoff::Backoff;
use super::contact::Contact;
use super::error_class::{ErrorClass, Failure};
use super::round::RetryRound;
use super::{CallError, Cluster, Refusal, Target};
use crate::{ClusterMismatch, FailedAttempt, RequestError};

/// Maximum number of unreachable addresses that an operation remembers.
const MAX_UNREACHABLE: usize = 64;

/// State of an operation's retries. A caller may drop the future of
/// [`next_address`](Self::next_address) and call it again without losing progress.
pub(crate) struct RetryLoop {
    cluster: Arc<Cluster>,
    target: Target,
    limit: Option<Duration>,
    round: RetryRound,
    backoff: Backoff,
    /// Time at which the operation first asked for an address. `limit` counts from then.
    started: Option<Duration>,
    /// Time of the first attempt of the current round.
    round_started: Option<Duration>,
    /// Time at which the backoff ends and the next round begins.
    resume_at: Option<Duration>,
    /// Least wait before the next round, as a node has requested it.
    retry_after: Duration,
    attempts: u32,
    /// True if a node may have executed one of the failed attempts.
    maybe_done: bool,
    last: Option<FailedAttempt>,
    /// The last referral to a leader: the leader's address, and the address of the node that has named it.
    referral: Option<(String, String)>,
    /// Addresses whose last attempt has got no connection, and the reasons.
    unreachable: BTreeMap<String, Arc<dyn Error + Send + Sync>>,
    /// Addresses that have refused the login, and have got a new connection for that reason.
    reconnected: BTreeSet<String>,
    is_first_round: bool,
    /// The last answer in this round that the log does not exist. It becomes the error if no node contradicts it.
    unknown_log: Option<Refusal>,
    /// An answer from a node of another cluster. It becomes the error if that cluster has replaced the client's.
    other_cluster: Option<ClusterMismatch>,
}

impl RetryLoop {
    /// Creates the state for a request to `target`. The retries end `limit` after the first
    /// attempt, or never if it is `None`.
    pub(crate) fn new(cluster: Arc<Cluster>, target: Target, limit: Option<Duration>) -> Self {
        let backoff = Backoff::new(cluster.config.retry_backoff, cluster.config.retry_backoff_max);
        Self {
            cluster,
            target,
            limit,
            round: RetryRound::default(),
            backoff,
            started: None,
            round_started: None,
            resume_at: None,
            retry_after: Duration::ZERO,
            attempts: 0,
            maybe_done: false,
            last: None,
            referral: None,
            unreachable: BTreeMap::new(),
            reconnected: BTreeSet::new(),
            is_first_round: true,
            unknown_log: None,
            other_cluster: None,
        }
    }

    /// Returns the next node to try. Waits first if all have been tried.
    ///
    /// 1. If the round has a node that was not tried, it returns that one.
    /// 2. Otherwise the round is over. It fails if the nodes agree that the log is unknown, if another cluster has
    ///    replaced the client's, or if the time is up.
    /// 3. It begins the next round, after a backoff. That counts from the start of the last round: if the nodes have held
    ///    the request for longer, a further wait would spare them nothing.
    pub(crate) async fn next_address(&mut self) -> Result<String, CallError> {
        let started = *self.started.get_or_insert(self.cluster.now());
        loop {
            self.wait_until_resumed().await;
            if self.make_contact().await? {
                if self.cluster.is_bound() && !self.cluster.directory.lock().has_nodes() {
                    self.cluster.discover();
                }
                let turn = self.cluster.environment.random.next();
                let candidates = self.cluster.directory.lock().responsive_first(&self.target, turn, self.cluster.now());
                if let Some(address) = self.round.next(candidates) {
                    self.attempts += 1;
                    self.round_started.get_or_insert(self.cluster.now());
                    return Ok(address);
                }
            }
            let unknown_log = self.unknown_log.take();
            if let Some(refusal) = unknown_log
                && self.round.agrees_on_unknown_log()
            {
                return Err(self.refused(refusal));
            }
            let now = self.cluster.now();
            let recently = now.saturating_sub(self.cluster.config.request_timeout);
            let is_replaced = |mismatch: &ClusterMismatch| match mismatch {
                // The other nodes of a recovered cluster may stay down for long.
                ClusterMismatch::Recovered { .. } => !self.round.has_found_log(),
                _ => self.round.is_all_foreign(recently),
            };
            if let Some(mismatch) = self.other_cluster.take().filter(is_replaced) {
                return Err(self.mismatched(mismatch));
            }
            if self.limit.is_some_and(|limit| now - started >= limit) {
                return Err(self.give_up(now - started));
            }
            // Nodes that do not answer may have been removed: update the list.
            if self.cluster.is_bound() {
                self.cluster.discover();
            }
            self.round.restart();
            self.is_first_round = false;
            let requested_wait = std::mem::take(&mut self.retry_after);
            let backoff = self.backoff.next(&*self.cluster.environment.random);
            let backoff_end = self.round_started.take().unwrap_or(now) + backoff;
            self.resume_at = Some(backoff_end.max(now) + requested_wait);
        }
    }

    /// Makes first contact if the client is not bound yet. Returns false if that failed: no other
    /// request may be sent before.
    async fn make_contact(&mut self) -> Result<bool, CallError> {
        if self.cluster.is_bound() {
            return Ok(true);
        }
        match self.cluster.contact().await {
            Contact::Made => Ok(true),
            Contact::Refused(mismatch) => Err(self.mismatched(mismatch)),
            Contact::Failed { address, failure } => {
                self.attempts += 1;
                self.failed(&address, *failure)?;
                Ok(false)
            }
            Contact::Unknown => Ok(self.cluster.is_bound()),
        }
    }

    /// Completes if an attempt at `address` should be abandoned before its `limit`, because that node
    /// is silent. Unless another leader is confirmed, this happens only in the first round: all nodes
    /// may seem silent on a slow network.
    pub(crate) fn find_successor(&self, address: &str, limit: Duration) -> BoxFuture<'static, Failure> {
        if !self.is_first_round && !matches!(self.target, Target::Leader(_)) {
            return Box::pin(std::future::pending());
        }
        Box::pin(Arc::clone(&self.cluster).find_successor(self.target.clone(), address.to_owned(), limit))
    }

    /// Records that `address` has answered. The next failure starts a new round and a new time
    /// limit.
    pub(crate) fn succeeded(&mut self, address: &str) {
        self.cluster.directory.lock().on_success(&self.target, address);
        self.reset();
    }

    /// Records a failed attempt at `address`. Returns an error if a retry cannot help.
    pub(crate) fn failed(&mut self, address: &str, failure: Failure) -> Result<(), CallError> {
        self.maybe_done |= failure.maybe_done;
        let attempt = self.explain(address, &failure);
        self.cluster.silence.on_failure(&attempt);
        self.cluster.discard_if_foreign(address, &failure);
        self.last = Some(attempt);
        if self.reconnect_with_renewed_key(address, &failure) {
            self.round.end();
            return Ok(());
        }
        let mut directory = self.cluster.directory.lock();
        if matches!(failure.attempt, FailedAttempt::TimedOut { .. }) {
            directory.on_silence(address, self.cluster.now());
        }
        if !matches!(failure.class, ErrorClass::Later(_)) {
            directory.remove_leader(&self.target, address);
        }
        match failure.class {
            ErrorClass::NotLeader { leader, others } => {
                if let Some(leader) = &leader {
                    directory.set_leader(&self.target, leader);
                }
                if !self.target.is_chosen() {
                    self.round.suggest(leader.into_iter().chain(others).collect::<Vec<_>>().into_iter());
                }
            }
            ErrorClass::NoReplica { others, .. } if !self.target.is_chosen() => {
                self.round.suggest(others.into_iter());
            }
            ErrorClass::OtherNode => {}
            ErrorClass::Later(retry_after) => {
                self.retry_after = retry_after;
                self.round.end();
            }
            ErrorClass::UnknownLog(refusal) => {
                self.round.log_unknown();
                self.unknown_log = Some(*refusal);
            }
            ErrorClass::OtherCluster(mismatch) => {
                self.round.foreign(self.cluster.now());
                if !matches!(self.other_cluster, Some(ClusterMismatch::Recovered { .. })) {
                    self.other_cluster = Some(*mismatch);
                }
            }
            ErrorClass::NoReplica { refusal, .. } | ErrorClass::Permanent(refusal) => {
                drop(directory);
                return Err(self.refused(*refusal));
            }
        }
        Ok(())
    }

    /// Discards the connections to `address` if the node has refused to authenticate the client, and the client's
    /// certificate was renewed: those connections may have presented the old one. Returns true if they were discarded,
    /// which happens at most once for each address.
    fn reconnect_with_renewed_key(&mut self, address: &str, failure: &Failure) -> bool {
        let ErrorClass::Permanent(refusal) = &failure.class else { return false };
        if !matches!(refusal.error.kind, Some(Kind::Unauthenticated(_))) || !self.cluster.has_renewed_key() {
            return false;
        }
        let is_first_time = self.reconnected.insert(address.to_owned());
        if is_first_time {
            self.cluster.channels.discard_all(address);
        }
        is_first_time
    }

    /// Chooses the failure to show to the user. If a node has referred to a leader that is unreachable, that is
    /// reported instead of the referral, since it is the real cause.
    fn explain(&mut self, address: &str, failure: &Failure) -> FailedAttempt {
        self.unreachable.remove(address);
        match (&failure.attempt, &failure.class) {
            (FailedAttempt::Unreachable { source, .. }, _) if self.unreachable.len() < MAX_UNREACHABLE => {
                self.unreachable.insert(address.to_owned(), Arc::clone(source));
            }
            (FailedAttempt::Declined { .. }, ErrorClass::NotLeader { leader: Some(leader), .. }) => {
                // The leader's own refusal says more than a reference to it.
                if let Some(refusal @ FailedAttempt::Declined { address, .. }) = &self.last
                    && address == leader
                    && self.referral.is_none()
                {
                    return refusal.clone();
                }
                self.referral = Some((leader.clone(), address.to_owned()));
            }
            // A node without a replica explains nothing. Keep the previous failure, which may come from a node with
            // one.
            (_, ErrorClass::NoReplica { others, .. }) if !others.is_empty() => {
                return self.last.clone().unwrap_or_else(|| failure.attempt.clone());
            }
            // This node may be the named leader under another address, so that the leader no longer counts as
            // unreachable.
            (FailedAttempt::Declined { .. }, _) => self.referral = None,
            _ => {}
        }
        let unreachable = self.referral.clone().and_then(|(address, named_by)| {
            let source = Arc::clone(self.unreachable.get(&address)?);
            Some(FailedAttempt::LeaderUnreachable { address, named_by, source })
        });
        unreachable.unwrap_or_else(|| failure.attempt.clone())
    }

    /// The node that the request needs.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Failure of the last attempt.
    pub(crate) fn last(&self) -> Option<&FailedAttempt> {
        self.last.as_ref()
    }

    async fn wait_until_resumed(&mut self) {
        if let Some(at) = self.resume_at {
            let wait = at.saturating_sub(self.cluster.now());
            self.cluster.environment.clock.sleep(wait).await;
            self.resume_at = None;
        }
    }

    fn refused(&mut self, refusal: Refusal) -> CallError {
        let maybe_done = self.maybe_done;
        self.cluster.silence.on_response(None);
        self.reset();
        CallError::Refused { refusal, maybe_done }
    }

    fn mismatched(&mut self, mismatch: ClusterMismatch) -> CallError {
        let maybe_done = self.maybe_done;
        self.cluster.silence.on_response(None);
        self.reset();
        CallError::GivenUp(RequestError::ClusterMismatch { mismatch, maybe_done })
    }

    fn give_up(&mut self, waited: Duration) -> CallError {
        let error = RequestError::Unavailable {
            waited,
            attempts: self.attempts,
            maybe_done: self.maybe_done,
            last: self.last.clone(),
        };
        self.reset();
        CallError::GivenUp(error)
    }

    fn reset(&mut self) {
        self.round.restart();
        self.backoff.reset();
        self.started = None;
        self.round_started = None;
        self.resume_at = None;
        self.retry_after = Duration::ZERO;
        self.attempts = 0;
        self.maybe_done = false;
        self.last = None;
        self.referral = None;
        self.unreachable.clear();
        self.reconnected.clear();
        self.is_first_round = true;
        self.unknown_log = None;
        self.other_cluster = None;
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::v1;

    use super::*;
    use crate::ClientConfig;
    use crate::cluster::error_class::ended;

    #[tokio::test(start_paused = true)]
    async fn time_that_a_node_has_held_a_request_counts_towards_the_backoff() {
        const ADDRESS: &str = "node-1:7001";
        let backoff = Duration::from_secs(2);
        let config = ClientConfig::new([ADDRESS]).retry_backoff(backoff).retry_backoff_max(backoff);
        let cluster = Cluster::new(config, quipu_fakes::environment(1)).unwrap();
        cluster.on_status(ADDRESS, &v1::StatusResponse { cluster_id: 1, ..Default::default() }).unwrap();
        let mut retry = RetryLoop::new(Arc::clone(&cluster), Target::Any, None);
        assert!(retry.next_address().await.is_ok());
        let mut wait_after_failure = async |held_for| {
            cluster.environment.clock.sleep(held_for).await;
            assert!(retry.failed(ADDRESS, ended(ADDRESS)).is_ok());
            let failed_at = cluster.now();
            assert!(retry.next_address().await.is_ok());
            cluster.now() - failed_at
        };

        assert!(wait_after_failure(Duration::ZERO).await >= backoff / 2);
        assert_eq!(wait_after_failure(backoff).await, Duration::ZERO);
    }
}
