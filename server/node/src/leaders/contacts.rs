//! The last answers of each peer about its replicas. They are used in place of a new answer that does not arrive in
//! time.
//!
//! ```text
//!   silent for   0 ─────────── 1 s ─────────────────────── 9 s ─────────▶
//!                   present:        late: still a broker,       gone, as is a peer
//!                   its replicas    but its replicas            that refuses connections
//!                   count           do not count
//! ```
//!
//! Silence is measured from the first question without an answer. A node also asks its peers while no client asks it,
//! so that it notices silence early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::peer::{LocateRequest, LocatedReplica};
use quipu_protocol::{LogId, NodeId};
use quipu_raft::peers::Peers;
use tokio::sync::oneshot;

use crate::context::NodeContext;

/// Silence after which a peer is late.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// Time for which a caller waits for a new answer, in addition to the peer's shortest round trip.
const PATIENCE: Duration = Duration::from_millis(100);
/// Time between the questions that a node asks without a client.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Silence after which a peer is gone: Kafka's `broker.session.timeout.ms`.
const GONE_AFTER: Duration = Duration::from_secs(9);
/// Further time that a peer gets for each log in a question.
const TIME_PER_LOG: Duration = Duration::from_micros(100);
/// Number of failures in a row that show a peer to be gone. The first may only be the end of an old connection.
const MAX_FAILURES: u32 = 2;

/// The replicas of one node that is not gone, as far as they are known.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeReplicas {
    /// True if the node answers in time, false if it is late.
    pub(super) is_present: bool,
    /// The requested replicas that are intact and vote, by group.
    pub(super) replicas: BTreeMap<u64, LocatedReplica>,
}

impl NodeReplicas {
    pub(super) fn of_answer(replicas: Vec<LocatedReplica>) -> Self {
        Self { is_present: true, replicas: replicas.into_iter().map(|replica| (replica.group, replica)).collect() }
    }
}

/// The last answers of all peers.
#[derive(Default)]
pub(super) struct Contacts(Mutex<BTreeMap<NodeId, Contact>>);

/// The answers and the silence of one peer. All times are monotonic.
#[derive(Default)]
struct Contact {
    /// The last answer about each group.
    answers: BTreeMap<u64, Answer>,
    /// Time at which the newest answered question was sent.
    answered: Option<Duration>,
    shortest_round_trip: Option<Duration>,
    /// Start of the current silence; `None` while no question is unanswered.
    silent_since: Option<Duration>,
    /// Number of questions in flight.
    questions: usize,
    /// True if the peer has refused connections or was silent for [`GONE_AFTER`], and has not answered since.
    is_gone: bool,
}

/// The last answer about one group.
#[derive(Clone, Copy)]
struct Answer {
    /// `None` if the peer had no replica that votes.
    replica: Option<LocatedReplica>,
    asked_at: Duration,
}

impl Contacts {
    /// Asks `node` for its replicas, and falls back to its last answers. Returns `None` if it is gone.
    pub(super) async fn ask(
        self: &Arc<Self>,
        context: &NodeContext,
        node: NodeId,
        request: LocateRequest,
    ) -> Option<NodeReplicas> {
        let clock = context.clock();
        let groups = request.groups.clone();
        let patience = self.0.lock().entry(node).or_default().begin_question(&request, clock.monotonic());
        if let Some(patience) = patience {
            let contacts = Arc::clone(self);
            let peers = Arc::clone(context.peers());
            let (sender, answer) = oneshot::channel();
            context.spawn("locate", async move {
                let _ = sender.send(contacts.await_answer(&peers, node, request).await);
            });
            if let Ok(Ok(answer)) = clock.timeout(patience, answer).await {
                return answer.map(NodeReplicas::of_answer);
            }
        }
        self.0.lock().get(&node)?.last_known(&groups, clock.monotonic())
    }

    /// Forgets nodes that no longer exist. Forgets the answers about deleted groups only for a peer with more than
    /// twice `group_count` answers, so that this work is rare.
    pub(super) fn prune(&self, group_count: usize, has_node: impl Fn(NodeId) -> bool, has_group: impl Fn(u64) -> bool) {
        let mut contacts = self.0.lock();
        contacts.retain(|node, _| has_node(*node));
        for contact in contacts.values_mut().filter(|contact| contact.answers.len() > 2 * group_count) {
            contact.answers.retain(|group, _| has_group(*group));
        }
    }

    /// Repeats a question with ever longer deadlines, until `node` answers or is gone. Records the outcome.
    async fn await_answer(&self, peers: &Peers, node: NodeId, request: LocateRequest) -> Option<Vec<LocatedReplica>> {
        let clock = &peers.environment().clock;
        let began = clock.monotonic();
        let mut failures = 0;
        let answer = loop {
            let asked_at = clock.monotonic();
            let silence = asked_at - began;
            if silence >= GONE_AFTER || failures == MAX_FAILURES {
                break None;
            }
            let deadline = silence.min(GONE_AFTER - silence).max(deadline_for(&request));
            match peers.locate(node, request.clone(), deadline).await {
                Ok(replicas) => break Some((replicas, asked_at)),
                // A quick error indicates a refused connection. A slow one is a timeout, and only adds to the silence.
                Err(_) if clock.monotonic() < asked_at + LATE_AFTER => failures += 1,
                Err(_) => failures = 0,
            }
        };
        let mut contacts = self.0.lock();
        let contact = contacts.get_mut(&node)?;
        contact.questions = contact.questions.saturating_sub(1);
        match &answer {
            Some((replicas, asked_at)) => contact.on_answer(&request.groups, replicas, *asked_at, clock.monotonic()),
            None => contact.on_gone(began),
        }
        answer.map(|(replicas, _)| replicas)
    }
}

