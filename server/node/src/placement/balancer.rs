//! Decides when a cluster is balanced, and carries out the [plans](super::balance).
//!
//! ```text
//!             all nodes up for `balance_after`, or `quipu rebalance`
//!   paused ───────────────────────────────────────────────────────▶ balancing
//!          ◀───────────────────────────────────────────────────────
//!             a node starts, is not up, or changes its phase
//! ```
//!
//! The catalog's leader begins the moves. Each node hands the logs that it leads back to their preferred leaders. A
//! sleeping log is not woken for that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::rebalance_step::Goal;
use quipu_protocol::v1::{self, NodePhase};
use quipu_protocol::{NodeId, point};
use quipu_state::catalog::{Catalog, CatalogNode};
use tokio::sync::oneshot;

use super::Placement;
use super::balance::{Balance, Plan, Step, is_even};
use super::plan::has_space;
use crate::errors::PlacementError;
use crate::reports::Survey;

/// The balancer begins no move while this many moves are in progress.
const CONCURRENT_MOVES: usize = 4;
/// Largest number of steps between two surveys.
const STEPS_PER_ROUND: usize = 64;
/// Pause after an empty plan. Sizes change without a change of the catalog.
const REPLAN_INTERVAL: Duration = Duration::from_secs(60);

/// State of the balancer, which runs on the catalog's leader.
#[derive(Default)]
pub(super) struct Balancer {
    /// The nodes, and the time since which they have been up and unchanged.
    steady: Option<(BTreeMap<NodeId, CatalogNode>, Duration)>,
    /// The rest of the present plan.
    steps: VecDeque<Step>,
    /// The catalog's version and the monotonic time at the last plan, if that plan was empty.
    rested: Option<(u64, Duration)>,
}

impl Balancer {
    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Returns true if the cluster should be balancing. Drops the plan if the nodes have changed, or the balancing has
    /// stopped.
    fn is_due(&mut self, catalog: &Catalog, survey: &Survey, now: Duration) -> bool {
        self.steady.take_if(|(nodes, _)| nodes != catalog.nodes());
        if self.steady.is_none() || !catalog.is_balancing() {
            self.steps.clear();
        }
        if obstacle(catalog, survey).is_some() {
            self.steady = None;
            return false;
        }
        let (_, since) = self.steady.get_or_insert_with(|| (catalog.nodes().clone(), now));
        match catalog.policy().balance_after {
            Some(delay) => catalog.is_balancing() || now.saturating_sub(*since) >= delay,
            // Without automatic balancing, a run that an operator has started ends once nothing is left to do.
            None => {
                catalog.is_balancing() && !(self.has_recent_empty_plan(catalog, now) && pending(catalog, survey) == 0)
            }
        }
    }

    /// Returns true if a plan was empty within [`REPLAN_INTERVAL`], and the catalog has not changed since.
    fn has_recent_empty_plan(&self, catalog: &Catalog, now: Duration) -> bool {
        self.rested.is_some_and(|(version, at)| version == catalog.version() && now < at + REPLAN_INTERVAL)
    }
}

impl Placement {
    /// Returns the steps that would balance the cluster.
    ///
    /// # Errors
    /// If the catalog's leader does not answer, or another node fails meanwhile.
    pub async fn plan_rebalance(&self) -> Result<v1::RebalancePlan, PlacementError> {
        self.catalog.refresh().await?;
        let version = self.catalog.view(Catalog::version);
        let survey = self.reports.survey().await;
        let Plan { steps, nodes } = self.plan_balance(&survey).await?;
        self.read(|catalog| {
            let describe = |step: &Step| v1::RebalanceStep {
                goal: step.goal.into(),
                log: catalog.group_name(step.log),
                from: step.from.get(),
                to: step.to.get(),
                bytes: step.bytes,
            };
            // A step that began during this call may be missing in both the survey and the plan, so it counts as
            // pending.
            let has_advanced = catalog.is_balancing() && version != Some(catalog.version());
            Ok(v1::RebalancePlan {
                steps: steps.iter().map(describe).collect(),
                nodes,
                is_running: catalog.is_balancing(),
                obstacle: obstacle(catalog, &survey).unwrap_or_default(),
                pending: pending(catalog, &survey).max(has_advanced.into()),
            })
        })
    }

