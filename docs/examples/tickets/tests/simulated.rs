// ANCHOR: model
use quipu_simulation::{Model, Simulation};

/// The behaviour that clients may expect: each call gets the next number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Counter(u64);

impl Model for Counter {
    type Call = &'static str;
    type Answer = u64;

    fn apply(&mut self, _: &Self::Call) -> u64 {
        self.0 += 1;
        self.0
    }
}
// ANCHOR_END: model

// ANCHOR: test
#[test]
fn no_ticket_is_skipped_or_repeated() {
    let outcome = Simulation::default().seeds(0..3).run(Counter(0), |process| async move {
        let tickets = tickets::open(process.client()).await?;
        while process.next_step().await {
            // Records the call, its answer, and the times at which it began and ended.
            process.call("next", tickets.propose("next")).await;
        }
        Ok(())
    });
    outcome.unwrap();
}
// ANCHOR_END: test
