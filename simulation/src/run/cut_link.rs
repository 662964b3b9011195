//! Checks that the cluster works while one link is cut, and not only after that.

use std::time::Duration;

use super::judge::JudgeTask;
use super::{Run, WHOLE_LIMIT};
use crate::hosts::host_name;
use crate::links::LinkFault;
use crate::scenario::Job;

/// Limit for all calls of the check, from the cut on.
const LIMIT: Duration = Duration::from_secs(5);

impl Run<'_> {
    /// Comes after the judgement of the logs, since it creates further ones.
    pub(super) fn check_cut_link(&mut self) {
        let mut jobs = self.scenario.clients.iter().flat_map(|client| &client.jobs);
        let has_transactions = jobs.any(|job| matches!(job, Job::Transactions { .. }));
        let seed = self.scenario.seed;
        let nodes = self.scenario.nodes;
        if !has_transactions || nodes < 3 || !self.scenario.relays_connections() {
            return;
        }
        self.until(WHOLE_LIMIT, Self::is_whole);
        // The first round creates the topic, and opens the connections that the cut then silences.
        if self.ask(JudgeTask::SpanNodes, WHOLE_LIMIT).is_none() {
            return self.violated("majorities-suffice", format!("not within {WHOLE_LIMIT:?} without a fault"));
        }
        let one = 1 + seed % nodes;
        let other = 1 + one % nodes;
        let cut = LinkFault::between(&[host_name(one)], &[host_name(other)]);
        self.cluster.links.apply(&self.cluster.sim, &cut);
        if self.ask(JudgeTask::SpanNodes, LIMIT).is_none() {
            self.violated(
                "majorities-suffice",
                format!("not within {LIMIT:?} of a cut between nodes {one} and {other}"),
            );
        }
        self.cluster.links.undo(&self.cluster.sim, &cut);
    }
}
