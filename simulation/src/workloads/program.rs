//! A user's program: its processes, their calls, and the model that judges these.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Environment, StateTotals, States};
use quipu_sdk::{BoxError, Client, ClientConfig};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Context;
use crate::checkers::linearizable::{self, Attempt, Bound, Outcome, Stuck};
use crate::environment::clock::now;
use crate::event::{CallResult, EventKind};
use crate::violation::Violation;

/// Time after which a process that has returned an error is started again.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// Pause before a step that is overdue.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// Largest error of a process's wall clock, in milliseconds.
const MAX_SKEW_MS: u64 = 10_000;

/// Your service as plain sequential code: its state, and the answer to each call. `()` is the model of a test without calls.
pub trait Model: Clone + Debug + Eq + Hash + Send + Sync + 'static {
    /// A request.
    type Call: Debug + Send;
    /// Its answer.
    type Answer: Clone + Debug + PartialEq + Send;

    /// Executes one call.
    fn apply(&mut self, call: &Self::Call) -> Self::Answer;

    /// Returns true if `call` never changes any state. That only makes the check faster.
    fn is_read_only(call: &Self::Call) -> bool {
        let _ = call;
        false
    }
}

impl Model for () {
    type Call = ();
    type Answer = ();

    fn apply(&mut self, (): &()) {}
}

/// One process of your program, on a simulated machine of its own.
#[derive(Clone)]
pub struct Process<M: Model = ()> {
    context: Context,
    choices: Arc<Mutex<StdRng>>,
    calls: Arc<Mutex<Calls<M>>>,
}

impl<M: Model> Process<M> {
    /// Number of its machine, from 1.
    pub fn number(&self) -> u64 {
        self.context.number
    }

    /// Its client of the simulated cluster.
    pub fn client(&self) -> Client {
        self.context.client.clone()
    }

    /// Configuration of that client. Its timeouts are short, since a run is.
    pub fn client_config(&self) -> ClientConfig {
        super::client_config(&self.context.addresses)
    }

    /// Its clock, random numbers, tasks and network.
    pub fn environment(&self) -> Environment {
        self.context.environment.clone()
    }

    /// Name under which other processes reach the machine with this `number`.
    pub fn host(&self, number: u64) -> String {
        crate::hosts::client_host_name(number)
    }

    /// A random number in `0..bound`. A step keeps its numbers while shrinking removes other steps.
    pub fn below(&self, bound: u64) -> u64 {
        self.choices.lock().random_range(0..bound.max(1))
    }

    /// Pauses for a random time. Returns false once the process has to end.
    pub async fn next_step(&self) -> bool {
        let next = self.calls.lock().machine(self.number()).next_step();
        let Some(at_us) = next else { return false };
        self.context.environment.clock.sleep(Duration::from_micros(at_us).saturating_sub(now()).max(MIN_PAUSE)).await;
        *self.choices.lock() = StdRng::seed_from_u64(at_us % 1_000_000);
        self.context.is_working()
    }

    /// Awaits `execution`, and records it as `call` for the [`Model`]. After an error (`None`), a crash or a drop, the call
    /// may take effect at any later time, or never. `execution` must not begin before it is awaited.
    pub async fn call<E: Display>(
        &self,
        call: M::Call,
        execution: impl Future<Output = Result<M::Answer, E>>,
    ) -> Option<M::Answer> {
        let text = format!("{call:?}");
        let index = self.calls.lock().begin(self.number(), call);
        let operation = index as u64;
        self.record(EventKind::Invoked { operation, client: self.number(), log: "the program".to_owned(), call: text });
        let outcome = execution.await.map_err(|error| error.to_string());
        let (answer, details) = match &outcome {
            Ok(answer) => (CallResult::Done, format!("{answer:?}")),
            Err(error) => (CallResult::Unknown, error.clone()),
        };
        self.record(EventKind::Completed { operation, answer, details });
        self.calls.lock().end(self.number(), index, outcome.clone());
        outcome.ok()
    }

    /// Adds a line to the story and the timeline of the run.
    pub fn note(&self, text: impl Display) {
        self.record(EventKind::Step(format!("process {}: {text}", self.number())));
    }

    fn record(&self, event: EventKind) {
        self.context.shared.recorder.event(now(), event);
    }
}

/// A program with any model.
pub(crate) trait Program: Send + Sync {
    /// Runs one process until it returns `Ok`.
    fn run(&self, context: Context, steps_us: Vec<u64>) -> BoxFuture<'_, ()>;
    fn progress(&self, number: u64) -> Progress;
    /// The work of the replicas in all processes.
    fn totals(&self) -> StateTotals;
    /// Checks the calls so far, and forgets them.
    fn judge(&self) -> Option<Violation>;
}

/// Steps on one machine. A step fails if its process returns an error, or if it has calls and none is answered.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) last_error: Option<String>,
}

#[derive(Default)]
struct Machine {
    steps_us: VecDeque<u64>,
    step: Option<Step>,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Begun,
    Unanswered,
    Answered,
}

impl Machine {
    /// Ends a step, and returns the time of the next one.
    fn next_step(&mut self) -> Option<u64> {
        match self.step.replace(Step::Begun) {
            Some(Step::Unanswered) => self.progress.failed += 1,
            Some(Step::Begun | Step::Answered) => self.progress.succeeded += 1,
            None => {}
        }
        self.steps_us.pop_front()
    }
}

struct Calls<M: Model> {
    attempts: Vec<Attempt<M::Call, M::Answer>>,
    answers: u64,
    machines: BTreeMap<u64, Machine>,
}

impl<M: Model> Calls<M> {
    /// All machines share one thread, so that requests and answers have one order.
    fn position(&self) -> u64 {
        self.attempts.len() as u64 + self.answers
    }

