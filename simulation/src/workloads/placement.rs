//! An operator who changes nodes and moves logs, without waiting for earlier changes. The calls are not in
//! the history, and many are refused.

use std::time::Duration;

use quipu_sdk::{LogAlteration, NodeId, NodePhase, PlacementPolicy};

use super::Context;
use super::kafka::operator;
use crate::environment::clock::now;

/// Number of nodes that are never drained, so that the catalog survives the loss of a disk.
const STAYING_NODES: u64 = 3;

pub(super) async fn run(context: Context, pause_ms: u64, until_ms: u64) {
    while context.is_working() && now() < Duration::from_millis(until_ms) {
        if change(&context).await == Some(true) {
            context.pause(pause_ms).await;
        }
        context.environment.clock.sleep(context.shared.tick * 4).await;
    }
}

/// Returns true if something was changed.
async fn change(context: &Context) -> Option<bool> {
    let placement = context.client.placement();
    let nodes: Vec<NodeId> = (1..=context.addresses.len() as u64).map(NodeId::new).collect();
    let leaving = one(context, nodes.iter().filter(|node| node.get() + STAYING_NODES <= nodes.len() as u64)).copied();
    let plan = one(context, context.shared.logs.iter())?;
    let log = plan.name.parse().expect("a good name");
    let before = placement.describe(Some(&log)).await.ok()?;
    let home = *one(context, before.nodes_of_log.iter())?;
    let other = one(context, nodes.iter().filter(|node| !before.nodes_of_log.contains(node))).copied();
    match context.below(14) {
        0 => placement.drain(leaving?).await.ok(),
        1 => placement.remove(leaving?, other.filter(|_| context.below(2) == 0)).await.ok(),
        2 | 3 => placement.resume(leaving?).await.ok(),
        4 | 7 if operator::is_available(context) => {
            Box::pin(operator::relocate(context, &plan.name, plan.replicas as usize)).await
        }
        4..=6 => placement.move_log(&log, home, other?).await.ok(),
        7..=9 => {
            let is_cancelled = placement.cancel(one(context, before.moves.iter())?).await.ok()?;
            if is_cancelled {
                context.shared.recorder.mark(now(), "move-cancelled");
            }
            is_cancelled.then_some(true)
        }
        10 => placement.lead(&log, home).await.ok(),
        11 => {
            let replicas = one(context, plan.replicas..=(plan.replicas + 1).max(3));
            let change = LogAlteration::default().replicas(replicas);
            Some(context.client.alter_log(&log, change).await.ok()?.changed)
        }
        12 => placement.rebalance().await.ok(),
        _ => {
            let either = |value| one(context, [0, value].into_iter());
            let policy = PlacementPolicy::default()
                .restore_after_ms(either(1_000))
                .balance_after_ms(either(1_000))
                .copy_rate(either(500_000))
                .busy_copy_rate_per_core(either(100_000));
            placement.change_policy(policy).await.ok()
        }
    }
}

/// Gives the first log three replicas and one in turn.
pub(super) async fn resize(context: Context, until_ms: u64) {
    let log = context.shared.logs[0].name.parse().expect("a good name");
    // The errors are ignored, because the next round tries again.
    while context.is_working() && now() < Duration::from_millis(until_ms) {
        let _ = context.client.alter_log(&log, LogAlteration::default().replicas(3)).await;
        context.pause(2_000).await;

        // The preferred leader is the replica that stays.
        let staying = NodeId::new(1 + context.below(context.addresses.len() as u64));
        let _ = context.client.placement().lead(&log, staying).await;
        let _ = context.client.alter_log(&log, LogAlteration::default().replicas(1)).await;
        context.pause(500).await;
    }
}

/// Removes the limits on copies.
pub(crate) async fn lift_rates(context: &Context) -> Option<()> {
    let policy = PlacementPolicy::default().copy_rate(0).busy_copy_rate_per_core(0);
    context.client.placement().change_policy(policy).await.ok().map(drop)
}

/// Switches the policy off, and resumes the nodes that are drained. Succeeds once all nodes are active members.
pub(crate) async fn settle(context: &Context) -> Option<()> {
    let placement = context.client.placement();
    let off = Some(0);
    let policy = PlacementPolicy::default()
        .restore_after_ms(off)
        .balance_after_ms(off)
        .copy_rate(off)
        .busy_copy_rate_per_core(off);
    let description = placement.describe(None).await.ok()?;
    if description.policy != policy {
        placement.change_policy(policy).await.ok()?;
    }
    let in_phase = |phase| description.nodes.iter().filter(move |node| node.phase == phase);
    // Drains have to end without the help of further nodes.
    if in_phase(NodePhase::Draining).chain(in_phase(NodePhase::Removing)).next().is_none() {
        for node in in_phase(NodePhase::Drained) {
            placement.resume(node.id).await.ok()?;
        }
    }
    (in_phase(NodePhase::Active).count() == context.addresses.len()).then_some(())
}

fn one<T>(context: &Context, mut all: impl Iterator<Item = T> + Clone) -> Option<T> {
    let count = all.clone().count() as u64;
    all.nth(usize::try_from(context.below(count)).ok()?)
}
