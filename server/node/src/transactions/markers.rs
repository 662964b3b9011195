//! Brings the outcome of a transaction to its participants.
//!
//! The sender makes one request to each node that leads some participants. That node appends a marker to each of them,
//! and names the participants in which a majority has stored it. A marker may be repeated: it ends only the transaction
//! with its number.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::TransactRequest;
use quipu_formats::peer::transact_request::Step;
use quipu_protocol::LogId;
use quipu_protocol::v1::{TransactionKey, TransactionState};
use quipu_state::participant::Decision;

use super::Transactions;
use super::steps::request;
use crate::table::RunState;

impl Transactions {
    /// Makes one attempt to mark the `unmarked` participants. Removes those that have their marker, or were deleted.
    pub(super) async fn send_markers(
        &self,
        key: &TransactionKey,
        outcome: TransactionState,
        decided_at: i64,
        unmarked: &mut BTreeSet<LogId>,
    ) {
        assert!(outcome != TransactionState::Open, "transaction {} gets markers before its decision", key.number);
        self.catalog.view(|catalog| unmarked.retain(|group| !catalog.is_deleted(*group)));

        let step = if outcome.commits() { Step::Commit } else { Step::Abort };
        let mut calls = Vec::new();
        for (node, groups) in self.leaders.by_leader(unmarked).await {
            calls.push(self.call(node, TransactRequest { decided_at, ..request(step, key, &groups) }));
        }
        for reply in join_all(calls).await.into_iter().flatten() {
            for group in reply.marked {
                unmarked.remove(&LogId::new(group));
            }
        }

        // The remaining participants may have new leaders, so the next attempt searches for them again.
        for group in unmarked.iter() {
            self.leaders.invalidate(*group);
        }
    }

    /// Appends a marker to each of the `participants` at once. Returns those that have it within `timeout`.
    pub(super) async fn write_markers(
        &self,
        key: &TransactionKey,
        decision: Decision,
        participants: Vec<u64>,
        timeout: Duration,
    ) -> Vec<u64> {
        let writes = participants.into_iter().map(|group| async move {
            let write = self.write_marker(LogId::new(group), key, decision);
            let is_marked = self.context.clock().timeout(timeout, write).await == Ok(true);
            is_marked.then_some(group)
        });
        join_all(writes).await.into_iter().flatten().collect()
    }

    /// Returns true if `group` has the marker. Wakes its log if necessary.
    async fn write_marker(&self, group: LogId, key: &TransactionKey, decision: Decision) -> bool {
        match self.replicas.awake(group, None).await {
            Ok(Some(RunState::Running(log))) => {
                log.wait_for_leader().await;
                log.write_marker(key, decision).await.is_ok()
            }
            Ok(Some(RunState::Coordinator(coordinator))) => coordinator.write_marker(key, decision).await.is_ok(),
            _ => false,
        }
    }
}
