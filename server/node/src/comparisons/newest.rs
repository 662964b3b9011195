//! Checks for waiting readers that a sleeping replica misses nothing, without a wake-up.
//!
//! Each waiting reader asks every few seconds. The questions of one heartbeat interval share one request to each peer,
//! so that 10,000 readers cost a few requests a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use quipu_formats::peer::LastEntry;
use quipu_protocol::{LogId, NodeId};
use quipu_state::log::LogView;
use tokio::sync::{Notify, oneshot};

use super::{ANSWER_TIMEOUT, Comparisons, MAX_LOGS};

/// Least time between two rounds of questions, unless the first one is answered sooner.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);

/// Questions that were not sent yet. Each belongs to a reader that waits.
#[derive(Default)]
pub(super) struct NewestChecks {
    /// The waiting readers of each log. A sent `()` confirms that the replica misses nothing.
    questions: Mutex<BTreeMap<LogId, Vec<oneshot::Sender<()>>>>,
    /// Notified when a question is added.
    asked: Notify,
    /// Notified to end the pause between two rounds early.
    hurried: Notify,
    /// Notified when a round has its answers.
    answered: Notify,
}

/// The question about one log, while peers are being asked. Dropping it reports to its readers that nothing is
/// confirmed.
struct Question {
    /// Number of further peers that have to confirm.
    missing: usize,
    readers: Vec<oneshot::Sender<()>>,
}

impl Comparisons {
    /// Sends the questions, until the node ends.
    pub(super) async fn send_questions(self: Arc<Self>) {
        loop {
            self.newest_checks.asked.notified().await;
            let mut questions = std::mem::take(&mut *self.newest_checks.questions.lock());
            while !questions.is_empty() {
                let page = std::iter::from_fn(|| questions.pop_first()).take(MAX_LOGS).collect();
                // A silent peer must not delay the next questions.
                let comparisons = Arc::clone(&self);
                self.context.spawn("newest-check", async move {
                    comparisons.ask_peers(page).await;
                    comparisons.newest_checks.answered.notify_one();
                });
            }
            let clock = self.context.clock();
            let pause = clock.timeout(self.context.config().group.heartbeat, self.newest_checks.hurried.notified());
            // A client that asks for a thousand logs one after the other would otherwise spend seconds in these pauses.
            let shortest_pause = clock.timeout(SHORTEST_PAUSE, self.newest_checks.answered.notified());
            let _ = join(shortest_pause, pause).await;
        }
    }

    /// Returns true if the local replica sleeps, and a majority of the log's nodes has no newer entries than this node.
    pub(crate) async fn has_newest_entries(&self, view: &LogView) -> bool {
        let log = view.key().group;
        // The nodes come from the catalog, whose copy may lag behind a move that the replica knows of.
        let members: BTreeSet<NodeId> = view.membership().replicas.into_values().collect();
        let nodes = self.catalog.other_nodes_of(log).into_iter().chain([self.context.config().node]);
        if !members.is_empty() && members != nodes.collect() {
            return false;
        }
        self.is_newest(log).await
    }

    /// Like [`has_newest_entries`](Self::has_newest_entries), for a replica whose members are those in the catalog.
    pub(crate) async fn is_newest(&self, log: LogId) -> bool {
        let (reader, confirmed) = oneshot::channel();
        self.newest_checks.questions.lock().entry(log).or_default().push(reader);
        self.newest_checks.asked.notify_one();
        confirmed.await.is_ok()
    }

    /// Sends the next questions without the usual pause, because a client waits for an answer. librdkafka asks
    /// for the offsets of its partitions one after the other.
    pub(crate) fn hurry(&self) {
        self.newest_checks.hurried.notify_one();
    }

    /// Sends one request to each peer, and answers the readers of a log once this node and the peers without newer
    /// entries are a majority. The other readers get a no when the last peer has answered.
    async fn ask_peers(&self, page: Vec<(LogId, Vec<oneshot::Sender<()>>)>) {
        let mut requests: BTreeMap<NodeId, Vec<LastEntry>> = BTreeMap::new();
        let mut questions = BTreeMap::new();
        for (log, readers) in page {
            let Some(own) = self.sleeping_entry(log) else { continue };
            let others = self.catalog.other_nodes_of(log);
            // This node counts for itself, so half of the other nodes, rounded up, complete a majority.
            questions.insert(log.get(), Question { missing: others.len().div_ceil(2), readers });
            for peer in others {
                requests.entry(peer).or_default().push(own);
            }
        }
        let peers = self.context.peers();
        let ask = |(peer, replicas): (NodeId, Vec<LastEntry>)| async move {
            let reply = peers.compare(peer, replicas.clone(), ANSWER_TIMEOUT).await;
            (replicas, reply)
        };
        let mut answers: FuturesUnordered<_> = requests.into_iter().map(ask).collect();
        loop {
            for question in questions.values_mut().filter(|question| question.missing == 0) {
                question.confirm();
            }
            questions.retain(|_, question| question.missing > 0);
            if questions.is_empty() {
                return;
            }
            let Some((replicas, reply)) = answers.next().await else { return };
            let Ok(reply) = reply else { continue };
            let unconfirmed: BTreeSet<u64> = reply.newer.into_iter().chain(reply.without_vote).collect();
            for entry in replicas.iter().filter(|entry| !unconfirmed.contains(&entry.group)) {
                if let Some(question) = questions.get_mut(&entry.group) {
                    question.missing -= 1;
                }
            }
        }
    }
}

impl Question {
    fn confirm(&mut self) {
        for reader in self.readers.drain(..) {
            let _ = reader.send(());
        }
    }
}
