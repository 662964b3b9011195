//! The hold of a cursor as a model: a number and an offset, or nothing.
//!
//! ```text
//!   active from 5, may expire ──▶ "active from 5"    it has not expired
//!                            └──▶ "not active"       it expired at some time before
//! ```
//!
//! The number of a hold is unknown until an answer names it.
//!
//! Clients get no notice when a hold expires. A hold that may have expired counts as active until
//! an answer says that it is not: until then nothing depends on it.

use super::engine::Model;
use crate::history::{HoldAnswer, HoldCall};

/// Model of the hold of one cursor, which has none at first.
#[derive(Clone, Copy, Debug)]
pub struct HoldModel;

/// State of the model between two calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HoldModelState {
    /// Highest number that an answer has named.
    last: u64,
    held: Option<Held>,
}

/// An active hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    /// Its number, if known.
    pub number: Option<u64>,
    /// First offset that it keeps.
    pub offset: u64,
    /// True if it may expire.
    pub ends: bool,
}

impl Model for HoldModel {
    type Call = HoldCall;
    type Answer = HoldAnswer;
    type State = HoldModelState;

    fn initial(&self) -> HoldModelState {
        HoldModelState::default()
    }

    fn step(&self, &state: &HoldModelState, call: &HoldCall, answer: Option<&HoldAnswer>) -> Option<HoldModelState> {
        let may_expire = state.held.is_some_and(|held| held.ends);
        let expired = || may_expire.then(|| state.ended().after(*call, answer.copied())).flatten();
        state.after(*call, answer.copied()).or_else(expired)
    }

    fn is_read_only(&self, call: &HoldCall, answer: Option<&HoldAnswer>) -> bool {
        // Other answers may prove that the hold has expired, or which number it has.
        matches!((call, answer), (HoldCall::Trim { .. }, Some(HoldAnswer::Held { .. })))
    }
}

impl HoldModelState {
    /// State after `call` had `answer`, if that is possible without an expiry meanwhile.
    fn after(self, call: HoldCall, answer: Option<HoldAnswer>) -> Option<Self> {
        match (call, answer) {
            (HoldCall::Begin { offset, ends }, None | Some(HoldAnswer::Committed)) => {
                Some(Self { held: Some(Held { number: None, offset, ends }), ..self })
            }
            (HoldCall::Move { offset }, None | Some(HoldAnswer::Committed)) => {
                Some(Self { held: self.held.map(|held| Held { offset, ..held }), ..self })
            }
            (HoldCall::Release { number }, None | Some(HoldAnswer::Released { existed: true })) => {
                self.numbered(number).map(Self::ended)
            }
            (HoldCall::Release { number }, Some(HoldAnswer::Released { existed: false })) => {
                self.held.is_none_or(|held| held.number != Some(number)).then_some(self)
            }
            (HoldCall::Get, Some(HoldAnswer::Inactive)) => self.held.is_none().then_some(self),
            (HoldCall::Get, Some(HoldAnswer::Active { number, offset })) => {
                self.numbered(number).filter(|known| known.held.is_some_and(|held| held.offset == offset))
            }
            (HoldCall::Trim { .. }, Some(HoldAnswer::Trimmed { start })) => {
                self.held.is_none_or(|held| held.offset >= start).then_some(self)
            }
            (HoldCall::Trim { to }, Some(HoldAnswer::Held { offset })) => {
                self.held.is_some_and(|held| held.offset == offset && offset < to).then_some(self)
            }
            _ => None,
        }
    }

    fn ended(self) -> Self {
        Self { held: None, ..self }
    }

    /// This state, if its active hold may have `number`.
    fn numbered(self, number: u64) -> Option<Self> {
        let held = self.held?;
        let may_be = held.number.map_or(self.last < number, |known| known == number);
        may_be.then(|| Self { last: self.last.max(number), held: Some(Held { number: Some(number), ..held }) })
    }
}
