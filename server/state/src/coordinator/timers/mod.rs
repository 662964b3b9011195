//! The timers of a coordinator's leader. They are kept in its memory only, and do no I/O.
//!
//! [`deadlines`] measures all time. The other modules say which timers exist, and what happens when one is due:
//!
//! | module | waits for | afterwards |
//! |---|---|---|
//! | [`readers`] | heartbeats in reader groups; logs that are to be returned | the member is removed; the log is taken back |
//! | [`consumers`] | heartbeats in consumer groups; the steps of a rebalance | the member is removed; the rebalance continues |
//! | [`sessions`] | heartbeats of writer sessions | the session ends, once a majority has confirmed the leader |
//!
//! # Invariant
//! Timers belong to one term. A new leader does not know the heartbeats that earlier ones have received, so it starts
//! every timer with its whole timeout.

mod consumers;
mod deadlines;
mod readers;
mod sessions;

use quipu_protocol::Term;

pub(super) use consumers::{CHECK_INTERVAL, ConsumerTimers};
pub(super) use readers::ReaderTimers;
pub(super) use sessions::{Confirmation, SessionTimers, Step};

/// Timers that are discarded when a later term begins.
#[derive(Debug, Default)]
pub(super) struct PerTerm<Timers> {
    term: Option<Term>,
    timers: Timers,
}

impl<Timers: Default> PerTerm<Timers> {
    /// Returns the timers of `term`; `None` if a later term has begun.
    pub(super) fn of_term(&mut self, term: Term) -> Option<&mut Timers> {
        if Some(term) < self.term {
            return None;
        }
        if Some(term) > self.term {
            *self = Self { term: Some(term), timers: Timers::default() };
        }
        Some(&mut self.timers)
    }

    /// Returns the timers of the latest term.
    pub(super) fn latest(&mut self) -> &mut Timers {
        &mut self.timers
    }

    /// Returns the latest term for which timers were requested.
    pub(super) fn term(&self) -> Option<Term> {
        self.term
    }
}
