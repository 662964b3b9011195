//! Requests of the run that a node's process carries out during an upgrade.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_node::{PlacementError, RaftNode};
use quipu_protocol::{ClusterLevel, v1};
use quipu_raft::machine::marked_command;
use tokio::sync::Notify;

use crate::environment::clock::now;
use crate::recorder::Recorder;

/// The requests to one node, and their results. They outlive its processes.
#[derive(Default)]
pub(crate) struct Operator {
    finalize: Notify,
    write_unknown_field: Notify,
    /// Start of each finalization that was not refused, so that it has taken effect or still may.
    finalizations: Mutex<Vec<Duration>>,
    unknown_field: Mutex<UnknownField>,
}

/// State of the entry with a field that the former release does not know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum UnknownField {
    #[default]
    Unwritten,
    /// The entry may be committed.
    Proposed,
    /// The entry has given the catalog this version.
    Applied { version: u64 },
}

impl Operator {
    /// Lets the node's process finalize the upgrade, or else its next process.
    pub(crate) fn ask_to_finalize(&self) {
        self.finalize.notify_one();
    }

    /// Lets the node propose a command with an unknown field to the catalog.
    pub(crate) fn ask_for_unknown_field(&self) {
        self.write_unknown_field.notify_one();
    }

    /// Start of the first finalization that may have taken effect.
    pub(crate) fn finalizing_since(&self) -> Option<Duration> {
        self.finalizations.lock().first().copied()
    }

    pub(crate) fn unknown_field(&self) -> UnknownField {
        *self.unknown_field.lock()
    }

    /// Carries out the requests, one at a time, until the process of `node` ends. A finalization asks for `level`.
    pub(super) async fn serve(&self, node: &RaftNode, level: ClusterLevel, recorder: &Recorder) {
        loop {
            tokio::select! {
                biased;
                () = self.finalize.notified() => self.finalize(node, level, recorder).await,
                () = self.write_unknown_field.notified() => self.propose_unknown_field(node).await,
            }
        }
    }

    async fn finalize(&self, node: &RaftNode, level: ClusterLevel, recorder: &Recorder) {
        self.finalizations.lock().push(now());
        match node.upgrades().finalize(level).await {
            Ok(_) => recorder.mark(now(), "upgrade-finalized"),
            Err(PlacementError::Refused(v1::Error { kind: Some(v1::error::Kind::UpgradeBlocked(_)), .. })) => {
                self.finalizations.lock().pop();
                recorder.mark(now(), "finalization-refused");
            }
            // The outcome is unknown.
            Err(_) => {}
        }
    }

    /// Proposes a harmless command of the first level, with a field of the next one.
    async fn propose_unknown_field(&self, node: &RaftNode) {
        let Some(catalog) = node.catalog_replica() else { return };
        let report = v1::BackupReport { store: "with an unknown field".to_owned(), ..Default::default() };
        let command = stored::CatalogCommand { command: Some(Command::ReportBackup(report)), ..Default::default() };
        *self.unknown_field.lock() = UnknownField::Proposed;
        if let Ok(reply) = catalog.propose(marked_command(&command)).await {
            *self.unknown_field.lock() = UnknownField::Applied { version: reply.version };
        }
    }
}
