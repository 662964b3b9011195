//! Finds sleeping replicas that lack entries, by comparing last entries with peers in bulk.
//!
//! A node compares all its logs after its start, and a single log if it fell asleep without one of
//! its members. The replica that is behind wakes the log, so that its node sets the pace.

mod newest;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use newest::NewestChecks;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{self, CompareReply, LastEntry, Refusal};
use quipu_protocol::{LogId, NodeId, point};
use quipu_raft::peers::{convert, refusal};
use quipu_storage::journal::ReplicaKey;
use tokio::sync::watch;

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::table::{AssignedReplica, ReplicaTable, RunState};

/// Largest number of logs in one request.
const MAX_LOGS: usize = 4096;

/// Longest wait for an answer.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Comparisons that wait for one peer.
#[derive(Default)]
struct Uncompared {
    logs: BTreeSet<LogId>,
    /// True if the last attempt got no answer.
    is_silent: bool,
}

/// Compares the last entries of sleeping replicas with peers.
#[derive(derive_new::new)]
pub(crate) struct Comparisons {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    /// Sleeping logs whose last entries have to be compared with each peer.
    #[new(default)]
    uncompared: watch::Sender<BTreeMap<NodeId, Uncompared>>,
    #[new(default)]
    newest_checks: NewestChecks,
}

impl Comparisons {
    /// Starts the tasks that ask the peers.
    pub(crate) fn spawn_tasks(self: &Arc<Self>) {
        self.context.spawn("sleep-comparison", Arc::clone(self).compare_all());
        self.context.spawn("newest-checks", Arc::clone(self).send_questions());
    }

    /// Compares logs with peers, until the node ends.
    async fn compare_all(self: Arc<Self>) {
        let mut uncompared = self.uncompared.subscribe();
        while uncompared.wait_for(|peers| !peers.is_empty()).await.is_ok() {
            let peers: Vec<NodeId> = uncompared.borrow().keys().copied().collect();
            join_all(peers.into_iter().map(|peer| self.compare_with(peer))).await;
            self.context.clock().sleep(self.context.config().group.election_min).await;
        }
    }

    /// Has `log` compared with all its other nodes, as soon as they answer.
    pub(crate) fn compare_later(&self, log: LogId) {
        for peer in self.catalog.other_nodes_of(log) {
            self.uncompared.send_modify(|peers| {
                peers.entry(peer).or_default().logs.insert(log);
            });
        }
    }

    /// Cancels the comparisons of a log whose replica is removed.
    pub(crate) fn cancel(&self, log: LogId) {
        self.uncompared.send_modify(|peers| {
            let mut finished = Vec::new();
            for (peer, pending) in peers.iter_mut() {
                let was_pending = pending.logs.remove(&log);
                if was_pending && pending.logs.is_empty() {
                    finished.push(*peer);
                }
            }
            for peer in finished {
                peers.remove(&peer);
            }
        });
    }

    /// Compares all logs that wait for `peer`, a page at a time. Logs without a result wait for the next round.
    async fn compare_with(&self, peer: NodeId) {
        let is_member = self.catalog.view(|catalog| catalog.nodes().contains_key(&peer));
        if is_member == Some(false) {
            return self.uncompared.send_modify(|peers| drop(peers.remove(&peer)));
        }
        // A peer that is down costs one empty request, however many logs wait for it.
        if self.context.peers().compare(peer, Vec::new(), ANSWER_TIMEOUT).await.is_err() {
            self.uncompared.send_modify(|peers| {
                if let Some(pending) = peers.get_mut(&peer) {
                    pending.is_silent = true;
                }
            });
            return;
        }
        let mut logs = Vec::new();
        let mut to_retry = Vec::new();
        self.uncompared.send_modify(|peers| logs.extend(peers.remove(&peer).unwrap_or_default().logs));
        let mut pages = logs.chunks(MAX_LOGS);
        for page in pages.by_ref() {
            // Logs that are awake are compared when they fall asleep, if necessary.
            let replicas = page.iter().filter_map(|log| self.sleeping_entry(*log)).collect();
            let Ok(reply) = self.context.peers().compare(peer, replicas, ANSWER_TIMEOUT).await else {
                to_retry.extend(page);
                break;
            };
            let in_page =
                |logs: Vec<u64>| logs.into_iter().map(LogId::new).filter(|log| page.binary_search(log).is_ok());
            for log in in_page(reply.newer) {
                if !self.mark_behind(log) {
                    to_retry.push(log);
                }
            }
            to_retry.extend(in_page(reply.undecided));
        }
        to_retry.extend(pages.flatten());
        if !to_retry.is_empty() {
            self.uncompared.send_modify(|peers| peers.entry(peer).or_default().logs.extend(to_retry));
        }
    }