    fn machine(&mut self, number: u64) -> &mut Machine {
        self.machines.entry(number).or_default()
    }

    fn begin(&mut self, number: u64, call: M::Call) -> usize {
        self.attempts.push(Attempt { call, asked: self.position(), answer: None });
        let step = &mut self.machine(number).step;
        *step = step.map(|step| step.max(Step::Unanswered));
        self.attempts.len() - 1
    }

    fn end(&mut self, number: u64, index: usize, outcome: Result<M::Answer, String>) {
        match outcome {
            Ok(answer) => {
                self.attempts[index].answer = Some((self.position(), answer));
                self.answers += 1;
                let step = &mut self.machine(number).step;
                *step = step.and(Some(Step::Answered));
            }
            Err(error) => self.machine(number).progress.last_error = Some(error),
        }
    }

    fn on_error(&mut self, number: u64, error: String) {
        let machine = self.machine(number);
        machine.step = None;
        machine.progress.last_error = Some(error);
        machine.progress.failed += 1;
    }
}

pub(crate) struct Modelled<M: Model, F> {
    model: M,
    main: F,
    calls: Arc<Mutex<Calls<M>>>,
    /// Shared by all processes of a run. It makes their replicas write checkpoints and compare their states.
    states: Arc<States>,
}

impl<M: Model, F> Modelled<M, F> {
    pub(crate) fn new(model: M, main: F) -> Self {
        let calls = Calls { attempts: Vec::new(), answers: 0, machines: BTreeMap::new() };
        Self { model, main, calls: Arc::new(Mutex::new(calls)), states: Arc::new(States::exercised()) }
    }
}

impl<M: Model, F, R> Program for Modelled<M, F>
where
    F: Fn(Process<M>) -> R + Send + Sync,
    R: Future<Output = Result<(), BoxError>> + Send,
{
    fn run(&self, context: Context, steps_us: Vec<u64>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // A crash may follow the end of an earlier process.
            context.shared.finished.lock().remove(&(context.number, 0));
            let skew = context.below(2 * MAX_SKEW_MS).cast_signed() - MAX_SKEW_MS.cast_signed();
            context.host.wall.set_off_by(if context.below(3) == 0 { skew } else { 0 });
            self.calls
                .lock()
                .machines
                .entry(context.number)
                .or_insert(Machine { steps_us: steps_us.into(), ..Machine::default() })
                .step = None;
            let choices = Arc::new(Mutex::new(StdRng::seed_from_u64(context.below(u64::MAX))));
            let environment = Environment { states: Arc::clone(&self.states), ..context.environment.clone() };
            let client = Client::new(super::client_config(&context.addresses), environment.clone());
            let context = Context { client: client.expect("a good configuration"), environment, ..context };
            let process = Process { context, choices, calls: Arc::clone(&self.calls) };
            while let Err(error) = (self.main)(process.clone()).await {
                process.note(format!("ends, and starts again: {error}"));
                self.calls.lock().on_error(process.number(), error.to_string());
                process.context.environment.clock.sleep(RESTART_DELAY).await;
            }
        })
    }

    fn progress(&self, number: u64) -> Progress {
        self.calls.lock().machines.get(&number).map(|machine| machine.progress.clone()).unwrap_or_default()
    }

    fn totals(&self) -> StateTotals {
        self.states.totals()
    }

    fn judge(&self) -> Option<Violation> {
        if let Some(fault) = self.totals().first_fault {
            return Some(Violation::new("program-states-agree", fault));
        }
        if self.calls.lock().answers == 0 && size_of::<M>() > 0 {
            return Some(Violation::new(
                "program-gets-answers",
                "the model has judged nothing: no Process::call has succeeded",
            ));
        }
        let all = (0_u64..).zip(std::mem::take(&mut self.calls.lock().attempts));
        let (ids, attempts): (Vec<_>, Vec<_>) =
            all.filter(|(_, attempt)| attempt.answer.is_some() || !M::is_read_only(&attempt.call)).unzip();
        match linearizable::search(self, &attempts, Bound { steps: 3_000_000, ..Bound::default() }) {
            Outcome::Linearizable { .. } => None,
            Outcome::Undecided => {
                let unknown = attempts.iter().filter(|attempt| attempt.answer.is_none()).count();
                let details = format!(
                    "{unknown} of {} calls have no answer: shorten the run, or let calls wait longer",
                    ids.len()
                );
                Some(Violation::new("program-can-be-judged", details))
            }
            Outcome::Not(Stuck { state, candidates, .. }) => {
                let answered = candidates.into_iter().filter_map(|at| Some((at, attempts[at].answer.as_ref()?)));
                let (at, (_, answer)) =
                    answered.min_by_key(|(_, (position, _))| *position).expect("only an answer can be wrong");
                let id = ids[at];
                let call = &attempts[at].call;
                let expected = state.clone().apply(call);
                let details = format!(
                    "#{id} {call:?} returned {answer:?}, but the model returns {expected:?} in the state {state:?}"
                );
                Some(Violation::new("program-is-linearizable", details).shown_by([id]))
            }
        }
    }
}

impl<M: Model, F> linearizable::Model for Modelled<M, F> {
    type Call = M::Call;
    type Answer = M::Answer;
    type State = M;

    fn initial(&self) -> M {
        self.model.clone()
    }

    fn step(&self, state: &M, call: &M::Call, answer: Option<&M::Answer>) -> Option<M> {
        let mut next = state.clone();
        let expected = next.apply(call);
        // An unanswered call without an effect may as well never happen.
        answer.map_or_else(|| next != *state, |answer| *answer == expected).then_some(next)
    }

    fn is_read_only(&self, call: &M::Call, _: Option<&M::Answer>) -> bool {
        M::is_read_only(call)
    }
}
