//! Lets the reported hashes of a log's replicas vote, and reports the minority as diverged.
//!
//! During a divergence all running replicas repeat their reports. Reports that are not repeated are deleted, so that a
//! process which has crashed and restarted does not vote twice. Until then, a stale vote may cause a replica to be
//! reported as diverged, but never takes it out of service: see [`voters`](crate::replica::voters).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quipu_protocol::{Offset, OffsetRange};

use super::NOTICE_INTERVALS;
use crate::replica::hashes::{self, Hashes, Verdict};
use crate::replica::reports::{StateReport, StateReportKind, name_of_voter};
use crate::replica::voters::Standing;
use crate::replica::{Shared, StateMachine};
use crate::{CursorError, Denial, Lost, RequestError, StateDivergence};

/// Age at which the report of a divergence is renewed, so that its cursor does not expire. In ms.
const RENEWAL_MS: i64 = 3_600_000;

impl<M: StateMachine> Shared<M> {
    /// Compares this replica's hashes with the reported ones, and brings [`divergence`](Self::divergence) up to date.
    /// Returns the reports.
    ///
    /// 1. Reads all reports, and lets the hashes vote.
    /// 2. Updates this replica's standing, reports the verdict, and updates its view of the divergence.
    /// 3. Deletes the votes of crashed replicas, and renews old reports of a divergence.
    pub(in crate::replica) async fn compare(&self) -> Result<Vec<StateReport>, CursorError> {
        self.report_change_without_record().await?;
        let reports = self.client.state_reports(self.log()).await?;
        let mut hashes_by_voter = hashes_in(&reports);
        hashes_by_voter.insert(self.voter.clone(), self.hashes.lock().clone());
        let verdict = hashes::vote(&self.voter, &hashes_by_voter);
        let reported: Vec<&StateReport> =
            reports.iter().filter(|report| report.kind == StateReportKind::Diverged).collect();

        let standing = self.update_standing(verdict.as_ref(), &reports, !reported.is_empty());
        // Once this replica's standing is decided, a later tie only shows that voters have left, and is ignored.
        let verdict = verdict.filter(|verdict| standing == Standing::Open || !verdict.majority.is_empty());
        // The program learns of a divergence only after it is reported. Otherwise it could resolve the divergence before
        // its report is stored, and that late report would block all checkpoints.
        let reporting = match &verdict {
            Some(verdict) => unless_denied(self.report_verdict(verdict, &reported).await),
            None => Ok(()),
        };
        self.set_divergence(divergence_of(verdict.as_ref(), &reported));
        reporting?;

        self.delete_dead_votes(&reports).await?;
        let now = self.environment().clock.wall().get();
        for old in reported.iter().filter(|report| now.saturating_sub(report.reported_at.get()) > RENEWAL_MS) {
            // It fails if the divergence was resolved meanwhile.
            let _ = self.client.renew_state_report(self.log(), old).await;
        }
        Ok(reports)
    }

    /// Brings the [`Standing`] of this replica up to date, and returns it. `is_reported` is true if the log has
    /// the report of a divergence.
    fn update_standing(&self, verdict: Option<&Verdict>, reports: &[StateReport], is_reported: bool) -> Standing {
        let hashes = reports.iter().filter(|report| report.kind == StateReportKind::Hashes);
        let concurrent =
            self.voters.lock().concurrent(hashes.map(|report| (report.author.as_str(), report.reported_at)));
        let standing = {
            let mut standing = self.standing.lock();
            let earlier = if is_reported { *standing } else { Standing::Open };
            let decided = verdict.and_then(|verdict| Standing::decided_by(verdict, &self.voter, &concurrent));
            *standing = decided.unwrap_or(earlier);
            *standing
        };
        if standing == Standing::Outvoted {
            self.end_leases(&Lost::Outvoted);
        }
        standing
    }

    /// Reports the replicas of the minority as diverged. Then withdraws any such reports about replicas of the
    /// majority, which were written during a tie, before the last votes arrived.
    async fn report_verdict(&self, verdict: &Verdict, reported: &[&StateReport]) -> Result<(), CursorError> {
        let is_reported = |voter: &String| reported.iter().any(|report| report.author == *voter);
        let kind = StateReportKind::Diverged;
        for voter in verdict.minority.iter().filter(|voter| !is_reported(voter)) {
            let content = verdict.offsets.start().to_string().into_bytes();
            self.client.write_state_report(self.log(), kind, voter, verdict.offsets.end(), content).await?;
        }
        for voter in verdict.majority.iter().filter(|voter| is_reported(voter)) {
            self.client.delete_state_report(self.log(), kind, voter).await?;
        }
        Ok(())
    }

