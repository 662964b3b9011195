//! Compares the states of a log's replicas.
//!
//! All replicas hash their states at the same offsets, without a message between them:
//!
//! - at each multiple of a number of records;
//! - after the first record of each interval of time, by the timestamps of the records;
//! - at the log's end, once no record has arrived for an interval.
//!
//! Each one reports its hashes, and then reads those of the others. So the later one of two sees both. If states differ,
//! it reports the minority as diverged. On a quiet log, the others learn that at their next look at the reports.
//!
//! During a divergence all replicas repeat their reports. Those that nobody repeats are deleted, so that a process which
//! has crashed and returned does not vote twice. Until then, such votes may name a minority, but they take no replica out
//! of service: see [`voters`](super::voters).

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::{Offset, OffsetRange, Timestamp};
use tokio::sync::mpsc;

use super::hashes::{self, Hash, Hashes, Verdict};
use super::reports::{StateReport, StateReportKind, name_of_voter};
use super::voters::Standing;
use super::{Image, Shared, StateMachine, blocking};
use crate::options::setters;
use crate::{CursorError, Denial, Lost, ReadRecord, ReplicaError, RequestError, StateDivergence};

/// An interval is doubled until it is this many times as long as the hashing of the state.
const INTERVAL_PER_HASHING: u32 = 50;
/// Largest factor by which an interval is stretched.
const MAX_STRETCH: u32 = 16;
/// Number of intervals between two looks at the reports, on a quiet log.
const QUIET_INTERVALS: u32 = 8;
/// Number of intervals between two looks after a failure, and during a divergence.
const URGENT_INTERVALS: u32 = 2;
/// Number of intervals within which each running replica has noticed a divergence or its end, and has reported again.
pub(super) const NOTICE_INTERVALS: u32 = QUIET_INTERVALS + 2 * URGENT_INTERVALS;
/// Number of times that a replica on a quiet log reports within the `absence_timeout`, about.
const REPORTS_PER_ABSENCE: u32 = 4;
/// Age at which the report of a divergence is renewed, so that its cursor does not expire. In ms.
const RENEWAL_MS: i64 = 3_600_000;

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

/// Finds the offsets at which a series of records has to end for a comparison.
pub(super) struct ComparisonPoints {
    records: u64,
    pub(super) fingerprints: mpsc::Sender<Fingerprint>,
    /// Timestamp of the last applied record.
    previous: Option<Timestamp>,
    /// Timestamp of the last record that has begun an interval. Writers whose clocks differ may begin it several times.
    compared: Option<Timestamp>,
}

impl ComparisonPoints {
    pub(super) const fn new(policy: ComparisonPolicy, fingerprints: mpsc::Sender<Fingerprint>) -> Self {
        Self { records: policy.records, fingerprints, previous: None, compared: None }
    }

    /// Returns the first point after the `first` of `records`. Without an `interval`, their times do not count.
    pub(super) fn next(&self, first: Offset, records: &VecDeque<ReadRecord>, interval: Option<Duration>) -> Offset {
        let multiple = first.advance(self.records - first.get() % self.records);
        let Some(interval) = interval else { return multiple };
        let interval_ms = i64::try_from(interval.as_millis()).unwrap_or(i64::MAX).max(1);
        let number_of = |time: Timestamp| time.get().div_euclid(interval_ms);
        let compared = self.compared.map(number_of);
        let mut previous = self.previous.map(number_of);
        for record in records.iter().take_while(|record| record.offset < multiple) {
            let number = number_of(record.timestamp);
            if previous.is_some_and(|previous| number > previous) && Some(number) != compared {
                return record.offset.next();
            }
            previous = Some(number);
        }
        multiple
    }

