//! Remembers the topics whose settings this node has refused to Kafka's clients, for its log and for the doctor.
//!
//! Programs such as MirrorMaker repeat a refused request without end, and hardly report it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{TopicName, v1};

/// Maximum number of remembered topics.
const MAX_TOPICS: usize = 20;
/// Time for which a refusal is remembered, unless it is repeated.
const REMEMBERED_FOR: Duration = Duration::from_secs(60 * 60);
/// Time in which a topic is logged at most once, and in which at most [`MAX_TOPICS`] topics are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The last refusals, one for each topic.
pub(crate) struct RefusedTopics {
    clock: Arc<dyn Clock>,
    state: Mutex<Remembered>,
}

#[derive(Default)]
struct Remembered {
    /// The refusals, oldest first.
    refusals: VecDeque<Refusal>,
    /// The topics that were logged within [`LOG_INTERVAL`], each with the monotonic time of that.
    logged: Vec<(TopicName, Duration)>,
}

struct Refusal {
    topic: TopicName,
    request: TopicRequest,
    reason: String,
    /// Monotonic time of the refusal.
    at: Duration,
}

/// Kind of a refused request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicRequest {
    Creation,
    Change,
}

impl RefusedTopics {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default() }
    }

    /// Remembers a refusal in place of an earlier one of the same topic, and logs it.
    pub(crate) fn add(&self, topic: &TopicName, request: TopicRequest, reason: &str) {
        let at = self.clock.monotonic();
        let refusal = Refusal { topic: topic.clone(), request, reason: reason.to_owned(), at };
        let is_logged = self.state.lock().add(refusal);
        if is_logged {
            tracing::warn!(%topic, reason, "refused the settings that a Kafka client wants for a topic");
        }
    }

    /// Removes the refusal of `topic`, after a later request has succeeded.
    pub(crate) fn remove(&self, topic: &TopicName) {
        self.state.lock().refusals.retain(|refusal| refusal.topic != *topic);
    }

    /// Returns the recent refusals, oldest first. A refused creation is settled once the topic `exists`, and a refused
    /// change once it does not.
    pub(super) fn unsettled(&self, exists: impl Fn(&TopicName) -> bool) -> Vec<v1::RefusedTopic> {
        let now = self.clock.monotonic();
        let mut unsettled = Vec::new();
        for Refusal { topic, request, reason, at } in &self.state.lock().refusals {
            let is_settled = exists(topic) == (*request == TopicRequest::Creation);
            if !is_settled && now.saturating_sub(*at) < REMEMBERED_FOR {
                unsettled.push(v1::RefusedTopic { topic: topic.to_string(), reason: reason.clone() });
            }
        }
        unsettled
    }
}

impl Remembered {
    /// Adds `refusal`. Returns true if the limits of the node's log allow a line for it.
    fn add(&mut self, refusal: Refusal) -> bool {
        self.logged.retain(|(_, logged_at)| refusal.at.saturating_sub(*logged_at) < LOG_INTERVAL);
        let is_repeated = self.logged.iter().any(|(topic, _)| *topic == refusal.topic);
        let is_logged = !is_repeated && self.logged.len() < MAX_TOPICS;
        if is_logged {
            self.logged.push((refusal.topic.clone(), refusal.at));
        }

        self.refusals.retain(|earlier| earlier.topic != refusal.topic);
        if self.refusals.len() == MAX_TOPICS {
            self.refusals.pop_front();
        }
        self.refusals.push_back(refusal);
        is_logged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(number: usize, at: Duration) -> Refusal {
        let topic = format!("t{number}").parse().expect("a name");
        Refusal { topic, request: TopicRequest::Creation, reason: String::new(), at }
    }

    #[test]
    fn flood_of_refusals_fills_neither_the_log_nor_the_memory() {
        let mut remembered = Remembered::default();
        let mut lines = 0;
        for attempt in 0..1_000 {
            lines += usize::from(remembered.add(refusal(attempt / 2, Duration::ZERO)));
        }
        assert_eq!((lines, remembered.refusals.len()), (MAX_TOPICS, MAX_TOPICS));
        assert!(remembered.add(refusal(0, LOG_INTERVAL)));
    }
}
