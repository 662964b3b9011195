//! The search for an order of calls that explains every answer.
//!
//! ```text
//!   a ├────────┤           b was answered before c was made, so b comes before c;
//!   b    ├──┤              a may be anywhere between its ends; d was never
//!   c          ├────┤      answered and may come at any time after it was made,
//!   d      ├─────────···   or never
//! ```
//!
//! Wing and Gong's search with Lowe's cache ("Testing for linearizability", 2017), as in Porcupine.
//! Calls and answers are a linked list. Every call before the first answer may be next. Taking a
//! call removes it and its answer; a dead end puts them back. Each set of taken calls is cached
//! with its state, and never searched twice.
//!
//! Two things are added. A call that never changes anything (a read) is taken as soon as it is
//! possible, and never put back: if a valid order has it later, the order stays valid when the call
//! moves here. Only other calls are worth trying in more than one order. It is not enough that a
//! call changes nothing *here*: a write of the existing value may be needed later.
//!
//! Unanswered calls with the same effect are taken in the order of their requests: an earlier one
//! can take the place of a later one in any order. n of them then give n + 1 sets instead of 2ⁿ.

use std::collections::HashSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{BuildHasherDefault, Hash};

use super::call_list::CallList;

/// Sequential specification of one object that many clients use.
pub trait Model {
    /// A request.
    type Call;
    /// An answer.
    type Answer;
    /// State between two calls.
    type State: Clone + Eq + Hash;

    /// State before the first call.
    fn initial(&self) -> Self::State;

    /// State after `call` had `answer`, or `None` if that answer is impossible in `state`. Without
    /// an answer, the call took effect with an unknown result.
    fn step(&self, state: &Self::State, call: &Self::Call, answer: Option<&Self::Answer>) -> Option<Self::State>;

    /// Returns true if `call` with `answer` leaves every state unchanged in which it is possible. A
    /// wrong `false` costs time; a wrong `true` makes the search miss orders.
    fn is_read_only(&self, call: &Self::Call, answer: Option<&Self::Answer>) -> bool;

    /// Returns true for calls that all have the same effect if they are unanswered.
    fn is_interchangeable(&self, call: &Self::Call) -> bool {
        let _ = call;
        false
    }
}

/// One call with its answer.
#[derive(Clone, Debug)]
pub struct Attempt<C, A> {
    /// The request.
    pub call: C,
    /// Time of the request, as a position in a sequence that all attempts share.
    pub asked: u64,
    /// The answer and its position in that sequence. Without one, the call may have taken effect at
    /// any time after the request, or never.
    pub answer: Option<(u64, A)>,
}

/// Limits of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Maximum number of calls of [`Model::step`].
    pub steps: u64,
    /// Approximate maximum size of the cache of dead ends, in bytes.
    pub memory_bytes: usize,
}

impl Default for Bound {
    fn default() -> Self {
        Self { steps: 100_000_000, memory_bytes: 1 << 30 }
    }
}

/// Result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<S> {
    /// An order exists: attempts by their indices. Those without an answer may be missing.
    Linearizable {
        /// The order.
        order: Vec<usize>,
    },
    /// No order exists.
    Not(Stuck<S>),
    /// The search reached its bound.
    Undecided,
}

/// Longest beginning of an order that was found, and the calls that cannot continue it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck<S> {
    /// Attempts in that order, by index.
    pub order: Vec<usize>,
    /// State after them.
    pub state: S,
    /// Attempts of which one has to be next, although none is possible.
    pub candidates: Vec<usize>,
}

/// Searches for an order of `attempts` under `model`, within `bound`.
///
/// # Panics
/// Panics if an attempt was answered before it was made.
pub fn search<M: Model>(model: &M, attempts: &[Attempt<M::Call, M::Answer>], bound: Bound) -> Outcome<M::State> {
    Search::new(model, attempts, bound).run()
}

/// A call that was taken.
struct Taken<S> {
    attempt: usize,
    /// State before the call. `None` if the call is read-only: then no other has to be tried in its
    /// place.
    before: Option<S>,
}

