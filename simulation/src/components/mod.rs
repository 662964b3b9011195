//! Runs one part of a node against a model, without a cluster around it.
//!
//! A cluster seals a segment in a second, and restarts a few times in a run. A journal alone does both a hundred
//! times at the same cost. No time passes here: a millisecond of the trace is one step.

mod chunks;
mod journal;

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::event::EventKind;
use crate::recorder::Recorder;
use crate::scenario::{Component, Scenario};
use crate::violation::Violation;

type Checked<T = ()> = Result<T, Violation>;

/// Size of the random bytes of which all payloads are slices.
const NOISE_BYTES: usize = 256 * 1024;

/// The choices of a run, and its trace.
struct Script {
    chance: StdRng,
    recorder: Recorder,
    noise: Bytes,
    step: u64,
    steps: u64,
}

pub(crate) fn run(component: Component, scenario: &Scenario, recorder: &Recorder) {
    let mut chance = StdRng::seed_from_u64(scenario.seed);
    let noise = (0..NOISE_BYTES / 8).flat_map(|_| chance.random::<u64>().to_le_bytes()).collect();
    let mut script = Script { chance, recorder: recorder.clone(), noise, step: 0, steps: scenario.timing.chaos_ms };
    let checked = match component {
        Component::Journal => journal::run(&mut script),
        Component::Chunks => chunks::run(&mut script),
    };
    if let Err(violation) = checked {
        recorder.violated(Duration::from_millis(script.step), violation, Some(1));
    }
}

impl Script {
    /// Begins the next step. Returns false after the last one.
    fn advance(&mut self) -> bool {
        self.step += 1;
        self.step <= self.steps
    }

    fn draw(&mut self) -> u64 {
        self.chance.random()
    }

    fn below(&mut self, bound: usize) -> usize {
        self.chance.random_range(0..bound)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn payload(&mut self, max_bytes: usize) -> Bytes {
        let start = self.below(NOISE_BYTES - max_bytes);
        let end = start + self.below(max_bytes);
        self.noise.slice(start..=end)
    }

    fn trace(&self, text: impl Into<String>) {
        self.recorder.event(Duration::from_millis(self.step), EventKind::Step(text.into()));
    }
}
