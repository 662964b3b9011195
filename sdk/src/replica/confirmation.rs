//! Confirms that a checkpoint is good before it is committed. Until then it replaces no other checkpoint, and trims
//! nothing.
//!
//! 1. The *trial* restores its bytes into an empty state machine. The result has to have the same fingerprint.
//! 2. Another replica has to have the same hash as this one, at the checkpoint's offset or after it. This state stems from
//!    that of the checkpoint, so the checkpoint and the records after it lead to a state on which both agree.
//!
//! The other replica is called a *witness*. A witness counts as gone if its report does not change for three intervals,
//! and is older than the `absence_timeout`. If no witness is left, the second step is skipped.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::Offset;
use tokio::sync::mpsc;

use super::blocking::PipeReader;
use super::comparison::{NOTICE_INTERVALS, hashes_in};
use super::hashes::{self, Hash, Hashes};
use super::reports::{StateReport, StateReportKind, name_of_voter};
use super::{BoxError, Shared, StateMachine};
use crate::ReplicaError;

/// Number of times that the reports are read within one interval of the comparisons.
const POLLS_PER_INTERVAL: u32 = 8;
/// Number of intervals within which a running replica changes its report.
const SILENT_INTERVALS: u32 = 3;
/// Time that the commit of a report may take in addition.
const REPORT_DELAY: Duration = Duration::from_secs(2);
/// The wait for a replica that runs, but lags behind, is this many times that for a silent one.
const LAGGING_PER_SILENT: u32 = 4;
/// Upper bound for the interval that another replica reports, so that a wrong report cannot cause an endless wait.
const MAX_INTERVAL: Duration = Duration::from_secs(3_600);

/// Restores the `chunks` of a checkpoint into `empty`. Returns the hash of the result if it `is_compared`.
pub(super) fn try_restore<M: StateMachine>(
    mut empty: M,
    chunks: mpsc::Receiver<Bytes>,
    is_compared: bool,
) -> Result<Option<Hash>, BoxError> {
    let mut input = PipeReader::new(chunks);
    empty.restore(&mut input)?;
    io::copy(&mut input, &mut io::sink())?;
    Ok(is_compared.then(|| hashes::hash(empty.fingerprint())).transpose()?)
}

/// Another replica that has not agreed yet.
struct Witness {
    hashes: Hashes,
    /// Time for which its report has not changed. Times without an answer of the cluster do not count.
    silent_for: Duration,
}

/// Updates the witnesses from their newly read `hashes`. A witness whose hashes are the same as `before` has been
/// silent for one more `pause`.
fn count_silence(
    before: &BTreeMap<String, Witness>,
    hashes: BTreeMap<String, Hashes>,
    pause: Duration,
) -> BTreeMap<String, Witness> {
    let mut witnesses = BTreeMap::new();
    for (voter, hashes) in hashes {
        let unchanged = before.get(&voter).filter(|witness| witness.hashes == hashes);
        let silent_for = unchanged.map_or(Duration::ZERO, |witness| witness.silent_for + pause);
        witnesses.insert(voter, Witness { hashes, silent_for });
    }
    witnesses
}

fn names_of<'a>(voters: impl Iterator<Item = &'a String>) -> String {
    let names: Vec<&str> = voters.map(|voter| name_of_voter(voter)).collect();
    names.join(", ")
}

impl<M: StateMachine> Shared<M> {
    /// Returns the reports of all replicas. Fails if a divergence is not resolved.
    pub(super) async fn check_no_divergence(&self) -> Result<Vec<StateReport>, ReplicaError> {
        let reports = self.compare().await?;
        match self.divergence.borrow().clone() {
            Some(divergence) => Err(ReplicaError::Diverged(divergence)),
            None => Ok(reports),
        }
    }