struct Search<'a, M: Model> {
    model: &'a M,
    attempts: &'a [Attempt<M::Call, M::Answer>],
    bound: Bound,
    steps: u64,
    call_list: CallList,
    state: M::State,
    taken: Vec<Taken<M::State>>,
    taken_set: Vec<u64>,
    /// For each interchangeable attempt, the one that has to be taken before it.
    predecessors: Vec<Option<usize>>,
    /// Number of answered attempts that are not taken yet.
    owed: usize,
    seen: HashSet<(Vec<u64>, M::State), BuildHasherDefault<DefaultHasher>>,
    deepest: Option<Stuck<M::State>>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, attempts: &'a [Attempt<M::Call, M::Answer>], bound: Bound) -> Self {
        let is_alike = |at: &usize| attempts[*at].answer.is_none() && model.is_interchangeable(&attempts[*at].call);
        let mut alike: Vec<usize> = (0..attempts.len()).filter(is_alike).collect();
        alike.sort_by_key(|at| attempts[*at].asked);
        let mut predecessors = vec![None; attempts.len()];
        for pair in alike.windows(2) {
            predecessors[pair[1]] = Some(pair[0]);
        }
        Self {
            model,
            attempts,
            bound,
            steps: 0,
            call_list: CallList::of(
                attempts.iter().map(|attempt| (attempt.asked, attempt.answer.as_ref().map(|&(at, _)| at))),
            ),
            state: model.initial(),
            taken: Vec::new(),
            taken_set: vec![0; attempts.len().div_ceil(64)],
            predecessors,
            owed: attempts.iter().filter(|attempt| attempt.answer.is_some()).count(),
            seen: HashSet::default(),
            deepest: None,
        }
    }

    fn run(mut self) -> Outcome<M::State> {
        self.take_read_only();
        let mut next = self.call_list.first_candidate();
        loop {
            if self.owed == 0 {
                return Outcome::Linearizable { order: self.order() };
            }
            if self.is_spent() {
                return Outcome::Undecided;
            }
            if let Some(attempt) = next {
                if self.try_to_take(attempt) {
                    self.take_read_only();
                    next = self.call_list.first_candidate();
                } else {
                    next = self.call_list.candidate_after(attempt);
                }
            } else {
                self.remember_if_deepest();
                match self.backtrack() {
                    Some(attempt) => next = self.call_list.candidate_after(attempt),
                    None => return Outcome::Not(self.deepest.take().expect("a dead end was just remembered")),
                }
            }
        }
    }

    fn is_spent(&self) -> bool {
        let remembered_bytes = self.taken_set.len() * size_of::<u64>() + size_of::<(Vec<u64>, M::State)>();
        self.steps > self.bound.steps || self.seen.len().saturating_mul(remembered_bytes) > self.bound.memory_bytes
    }

    fn step(&mut self, attempt: usize) -> Option<M::State> {
        self.steps += 1;
        let Attempt { call, answer, .. } = &self.attempts[attempt];
        self.model.step(&self.state, call, answer.as_ref().map(|(_, answer)| answer))
    }

    /// Takes every read-only call that may be next. One pass is enough: they change nothing for the
    /// calls before them.
    fn take_read_only(&mut self) {
        let mut next = self.call_list.first_candidate();
        while let Some(attempt) = next {
            let Attempt { call, answer, .. } = &self.attempts[attempt];
            let is_read_only = self.model.is_read_only(call, answer.as_ref().map(|(_, answer)| answer));
            if is_read_only && self.step(attempt).is_some() {
                self.take(attempt, None);
            }
            next = self.call_list.candidate_after(attempt);
        }
    }

    /// Takes `attempt` if it is possible next and leads to a new state.
    fn try_to_take(&mut self, attempt: usize) -> bool {
        if self.predecessors[attempt].is_some_and(|before| !contains(&self.taken_set, before)) {
            return false;
        }
        let Some(after) = self.step(attempt) else { return false };
        let mut taken_set = self.taken_set.clone();
        toggle(&mut taken_set, attempt);
        if !self.seen.insert((taken_set, after.clone())) {
            return false;
        }
        let before = std::mem::replace(&mut self.state, after);
        self.take(attempt, Some(before));
        true
    }

    fn take(&mut self, attempt: usize, before: Option<M::State>) {
        self.call_list.remove(attempt);
        toggle(&mut self.taken_set, attempt);
        self.owed -= usize::from(self.attempts[attempt].answer.is_some());
        self.taken.push(Taken { attempt, before });
    }

    /// Puts back everything that was taken since the last choice, and the choice itself. Returns
    /// that call, in whose place another may be tried.
    fn backtrack(&mut self) -> Option<usize> {
        while let Some(Taken { attempt, before }) = self.taken.pop() {
            self.call_list.restore(attempt);
            toggle(&mut self.taken_set, attempt);
            self.owed += usize::from(self.attempts[attempt].answer.is_some());
            if let Some(before) = before {
                self.state = before;
                return Some(attempt);
            }
        }
        None
    }

    fn order(&self) -> Vec<usize> {
        self.taken.iter().map(|taken| taken.attempt).collect()
    }

    fn remember_if_deepest(&mut self) {
        if self.deepest.as_ref().is_none_or(|deepest| deepest.order.len() < self.taken.len()) {
            let first = self.call_list.first_candidate();
            let candidates = std::iter::successors(first, |&attempt| self.call_list.candidate_after(attempt)).collect();
            self.deepest = Some(Stuck { order: self.order(), state: self.state.clone(), candidates });
        }
    }
}

fn contains(set: &[u64], index: usize) -> bool {
    set[index / 64] & (1 << (index % 64)) != 0
}

fn toggle(set: &mut [u64], index: usize) {
    set[index / 64] ^= 1 << (index % 64);
}
