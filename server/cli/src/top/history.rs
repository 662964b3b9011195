//! State over several samples: the present figures, nodes that are down, and an outage of the
//! cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::{NodeId, NodeState};

use super::figures::Figures;
use super::sample::Sample;

/// The last sample, and state from earlier ones.
#[derive(Default)]
pub(super) struct History {
    last: Option<Sample>,
    figures: Option<Figures>,
    down: BTreeMap<NodeId, Down>,
    outage: Option<Outage>,
}

/// A node that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Down {
    /// Time when it was first reported down, by the monotonic clock.
    pub(super) since: Duration,
    /// True if the node was already down in the first sample. It may then have been down for longer than `since`
    /// suggests.
    pub(super) from_start: bool,
}

/// A period in which no node responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) since: Duration,
    /// Error of the last attempt.
    pub(super) reason: String,
}

impl History {
    /// Adds a sample.
    pub(super) fn add(&mut self, sample: Sample) {
        let from_start = self.last.is_none();
        let is_down = |node: NodeId| {
            sample.status.nodes.iter().any(|status| status.id == node && status.state == NodeState::Down)
        };
        self.down.retain(|node, _| is_down(*node));
        for node in sample.status.nodes.iter().filter(|node| node.state == NodeState::Down) {
            self.down.entry(node.id).or_insert(Down { since: sample.at, from_start });
        }
        self.figures = Some(Figures::of(self.last.as_ref(), &sample));
        self.last = Some(sample);
        self.outage = None;
    }

    /// Adds a failed sample. The last figures stay.
    pub(super) fn add_failure(&mut self, at: Duration, reason: String) {
        let since = self.outage.take().map_or(at, |outage| outage.since);
        self.outage = Some(Outage { since, reason });
    }

    /// Returns the present figures; `None` before the first sample.
    pub(super) fn figures(&self) -> Option<&Figures> {
        self.figures.as_ref()
    }

    /// Returns the time since which `node` is down, if it is.
    pub(super) fn down(&self, node: NodeId) -> Option<Down> {
        self.down.get(&node).copied()
    }

    /// Returns the number of nodes that are down.
    pub(super) fn nodes_down(&self) -> usize {
        self.down.len()
    }

    /// Returns the present outage, or `None` if the last sample has succeeded.
    pub(super) fn outage(&self) -> Option<&Outage> {
        self.outage.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::super::figures::tests::{down, node, sample};
    use super::*;

    #[test]
    fn node_is_down_since_the_first_sample_without_it() {
        let mut history = History::default();
        let at = Duration::from_secs;
        history.add(sample(10, vec![node(1, 5), node(2, 5), down(3)], Vec::new()));
        history.add(sample(11, vec![node(1, 6), down(2), down(3)], Vec::new()));
        history.add(sample(12, vec![node(1, 7), down(2), down(3)], Vec::new()));
        assert_eq!(history.down(NodeId::new(1)), None);
        assert_eq!(history.down(NodeId::new(2)), Some(Down { since: at(11), from_start: false }));
        assert_eq!(history.down(NodeId::new(3)), Some(Down { since: at(10), from_start: true }));
        assert_eq!(history.nodes_down(), 2);
        history.add(sample(13, vec![node(1, 8), node(2, 1), node(3, 1)], Vec::new()));
        history.add(sample(14, vec![node(1, 8), node(2, 1), down(3)], Vec::new()));
        assert_eq!(history.down(NodeId::new(3)), Some(Down { since: at(14), from_start: false }), "down again");
    }

    #[test]
    fn last_figures_stay_while_no_node_answers() {
        let mut history = History::default();
        let at = Duration::from_secs;
        history.add_failure(at(1), "refused".to_owned());
        assert!(history.figures().is_none());
        history.add(sample(2, vec![node(1, 5)], Vec::new()));
        assert_eq!(history.outage(), None);
        history.add_failure(at(5), "timed out".to_owned());
        history.add_failure(at(9), "refused".to_owned());
        assert_eq!(history.outage(), Some(&Outage { since: at(5), reason: "refused".to_owned() }));
        assert_eq!(history.figures().map(|figures| figures.nodes.len()), Some(1));
    }
}
