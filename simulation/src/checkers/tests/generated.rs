//! Random histories of a correct log.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;

use crate::checkers::{linearizable, oracle};
use crate::history::{AppendConditions, Call, Copies, Operation, Outcome};

/// A run: the clients' calls and the replicas' contents.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) operations: Vec<Operation>,
    pub(super) copies: Copies,
}

/// A random call. Times are in microseconds.
#[derive(Clone, Debug)]
struct Plan {
    client: u64,
    log: u64,
    ask: Ask,
    /// Time since the call before.
    pause: u64,
    /// Time until the call takes effect, and from then to the answer.
    there: u64,
    back: u64,
    fate: Fate,
}

#[derive(Clone, Debug)]
enum Ask {
    Append {
        records: u64,
    },
    Read {
        from: u64,
        max: u64,
    },
    /// From a replica that lags behind by this number of records.
    LocalRead {
        from: u64,
        max: u64,
        behind: u64,
    },
    End,
}

/// Fate of a call. A client may give up before its call takes effect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Answered,
    Failed,
    Unknown { takes_effect: bool },
    Pending { takes_effect: bool },
}

impl Fate {
    fn takes_effect(self) -> bool {
        matches!(self, Self::Answered | Self::Unknown { takes_effect: true } | Self::Pending { takes_effect: true })
    }
}

/// A correct run of `calls` calls by `clients` clients to `logs` logs. If `busy`, each call takes
/// as long as some tens of others.
pub(super) fn run(calls: std::ops::Range<usize>, clients: u64, logs: u64, busy: bool) -> impl Strategy<Value = Run> {
    let ask = prop_oneof![
        4 => (1..5_u64).prop_map(|records| Ask::Append { records }),
        3 => (0..60_u64, 0..30_u64).prop_map(|(from, max)| Ask::Read { from, max }),
        2 => (0..60_u64, 0..30_u64, 0..10_u64).prop_map(|(from, max, behind)| Ask::LocalRead { from, max, behind }),
        2 => Just(Ask::End),
    ];
    let fate = prop_oneof![
        12 => Just(Fate::Answered),
        1 => Just(Fate::Failed),
        2 => any::<bool>().prop_map(|takes_effect| Fate::Unknown { takes_effect }),
        1 => any::<bool>().prop_map(|takes_effect| Fate::Pending { takes_effect }),
    ];
    let delay = if busy { 1..200_u64 } else { 1..40_u64 };
    let plan = (0..clients, 0..logs, ask, 0..8_u64, delay.clone(), delay, fate);
    let plan = plan.prop_map(|(client, log, ask, pause, there, back, fate)| Plan {
        client,
        log,
        ask,
        pause,
        there,
        back,
        fate,
    });
    vec(plan, calls).prop_map(|plans| carry_out(&plans))
}

fn carry_out(plans: &[Plan]) -> Run {
    let mut run = Run { operations: Vec::new(), copies: Copies::new() };
    let (mut now, mut next_value) = (0, 0);
    let mut effects = Vec::new();
    // A producer's appends land in the order of its calls.
    let mut landed_by = BTreeMap::new();
    for (id, plan) in (0..).zip(plans) {
        now += plan.pause;
        let mut effect = now + plan.there;
        let call = match plan.ask {
            Ask::Append { records } => {
                let landed = landed_by.entry((plan.log, plan.client)).or_insert(0);
                effect = effect.max(*landed + 1);
                *landed = effect;
                next_value += records;
                Call::Append {
                    producer: plan.client,
                    values: (next_value - records..next_value).collect(),
                    conditions: AppendConditions::default(),
                }
            }
            Ask::Read { from, max } => Call::Read { from, max, local: false },
            Ask::LocalRead { from, max, .. } => Call::Read { from, max, local: true },
            Ask::End => Call::End,
        };
        let (completed, outcome) = match plan.fate {
            Fate::Answered => (Some(effect + plan.back), Outcome::Pending),
            Fate::Failed => (Some(now + plan.back), Outcome::Failed { why: "refused".to_owned() }),
            Fate::Unknown { .. } => (Some(now + plan.back), Outcome::Unknown { why: "timed out".to_owned() }),
            Fate::Pending { .. } => (None, Outcome::Pending),
        };
        effects.push((effect, id));
        run.operations.push(Operation {
            id,
            client: plan.client,
            log: format!("log-{}", plan.log),
            call,
            invoked: Duration::from_micros(now),
            completed: completed.map(Duration::from_micros),
            outcome,
        });
    }
    effects.sort_unstable();
    for (_, id) in effects {
        let index = usize::try_from(id).unwrap();
        take_effect(&plans[index], &mut run.operations[index], &mut run.copies);
    }
    run
}

fn take_effect(plan: &Plan, operation: &mut Operation, copies: &mut Copies) {
    if !plan.fate.takes_effect() {
        return;
    }
    let copies = copies.entry(operation.log.clone()).or_default();
    if let Call::Append { values, .. } = &operation.call {
        for node in 1..=3 {
            let copy = copies.entry(node).or_default();
            for &value in values {
                copy.push((copy.len() as u64, value));
            }
        }
    }
    let held = copies.get(&1).map_or(&[][..], Vec::as_slice);
    let end = held.len() as u64;
    let see = |from: u64, max: u64, end: u64| {
        let records = held.iter().filter(|&&(offset, _)| (from..end.min(from + max)).contains(&offset));
        Outcome::Read { records: records.copied().collect() }
    };
    if plan.fate == Fate::Answered {
        operation.outcome = match plan.ask {
            Ask::Append { records } => Outcome::Appended { start: end - records, end },
            Ask::Read { from, max } => see(from, max, end),
            Ask::LocalRead { from, max, behind } => see(from, max, end.saturating_sub(behind)),
            Ask::End => Outcome::End { end },
        };
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nothing_is_found_where_promises_are_kept(run in run(0..120, 5, 2, false)) {
        prop_assert_eq!(oracle::check(&run.operations, &run.copies), []);
        prop_assert_eq!(linearizable::check(&run.operations, &run.copies), []);
    }
}

/// A search that tries too many orders shows here by never ending.
#[test]
fn thousands_of_calls_upon_a_log_are_judged_at_once() {
    let mut runner = TestRunner::deterministic();
    let run = run(2000..2001, 40, 1, true).new_tree(&mut runner).unwrap().current();
    assert_eq!(oracle::check(&run.operations, &run.copies), []);
    assert_eq!(linearizable::check(&run.operations, &run.copies), []);

    // It must also be fast if there is no order: of 2,000 calls, one of the last answers with an
    // end offset missed one record.
    let mut run = run;
    let last_end =
        run.operations.iter_mut().rfind(|operation| matches!(operation.outcome, Outcome::End { .. })).unwrap();
    last_end.outcome = Outcome::End { end: 1 };
    assert_eq!(linearizable::check(&run.operations, &run.copies).len(), 1);
}
