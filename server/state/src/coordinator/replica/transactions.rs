//! Requests about transactions to a coordinator's leader. Each may be repeated.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use quipu_formats::stored::coordinator_command::Command;
use quipu_formats::stored::transaction_command::{Action, Add};
use quipu_formats::stored::{MarkerCommand, TransactionCommand, TransactionRow};
use quipu_protocol::LogId;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::v1::{TransactionDescription, TransactionKey, TransactionState};

use super::{CoordinatorError, CoordinatorReplica};
use crate::coordinator::transactions::{TransactionCounts, user_of};
use crate::coordinator::{GroupCoordinator, Refused, TransactionAnswer};
use crate::participant::Decision;

/// Longest wait of a request for the markers of a decided transaction.
const MARKER_WAIT: Duration = Duration::from_secs(1);

impl CoordinatorReplica {
    /// Proposes a command to a transactional id, and waits until it is applied. For an `End` that commits, this is the
    /// commit point of the transaction. Each replica applies the command in `TransactionalIds::apply`, in the module
    /// `coordinator::transactions`.
    ///
    /// A commit first waits while a backup pauses commits in order to fix a consistent set of transactions (a *cut*,
    /// see the module `cut`).
    pub async fn change_transaction(&self, command: TransactionCommand) -> Result<TransactionAnswer, CoordinatorError> {
        let shared = &self.inner.shared;
        let commits = matches!(&command.action, Some(Action::End(end)) if end.commit);
        // While `_admission` exists, a new pause waits for this commit to be applied or to fail.
        let _admission = if commits { Some(shared.commit_pause.admit().await) } else { None };
        let command = TransactionCommand { proposed_at: shared.environment.clock.wall().get(), ..command };
        shared.in_time(shared.propose(Command::Transaction(command))).await
    }

    /// Adds participants to the open transaction of a producer, or to a new one. Returns its number.
    pub async fn add_participants(
        &self,
        key: &TransactionKey,
        participants: Vec<u64>,
        connection: u64,
    ) -> Result<u64, CoordinatorError> {
        // The producer's previous transaction often still waits for its markers. Waiting here is faster than a refusal,
        // after which the client would back off.
        self.wait_for_markers(&key.transactional_id).await;
        let add = command(&key.transactional_id, Action::Add(Add { participants }));
        let answer = self.change_transaction(TransactionCommand { producer: key.producer, connection, ..add }).await?;
        Ok(answer.number)
    }

    /// Aborts a transaction, unless it is decided.
    pub async fn abort_transaction(&self, id: &str, number: u64) -> Result<(), CoordinatorError> {
        self.change_transaction(command(id, Action::Abort(number))).await.map(drop)
    }

    /// Records that all markers of the decided transaction `number` of `id` are written.
    pub async fn complete_transaction(&self, id: &str, number: u64) -> Result<(), CoordinatorError> {
        self.change_transaction(command(id, Action::Complete(number))).await.map(drop)
    }

    /// Ends a transaction in the consumer groups of this coordinator.
    pub async fn write_marker(&self, key: &TransactionKey, decision: Decision) -> Result<(), CoordinatorError> {
        let transaction = Some(key.clone());
        let marker = match decision {
            Decision::Commit { at } => MarkerCommand { transaction, commits: true, decided_at: at.get() },
            Decision::Abort => MarkerCommand { transaction, ..MarkerCommand::default() },
        };
        self.inner.shared.done(Command::Marker(marker)).await.map(drop)
    }

    /// Waits briefly while the transaction of `id` is decided, but not complete. Returns false if it stays so.
    pub async fn wait_for_markers(&self, id: &str) -> bool {
        let is_ending = || {
            let state =
                self.group().view(|coordinator| coordinator.transactions.all().get(id).map(TransactionRow::state));
            state.is_some_and(TransactionState::is_ending)
        };
        let mut applied = self.group().applied();
        let ended = async {
            while is_ending() {
                if applied.changed().await.is_err() {
                    break;
                }
            }
        };
        let _ = self.inner.shared.environment.clock.timeout(MARKER_WAIT, ended).await;
        !is_ending()
    }

    /// Returns the number of the open transaction of a producer, if it has these participants.
    pub async fn verify_participants(
        &self,
        key: &TransactionKey,
        participants: &[u64],
    ) -> Result<u64, CoordinatorError> {
        let includes = |row: &TransactionRow| {
            participants.iter().all(|participant| row.participants.binary_search(participant).is_ok())
        };
        let verified = self.confirmed(|coordinator| match coordinator.transactions.all().get(&key.transactional_id) {
            None => Err(Reason::UnknownId),
            Some(row) if row.producer != key.producer => Err(Reason::Fenced),
            Some(row) if row.state() == TransactionState::Open && includes(row) => Ok(row.number),
            Some(_) => Err(Reason::NotOpen),
        });
        let number = verified.await?.map_err(Refused::from)?;
        Ok(number)
    }

