//! Compares the states of a log's replicas.
//!
//! All replicas hash their states at the same offsets, without a message between them:
//!
//! - at each multiple of a number of records;
//! - after the first record of each interval of time, by the timestamps of the records;
//! - at the log's end, once no record has arrived for an interval.
//!
//! Each replica first reports its hashes, and then reads the reports of the others. Of any two replicas, the later one
//! therefore sees both reports. If the states differ, it reports the minority as diverged. On a quiet log, the others
//! learn of this when they next read the reports. The vote itself is in [`divergence`].

mod divergence;
mod points;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::Offset;
use tokio::sync::mpsc;

use super::hashes::{self, Hash};
use super::reports::{StateReport, StateReportKind};
use super::{Image, Shared, StateMachine, blocking};
use crate::options::setters;
use crate::{CursorError, ReplicaError};
use divergence::unless_denied;

pub(super) use divergence::hashes_in;
pub(super) use points::ComparisonPoints;

/// The interval between comparisons is doubled until it is this many times as long as hashing the state takes.
const INTERVAL_PER_HASHING: u32 = 50;
/// Largest factor by which an interval is stretched.
const MAX_STRETCH: u32 = 16;
/// Number of intervals between two looks at the reports, on a quiet log.
const QUIET_INTERVALS: u32 = 8;
/// Number of intervals between two looks after a failure, and during a divergence.
const URGENT_INTERVALS: u32 = 2;
/// Number of intervals within which each running replica has noticed a divergence or its end, and has reported again.
pub(super) const NOTICE_INTERVALS: u32 = QUIET_INTERVALS + 2 * URGENT_INTERVALS;
/// A replica on a quiet log repeats its report about this many times within the `absence_timeout`.
const REPORTS_PER_ABSENCE: u32 = 4;

/// Conditions under which the replicas of a log compare their states. All of them need the same policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ComparisonPolicy {
    /// States are compared at each multiple of this offset. Default: 100,000, at least 1.
    pub records: u64,
    /// States that have changed are also compared after this time. Default: 2 s, from 1 ms to an hour. It is stretched, to
    /// at most 16 times as long, if the hashing would take more than 2 % of it.
    pub interval: Duration,
    /// Time after its last report for which a silent replica still counts as running. No checkpoint is stored without a
    /// witness meanwhile. Default: 2 minutes. A replica that was closed, or has started again under its name, is not awaited.
    pub absence_timeout: Duration,
}

setters!(ComparisonPolicy { records: u64, interval: Duration, absence_timeout: Duration });

impl Default for ComparisonPolicy {
    fn default() -> Self {
        Self { records: 100_000, interval: Duration::from_secs(2), absence_timeout: Duration::from_secs(120) }
    }
}

/// A state that waits to be hashed.
pub(super) struct Fingerprint {
    pub(super) offset: Offset,
    /// Value of [`Shared::generation`] when the image was taken.
    pub(super) generation: u64,
    pub(super) image: Image,
}

/// Hashes each fingerprint, and compares it. Each turn of its loop has three steps:
///
/// 1. If the log lacks this replica's newest hashes, it reports them, and compares them with those of the others.
/// 2. It waits for a fingerprint, or for a pause. The pause is short while a report or a divergence is open.
/// 3. It hashes the fingerprint. Without one, it looks at the reports again, and checks that its own one is still there.
pub(super) async fn run<M: StateMachine>(
    shared: Arc<Shared<M>>,
    policy: ComparisonPolicy,
    mut fingerprints: mpsc::Receiver<Fingerprint>,
) {
    let clock = &shared.environment().clock;
    if shared.caught_up().await.is_err() {
        return;
    }
    // If the deletion fails, an earlier start of this replica merely counts as a replica that has crashed.
    let _ = shared.delete_earlier_starts().await;
    // The first report makes the others wait for this replica before they store a checkpoint.
    let mut is_reported = false;
    let mut last_attempt = shared.now();
    loop {
        let interval = shared.hashes.lock().interval;
        // Writing a report takes up to a second, and a report includes the earlier hashes, so it is put off while more
        // fingerprints wait. It is put off for only one interval, since a silent replica counts as gone.
        let is_overdue = shared.now().saturating_sub(last_attempt) >= interval;
        if !is_reported && (fingerprints.is_empty() || is_overdue) {
            is_reported = shared.report_and_compare().await;
            last_attempt = shared.now();
        }
        let has_open_question = !is_reported || shared.divergence.borrow().is_some();
        // The others report the same offset at about the same time, and perhaps just after this replica's look.
        let has_just_reported = shared.now().saturating_sub(last_attempt) < interval;
        let pause = if has_open_question {
            interval * URGENT_INTERVALS
        } else if has_just_reported {
            interval
        } else {
            interval * QUIET_INTERVALS
        };
        let fingerprint = tokio::select! {
            biased;
            _ = shared.stopped.wait() => return,
            Some(fingerprint) = fingerprints.recv() => Some(fingerprint),
            fingerprint = shared.fingerprint_once_quiet() => fingerprint,
            () = clock.sleep(pause) => None,
        };
        is_reported = match fingerprint {
            Some(fingerprint) => {
                shared.add_hash_of(fingerprint, policy).await;
                false
            }
            None if has_open_question => false,
            // Its report may have been deleted, and another replica may have found a divergence.
            None => {
                let is_listed = shared.compare().await.is_ok_and(|reports| shared.own_hashes_in(&reports).is_some());
                is_listed && !must_renew(policy, shared.now().saturating_sub(last_attempt))
            }
        };
    }
}

