//! Distributes items among members: the logs of a reader group, or the partitions of a consumer group.
//!
//! Items come in *pools*, and each pool has its own subscribers. A reader group has one pool, to which all its members
//! subscribe. A consumer group has one for each topic. A member is named by its position in the caller's list.

use std::collections::{BTreeMap, BTreeSet};

/// A way to distribute items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Evens out the members' numbers of items, and moves few. Within a single pool, the numbers differ by at most one,
    /// and no other such assignment moves fewer items.
    Uniform,
    /// Gives each subscriber a contiguous range of each pool. Pools of the same size and with the same subscribers are
    /// divided alike, which joins of topics need.
    Range,
}

/// Items that the same members may get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pool<Item> {
    /// Items that no subscriber has.
    pub(super) free: Vec<Item>,
    /// The items of each subscriber. If it has too many, it loses the last ones.
    pub(super) shares: BTreeMap<usize, Vec<Item>>,
}

impl Assignor {
    /// Returns the name by which Kafka's clients select it.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Changes the shares to the new assignment. Items stay free only in a pool without subscribers.
    pub(super) fn assign<Item: Ord>(self, pools: &mut [Pool<Item>], members: usize) {
        match self {
            Self::Uniform => assign_uniformly(pools, members),
            Self::Range => {
                for pool in pools {
                    pool.divide_into_ranges();
                }
            }
        }
    }
}

/// The *load* of a member is the number of its items in all pools.
///
/// 1. Every member keeps its items.
/// 2. Each free item goes to the subscriber with the lowest load.
/// 3. Items move from higher to lower loads, while these differ by two or more. Each move lowers the sum of the loads'
///    squares, so this ends.
fn assign_uniformly<Item: Ord>(pools: &mut [Pool<Item>], members: usize) {
    let mut loads = vec![0; members];
    for (member, share) in pools.iter().flat_map(|pool| &pool.shares) {
        loads[*member] += share.len();
    }
    for pool in pools.iter_mut() {
        pool.distribute_free_items(&mut loads);
    }
    // Members above their fair share give first. Otherwise a member could lose an item of one pool, and then need one
    // of another pool in return.
    let fair_share = loads.iter().sum::<usize>().div_ceil(members.max(1));
    for min_donor_load in [fair_share + 1, fair_share, 0] {
        loop {
            let mut moves = 0;
            for pool in pools.iter_mut() {
                moves += pool.even_out(min_donor_load, &mut loads);
            }
            if moves == 0 {
                break;
            }
        }
    }
}

impl<Item: Ord> Pool<Item> {
    fn distribute_free_items(&mut self, loads: &mut [usize]) {
        if self.free.is_empty() || self.shares.is_empty() {
            return;
        }
        let mut ranking = Ranking::of(self.shares.keys(), loads);
        for item in std::mem::take(&mut self.free) {
            self.give_to_least_loaded(item, &mut ranking);
        }
    }

    /// Moves items away from subscribers with at least `min_donor_load`. Returns the number of moves.
    fn even_out(&mut self, min_donor_load: usize, loads: &mut [usize]) -> usize {
        let mut ranking = Ranking::of(self.shares.keys(), loads);
        let mut moves = 0;
        while let Some(donor) = self.next_donor(min_donor_load, &ranking) {
            let item = self.shares.get_mut(&donor).and_then(Vec::pop).expect("a donor has an item");
            ranking.set_load(donor, ranking.loads[donor] - 1);
            self.give_to_least_loaded(item, &mut ranking);
            moves += 1;
        }
        moves
    }

    /// Returns the most loaded subscriber that has an item of this pool, if a move from it evens out the loads.
    fn next_donor(&self, min_donor_load: usize, ranking: &Ranking<'_>) -> Option<usize> {
        let (lowest_load, _) = ranking.by_load.first()?;
        let threshold = min_donor_load.max(lowest_load + 2);
        let mut overloaded = ranking.by_load.range((threshold, 0)..).map(|(_, member)| *member);
        overloaded.rfind(|member| !self.shares[member].is_empty())
    }

    fn give_to_least_loaded(&mut self, item: Item, ranking: &mut Ranking<'_>) {
        let &(load, member) = ranking.by_load.first().expect("the pool has a subscriber");
        self.shares.entry(member).or_default().push(item);
        ranking.set_load(member, load + 1);
    }

    /// If the items do not divide evenly, the first subscribers get one more, as in Kafka.
    fn divide_into_ranges(&mut self) {
        for share in self.shares.values_mut() {
            self.free.append(share);
        }
        self.free.sort_unstable();
        let mut items = std::mem::take(&mut self.free).into_iter();
        let subscribers = self.shares.len();
        for (served, share) in self.shares.values_mut().enumerate() {
            let count = items.len().div_ceil(subscribers - served);
            share.extend(items.by_ref().take(count));
        }
        self.free = items.collect();
    }
}

