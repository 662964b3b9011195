//! Faults of single messages that a node receives from its peers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Random;

use crate::environment::clock::now;
use crate::environment::random::SeededRandom;
use crate::fault_kind::Kind;
use crate::recorder::Recorder;

/// First random stream of relays, after that of the run itself.
const FIRST_RELAY: u64 = 1 << 34;
/// Maximum delays in milliseconds: as short as usual, as long as an election, and much longer. All
/// are equally likely.
const LATE_MS: [u64; 3] = [30, 400, 3_000];

/// An active fault of messages to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// The fault's number in the run.
    pub(crate) fault: u64,
    /// Kind of the fault.
    pub(crate) kind: Kind,
    /// One message in this many is affected.
    pub(crate) one_in: u64,
}

/// Delivery of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// It arrives normally.
    Arrives,
    /// It arrives twice in a row.
    Twice,
    /// It arrives, and again after this time.
    Again(Duration),
    /// It arrives after this time. Later requests do not wait for it.
    Late(Duration),
    /// It never arrives.
    Lost,
    /// It arrives, and its reply is lost.
    Unanswered,
}

/// Decides on the delivery of requests to one node, according to its active faults.
pub(crate) struct MessageFaults {
    random: SeededRandom,
    rules: Mutex<Vec<Rule>>,
    recorder: Recorder,
}

impl MessageFaults {
    /// Creates the faults of the node `number` under `seed`.
    pub(crate) fn new(seed: u64, number: u64, recorder: Recorder) -> Arc<Self> {
        let random = SeededRandom::new(seed, FIRST_RELAY + number);
        Arc::new(Self { random, rules: Mutex::default(), recorder })
    }

    /// Begins a fault.
    pub(crate) fn begin(&self, rule: Rule) {
        self.rules.lock().push(rule);
    }

    /// Ends a fault. Requests that it has delayed still arrive.
    pub(crate) fn end(&self, fault: u64) {
        self.rules.lock().retain(|rule| rule.fault != fault);
    }

    /// Decides on the delivery of the next request.
    pub(super) fn request(&self) -> Delivery {
        let delivery = match self.strikes() {
            Some(Kind::PeerDuplicate) if self.below(2) == 0 => Delivery::Twice,
            Some(Kind::PeerDuplicate) => Delivery::Again(self.wait()),
            Some(Kind::PeerReorder) => Delivery::Late(self.wait()),
            Some(Kind::PeerDrop) => Delivery::Lost,
            Some(Kind::PeerReplyLost) => Delivery::Unanswered,
            _ => Delivery::Arrives,
        };
        match delivery {
            Delivery::Arrives => {}
            Delivery::Twice => self.recorder.mark(now(), "peer-request-doubled"),
            Delivery::Again(_) => self.recorder.mark(now(), "peer-request-repeated-later"),
            Delivery::Late(_) => self.recorder.mark(now(), "peer-request-overtaken"),
            Delivery::Lost => self.recorder.mark(now(), "peer-request-lost"),
            Delivery::Unanswered => self.recorder.mark(now(), "peer-reply-lost"),
        }
        delivery
    }

    /// The kind of the first fault that strikes this message.
    fn strikes(&self) -> Option<Kind> {
        self.rules.lock().iter().find(|rule| self.below(rule.one_in) == 0).map(|rule| rule.kind)
    }

    fn wait(&self) -> Duration {
        let longest = LATE_MS[usize::try_from(self.below(LATE_MS.len() as u64)).expect("an index")];
        Duration::from_millis(1 + self.below(longest))
    }

    fn below(&self, bound: u64) -> u64 {
        self.random.next() % bound.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(fault: u64, kind: Kind, one_in: u64) -> Rule {
        Rule { fault, kind, one_in }
    }

    fn deliveries(message_faults: &MessageFaults) -> Vec<Delivery> {
        (0..200).map(|_| message_faults.request()).collect()
    }

    #[test]
    fn messages_arrive_if_no_fault_is_active() {
        let message_faults = MessageFaults::new(1, 1, Recorder::default());
        assert!(deliveries(&message_faults).iter().all(|delivery| *delivery == Delivery::Arrives));
        message_faults.begin(rule(7, Kind::PeerDrop, 1));
        message_faults.begin(rule(8, Kind::PeerDrop, 1));
        assert!(deliveries(&message_faults).iter().all(|delivery| *delivery == Delivery::Lost));
        message_faults.end(7);
        assert!(
            deliveries(&message_faults).iter().all(|delivery| *delivery == Delivery::Lost),
            "the other one goes on"
        );
        message_faults.end(8);
        assert!(deliveries(&message_faults).iter().all(|delivery| *delivery == Delivery::Arrives));
    }

    #[test]
    fn each_message_fault_affects_some_messages_but_not_all() {
        for kind in Kind::ALL.iter().copied().filter(|kind| kind.needs_relays()) {
            let message_faults = MessageFaults::new(1, 1, Recorder::default());
            message_faults.begin(rule(1, kind, 5));
            let struck = deliveries(&message_faults).iter().filter(|delivery| **delivery != Delivery::Arrives).count();
            assert!((10..100).contains(&struck), "{kind}: {struck} of 200");
        }
    }

    #[test]
    fn faults_of_messages_depend_on_the_seed_only() {
        let of = |seed| {
            let message_faults = MessageFaults::new(seed, 1, Recorder::default());
            message_faults.begin(rule(1, Kind::PeerReorder, 2));
            deliveries(&message_faults)
        };
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }
}
