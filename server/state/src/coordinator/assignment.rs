//! Assignment of a reader group's logs to its members.
//!
//! The members' numbers of logs differ by at most one, and as few logs as possible move. If the
//! logs do not divide evenly, the members that have the most keep one more than the others. Each
//! member keeps as many logs as it may, and only the surplus goes to members with fewer.

use std::collections::BTreeMap;

use quipu_protocol::{Generation, LogId, MemberId};

/// A log of a reader group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedLog {
    /// Current holder.
    pub held: Option<LogAssignment>,
}

/// Assignment of a log to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAssignment {
    /// The member.
    pub member: MemberId,
    /// Generation at which the log was assigned.
    pub generation: Generation,
    /// True if the member has been asked to return the log.
    pub returning: bool,
}

impl SharedLog {
    /// Member that has the log.
    pub fn holder(&self) -> Option<MemberId> {
        self.held.map(|held| held.member)
    }
}

/// Plans which one of `members` gets each log of `shared`. Logs whose holder is not a member are
/// distributed. Of a member with too many logs, those move first that it has been asked to return,
/// then those that were assigned last.
pub fn plan(members: &[MemberId], shared: &BTreeMap<LogId, SharedLog>) -> BTreeMap<LogId, MemberId> {
    let mut held: BTreeMap<MemberId, Vec<LogId>> = members.iter().map(|member| (*member, Vec::new())).collect();
    let mut free = Vec::new();
    for (log, shared_log) in shared {
        match shared_log.holder().and_then(|holder| held.get_mut(&holder)) {
            Some(logs) => logs.push(*log),
            None => free.push(*log),
        }
    }
    let quotas = quotas(&held, shared.len());
    let mut wanted = BTreeMap::new();
    for (member, mut logs) in held {
        let going = |log: &LogId| {
            let held = shared[log].held.as_ref();
            held.map(|held| (held.returning, held.generation, *log))
        };
        logs.sort_by_key(going);
        let over = logs.split_off(logs.len().min(quotas[&member]));
        free.extend(over);
        wanted.insert(member, logs);
    }
    free.sort_unstable();
    let mut free = free.into_iter();
    for (member, logs) in &mut wanted {
        let lacks = quotas[member] - logs.len();
        logs.extend(free.by_ref().take(lacks));
    }
    let of_each = |(member, logs): (MemberId, Vec<LogId>)| logs.into_iter().map(move |log| (log, member));
    wanted.into_iter().flat_map(of_each).collect()
}

/// Number of logs for each member.
fn quotas(held: &BTreeMap<MemberId, Vec<LogId>>, logs: usize) -> BTreeMap<MemberId, usize> {
    let Some(each) = logs.checked_div(held.len()) else { return BTreeMap::new() };
    let mut most_first: Vec<(usize, MemberId)> = held.iter().map(|(member, logs)| (logs.len(), *member)).collect();
    most_first.sort_by_key(|(count, member)| (std::cmp::Reverse(*count), *member));
    let one_more = logs % held.len();
    let quota = |(place, (_, member)): (usize, (usize, MemberId))| (member, each + usize::from(place < one_more));
    most_first.into_iter().enumerate().map(quota).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_protocol::Generation;

    use super::*;
    use crate::coordinator::LogAssignment;

    fn shared(holders: &[Option<u64>]) -> BTreeMap<LogId, SharedLog> {
        let shared_log = |holder: &Option<u64>| SharedLog {
            held: holder.map(|member| LogAssignment {
                member: MemberId::new(member),
                generation: Generation::new(1),
                returning: false,
            }),
        };
        (1..).map(LogId::new).zip(holders.iter().map(shared_log)).collect()
    }

    fn members(count: u64) -> Vec<MemberId> {
        (1..=count).map(MemberId::new).collect()
    }

    /// Number of logs that would move from one member to another.
    fn moved(shared: &BTreeMap<LogId, SharedLog>, members: &[MemberId], wanted: &BTreeMap<LogId, MemberId>) -> usize {
        let holder = |log: &LogId| shared[log].holder().filter(|holder| members.contains(holder));
        wanted.iter().filter(|(log, to)| holder(log).is_some_and(|from| from != **to)).count()
    }

    fn is_balanced(members: &[MemberId], wanted: &BTreeMap<LogId, MemberId>) -> bool {
        let counts = members.iter().map(|member| wanted.values().filter(|holder| *holder == member).count());
        let counts: Vec<usize> = counts.collect();
        counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0) <= 1
    }

    /// Smallest number of logs that have to move, found by trying every assignment.
    fn fewest_by_trying(shared: &BTreeMap<LogId, SharedLog>, members: &[MemberId]) -> usize {
        let logs: Vec<LogId> = shared.keys().copied().collect();
        let ways = members.len().pow(u32::try_from(logs.len()).expect("few logs"));
        let way = |mut number: usize| {
            let mut wanted = BTreeMap::new();
            for log in &logs {
                wanted.insert(*log, members[number % members.len()]);
                number /= members.len();
            }
            wanted
        };
        let balanced = (0..ways).map(way).filter(|wanted| is_balanced(members, wanted));
        balanced.map(|wanted| moved(shared, members, &wanted)).min().expect("one is balanced")
    }

    #[test]
    fn new_member_takes_no_more_than_its_share() {
        let shared = shared(&[Some(1), Some(1), Some(1), Some(2), Some(2), Some(2)]);
        let wanted = plan(&members(3), &shared);
        assert!(is_balanced(&members(3), &wanted), "{wanted:?}");
        assert_eq!(moved(&shared, &members(3), &wanted), 2, "{wanted:?}");
    }

    #[test]
    fn logs_that_are_being_returned_are_moved_first() {
        let mut shared = shared(&[Some(1), Some(1), Some(1), Some(1)]);
        for log in [1, 2] {
            let shared_log = shared.get_mut(&LogId::new(log)).expect("a shared log");
            shared_log.held.as_mut().expect("it is held").returning = true;
        }
        let wanted = plan(&members(2), &shared);
        let kept: Vec<u64> = wanted.iter().filter(|(_, to)| to.get() == 1).map(|(log, _)| log.get()).collect();
        assert_eq!(kept, [3, 4]);
    }

    #[test]
    fn logs_without_members_are_not_assigned() {
        assert!(plan(&[], &shared(&[Some(1), None])).is_empty());
        assert!(plan(&members(3), &BTreeMap::new()).is_empty());
    }

    proptest! {
        #[test]
        fn the_plan_is_balanced_and_moves_the_fewest_logs(
            // Holders 1 to 5, of which only the first `count` are members.
            holders in prop::collection::vec(prop::option::of(1_u64..=5), 0..7),
            count in 1_u64..=4,
        ) {
            let (shared, members) = (shared(&holders), members(count));
            let wanted = plan(&members, &shared);
            prop_assert_eq!(wanted.len(), shared.len(), "every log is somebody's");
            prop_assert!(is_balanced(&members, &wanted), "{:?}", wanted);
            prop_assert_eq!(moved(&shared, &members, &wanted), fewest_by_trying(&shared, &members));
        }

        #[test]
        fn balanced_assignment_does_not_change(holders in prop::collection::vec(prop::option::of(1_u64..=9), 0..60), count in 1_u64..=9) {
            let members = members(count);
            let wanted = plan(&members, &shared(&holders));
            let settled: Vec<Option<u64>> = wanted.values().map(|member| Some(member.get())).collect();
            prop_assert_eq!(plan(&members, &shared(&settled)), wanted);
        }
    }
}
