//! With its defaults, the simulator finds the two classic mistakes of a state machine.

use std::io::Read;

use quipu_simulation::Simulation;
use quipu_simulation::sdk::{BoxError, Image, LogConfig, LogName, ReadRecord, StateMachine};

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    /// `restore` leaves a field as it is.
    ForgottenField,
    /// `apply` uses something that differs between the processes.
    NotDeterministic,
}

/// No answer shows the field `total`, so that only checkpoints and comparisons can find a mistake in it.
struct Tickets {
    last: u64,
    total: u64,
    process: u64,
    mistake: Mistake,
}

impl StateMachine for Tickets {
    type Command = ();
    type Output = u64;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self { last: 0, total: 0, ..*self })
    }

    fn decode(_: &ReadRecord) -> Result<(), BoxError> {
        Ok(())
    }

    fn apply(&mut self, (): ()) -> u64 {
        self.last += 1;
        self.total += if self.mistake == Mistake::NotDeterministic { self.process } else { 1 };
        self.last
    }

    fn image(&self) -> Image {
        format!("{} {}", self.last, self.total).into_bytes().into()
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        let text = std::io::read_to_string(input)?;
        let (last, total) = text.split_once(' ').ok_or("expected two numbers")?;
        self.last = last.parse()?;
        if self.mistake != Mistake::ForgottenField {
            self.total = total.parse()?;
        }
        Ok(())
    }
}

fn is_found(mistake: Mistake, details: &str) {
    let failure = Simulation::default().seeds(0..3).shrink_runs(0).run((), move |process| async move {
        let log: LogName = "tickets".parse()?;
        let state = Tickets { last: 0, total: 0, process: process.number(), mistake };
        let tickets = process.client().replica(&log, state).create_log(LogConfig::default()).start().await?;
        while process.next_step().await {
            process.call((), async { tickets.propose("next").await.map(drop) }).await;
        }
        Ok(())
    });
    let failure = failure.unwrap_err();
    assert!(failure.promise == "program-states-agree" && failure.details.contains(details), "{failure}");
}

#[test]
fn restore_that_forgets_a_field_is_found() {
    is_found(Mistake::ForgottenField, "restore misses a part of the state");
}

#[test]
fn apply_that_is_not_deterministic_is_found() {
    is_found(Mistake::NotDeterministic, "is not deterministic");
}
