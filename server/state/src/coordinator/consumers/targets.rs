//! The target assignments of a consumer group under `group.protocol=consumer`. Each topic is a pool of the
//! [assignor](crate::coordinator::assignor).

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::{Consumer, TopicPartition};

use crate::coordinator::assignor::{Assignor, Pool};

/// Names of the assignors, the default first.
pub const ASSIGNORS: [&str; 2] = [Assignor::Uniform.name(), Assignor::Range.name()];

/// Returns the number of partitions of each subscribed topic: the highest one that a subscriber has reported.
pub(super) fn partition_counts<'a>(members: impl Iterator<Item = &'a Consumer>) -> BTreeMap<u64, u32> {
    let mut counts = BTreeMap::<u64, u32>::new();
    for last in members.flat_map(last_partitions) {
        let count = counts.entry(last.topic).or_default();
        *count = last.number.saturating_add(1).max(*count);
    }
    counts
}

/// Returns the assignor that most members prefer.
pub(super) fn preferred_assignor(members: &[&Consumer]) -> Assignor {
    let votes_for = |assignor: Assignor| {
        let subscriptions = members.iter().filter_map(|member| member.subscription.as_ref());
        subscriptions.filter(|subscription| subscription.assignor == assignor.name()).count()
    };
    if votes_for(Assignor::Range) > votes_for(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
}

/// Returns the new target of each member, sorted.
pub(super) fn compute(assignor: Assignor, members: &[&Consumer]) -> Vec<Vec<TopicPartition>> {
    let mut pools = pools_of(members);
    assignor.assign(&mut pools, members.len());
    let mut targets = vec![Vec::new(); members.len()];
    for (position, share) in pools.into_iter().flat_map(|pool| pool.shares) {
        targets[position].extend(share);
    }
    for target in &mut targets {
        target.sort_unstable();
    }
    targets
}

/// Returns a pool for each topic, in which the subscribers have their present targets.
fn pools_of(members: &[&Consumer]) -> Vec<Pool<TopicPartition>> {
    let counts = partition_counts(members.iter().copied());
    let mut shares_by_topic = BTreeMap::<u64, BTreeMap<usize, Vec<TopicPartition>>>::new();
    let mut kept = BTreeSet::new();
    for (position, member) in members.iter().enumerate() {
        for last in last_partitions(member) {
            shares_by_topic.entry(last.topic).or_default().insert(position, Vec::new());
        }
        for partition in member.progress.iter().flat_map(|progress| &progress.target) {
            if let Some(shares) = shares_by_topic.get_mut(&partition.topic)
                && let Some(share) = shares.get_mut(&position)
                && partition.number < counts[&partition.topic]
            {
                share.push(*partition);
                kept.insert(*partition);
            }
        }
    }
    let mut pools = Vec::new();
    for (topic, shares) in shares_by_topic {
        let partitions = (0..counts[&topic]).map(|number| TopicPartition { topic, number });
        let free = partitions.filter(|partition| !kept.contains(partition)).collect();
        pools.push(Pool { free, shares });
    }
    pools
}

/// Returns the last partition of each topic to which `member` subscribes.
fn last_partitions(member: &Consumer) -> &[TopicPartition] {
    match &member.subscription {
        Some(subscription) => &subscription.last_partitions,
        None => &[],
    }
}
