//! The transitions of one transactional id. They change a copy, which a refusal discards.
//!
//! A row names three producers, each by a producer id and an epoch:
//!
//! | field | is the producer that |
//! |---|---|
//! | `producer` | may begin and decide a transaction |
//! | `previous` | had the epoch before, and may learn the present one: its answer was lost, or its transaction was aborted |
//! | `begun_by` | has begun the last transaction, and may ask for its outcome |

use quipu_formats::stored::TransactionRow;
use quipu_formats::stored::transaction_command::{End, Init};
use quipu_protocol::v1::TransactionState::{self, Aborted, Aborting, Committed, Committing, Empty, Open};
use quipu_protocol::v1::TransactionalProducer;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::{Term, Timestamp};

use crate::coordinator::Refused;

/// The highest epoch, which is never issued to a client. So a timeout can always fence a producer by raising its epoch,
/// without needing a new producer id.
const LAST_EPOCH: i32 = i16::MAX as i32;
/// The connection number of a request whose order is not checked.
const ANY_CONNECTION: u64 = 0;
/// Stands for a producer whose epochs are used up, so that the next client gets a new producer id.
const NO_PRODUCER: Sender = Some(TransactionalProducer { id: 0, epoch: LAST_EPOCH });

/// The producer that a command names; `None` if its client has none yet.
type Sender = Option<TransactionalProducer>;

/// A transactional id with its last transaction.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct Row(TransactionRow);

impl From<TransactionRow> for Row {
    fn from(stored: TransactionRow) -> Self {
        Self(stored)
    }
}

impl From<Row> for TransactionRow {
    fn from(Row(stored): Row) -> Self {
        stored
    }
}

impl Row {
    pub(super) fn new(id: String) -> Self {
        Self(TransactionRow { id, producer: NO_PRODUCER, ..TransactionRow::default() })
    }

