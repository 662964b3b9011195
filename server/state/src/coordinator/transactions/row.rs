//! The transitions of one transactional id. They change a copy, which a refusal discards.

use quipu_formats::stored::TransactionalId;
use quipu_formats::stored::transaction_command::{End, Init};
use quipu_protocol::v1::TransactionState::{Aborted, Aborting, Committed, Committing, Open};
use quipu_protocol::v1::TransactionalProducer;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::{Term, Timestamp};

use crate::coordinator::Refused;

/// No client gets this epoch. So a timeout can fence the one before it without a new producer id.
const LAST_EPOCH: i32 = i16::MAX as i32;
const NO_PRODUCER: Sender = Some(TransactionalProducer { id: 0, epoch: LAST_EPOCH });

type Sender = Option<TransactionalProducer>;

#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct Row(pub(super) TransactionalId);

impl Row {
    pub(super) fn new(id: String) -> Self {
        Self(TransactionalId { id, producer: NO_PRODUCER, ..TransactionalId::default() })
    }

    /// Begins an epoch for a new producer, or for a `sender` that recovers from an error (KIP-360).
    pub(super) fn init(&mut self, sender: Sender, init: Init) -> Result<(), Refused> {
        if sender.is_some() && !self.may_continue(sender) {
            return Err(Reason::Fenced.into());
        }
        let is_repeated = (sender.is_some() && sender == self.previous)
            || (init.request_id != 0 && init.request_id == self.request_id);
        if !is_repeated {
            if self.state() == Open {
                self.set_state(Aborting);
            }
            self.raise_epoch();
            self.previous = sender;
        }
        self.timeout_ms = init.timeout_ms;
        self.owner = init.owner;
        self.request_id = init.request_id;
        Ok(())
    }

    /// Adds participants. Begins the transaction `number` if none is open.
    pub(super) fn add(
        &mut self,
        sender: Sender,
        participants: Vec<u64>,
        number: u64,
        now: Timestamp,
    ) -> Result<(), Refused> {
        if !self.is_held_by(sender) {
            return Err(Reason::Fenced.into());
        }
        if self.state().is_ending() {
            return Err(Refused::TransactionEnding);
        }
        if self.state() != Open {
            self.set_state(Open);
            self.number = number;
            self.begun_by = sender;
            self.began_at = now.get();
            self.previous = None;
        }
        self.participants.extend(participants);
        self.participants.sort_unstable();
        self.participants.dedup();
        Ok(())
    }

    /// Decides the transaction of `sender`, unless it is decided. Returns true if it is committed.
    pub(super) fn end(&mut self, sender: Sender, end: End) -> Result<bool, Refused> {
        let End { commit, raises_epoch, refuses_empty_commit } = end;
        let has_begun = sender.is_some() && sender == self.begun_by;
        let has_same_id = sender.map(|sender| sender.id) == self.producer.map(|producer| producer.id);
        let never_began =
            self.may_continue(sender) || (has_same_id && self.begun_by < sender && sender < self.producer);
        if !has_begun && !never_began {
            return Err(Reason::Fenced.into());
        }
        if self.is_held_by(sender) {
            if commit && !has_begun && refuses_empty_commit {
                return Err(Reason::NotOpen.into());
            }
            if self.state() == Open {
                self.set_state(if commit { Committing } else { Aborting });
            }
            if raises_epoch {
                self.raise_epoch();
            }
        }
        Ok(has_begun && self.state().commits())
    }

    /// Ends the epoch too: its producer would otherwise commit the rest of its records as a new transaction.
    pub(super) fn abort(&mut self, number: u64) {
        if self.number == number && self.state() == Open {
            self.set_state(Aborting);
            self.raise_epoch();
        }
    }

    pub(super) fn complete(&mut self, number: u64) {
        let state = self.state();
        if self.number == number && state.is_ending() {
            self.set_state(if state.commits() { Committed } else { Aborted });
            self.participants = Vec::new();
        }
    }

    pub(super) fn may_continue(&self, sender: Sender) -> bool {
        self.is_held_by(sender) || (sender.is_some() && sender == self.previous)
    }

    /// The producer for a client. It gets the `spare` id if its epochs are used up.
    pub(super) fn issue(&mut self, spare: i64) -> Result<TransactionalProducer, Refused> {
        match self.producer.filter(|producer| producer.epoch < LAST_EPOCH) {
            Some(producer) => Ok(producer),
            None if spare > 0 => Ok(*self.producer.insert(TransactionalProducer { id: spare, epoch: 0 })),
            None => Err(Refused::NeedsProducerId),
        }
    }

    pub(super) fn on_connection(&mut self, term: Term, connection: u64) {
        (self.connection_term, self.connection) = (self.connection_term, self.connection).max((term.get(), connection));
    }

    /// In version 1 of Kafka's protocol, only its connection distinguishes a late EndTxn from that of the next transaction.
    pub(super) fn check_connection(&self, term: Term, connection: u64) -> Result<(), Reason> {
        let is_late = term.get() == self.connection_term && (1..self.connection).contains(&connection);
        if is_late { Err(Reason::Delayed) } else { Ok(()) }
    }

    /// An open transaction may have lost records, and logs may know later epochs of the producer id.
    pub(super) fn recovered(mut self) -> TransactionalId {
        self.abort(self.number);
        TransactionalId { producer: NO_PRODUCER, previous: None, connection_term: 0, ..self.0 }
    }

    fn is_held_by(&self, sender: Sender) -> bool {
        sender == self.producer && sender.is_some_and(|sender| sender.epoch < LAST_EPOCH)
    }

    fn raise_epoch(&mut self) {
        self.previous = self.producer;
        self.producer = self.producer.map(|producer| TransactionalProducer {
            epoch: producer.epoch.saturating_add(1).min(LAST_EPOCH),
            ..producer
        });
    }
}
