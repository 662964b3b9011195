//! Fail-over: makes a standby the only server that can continue the log.
//!
//! ```text
//!   check ──► create the slot ──► fence ──► replay to the end ──► promote ──► check the primary
//!     └────────────────────── recovery has ended already ───────────────────────────┘
//! ```
//!
//! A fence cannot be lifted, so all possible checks precede it. A takeover keeps no state: each run derives
//! its next step from the log and the server.
//!
//! Invariant: it never fences the server's own timeline. The fenced timeline is either one that was known
//! while the server was still in recovery, or lower than the server's.
//!
//! Two takeovers may both promote their standbys. The first receiver that appends WAL decides, and the other
//! server is refused.

mod candidate;
mod error;
mod lineage;

use std::time::Duration;

use quipu_sdk::{Client, Environment};

use crate::log::{AtEnd, Description, LogEnd, Overlap, WalLog, WalLogError};
use crate::receive::{ReceiveConfig, ReceiveError, Refusal, check_continuation};
use crate::wal::{Lsn, Position, TimelineId};
use candidate::{Candidate, Standby};
use lineage::Lineage;

pub use error::TakeoverError;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Limits of a takeover.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest wait without progress of the standby.
    pub patience: Duration,
    /// Newest timeline that may be fenced. `None`: any.
    pub max_timeline: Option<TimelineId>,
}

/// Promotes the server of `config`, and returns the settings for its receiver.
///
/// With `config.force`, a standby without progress is promoted even if it lacks commits. The future may be
/// dropped at any time.
pub async fn takeover(
    client: &Client,
    environment: &Environment,
    config: ReceiveConfig,
    Limits { patience, max_timeline }: Limits,
) -> Result<ReceiveConfig, TakeoverError> {
    let log = WalLog::open(client, &config.log).await?;
    // The log is read first, so that it cannot contain a timeline that a standby starts later.
    let (end, description) = log.describe().await?;
    let server = Candidate::connect(&config, environment, patience).await?;
    let mut run = Takeover { log, server, environment, config: &config, patience, max_timeline, progress: None };
    let outcome = run.run(&end, &description).await;
    run.server.close().await;
    Ok(ReceiveConfig { force: outcome?, ..config })
}

struct Takeover<'a> {
    log: WalLog,
    server: Candidate<'a>,
    environment: &'a Environment,
    config: &'a ReceiveConfig,
    patience: Duration,
    max_timeline: Option<TimelineId>,
    /// The standby's last position in the present wait, and the time at which it was first seen.
    progress: Option<(Position, Duration)>,
}

/// The end of the wait for the replay of a fenced log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replay {
    Complete,
    /// The standby has stalled, and `force` gives up the commits that it lacks.
    Abandoned,
}

/// The WAL that a standby had received when it was first seen on the log's timeline.
#[derive(Clone, Copy)]
enum Backlog {
    /// The standby has not been seen on that timeline yet.
    NotSeen,
    /// The end of that WAL; `None` if the standby had not streamed any.
    Received(Option<Lsn>),
}

/// The judgement of a standby before the fence.
enum Readiness {
    /// The standby will reach the log's end.
    Follows,
    /// The standby does not follow the log yet. If it makes no progress, the takeover fails with this error.
    Waits(TakeoverError),
}