    /// Answers a peer that compares its sleeping replicas with those of this node.
    pub(crate) fn compare_for_peer(&self, replicas: &[LastEntry]) -> Result<CompareReply, Refusal> {
        if replicas.len() > MAX_LOGS {
            return Err(refusal(Reason::Malformed, format!("{} logs exceed the limit of {MAX_LOGS}", replicas.len())));
        }
        let rank = |last: Option<peer::EntryId>| last.map(|last| (last.term, last.index));
        let mut reply = CompareReply::default();
        for LastEntry { group, last } in replicas {
            let log = LogId::new(*group);
            if !self.votes_in(log) {
                reply.without_vote.push(*group);
            }
            let own = self.context.journal().replicas_of(log).pop().and_then(|key| self.context.last_entry(key));
            match rank(own.map(convert::send_entry_id)).cmp(&rank(*last)) {
                // The log may have moved away. Without entries, this node must not confirm those of the peer.
                _ if own.is_none() && self.catalog.is_elsewhere(log) => reply.newer.push(*group),
                std::cmp::Ordering::Greater => reply.newer.push(*group),
                std::cmp::Ordering::Less => {
                    let sleeps = self.mark_behind(log);
                    if !sleeps {
                        reply.undecided.push(*group);
                    }
                }
                std::cmp::Ordering::Equal => {}
            }
        }
        Ok(reply)
    }

    /// Returns true if the local replica of `log` is intact, and has every entry that this node has acknowledged.
    pub(crate) fn votes_in(&self, log: LogId) -> bool {
        let here = self.context.config().node;
        let is_placed =
            self.catalog.view(|catalog| catalog.logs().get(&log).is_some_and(|log| !log.is_arriving_at(here)));
        let logs = self.table.lock();
        let is_intact = logs.get(log).is_some_and(|here| !matches!(here.state, RunState::Failed { .. }));
        is_placed == Some(true) && is_intact && !logs.is_joining(log)
    }

    /// Returns the last entry of the local replica of `group`; `None` unless that replica sleeps.
    fn sleeping_entry(&self, group: LogId) -> Option<LastEntry> {
        let AssignedReplica { replica, state: RunState::Asleep(_) } = self.table.lock().get(group)? else {
            return None;
        };
        let last = self.context.last_entry(ReplicaKey { group, replica });
        Some(LastEntry { group: group.get(), last: last.map(convert::send_entry_id) })
    }

    /// Makes the replica of `log` catch up. Returns false if it does not sleep.
    fn mark_behind(&self, log: LogId) -> bool {
        let sleeps = self.table.lock().mark_behind(log, self.context.clock().monotonic());
        if sleeps {
            point!("sleeping-replica-behind");
        }
        sleeps
    }

    /// Returns true if `log` can have no leader, because too many of its nodes fail to answer comparisons. For a moving
    /// log, this has to hold for its nodes both before and after the move.
    pub(crate) fn lacks_majority(&self, log: LogId) -> bool {
        let electorates = self.catalog.view(|catalog| {
            let log = catalog.logs().get(&log)?;
            let mut electorates: [Vec<NodeId>; 2] =
                [log.established().collect(), log.staying().map(|place| place.node).collect()];
            for nodes in &mut electorates {
                nodes.retain(|node| !catalog.lacks_disk(*node));
            }
            Some(electorates)
        });
        let uncompared = self.uncompared.borrow();
        let is_silent = |node: &&NodeId| uncompared.get(node).is_some_and(|pending| pending.is_silent);
        let has_no_majority = |nodes: &Vec<NodeId>| 2 * nodes.iter().filter(is_silent).count() >= nodes.len();
        electorates.flatten().is_some_and(|electorates| electorates.iter().all(has_no_majority))
    }
}