    /// Begins to balance. Returns false if the cluster does so already.
    ///
    /// # Errors
    /// Unless all active nodes are up, and none is being drained.
    pub async fn rebalance(&self) -> Result<bool, PlacementError> {
        self.catalog.refresh().await?;
        let survey = self.reports.survey().await;
        self.read(|catalog| match obstacle(catalog, &survey) {
            Some(why) => Err(v1::Error::invalid_argument("nodes", format!("cannot balance while {why}"))),
            None => Ok(()),
        })?;
        self.change(Command::SetBalancing(true)).await
    }

    /// Makes the next steps, as the catalog's leader.
    pub(super) async fn balance(&self, balancer: &mut Balancer, survey: &Survey) -> Result<(), PlacementError> {
        let now = self.context.clock().monotonic();
        let (is_due, is_balancing) =
            self.read(|catalog| Ok((balancer.is_due(catalog, survey, now), catalog.is_balancing())))?;
        if is_due != is_balancing {
            self.change(Command::SetBalancing(is_due)).await?;
        }
        if !is_due {
            return Ok(());
        }
        self.plan_if_idle(balancer, survey, now).await?;
        let taken = self.take_steps(&mut balancer.steps, survey).await;
        if taken.is_err() {
            // Later steps rely on earlier ones.
            balancer.steps.clear();
        }
        taken
    }

    /// Makes a new plan once the last one is carried out, unless a recent one was empty.
    async fn plan_if_idle(
        &self,
        balancer: &mut Balancer,
        survey: &Survey,
        now: Duration,
    ) -> Result<(), PlacementError> {
        let unplanned = self.read(|catalog| {
            if balancer.has_steps() || catalog.moves().next().is_some() || balancer.has_recent_empty_plan(catalog, now)
            {
                return Ok(None);
            }
            Ok(Some((catalog.version(), is_balanced(catalog, survey))))
        })?;
        let Some((version, is_balanced)) = unplanned else { return Ok(()) };
        if !is_balanced {
            balancer.steps = self.plan_balance(survey).await?.steps.into();
        }
        balancer.rested = if balancer.has_steps() { None } else { Some((version, now)) };
        Ok(())
    }

    /// Begins the first steps whose logs do not move at present. Drops those that the cluster has outdated.
    async fn take_steps(&self, steps: &mut VecDeque<Step>, survey: &Survey) -> Result<(), PlacementError> {
        for _ in 0..STEPS_PER_ROUND {
            let position = self.read(|catalog| Ok(next_step(catalog, steps)))?;
            let Some(position) = position else { break };
            let step = steps.remove(position).expect("the position is that of a step");
            if !self.read(|catalog| Ok(is_sound(catalog, survey, step)))? {
                continue;
            }
            let log = self.read(|catalog| Ok(catalog.group_name(step.log)))?;
            self.change(step.command()).await?;
            point!("balance-step");
            tracing::info!(log, from = step.from.get(), to = step.to.get(), goal = ?step.goal, "balancing");
        }
        Ok(())
    }

    /// Computes a plan on a thread for blocking work.
    async fn plan_balance(&self, survey: &Survey) -> Result<Plan, PlacementError> {
        let unavailable =
            || PlacementError::Refused(v1::Error::unavailable("a node did not report the sizes of its logs"));
        // The job holds the lock, so that plans are computed one at a time even if their callers give up.
        let turn = self.planning.clone().lock_owned().await;
        let sizes = self.reports.sizes_on(survey.keys().copied().collect()).await.ok_or_else(unavailable)?;
        let model = self.read(|catalog| Ok(Balance::of(catalog, survey, &sizes)))?;
        let (sender, plan) = oneshot::channel();
        let job = move || {
            let _ = sender.send(model.plan());
            drop(turn);
        };
        self.context.environment().tasks.spawn_blocking("balance-plan", Box::new(job));
        plan.await.map_err(|_| unavailable())
    }