    /// Answers a participant that still has the transaction `key` open. Returns the transaction's state, and the time
    /// of its commit if it was committed.
    ///
    /// An unknown transaction counts as aborted. The coordinator forgets a committed one only after all participants
    /// have its marker, so what is still open cannot belong to it.
    pub async fn resolve_transaction(&self, key: &TransactionKey) -> Result<(TransactionState, i64), CoordinatorError> {
        Ok(self.state_of(key).await?.unwrap_or((TransactionState::Aborted, 0)))
    }

    /// Aborts the transaction `key` unless it is decided. Returns its state, and the time of its commit if it was committed.
    ///
    /// An unknown transaction is refused as not open. It may have been committed since the caller found it open.
    pub async fn cancel_transaction(&self, key: &TransactionKey) -> Result<(TransactionState, i64), CoordinatorError> {
        let mut found = self.state_of(key).await?;
        if matches!(found, Some((TransactionState::Open, _))) {
            // A commit may come first, so only the state afterwards shows the outcome.
            self.abort_transaction(&key.transactional_id, key.number).await?;
            found = self.state_of(key).await?;
        }
        Ok(found.ok_or(Refused::from(Reason::NotOpen))?)
    }

    /// Returns the state and the time of the commit, if `key` is the last transaction of its id.
    async fn state_of(&self, key: &TransactionKey) -> Result<Option<(TransactionState, i64)>, CoordinatorError> {
        let state = self.confirmed(|coordinator| {
            let row = coordinator.transactions.all().get(&key.transactional_id)?;
            if row.number != key.number || row.begun_by != key.producer {
                return None;
            }
            Some((row.state(), row.decided_at))
        });
        state.await
    }

    /// Returns the last transaction of `id`, with the names of all its logs.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription, CoordinatorError> {
        let found = self.confirmed(|coordinator| {
            let row = coordinator.transactions.all().get(id)?;
            Some((self.summary(coordinator, row), row.participants.clone()))
        });
        let (summary, participants) = found.await?.ok_or(Refused::from(Reason::UnknownId))?;
        let logs = self.inner.shared.catalog.view(|catalog| {
            let coordinators = catalog.coordinators();
            let logs = participants.into_iter().map(LogId::new).filter(|id| !coordinators.contains(id));
            logs.filter_map(|id| Some(catalog.logs().get(&id)?.name.to_string())).collect()
        });
        Ok(TransactionDescription { logs, ..summary })
    }

    /// Lists the transactional ids that sort after `after`, without the names of their logs. Ids without an unfinished
    /// transaction are included only if `all` is true.
    pub async fn list_transactions(
        &self,
        after: &str,
        all: bool,
    ) -> Result<Vec<TransactionDescription>, CoordinatorError> {
        self.confirmed(|coordinator| {
            let following = coordinator.transactions.all().range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
            following
                .filter(|(_, row)| all || row.state().is_unfinished())
                .map(|(_, row)| self.summary(coordinator, row))
                .collect()
        })
        .await
    }

    /// State of the transactional id `id` as this replica has applied it, which may be stale; `None` for an unknown id.
    pub fn local_transaction(&self, id: &str) -> Option<TransactionRow> {
        self.group().view(|coordinator| coordinator.transactions.all().get(id).cloned())
    }

    /// Returns the id and the number of each transaction that waits for its markers, unless its number is `skipped`.
    /// The list is what this replica has applied, and may be stale.
    pub fn decided_transactions_except(&self, skipped: &BTreeSet<u64>) -> Vec<(String, u64)> {
        self.group().view(|coordinator| coordinator.transactions.decided_except(skipped))
    }

    /// Counts the transactions that this replica has applied.
    pub fn transaction_counts(&self) -> TransactionCounts {
        self.group().view(|coordinator| coordinator.transactions.counts())
    }

    /// The unfinished transactions as this replica has applied them, without their logs. The list may be stale.
    pub fn unfinished_transactions(&self) -> Vec<TransactionDescription> {
        self.unfinished_transactions_except(&BTreeSet::new())
    }

    /// Like [`unfinished_transactions`](Self::unfinished_transactions), without those whose numbers are `skipped`.
    pub fn unfinished_transactions_except(&self, skipped: &BTreeSet<u64>) -> Vec<TransactionDescription> {
        self.group().view(|coordinator| {
            let rows = coordinator.transactions.unfinished().filter(|row| !skipped.contains(&row.number));
            rows.map(|row| self.summary(coordinator, row)).collect()
        })
    }

    fn summary(&self, coordinator: &GroupCoordinator, row: &TransactionRow) -> TransactionDescription {
        let age_ms = || coordinator.time.at(self.inner.shared.stamps.stamp()).get().abs_diff(row.began_at);
        TransactionDescription {
            transactional_id: row.id.clone(),
            producer: row.producer,
            number: row.number,
            state: row.state,
            age_ms: if row.state().is_unfinished() { age_ms() } else { 0 },
            timeout_ms: row.timeout_ms,
            owner: user_of(row).to_owned(),
            logs: Vec::new(),
        }
    }
}

fn command(id: &str, action: Action) -> TransactionCommand {
    TransactionCommand { transactional_id: id.to_owned(), action: Some(action), ..TransactionCommand::default() }
}