impl Takeover<'_> {
    /// Runs all steps of the takeover. Returns true if the new primary's receiver needs `force`, which lets it abandon
    /// WAL of the log.
    async fn run(&mut self, end: &LogEnd, description: &Description) -> Result<bool, TakeoverError> {
        self.server.warn_unless_synchronous().await?;
        let mut force = self.config.force;
        if let Some(timeline) = self.check_standby(*end, description.clone()).await? {
            // Another takeover may have won meanwhile, and the standby may have followed its new primary. That primary
            // must not be fenced.
            let (_, present) = self.log.describe().await?;
            let newest = present.history.timeline();
            if newest > description.history.timeline() || !self.may_fence(timeline) {
                return Err(TakeoverError::Overtaken(newest.max(timeline)));
            }
            self.server.ensure_slot().await?;
            let end = self.fence(timeline).await?;
            // Keep `force` only if this standby really lacks commits. Otherwise it would let the receiver displace a
            // server that a concurrent takeover has promoted.
            force = self.replay(timeline, &end).await? == Replay::Abandoned;
            self.promote(timeline).await?;
        }
        self.check_primary(force).await?;
        Ok(force)
    }

    /// Waits until the standby follows the log. Returns the timeline to fence; `None` for a primary.
    async fn check_standby(
        &mut self,
        end: LogEnd,
        description: Description,
    ) -> Result<Option<TimelineId>, TakeoverError> {
        let (identity, _) = self.server.identify().await?;
        if identity.system != end.system {
            return Err(Refusal::Foreign { server: identity.system, log: end.system }.into());
        }
        let newest = description.history.timeline();
        // The standby has to replay the WAL that it had received when it was first seen. Its present end would be no
        // goal, since a busy standby never catches up with that.
        let mut backlog = Backlog::NotSeen;
        while let Some(standby) = self.server.standby().await? {
            self.server.check_promotable().await?;
            let replayed = standby.replayed;
            let timeline = newest.max(replayed.timeline);
            let readiness = self.judge(&end, &description, &standby, &mut backlog).await?;
            // A promotion chooses the number after the newest timeline for which the standby has a history file.
            // Without the file of `timeline`, it could choose a number that the fence closes.
            let has_history_file = self.server.history(timeline).await?.is_some();
            if end.min_timeline > timeline.next() {
                return Err(Refusal::Superseded { server: timeline, required: end.min_timeline }.into());
            }
            let obstacle = match readiness {
                Readiness::Follows if has_history_file => None,
                Readiness::Follows => Some(TakeoverError::NotFollowing { replayed, log: end.position }),
                Readiness::Waits(obstacle) => Some(obstacle),
            };
            if let Some(obstacle) = obstacle {
                if self.wait_for_next_poll(replayed).await {
                    continue;
                }
                let may_ignore_obstacle = self.config.force && has_history_file;
                if !may_ignore_obstacle {
                    return Err(obstacle);
                }
            }
            if replayed.timeline == end.position.timeline {
                self.compare_replayed(&end, &description, replayed.min(end.position)).await?;
            }
            return Ok(Some(timeline));
        }
        Ok(None)
    }

    fn may_fence(&self, timeline: TimelineId) -> bool {
        self.max_timeline.is_none_or(|max| timeline <= max)
    }

    /// Judges whether `standby` will replay the log up to `end`. `backlog` keeps the end of the WAL that it had received
    /// when it was first seen on the log's timeline.
    async fn judge(
        &mut self,
        end: &LogEnd,
        description: &Description,
        standby: &Standby,
        backlog: &mut Backlog,
    ) -> Result<Readiness, TakeoverError> {
        let replayed = standby.replayed;
        let not_following = TakeoverError::NotFollowing { replayed, log: end.position };
        let lsn = match self.place(end, description, standby).await? {
            Lineage::Earlier => return Ok(Readiness::Waits(not_following)),
            Lineage::Same(lsn) => lsn,
            Lineage::Later(switch) => {
                if self.config.force || self.is_complete(end, description, switch.lsn).await? {
                    return Ok(Readiness::Follows);
                }
                return Err(Refusal::PromotedEarly { switch, log: end.position }.into());
            }
        };
        match self.log.seek(description.history.position(lsn)).await {
            Ok(_) => {}
            // The log no longer has the WAL that the standby needs next. The standby may still get past the gap, with
            // WAL that it has received already.
            Err(WalLogError::Missing { next, .. }) => {
                return Ok(Readiness::Waits(TakeoverError::BeforeLog { replayed, start: next }));
            }
            Err(error) => return Err(error.into()),
        }

        let first_received = match *backlog {
            Backlog::NotSeen => standby.received,
            Backlog::Received(received) => received,
        };
        *backlog = Backlog::Received(first_received);
        let unreplayed = first_received.filter(|received| lsn < *received);
        let is_keeping_up = standby.has_source && unreplayed.is_none();
        if is_keeping_up || self.is_complete(end, description, lsn).await? {
            return Ok(Readiness::Follows);
        }
        match unreplayed {
            Some(received) => Ok(Readiness::Waits(TakeoverError::Blocked { replayed, received })),
            None => Ok(Readiness::Waits(not_following)),
        }
    }

    async fn fence(&self, timeline: TimelineId) -> Result<LogEnd, TakeoverError> {
        let end = self.log.fence(timeline, "takeover").await?;
        tracing::info!("timeline {timeline} is fenced, and the log ends at {}", end.position);
        Ok(end)
    }

    /// Waits until the standby has replayed every whole record before `end`.
    async fn replay(&mut self, fenced: TimelineId, end: &LogEnd) -> Result<Replay, TakeoverError> {
        let description = self.log.description_at(end).await?;
        let mut examined = None;
        self.progress = None;
        while let Some(standby) = self.server.standby().await? {
            check_not_overtaken(fenced, end)?;
            let has_moved = examined != Some(standby.replayed);
            examined = Some(standby.replayed);
            if has_moved
                && let Lineage::Same(lsn) | Lineage::Later(Position { lsn, .. }) =
                    self.place(end, &description, &standby).await?
                && self.is_complete(end, &description, lsn).await?
            {
                break;
            }
            if !self.wait_for_next_poll(standby.replayed).await {
                self.check_still_fenced(fenced).await?;
                let is_blocked = standby.received > Some(standby.replayed.lsn);
                let stalled = TakeoverError::Stalled { replayed: standby.replayed, log: end.position, is_blocked };
                return if self.config.force { Ok(Replay::Abandoned) } else { Err(stalled) };
            }
        }
        Ok(Replay::Complete)
    }

    /// Promotes the standby, unless another takeover has moved the log on, and waits until its recovery has ended.
    async fn promote(&mut self, fenced: TimelineId) -> Result<(), TakeoverError> {
        let fence_check = self.check_still_fenced(fenced).await;
        // The check counts only while the server is still a standby. If another run has promoted it already, the log's
        // later timeline may be this server's own.
        if self.server.standby().await?.is_some() {
            fence_check?;
            self.server.promote().await?;
        }
        self.progress = None;
        while let Some(standby) = self.server.standby().await? {
            if !self.wait_for_next_poll(standby.replayed).await {
                return Err(TakeoverError::StillInRecovery(self.patience));
            }
        }
        Ok(())
    }

    /// Fails unless the primary continues the log. Fences its predecessor if it was promoted without a fence.
    async fn check_primary(&mut self, force: bool) -> Result<(), TakeoverError> {
        loop {
            let (end, description) = self.log.describe().await?;
            let (identity, server) = self.server.identify().await?;
            check_continuation(&self.log, &end, identity, &server, force).await?;
            let timeline = identity.flushed.timeline;
            if !end.is_fenced && end.min_timeline < timeline {
                if !self.may_fence(end.min_timeline) {
                    return Err(TakeoverError::Overtaken(end.min_timeline));
                }
                // The old primary may commit until the fence, so the checks are repeated.
                self.fence(end.min_timeline).await?;
                continue;
            }
            // Two standbys that were promoted at one LSN have equal histories, but different first records.
            if end.position.timeline == timeline
                && let Some(parent) = server.history.timelines().nth_back(1)
                && let Some(start) = server.history.switch_from(parent)
            {
                match self.compare_first_piece(&end, &description, start.lsn).await {
                    // The server has removed WAL that an earlier receiver has reported as flushed.
                    Err(TakeoverError::Receive(ReceiveError::WalRemoved(_))) => {}
                    compared => compared?,
                }
            }
            self.server.ensure_slot().await?;
            tracing::info!("{} is the primary, on timeline {timeline}", self.config.source.address());
            return Ok(());
        }
    }

    async fn check_still_fenced(&self, fenced: TimelineId) -> Result<(), TakeoverError> {
        let (end, _) = self.log.describe().await?;
        check_not_overtaken(fenced, &end)
    }

    async fn place(&mut self, end: &LogEnd, log: &Description, standby: &Standby) -> Result<Lineage, TakeoverError> {
        let Position { timeline, lsn } = standby.replayed;
        let history = self.server.history(timeline).await?.ok_or(Refusal::Diverged { log: end.position })?;
        Ok(lineage::place(&log.history, end.position, &history, lsn)?)
    }

    /// Returns true if the log has no whole WAL record between `replayed`, the end of a record, and `end`.
    async fn is_complete(&self, end: &LogEnd, log: &Description, replayed: Lsn) -> Result<bool, WalLogError> {
        let reader = self.log.read(&log.history, end.position.timeline, replayed, AtEnd::Stop)?;
        reader.has_no_record(end.position.lsn, log.segment_size).await
    }

    /// Fails if the standby's last WAL before `to` differs from the log's. That happens if it has followed a server
    /// that was promoted by a takeover which then lost to a concurrent one.
    async fn compare_replayed(&self, end: &LogEnd, log: &Description, to: Position) -> Result<(), TakeoverError> {
        let overlap = Overlap::before(&self.log, log, to).await?;
        let from = Position { lsn: Lsn::new(to.lsn.get() - overlap.len() as u64), ..to };
        // The receiver will need the standby's WAL only from the segment of the log's end on.
        let is_needed = from.lsn >= log.segment_size.start_of(end.position.lsn);
        match self.server.wal(from, overlap.unpadded_len()).await.map_err(ReceiveError::from) {
            Ok(wal) if overlap.has(0, &wal) => Ok(()),
            Ok(_) => Err(Refusal::Diverged { log: end.position }.into()),
            Err(ReceiveError::WalRemoved(_)) if !is_needed => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if the server's WAL from `from` on differs from the log's first piece there.
    async fn compare_first_piece(&self, end: &LogEnd, log: &Description, from: Lsn) -> Result<(), TakeoverError> {
        if from >= end.position.lsn {
            return Ok(());
        }
        let piece = match self.log.read(&log.history, end.position.timeline, from, AtEnd::Stop)?.next().await {
            Ok(Some(piece)) => piece.bytes,
            Ok(None) | Err(WalLogError::Missing { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let expected = &piece[..end.position.lsn.since_at_most(from, piece.len())];
        let actual = self.server.wal(Position { lsn: from, ..end.position }, expected.len()).await?;
        if expected.starts_with(&actual) { Ok(()) } else { Err(Refusal::Diverged { log: end.position }.into()) }
    }

    /// Waits for the next poll. Returns false if the standby has been at `replayed` for too long.
    async fn wait_for_next_poll(&mut self, replayed: Position) -> bool {
        let now = self.environment.clock.monotonic();
        let since = match self.progress {
            Some((last, since)) if last == replayed => since,
            _ => now,
        };
        self.progress = Some((replayed, since));
        self.environment.clock.sleep(POLL_INTERVAL).await;
        now.saturating_sub(since) < self.patience
    }
}

/// Fails unless the log still ends with the fence of the timeline `fenced`.
fn check_not_overtaken(fenced: TimelineId, end: &LogEnd) -> Result<(), TakeoverError> {
    let is_latest = end.is_fenced && end.min_timeline == fenced.next();
    if is_latest { Ok(()) } else { Err(TakeoverError::Overtaken(end.min_timeline)) }
}