    /// Waits until another replica agrees with the state of this `generation` at `offset`, or until none is left. This is
    /// the second step of a confirmation.
    pub(super) async fn await_agreement(&self, offset: Offset, generation: u64) -> Result<(), ReplicaError> {
        if offset == Offset::ZERO {
            // No record was applied, and the others do not hash such a state.
            return self.check_no_divergence().await.map(drop);
        }
        let mut witnesses: BTreeMap<String, Witness> = BTreeMap::new();
        let mut waited = Duration::ZERO;
        loop {
            let reports = self.check_no_divergence().await?;
            let others = self.running_others(&reports);
            let own = self.hashes.lock().clone();
            let unconfirmed = |reason: String| ReplicaError::Unconfirmed { offset, reason };
            if self.generation.load(Ordering::SeqCst) != generation {
                return Err(unconfirmed("this replica has replaced its state meanwhile".to_owned()));
            }
            if others.values().any(|other| own.agrees_from(other, offset)) {
                return Ok(());
            }
            if others.is_empty() && !self.may_miss_others(own.interval, waited) {
                // This replica has just written its report, so the log accepts reports. Any other running replica would
                // have one too.
                return Ok(());
            }

            let interval =
                others.values().map(|other| other.interval.min(MAX_INTERVAL)).fold(own.interval, Duration::max);
            let patience = interval * SILENT_INTERVALS + REPORT_DELAY;
            if waited > patience * LAGGING_PER_SILENT {
                let names = names_of(others.keys());
                return Err(unconfirmed(format!("the replicas {names} have not reached it within {waited:.0?}")));
            }
            let pause = own.interval / POLLS_PER_INTERVAL + Duration::from_millis(1);
            witnesses = count_silence(&witnesses, others, pause);
            if !witnesses.is_empty() && witnesses.values().all(|witness| witness.silent_for > patience) {
                self.delete_absent(offset, witnesses.keys()).await?;
            }
            self.environment().clock.sleep(pause).await;
            waited += pause;
        }
    }

    /// Returns true if a running replica may be missing from the reports, because its hashes were deleted and it has
    /// not reported again yet. Resolving a divergence deletes the hashes of all replicas, and a start deletes the
    /// hashes reported under the same name.
    fn may_miss_others(&self, interval: Duration, waited: Duration) -> bool {
        if self.absence_timeout.is_zero() && !self.has_seen_divergence.load(Ordering::Relaxed) {
            return false;
        }
        let notice = interval * NOTICE_INTERVALS + REPORT_DELAY;
        let has_just_displaced = self.displaced_at.lock().is_some_and(|time| self.now().saturating_sub(time) < notice);
        has_just_displaced || (self.has_seen_divergence.load(Ordering::Relaxed) && waited < notice)
    }

    /// Deletes the hashes of the `silent` voters. Fails if one of them has reported within the `absence_timeout`.
    async fn delete_absent(
        &self,
        offset: Offset,
        silent: impl Iterator<Item = &String> + Send,
    ) -> Result<(), ReplicaError> {
        let silent: Vec<&String> = silent.collect();
        // A fresh report of this replica yields the present time on the clock of the log's leader.
        self.report_hashes().await?;
        let reports = self.client.state_reports(self.log()).await?;
        let Some(now) = self.own_hashes_in(&reports).map(|own| own.reported_at) else { return Ok(()) };

        let timeout = self.absence_timeout;
        let mut awaited = Vec::new();
        for report in &reports {
            if report.kind != StateReportKind::Hashes || !silent.contains(&&report.author) {
                continue;
            }
            // A report from the future says nothing about its age, and must not be awaited until its time comes.
            let age = Duration::from_millis(now.get().abs_diff(report.reported_at.get()));
            if age < timeout {
                awaited.push(&report.author);
            } else {
                self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
            }
        }
        if awaited.is_empty() {
            return Ok(());
        }
        let names = names_of(awaited.into_iter());
        let reason =
            format!("the replicas {names} are silent, and count as gone only {timeout:.0?} after their last report");
        Err(ReplicaError::Unconfirmed { offset, reason })
    }

    /// Returns the hashes of the other replicas, except for those that have reported a stop since.
    fn running_others(&self, reports: &[StateReport]) -> BTreeMap<String, Hashes> {
        let mut others = hashes_in(reports);
        others.remove(&self.voter);
        for stop in reports.iter().filter(|report| report.kind == StateReportKind::Stopped) {
            // Hashes reported after the stop come from a new start under the same name, which is running.
            let is_before_stop =
                |report: &&StateReport| report.replica == stop.replica && report.reported_at <= stop.reported_at;
            for report in reports.iter().filter(is_before_stop) {
                others.remove(&report.author);
            }
        }
        others
    }
}