    /// Begins an epoch for a new producer, or for a `sender` that recovers from an error (KIP-360).
    pub(super) fn init(&mut self, sender: Sender, init: Init) -> Result<(), Refused> {
        if sender.is_some() && !self.may_continue(sender) {
            return Err(Reason::Fenced.into());
        }
        let repeats_request = init.request_id != 0 && init.request_id == self.request_id;
        let has_new_epoch_already = self.is_previous(sender) || repeats_request;
        if !has_new_epoch_already {
            if self.state() == Open {
                self.enter(Aborting);
            }
            self.raise_epoch();
            // A producer that starts anew sends no `sender`. `previous` then becomes `None`, so that the replaced
            // producer cannot learn the new epoch.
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
            assert!(number > self.number, "transaction {number} does not follow transaction {}", self.number);
            self.enter(Open);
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

    /// Decides the transaction of `sender`, unless it is decided. Returns true if it is committed, and false if it is
    /// aborted or `sender` has begun none.
    ///
    /// A client repeats its request if the answer was lost, for example in a failover. The first request may have raised
    /// the epoch, so a `sender` with an older epoch is not always fenced. The first row that fits applies:
    ///
    /// | `sender` | predicate | effect | result |
    /// |---|---|---|---|
    /// | is the present producer | `is_held_by` | decides an open transaction | true if it began the last one, and that commits |
    /// | began the last transaction | `has_begun_last` | none: this is a retry | true if that transaction commits |
    /// | had the previous epoch | `is_previous` | none | false: it has begun no transaction |
    /// | has an epoch between the last transaction's and the present one | `is_unused_epoch` | none | false, likewise |
    /// | is any other producer | | none | fenced, because the row does not show its outcome |
    ///
    /// For example, epoch 5 commits a transaction, which raises the epoch to 6. Epochs 6 and 7 each abort without having
    /// begun a transaction, so the present epoch is 8. A repeated request now returns true for epoch 5, and false for
    /// epochs 6 and 7. Epoch 4 is fenced.
    ///
    /// With `refuses_empty_commit`, a commit of the present producer is refused if it has begun no transaction.
    pub(super) fn end(&mut self, sender: Sender, end: End, proposed_at: i64) -> Result<bool, Refused> {
        let has_begun_last = sender.is_some() && sender == self.begun_by;
        if self.is_held_by(sender) {
            if end.commit && !has_begun_last && end.refuses_empty_commit {
                return Err(Reason::NotOpen.into());
            }
            self.decide(end, proposed_at);
        } else {
            let is_outcome_known = has_begun_last || self.is_previous(sender) || self.is_unused_epoch(sender);
            if !is_outcome_known {
                return Err(Reason::Fenced.into());
            }
        }
        Ok(has_begun_last && self.state().commits())
    }

    /// Commits or aborts the open transaction, if there is one. Raises the epoch if `end` asks for that.
    fn decide(&mut self, end: End, proposed_at: i64) {
        if self.state() == Open && end.commit {
            self.enter(Committing);
            self.decided_at = proposed_at;
        } else if self.state() == Open {
            self.enter(Aborting);
        }
        if end.raises_epoch {
            self.raise_epoch();
        }
    }

    /// Aborts the transaction `number` if it is still open.
    ///
    /// The epoch ends too: its producer would otherwise commit the rest of its records as a new transaction.
    pub(super) fn abort(&mut self, number: u64) {
        if self.number == number && self.state() == Open {
            self.enter(Aborting);
            self.raise_epoch();
        }
    }

    /// Records that all participants of the decided transaction `number` have their markers.
    pub(super) fn complete(&mut self, number: u64) {
        if self.number != number || !self.state().is_ending() {
            return;
        }
        let outcome = if self.state().commits() { Committed } else { Aborted };
        self.enter(outcome);
        self.participants = Vec::new();
    }

    /// Returns true if `sender` may learn the present producer.
    pub(super) fn may_continue(&self, sender: Sender) -> bool {
        self.is_held_by(sender) || self.is_previous(sender)
    }

    /// Returns the producer for a client, which is usually the present one. Only if its epochs are used up, the row
    /// changes to the `spare` producer id.
    pub(super) fn issue(&mut self, spare: i64) -> Result<TransactionalProducer, Refused> {
        if let Some(producer) = self.producer
            && producer.epoch < LAST_EPOCH
        {
            return Ok(producer);
        }
        if spare <= 0 {
            return Err(Refused::NeedsProducerId);
        }
        let producer = TransactionalProducer { id: spare, epoch: 0 };
        self.producer = Some(producer);
        Ok(producer)
    }

    /// Records the newest connection on which participants were added. Each leader numbers its connections by itself.
    pub(super) fn on_connection(&mut self, term: Term, connection: u64) {
        if (term.get(), connection) > (self.connection_term, self.connection) {
            self.connection_term = term.get();
            self.connection = connection;
        }
    }

    /// Refuses an end that arrives on an older connection than the newest participants.
    ///
    /// In version 1 of Kafka's transaction protocol, consecutive transactions have the same epoch. So only the
    /// connection distinguishes a delayed EndTxn from the EndTxn of the next transaction. All other clients use the
    /// connection 0, which is never refused.
    ///
    /// The numbers of connections are comparable only within one term. So a delayed EndTxn is not recognized if the term
    /// has changed since participants were last added, even if the same node leads again. Kafka has no such check at
    /// all, and version 2 of the protocol needs none.
    pub(super) fn check_connection(&self, term: Term, connection: u64) -> Result<(), Reason> {
        let is_older = connection != ANY_CONNECTION && connection < self.connection;
        if term.get() == self.connection_term && is_older {
            return Err(Reason::Delayed);
        }
        Ok(())
    }

    /// Returns the row for a recovered cluster. An open transaction is aborted, because it may have lost records. The
    /// producer id is given up, because logs may know later epochs of it.
    pub(super) fn recovered(mut self) -> TransactionRow {
        self.abort(self.number);
        TransactionRow { producer: NO_PRODUCER, previous: None, connection_term: 0, ..self.into() }
    }

    /// Changes the state along an arrow of the diagram in the parent module. No arrow leads from a decision to the other.
    fn enter(&mut self, next: TransactionState) {
        let state = self.state();
        let is_arrow = matches!(
            (state, next),
            (Empty | Committed | Aborted, Open)
                | (Open, Committing | Aborting)
                | (Committing, Committed)
                | (Aborting, Aborted)
        );
        assert!(is_arrow, "transaction {} goes from {state} to {next}", self.number);
        self.set_state(next);
    }

    /// Returns true if `sender` is the present producer, and its epoch is one that clients get.
    fn is_held_by(&self, sender: Sender) -> bool {
        sender == self.producer && sender.is_some_and(|sender| sender.epoch < LAST_EPOCH)
    }

    fn is_previous(&self, sender: Sender) -> bool {
        sender.is_some() && sender == self.previous
    }

    /// Returns true if `sender` has an epoch after the epoch that began the last transaction, and before the present
    /// epoch. No transaction was begun under it.
    fn is_unused_epoch(&self, sender: Sender) -> bool {
        let (Some(sender), Some(present)) = (sender, self.producer) else { return false };
        // Producers are ordered by their ids, and then by their epochs.
        let is_after_last_transaction = self.begun_by.is_none_or(|begun_by| begun_by < sender);
        sender.id == present.id && sender.epoch < present.epoch && is_after_last_transaction
    }

    fn raise_epoch(&mut self) {
        self.previous = self.producer;
        if let Some(producer) = &mut self.producer {
            producer.epoch = producer.epoch.saturating_add(1).min(LAST_EPOCH);
        }
    }
}
