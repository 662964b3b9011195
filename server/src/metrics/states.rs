//! Metrics of the replicas and databases of the program that embeds the node.

use std::fmt;

use quipu_protocol::environment::{StateStatus, StateTotals, States};

use super::Page;

#[derive(Debug)]
pub(super) struct StateMetrics {
    replicas: Vec<StateStatus>,
    totals: StateTotals,
}

impl StateMetrics {
    pub(super) fn of(states: &States) -> Self {
        Self { replicas: states.list(), totals: states.totals() }
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let mut lags = Vec::new();
        let mut problems = Vec::new();
        for replica in &self.replicas {
            let log = ("log", replica.log.as_str());
            let name = ("replica", replica.name.as_str());
            lags.push(([log, name], replica.lag));
            if let Some((problem, _)) = &replica.problem {
                problems.push(([log, name, ("problem", problem.name())], 1));
            }
        }
        page.gauges("quipu_state_lag_records", "Known records that a replica of this program has not applied", lags)?;
        page.gauges("quipu_state_problem", "1 for the most severe problem of a replica of this program", problems)?;
        let StateTotals { checkpoints, comparisons, .. } = self.totals;
        page.counter("quipu_state_checkpoints", "Checkpoints that replicas of this program have stored", checkpoints)?;
        page.counter("quipu_state_comparisons", "Comparisons of their states with other replicas", comparisons)
    }
}