    /// Returns leaderships to their preferred leaders, one at a time, until the node ends.
    pub(super) async fn return_leaders(&self) {
        let is_balancing = || self.catalog.view(Catalog::is_balancing) == Some(true);
        let mut previously_misplaced = BTreeSet::new();
        loop {
            self.context.clock().sleep(self.context.election_limit()).await;
            let misplaced = if is_balancing() { self.reports.leaders_to_return() } else { BTreeSet::new() };
            // A leadership is returned only if it was misplaced in the previous round too: the preferred leader may
            // have handed it over because it is shutting down.
            let due: Vec<_> = misplaced.intersection(&previously_misplaced).copied().collect();
            for logs in due.chunk_by(|(one, _), (other, _)| one == other) {
                let (preferred, _) = logs[0];
                let is_up = self.reports.facts_of(preferred).await.is_some_and(|facts| facts.is_up);
                for (node, log) in logs {
                    if is_up && is_balancing() && self.leadership.transfer_to(*log, *node).await == Ok(true) {
                        point!("leader-returned");
                    }
                }
            }
            previously_misplaced = misplaced;
        }
    }
}

/// Position of the first of `steps` whose log does not move; `None` if no step may begin now.
fn next_step(catalog: &Catalog, steps: &VecDeque<Step>) -> Option<usize> {
    if !catalog.is_balancing() || catalog.moves().count() >= CONCURRENT_MOVES {
        return None;
    }
    steps.iter().position(|step| catalog.moves().all(|(log, _)| log != step.log))
}

/// Returns the reason why the cluster must not be balanced now, if there is one.
fn obstacle(catalog: &Catalog, survey: &Survey) -> Option<String> {
    catalog.nodes().iter().find_map(|(id, node)| match (node.phase, survey.get(id)) {
        (NodePhase::Draining | NodePhase::Removing, _) => Some(format!("node {id} is being drained")),
        _ if !node.is_usable() => None,
        (_, None) => Some(format!("node {id} does not answer")),
        (_, Some(facts)) if !facts.lost.is_empty() => {
            Some(format!("{} is lost: see `quipu status`", catalog.group_name(facts.lost[0])))
        }
        (_, Some(facts)) if facts.is_unreliable => Some(format!("node {id} keeps failing: see `quipu status`")),
        (_, Some(facts)) => (!facts.is_up).then(|| format!("node {id} is not up: see `quipu status`")),
    })
}

/// Number of moves in progress, and of leaderships that have to return.
fn pending(catalog: &Catalog, survey: &Survey) -> u64 {
    survey.values().map(|facts| facts.leaders_to_return).fold(catalog.moves().count() as u64, u64::saturating_add)
}

/// True if a plan would be empty. Needs no sizes of logs.
fn is_balanced(catalog: &Catalog, survey: &Survey) -> bool {
    let usable = survey.iter().filter(|(id, _)| catalog.nodes().get(id).is_some_and(CatalogNode::is_usable));
    let loads: Vec<_> = usable
        .map(|(id, facts)| v1::NodeLoad {
            replicas: catalog.replicas_on(*id),
            leaders: catalog.leaders_on(*id),
            bytes: facts.bytes,
        })
        .collect();
    if !is_even(&loads) {
        return false;
    }
    let mut replicated = catalog.logs().values().filter(|log| log.wanted.len() > 1);
    !catalog.has_zones() || replicated.all(|log| catalog.fatal_zone(&log.established().collect::<Vec<_>>()).is_none())
}

/// False if the cluster has changed since `step` was planned, so that it would fail or do harm.
fn is_sound(catalog: &Catalog, survey: &Survey, Step { goal, log, from, to, bytes }: Step) -> bool {
    let Some(entry) = catalog.logs().get(&log) else { return false };
    if goal == Goal::Leaders {
        return entry.wanted.first().is_some_and(|place| place.node == from);
    }
    let neighbours = |node| catalog.in_zone_of(node, entry.established().filter(|other| *other != from));
    catalog.check_move(log, Some(from), Some(to)) == Ok(true)
        && has_space(catalog, survey, to, bytes)
        && neighbours(to) <= neighbours(from)
}