/// The subscribers of one pool in the order of their loads, so that a move costs O(log members).
struct Ranking<'a> {
    /// The load of every member.
    loads: &'a mut [usize],
    /// Load and position of each subscriber.
    by_load: BTreeSet<(usize, usize)>,
}

impl<'a> Ranking<'a> {
    fn of<'b>(subscribers: impl Iterator<Item = &'b usize>, loads: &'a mut [usize]) -> Self {
        let by_load = subscribers.map(|member| (loads[*member], *member)).collect();
        Self { loads, by_load }
    }

    fn set_load(&mut self, member: usize, load: usize) {
        let was_ranked = self.by_load.remove(&(self.loads[member], member));
        assert!(was_ranked, "member {member} was not ranked at its load");
        self.by_load.insert((load, member));
        self.loads[member] = load;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A pool to which all `members` subscribe. Item `n` belongs to `holders[n]`, and is free if that is no member.
    fn pool(holders: &[usize], members: usize) -> Pool<usize> {
        let mut pool = Pool { free: Vec::new(), shares: (0..members).map(|member| (member, Vec::new())).collect() };
        for (item, holder) in holders.iter().enumerate() {
            pool.shares.get_mut(holder).unwrap_or(&mut pool.free).push(item);
        }
        pool
    }

    /// Returns the new holder of each item of a single pool.
    fn assigned(assignor: Assignor, holders: &[usize], members: usize) -> Vec<usize> {
        let mut pools = [pool(holders, members)];
        assignor.assign(&mut pools, members);
        let holder_of = |item: usize| {
            let shares = pools[0].shares.iter().filter(|(_, share)| share.contains(&item));
            let holders: Vec<usize> = shares.map(|(member, _)| *member).collect();
            assert_eq!(holders.len(), 1, "item {item} has the holders {holders:?}");
            holders[0]
        };
        (0..holders.len()).map(holder_of).collect()
    }

    fn moves(before: &[usize], after: &[usize], members: usize) -> usize {
        before.iter().zip(after).filter(|(from, to)| **from < members && from != to).count()
    }

    fn is_balanced(holders: &[usize], members: usize) -> bool {
        let loads = || (0..members).map(|member| holders.iter().filter(|holder| **holder == member).count());
        loads().max().unwrap() - loads().min().unwrap() <= 1
    }

    /// Smallest number of items that have to move, found by trying every assignment.
    fn fewest_moves(before: &[usize], members: usize) -> usize {
        let items = u32::try_from(before.len()).unwrap();
        let assignment = |number: usize| (0..items).map(|item| number / members.pow(item) % members).collect();
        let all = (0..members.pow(items)).map(assignment);
        let balanced = all.filter(|after: &Vec<usize>| is_balanced(after, members));
        balanced.map(|after| moves(before, &after, members)).min().expect("one is balanced")
    }

    #[test]
    fn new_member_gets_the_last_items_of_the_others() {
        assert_eq!(assigned(Assignor::Uniform, &[0, 0, 0, 1, 1, 1], 3), [0, 0, 2, 1, 1, 2]);
    }

    #[test]
    fn ranges_are_contiguous_and_ignore_the_present_holders() {
        assert_eq!(assigned(Assignor::Range, &[2, 9, 1, 0, 0, 9, 1], 3), [0, 0, 0, 1, 1, 2, 2]);
    }

    #[test]
    fn items_without_subscribers_stay_free() {
        for assignor in [Assignor::Uniform, Assignor::Range] {
            let mut pools = [pool(&[0, 1], 0)];
            assignor.assign(&mut pools, 0);
            assert_eq!(pools, [pool(&[0, 1], 0)]);
        }
    }

    #[test]
    fn load_in_one_pool_counts_in_the_others() {
        let mut pools = [pool(&[9; 4], 2), pool(&[9; 4], 1)];
        Assignor::Uniform.assign(&mut pools, 2);
        assert_eq!([pools[0].shares[&0].len(), pools[0].shares[&1].len(), pools[1].shares[&0].len()], [0, 4, 4]);
    }

    proptest! {
        #[test]
        fn uniform_assignment_is_balanced_and_moves_the_fewest_items(
            before in prop::collection::vec(0_usize..6, 0..7),
            members in 1_usize..=4,
        ) {
            let after = assigned(Assignor::Uniform, &before, members);
            prop_assert!(is_balanced(&after, members), "{:?}", after);
            prop_assert_eq!(moves(&before, &after, members), fewest_moves(&before, members));
        }

        #[test]
        fn balanced_assignment_does_not_change(before in prop::collection::vec(0_usize..12, 0..60), members in 1_usize..=9) {
            let settled = assigned(Assignor::Uniform, &before, members);
            prop_assert_eq!(assigned(Assignor::Uniform, &settled, members), settled);
        }
    }
}