    fn set_divergence(&self, divergence: Option<StateDivergence>) {
        let before = self.divergence.send_replace(divergence.clone());
        if before.is_some() && divergence.is_none() {
            // The newest checkpoint may be one that a wrong replica has stored while it was alone.
            self.checkpoint_due.notify_one();
        }
        let Some(divergence) = divergence.filter(|divergence| before.as_ref() != Some(divergence)) else { return };
        self.has_seen_divergence.store(true, Ordering::Relaxed);
        self.note_fault(format!("{divergence}: apply, restore or the fingerprint is not deterministic"));
        tracing::error!(
            log = %self.log,
            "{divergence}. No checkpoint is written until `quipu state resolve {}`. Is apply or the fingerprint not \
             deterministic?",
            self.log
        );
    }

    /// Reports this replica as diverged if its state has changed without a record. That needs no other replica.
    async fn report_change_without_record(&self) -> Result<(), CursorError> {
        let Some(offset) = *self.changed_at.lock() else { return Ok(()) };
        let content = offset.to_string().into_bytes();
        self.client.write_state_report(self.log(), StateReportKind::Diverged, &self.voter, offset, content).await
    }

    /// Deletes the hashes that were not repeated during a divergence. All times are those of the log's leader.
    async fn delete_dead_votes(&self, reports: &[StateReport]) -> Result<(), CursorError> {
        let Some(own) = self.own_hashes_in(reports) else { return Ok(()) };
        let notice = self.hashes.lock().interval * NOTICE_INTERVALS;
        let notice_ms = i64::try_from(notice.as_millis()).unwrap_or(i64::MAX);
        let is_old = |report: &StateReport| own.reported_at.get().saturating_sub(report.reported_at.get()) > notice_ms;
        let is_noticed_by_all = reports.iter().any(|report| report.kind == StateReportKind::Diverged && is_old(report));
        if !is_noticed_by_all {
            return Ok(());
        }
        let dead: Vec<&StateReport> =
            reports.iter().filter(|report| report.kind == StateReportKind::Hashes && is_old(report)).collect();
        for report in dead {
            self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
        }
        Ok(())
    }
}

/// Turns a denied write into a success. A replica whose user may only read the log still compares its state, but has no
/// vote.
pub(super) fn unless_denied(outcome: Result<(), CursorError>) -> Result<(), CursorError> {
    match outcome {
        Err(CursorError::Request(RequestError::Denied { denial: Denial::PermissionDenied { .. }, .. })) => Ok(()),
        outcome => outcome,
    }
}

/// Returns the reported hashes, by their voters. Leaves out the reports of other versions.
pub(in crate::replica) fn hashes_in(reports: &[StateReport]) -> BTreeMap<String, Hashes> {
    let of_hashes = reports.iter().filter(|report| report.kind == StateReportKind::Hashes);
    of_hashes.filter_map(|report| Some((report.author.clone(), Hashes::decode(&report.content)?))).collect()
}

/// Joins a new `verdict` with the `reported` divergences that nobody has resolved.
fn divergence_of(verdict: Option<&Verdict>, reported: &[&StateReport]) -> Option<StateDivergence> {
    let mut voters: Vec<&String> = reported.iter().map(|report| &report.author).collect();
    let mut offsets = reported.iter().min_by_key(|report| report.offset).map(|first| {
        let start = String::from_utf8_lossy(&first.content).parse().map_or(Offset::ZERO, Offset::new);
        OffsetRange::new(start.min(first.offset), first.offset)
    });
    if let Some(verdict) = verdict {
        voters.retain(|voter| !verdict.majority.contains(voter));
        voters.extend(&verdict.minority);
        offsets.get_or_insert(verdict.offsets);
    }
    let mut minority: Vec<String> = voters.into_iter().map(|voter| name_of_voter(voter).to_owned()).collect();
    minority.sort();
    minority.dedup();
    Some(StateDivergence { minority, offsets: offsets? })
}