/// Returns true if a report of this `age` has to be repeated, so that its replica does not count as gone.
fn must_renew(policy: ComparisonPolicy, age: Duration) -> bool {
    !policy.absence_timeout.is_zero() && age >= policy.absence_timeout / REPORTS_PER_ABSENCE
}

impl<M: StateMachine> Shared<M> {
    /// Waits until the state has been at an offset without a hash for a whole interval.
    async fn fingerprint_once_quiet(&self) -> Option<Fingerprint> {
        let mut applied = self.applied.subscribe();
        loop {
            let offset = *applied.borrow_and_update();
            let (hashed, interval) = {
                let hashes = self.hashes.lock();
                (hashes.last_offset().unwrap_or_default(), hashes.interval)
            };
            if offset == hashed {
                applied.changed().await.ok()?;
                continue;
            }
            // Half an interval, since the last record may have arrived just after the first look.
            self.environment().clock.sleep(interval / 2).await;
            if *applied.borrow() == offset {
                break;
            }
        }
        let view = self.valid_view().await.ok()?;
        let offset = view.next;
        let generation = self.generation.load(Ordering::SeqCst);
        let Some(image) = blocking::start(self.environment(), move || view.machine.fingerprint()).await else {
            self.stop(ReplicaError::Panicked { offset });
            return None;
        };
        Some(Fingerprint { offset, generation, image })
    }

    async fn add_hash_of(&self, Fingerprint { offset, generation, image }: Fingerprint, policy: ComparisonPolicy) {
        let began = self.now();
        let hashed = blocking::start(self.environment(), || hashes::hash(image)).await;
        let hash = match hashed.unwrap_or_else(|| Err(io::Error::other("it has panicked"))) {
            Ok(hash) => hash,
            Err(error) => {
                tracing::warn!(log = %self.log, %offset, %error, "the fingerprint of the state could not be written");
                self.set_unhashed(Some(&error));
                // The next attempt would fail in the same way.
                self.environment().clock.sleep(policy.interval * MAX_STRETCH).await;
                return;
            }
        };
        self.set_unhashed(None);
        let interval = stretched(policy.interval, self.now().saturating_sub(began));
        self.hashes.lock().interval = interval;
        self.add_hash(offset, generation, hash);
    }

    /// Adds the `hash` of the state of this `generation` at `offset`. If that state has had another hash before, it has
    /// changed without a record, and the next comparison reports this replica as diverged.
    pub(super) fn add_hash(&self, offset: Offset, generation: u64, hash: Hash) {
        let mut hashes = self.hashes.lock();
        if generation != self.generation.load(Ordering::SeqCst) {
            return;
        }
        let earlier = hashes.add(offset, hash);
        if earlier.is_some_and(|earlier| earlier != hash) {
            tracing::error!(log = %self.log, %offset, "the state has changed without a record: is its storage damaged?");
            *self.changed_at.lock() = Some(offset);
        }
    }

    /// Reports this replica's hashes, and compares them with the others. Returns false if either has failed.
    async fn report_and_compare(&self) -> bool {
        let has_hashes = self.hashes.lock().last_offset().is_some();
        let reported = unless_denied(self.report_hashes().await);
        let compared = match reported {
            Ok(()) => self.compare().await,
            Err(error) => Err(error),
        };
        if let Err(error) = compared {
            tracing::warn!(log = %self.log, %error, "the state was not compared with other replicas");
            return false;
        }
        if has_hashes {
            self.environment().states.count(|totals| totals.comparisons += 1);
        }
        true
    }

    pub(super) async fn report_hashes(&self) -> Result<(), CursorError> {
        let own = self.hashes.lock().clone();
        let offset = own.last_offset().unwrap_or_else(|| *self.applied.borrow());
        self.client.write_state_report(self.log(), StateReportKind::Hashes, &self.voter, offset, own.encode()).await
    }

    pub(super) fn own_hashes_in<'a>(&self, reports: &'a [StateReport]) -> Option<&'a StateReport> {
        reports.iter().find(|report| report.kind == StateReportKind::Hashes && report.author == self.voter)
    }

    /// Deletes the hashes that earlier starts of this replica have reported, so that no checkpoint waits for them. If
    /// such a process still runs under the same name, it will report again.
    async fn delete_earlier_starts(&self) -> Result<(), CursorError> {
        for report in self.client.state_reports(self.log()).await? {
            if report.kind == StateReportKind::Hashes && report.replica == self.name && report.author != self.voter {
                *self.displaced_at.lock() = Some(self.now());
                self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
            }
        }
        Ok(())
    }
}

/// Doubles `interval` until `hashing` takes only a small part of it, up to [`MAX_STRETCH`]. Each boundary of a doubled
/// interval is also a boundary of the shorter one, so that replicas with different intervals still have offsets in
/// common.
fn stretched(interval: Duration, hashing: Duration) -> Duration {
    let mut stretch = 1;
    while stretch < MAX_STRETCH && interval * stretch < hashing.saturating_mul(INTERVAL_PER_HASHING) {
        stretch *= 2;
    }
    interval * stretch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_hashing_stretches_the_interval_up_to_a_limit() {
        let seconds = |hashing_ms| stretched(Duration::from_secs(2), Duration::from_millis(hashing_ms)).as_secs();
        assert_eq!([0, 40, 41, 300, 60_000].map(seconds), [2, 2, 4, 16, 32]);
    }
}