    /// Stores the timestamp of the `last` record of a series. `is_at_point` is true if the series ends at a point.
    pub(super) const fn on_applied(&mut self, last: Timestamp, is_at_point: bool) {
        self.previous = Some(last);
        if is_at_point {
            self.compared = Some(last);
        }
    }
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
    // If this fails, the earlier start counts as a replica that has crashed.
    let _ = shared.delete_earlier_starts().await;
    // The first report makes the others wait for this replica before they store a checkpoint.
    let mut is_reported = false;
    let mut last_attempt = shared.now();
    loop {
        let interval = shared.hashes.lock().interval;
        // A commit takes up to a second, and includes the earlier hashes. But a replica that is silent counts as gone.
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

    /// Reports this replica as diverged if its state has changed without a record. That needs no other replica.
    async fn report_change_without_record(&self) -> Result<(), CursorError> {
        let Some(offset) = *self.changed_at.lock() else { return Ok(()) };
        let content = offset.to_string().into_bytes();
        self.client.write_state_report(self.log(), StateReportKind::Diverged, &self.voter, offset, content).await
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

    /// Deletes the hashes of other voters with this name, so that no checkpoint waits for them. One that still runs reports again.
    async fn delete_earlier_starts(&self) -> Result<(), CursorError> {
        for report in self.client.state_reports(self.log()).await? {
            if report.kind == StateReportKind::Hashes && report.replica == self.name && report.author != self.voter {
                *self.displaced_at.lock() = Some(self.now());
                self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
            }
        }
        Ok(())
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

    /// Compares this replica's hashes with the reported ones, and brings [`divergence`](Self::divergence) up to date.
    /// Returns the reports.
    ///
    /// 1. Reads all reports, and lets the hashes vote.
    /// 2. Updates this replica's standing and its view of the divergence.
    /// 3. Reports the verdict, deletes the votes of crashed replicas, and renews old reports of a divergence.
    pub(super) async fn compare(&self) -> Result<Vec<StateReport>, CursorError> {
        self.report_change_without_record().await?;
        let reports = self.client.state_reports(self.log()).await?;
        let mut all = hashes_in(&reports);
        all.insert(self.voter.clone(), self.hashes.lock().clone());
        let verdict = hashes::vote(&self.voter, &all);
        let reported: Vec<&StateReport> =
            reports.iter().filter(|report| report.kind == StateReportKind::Diverged).collect();

        let standing = self.update_standing(verdict.as_ref(), &reports, !reported.is_empty());
        // A tie after a decision shows only that replicas have left.
        let verdict = verdict.filter(|verdict| standing == Standing::Open || !verdict.majority.is_empty());
        self.set_divergence(divergence_of(verdict.as_ref(), &reported));

        if let Some(verdict) = verdict {
            unless_denied(self.report_verdict(&verdict, &reported).await)?;
        }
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

    /// Reports the minority. Then withdraws the reports about the majority, which stem from a tie before the last votes.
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
}

/// A replica whose user may only read the log compares its state all the same, but has no vote.
fn unless_denied(outcome: Result<(), CursorError>) -> Result<(), CursorError> {
    match outcome {
        Err(CursorError::Request(RequestError::Denied { denial: Denial::PermissionDenied { .. }, .. })) => Ok(()),
        outcome => outcome,
    }
}

/// Returns the reported hashes, by their voters.
pub(super) fn hashes_in(reports: &[StateReport]) -> BTreeMap<String, Hashes> {
    let of_hashes = reports.iter().filter(|report| report.kind == StateReportKind::Hashes);
    of_hashes.map(|report| (report.author.clone(), Hashes::decode(&report.content))).collect()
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

/// Doubles `interval` for a state whose `hashing` is slow. The points of a doubled interval are among those of the shorter one.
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

    /// The points among records with these timestamps, for intervals of 10 ms and for every 100 records.
    fn points(timestamps: &[i64]) -> Vec<u64> {
        let policy =
            ComparisonPolicy { records: 100, interval: Duration::from_millis(10), ..ComparisonPolicy::default() };
        let mut points = ComparisonPoints::new(policy, mpsc::channel(1).0);
        let mut found = Vec::new();
        for (offset, timestamp) in (0..).map(Offset::new).zip(timestamps.iter().copied().map(Timestamp::new)) {
            let record = ReadRecord { offset, timestamp, key: None, value: None, headers: Vec::new() };
            let is_at_point = points.next(offset, &[record].into(), Some(policy.interval)) == offset.next();
            points.on_applied(timestamp, is_at_point);
            found.extend(is_at_point.then_some(offset.next().get()));
        }
        found
    }

    #[test]
    fn each_interval_has_one_point_also_if_the_clocks_of_writers_differ() {
        assert_eq!(points(&[1, 9, 10, 19, 45]), [3, 5]);
        assert_eq!(points(&[8, 11, 9, 12, 9, 13, 21]), [2, 7]);
        assert_eq!(points(&[1, 9_000, 2, 12]), [2, 4], "one timestamp is from the future");
    }

    #[test]
    fn slow_hashing_stretches_the_interval_up_to_a_limit() {
        let seconds = |hashing_ms| stretched(Duration::from_secs(2), Duration::from_millis(hashing_ms)).as_secs();
        assert_eq!([0, 40, 41, 300, 60_000].map(seconds), [2, 2, 4, 16, 32]);
    }
}