impl Contact {
    /// Records the start of a question, and returns the time for which the caller waits for the answer. Returns `None`
    /// and records nothing if a question is pointless: it is empty and the peer has just answered, or an earlier one is
    /// overdue.
    fn begin_question(&mut self, request: &LocateRequest, now: Duration) -> Option<Duration> {
        let has_just_answered = self.answered.is_some_and(|at| now < at + LATE_AFTER);
        if request.groups.is_empty() && has_just_answered && !self.is_gone {
            return None;
        }
        let patience = match self.shortest_round_trip {
            _ if self.is_gone => PATIENCE,
            // The peer has never answered, so there is no earlier answer to fall back on.
            None => deadline_for(request),
            Some(_) if request.with_ranges => deadline_for(request),
            Some(round_trip) => (PATIENCE + round_trip + time_for_logs(request)).min(deadline_for(request)),
        };
        let is_overdue = self.silent_since.is_some_and(|since| now >= since + patience);
        if self.questions > 0 && is_overdue {
            return None;
        }
        self.questions += 1;
        self.silent_since.get_or_insert(now);
        Some(patience)
    }

    /// Records the answer to a question about `groups` that was sent at `asked_at`. Answers to newer questions are
    /// kept.
    fn on_answer(&mut self, groups: &[u64], replicas: &[LocatedReplica], asked_at: Duration, now: Duration) {
        self.is_gone = false;
        self.answered = self.answered.max(Some(asked_at));
        self.silent_since = (self.questions > 0).then_some(now);
        let round_trip = now - asked_at;
        self.shortest_round_trip = Some(self.shortest_round_trip.map_or(round_trip, |known| known.min(round_trip)));

        let by_group: BTreeMap<u64, LocatedReplica> =
            replicas.iter().map(|replica| (replica.group, *replica)).collect();
        for group in groups {
            let answer = Answer { replica: by_group.get(group).copied(), asked_at };
            if self.answers.get(group).is_none_or(|known| known.asked_at <= asked_at) {
                self.answers.insert(*group, answer);
            }
        }
    }

    /// Records the failure of a question from `asked_at`, unless a later one was answered.
    fn on_gone(&mut self, asked_at: Duration) {
        if self.answered.is_none_or(|answered| answered <= asked_at) {
            self.is_gone = true;
            self.answers.clear();
        }
        if self.questions == 0 && !self.is_gone {
            self.silent_since = None;
        }
    }

    /// Returns the peer's replicas of `groups` according to its earlier answers; `None` if it is gone.
    fn last_known(&self, groups: &[u64], now: Duration) -> Option<NodeReplicas> {
        if self.is_gone {
            return None;
        }
        let replica = |group: &u64| match self.answers.get(group) {
            Some(answer) => answer.as_of(now),
            // The peer has never answered about this group. The catalog assigns it a replica, so one is assumed.
            None => Some(LocatedReplica { group: *group, ..LocatedReplica::default() }),
        };
        let mut replicas: Vec<LocatedReplica> = groups.iter().filter_map(replica).collect();
        if self.was_just_in_sync(now) {
            for replica in &mut replicas {
                replica.is_in_sync = true;
            }
        }
        Some(NodeReplicas {
            is_present: self.silent_since.is_none_or(|since| now < since + LATE_AFTER),
            ..NodeReplicas::of_answer(replicas)
        })
    }

    /// Returns true if the peer has just answered that all its replicas are in sync.
    fn was_just_in_sync(&self, now: Duration) -> bool {
        let Some(answer) = self.answers.get(&LogId::CATALOG.get()) else { return false };
        let is_recent = now < answer.asked_at + WATCH_INTERVAL + LATE_AFTER;
        is_recent && answer.replica.is_some_and(|replica| replica.is_in_sync)
    }
}

impl Answer {
    /// Returns the part of this answer that still holds at `now`. An old answer does not count as following, in sync or
    /// current, since the peer may have been restarted. Ranges are never reused.
    fn as_of(&self, now: Duration) -> Option<LocatedReplica> {
        let replica = self.replica?;
        let is_recent = now < self.asked_at + LATE_AFTER;
        Some(LocatedReplica {
            is_following: replica.is_following && is_recent,
            is_in_sync: replica.is_in_sync && is_recent,
            is_current: replica.is_current && is_recent,
            start: None,
            end: None,
            ..replica
        })
    }
}

fn deadline_for(request: &LocateRequest) -> Duration {
    LATE_AFTER + time_for_logs(request)
}

fn time_for_logs(request: &LocateRequest) -> Duration {
    TIME_PER_LOG * u32::try_from(request.groups.len()).unwrap_or(u32::MAX)
}
