//! A run whose clients are the processes of a user's program.

use std::sync::Arc;
use std::time::Duration;

use super::{Finished, Run};
use crate::event::Phase;
use crate::history::History;
use crate::recorder::Recorder;
use crate::scenario::Scenario;
use crate::workloads::Stage;
use crate::workloads::program::Program;

/// Limit for a successful step after the last fault, and then for the end.
const LIMIT: Duration = Duration::from_secs(60);
/// Time for which the program then continues, so that it can notice what the faults have done.
const CALM: Duration = Duration::from_secs(1);

pub(crate) fn run_program(scenario: &Scenario, recorder: &Recorder, program: &Arc<dyn Program>) -> Finished {
    let mut run = Run::new(scenario, recorder.clone(), History::default(), Some(Arc::clone(program)));
    if run.run_until_healed() {
        run.check_program(&**program);
    }
    crate::points::stop_listening();
    run.finish()
}

impl Run<'_> {
    fn check_program(&mut self, program: &dyn Program) {
        let processes = 1..=self.scenario.clients.len() as u64;
        let healed: Vec<_> = processes.map(|number| (number, program.progress(number))).collect();
        let running = |run: &Self| -> Vec<_> {
            healed.iter().filter(|process| !run.finished.lock().contains(&(process.0, 0))).collect()
        };
        // The first step may have begun before the healing.
        let behind = |run: &Self| {
            running(run).into_iter().filter(|(number, then)| program.progress(*number).succeeded < then.succeeded + 2)
        };
        let error = |number| {
            program.progress(number).last_error.map(|error| format!("; its last error: {error}")).unwrap_or_default()
        };
        self.until(LIMIT, |run| behind(run).next().is_none());
        if let Some(&(number, _)) =
            behind(self).find(|(number, then)| program.progress(*number).failed > then.failed + 1)
        {
            self.violated(
                "program-recovers",
                format!("process {number} still fails after {LIMIT:?} without faults{}", error(number)),
            );
        }
        self.until(CALM, |run| running(run).is_empty());
        self.stage.send_replace(Stage::Finish);
        self.until(LIMIT, |run| running(run).is_empty());
        if let Some(&&(number, _)) = running(self).first() {
            self.violated(
                "program-ends",
                format!("process {number} has not returned Ok within {LIMIT:?}{}", error(number)),
            );
        }
        self.phase(Phase::Judgement);
        if let Some(violation) = program.judge() {
            self.recorder.violated(self.now(), violation, None);
        }
    }
}
