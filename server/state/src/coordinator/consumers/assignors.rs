//! The target assignments of a group under `group.protocol=consumer`.
//!
//! - `uniform` evens out the members' numbers of partitions, and moves few.
//! - `range` gives each member the same numbers in topics of the same size, for joins.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::{Consumer, TopicPartition};

/// Names of the assignors, the default first.
pub const ASSIGNORS: [&str; 2] = ["uniform", "range"];

/// A subscribed topic.
#[derive(Default)]
pub(super) struct Topic {
    pub(super) partitions: u32,
    /// The numbers of each subscriber's partitions, by its position among the members.
    shares: BTreeMap<usize, Vec<u32>>,
}

pub(super) fn topics_of<'a>(members: impl Iterator<Item = &'a Consumer>) -> BTreeMap<u64, Topic> {
    let mut topics = BTreeMap::<_, Topic>::new();
    for (position, member) in members.enumerate() {
        for last in member.subscription.iter().flat_map(|subscription| &subscription.last_partitions) {
            let topic = topics.entry(last.topic).or_default();
            topic.partitions = topic.partitions.max(last.number.saturating_add(1));
            topic.shares.insert(position, Vec::new());
        }
    }
    topics
}

/// Returns the assignor that most members prefer, and the sorted target of each member.
pub(super) fn assign(members: &[&Consumer]) -> (&'static str, Vec<Vec<TopicPartition>>) {
    let mut topics = topics_of(members.iter().copied());
    let [uniform, range] = ASSIGNORS.map(|name| {
        members
            .iter()
            .flat_map(|member| &member.subscription)
            .filter(|subscription| subscription.assignor == name)
            .count()
    });
    if range > uniform {
        for topic in topics.values_mut() {
            topic.share_in_ranges();
        }
    } else {
        share_uniformly(&mut topics, members);
    }
    let mut targets = vec![Vec::new(); members.len()];
    for (topic, Topic { shares, .. }) in topics {
        for (member, mut numbers) in shares {
            numbers.sort_unstable();
            targets[member].extend(numbers.into_iter().map(|number| TopicPartition { topic, number }));
        }
    }
    (ASSIGNORS[usize::from(range > uniform)], targets)
}

fn share_uniformly(topics: &mut BTreeMap<u64, Topic>, members: &[&Consumer]) {
    let mut loads = vec![0; members.len()];
    let mut kept = BTreeSet::new();
    for (position, member) in members.iter().enumerate() {
        for partition in member.progress.iter().flat_map(|progress| &progress.target) {
            let topic = topics.get_mut(&partition.topic).filter(|topic| partition.number < topic.partitions);
            if let Some(share) = topic.and_then(|topic| topic.shares.get_mut(&position)) {
                share.push(partition.number);
                kept.insert(*partition);
                loads[position] += 1;
            }
        }
    }
    for (id, topic) in &mut *topics {
        for number in
            (0..topic.partitions).filter(|number| !kept.contains(&TopicPartition { topic: *id, number: *number }))
        {
            topic.give(number, &mut loads);
        }
    }
    // Members above their fair share give first. Each move lowers the sum of the loads' squares.
    let fair = loads.iter().sum::<usize>().div_ceil(members.len().max(1));
    for level in [fair + 1, fair, 0] {
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for topic in topics.values_mut() {
                while topic.move_one(level, &mut loads).is_some() {
                    has_moved = true;
                }
            }
        }
    }
}

impl Topic {
    fn share_in_ranges(&mut self) {
        let mut numbers = 0..self.partitions;
        let members = self.shares.len();
        for (served, share) in self.shares.values_mut().enumerate() {
            let count = numbers.len().div_ceil(members - served);
            share.extend(numbers.by_ref().take(count));
        }
    }

    /// Gives a partition to the subscriber with the lowest load.
    fn give(&mut self, number: u32, loads: &mut [usize]) {
        if let Some((member, share)) = self.shares.iter_mut().min_by_key(|(member, _)| loads[**member]) {
            share.push(number);
            loads[*member] += 1;
        }
    }

    /// Takes a partition from a subscriber with at least the load `level`, if that evens out the loads.
    fn move_one(&mut self, level: usize, loads: &mut [usize]) -> Option<()> {
        let least = level.max(self.shares.keys().map(|member| loads[*member]).min()? + 2);
        let (member, number) = self
            .shares
            .iter_mut()
            .filter(|(member, _)| loads[**member] >= least)
            .find_map(|(member, share)| Some((*member, share.pop()?)))?;
        loads[member] -= 1;
        self.give(number, loads);
        Some(())
    }
}
