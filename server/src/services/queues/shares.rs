//! The queue of one of Kafka's share groups in one partition, as a member uses it.
//!
//! The first member that fetches from a partition creates the queue. Members also bring it in line with the group's
//! settings whenever the catalog has changed. So settings need no task of their own, and an unused queue costs nothing.
//!
//! A member waits in the same [line](super::lines) as native workers. That neither wakes the log nor keeps it awake.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_node::LogReader;
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::queue_start::{At, End};
use quipu_protocol::v1::{Acknowledgement, AcknowledgementOutcome, Verdict};
use quipu_protocol::{Timestamp, v1};
use quipu_state::{Delivered, Holder, LeaderEpoch, LogRange, LogView, QueueAction};

use super::change;
use super::lines::{Claim, Line};
use crate::security::Need;
use crate::services::directory::Directory;
use crate::services::error_mapping;
use crate::services::group_settings::{GroupSettings, ShareGroupId, Start};
use crate::services::log::{Log, in_memory, open_local};
use crate::services::partition::Partition;

/// One member's access to the queue of its group in one partition.
pub(crate) struct ShareQueue {
    partition: Partition,
    group: ShareGroupId,
    /// The number under which the member has its locks.
    worker: u64,
    replica: LogReader,
    line: Arc<Line>,
    /// Version of the catalog with whose settings the queue was last compared.
    configured_at: Option<u64>,
    /// True after an error. The replica may have been replaced, and is opened again.
    has_failed: bool,
    /// The running check that this replica has the newest records. It may take longer than one request waits.
    confirmation: Option<BoxFuture<'static, Result<LogRange, v1::Error>>>,
    /// Upper bound of the number of the member's locks.
    locks: u64,
}

/// Jobs that a member is likely to get. Other members do not ask for them while this value exists.
pub(crate) struct Offer {
    /// Their number; 0 if the queue does not exist any more.
    pub(crate) jobs: u32,
    _claim: Claim,
}

/// A member's step in one queue.
#[derive(Default)]
pub(crate) struct ShareStep {
    /// They are applied together, or not at all.
    pub(crate) acknowledgements: Vec<Acknowledgement>,
    /// True if the member releases all its other jobs.
    pub(crate) releases_rest: bool,
    /// Maximum number of further jobs.
    pub(crate) max_jobs: u32,
    /// Maximum size of these jobs, unless the first one is larger.
    pub(crate) max_bytes: u64,
}

impl ShareQueue {
    /// Opens the queue of `group` in a `partition` that the caller may read. The queue need not exist.
    pub(crate) async fn open(partition: Partition, group: ShareGroupId, worker: u64) -> Result<Self, v1::Error> {
        let replica = Box::pin(open_local(partition.permit(), partition.id().get())).await?;
        let line = partition.permit().shared().worker_lines.line(partition.id(), group.queue.cursor());
        let configured_at = None;
        Ok(Self {
            partition,
            group,
            worker,
            replica,
            line,
            configured_at,
            has_failed: false,
            confirmation: None,
            locks: 0,
        })
    }

    /// Returns the partition's leader epoch, unless it was deleted.
    pub(crate) fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.partition.leader_epoch().ok()
    }

    /// Returns false if the member certainly has no lock in the queue.
    pub(crate) const fn may_have_locks(&self) -> bool {
        self.locks > 0
    }

    /// Returns true if the queue was found to have the settings in this version of the catalog.
    pub(crate) fn is_configured_at(&self, catalog_version: u64) -> bool {
        self.configured_at == Some(catalog_version)
    }

    /// Creates the queue if it is missing, and gives it the group's settings. This node's copy of the catalog has at least
    /// `catalog_version`. The log is woken only if the queue has to change.
    pub(crate) async fn configure(&mut self, directory: &Directory, catalog_version: u64) -> Result<(), v1::Error> {
        if self.has_failed || self.replica.is_outdated() {
            self.replica = Box::pin(open_local(self.partition.permit(), self.partition.id().get())).await?;
            self.has_failed = false;
        }
        let target = Target { partition: &self.partition, group: &self.group };
        let exists = target.exists_in(self.replica.view());
        if !exists || target.alteration_in(self.replica.view()).is_some() {
            // An outdated copy of the catalog could fix the wrong start for good, or undo a newer setting.
            match directory.refresh().await {
                Ok(()) => Box::pin(target.create_and_alter()).await?,
                // The members go on with the former settings until the catalog changes again, or they reconnect.
                Err(_) if exists => {}
                Err(error) => return Err(error),
            }
        }
        self.configured_at = Some(catalog_version);
        Ok(())
    }

    /// Waits until a step that asks for `max_jobs` is likely to get some. The future may be dropped at any time.
    ///
    /// # Errors
    /// If the member has to wait at another node.
    pub(crate) async fn wait_for_jobs(&mut self, max_jobs: u32) -> Result<Offer, v1::Error> {
        let Self { partition, line, replica, confirmation, .. } = self;
        let shared = partition.permit().shared();
        let clock = &*shared.environment.clock;
        let doubt = async {
            loop {
                if confirmation.is_none() {
                    line.wait_until_check_is_due(clock).await;
                }
                let confirmed = confirmation.get_or_insert_with(|| partition.confirmed_range()).await;
                *confirmation = None;
                match confirmed {
                    Ok(_) => line.on_checked(clock.monotonic()),
                    Err(error) => return error,
                }
            }
        };
        let holder = Holder { worker: self.worker, lock: 0 };
        let claimed = tokio::select! {
            biased;
            claimed = line.claim(replica, holder, max_jobs, clock) => {
                claimed.map_err(|error| error_mapping::of_range(&shared.node, partition.name(), error))
            }
            error = doubt => Err(error),
        };
        let claim = self.noting_failure(claimed)?;
        let available = self.replica.view().available_jobs(&self.group.queue.cursor());
        if available.is_none() {
            self.configured_at = None;
        }
        let jobs = available.unwrap_or(0).try_into().unwrap_or(u32::MAX).min(max_jobs);
        Ok(Offer { jobs, _claim: claim })
    }

    /// Applies a step with one entry of the log. If that locks jobs, awaits `memory` before it reads them.
    ///
    /// # Errors
    /// The acknowledgements are not applied, unless the error says that the outcome is unknown.
    pub(crate) async fn step(
        &mut self,
        step: ShareStep,
        memory: impl Future<Output = ()>,
    ) -> Result<Delivered, v1::Error> {
        let ShareStep { acknowledgements, releases_rest, max_jobs, max_bytes } = step;
        let ending = acknowledgements.iter().filter(|answer| answer.verdict() != Verdict::Renew);
        let ended_locks: u64 = ending.map(|answer| u64::from(answer.following) + 1).sum();
        let mut work = stored::QueueWork {
            worker: self.worker,
            acknowledgements,
            is_atomic: true,
            max_jobs,
            ..Default::default()
        };
        if releases_rest {
            work.set_remaining(Verdict::Release);
        }

        // The step may lock jobs even if it fails, or is cancelled.
        let locks_before = self.locks;
        self.locks += u64::from(max_jobs);
        let target = Target { partition: &self.partition, group: &self.group };
        let worked = Box::pin(target.work(work, max_bytes, memory)).await;
        let delivered = self.noting_failure(worked)?;
        let is_applied = delivered.outcomes.iter().all(|outcome| *outcome == AcknowledgementOutcome::Applied);
        let kept = if is_applied { locks_before.saturating_sub(ended_locks) } else { locks_before };
        self.locks = if releases_rest { 0 } else { kept } + delivered.jobs.len() as u64;
        Ok(delivered)
    }

    fn noting_failure<T>(&mut self, outcome: Result<T, v1::Error>) -> Result<T, v1::Error> {
        if outcome.is_err() {
            self.has_failed = true;
            self.configured_at = None;
        }
        outcome
    }
}

/// The queue of a group in a partition, without the state of a member.
struct Target<'a> {
    partition: &'a Partition,
    group: &'a ShareGroupId,
}

/// A change that gives a queue its group's settings.
struct Alteration {
    change: v1::QueueConfig,
    /// User in whose name the change is made, if it names the dead-letter log.
    dead_letter_user: Option<String>,
}

impl Target<'_> {
    fn settings(&self) -> GroupSettings {
        GroupSettings::of(self.partition.permit().node(), &self.group.id)
    }

    fn exists_in(&self, log: &LogView) -> bool {
        log.available_jobs(&self.group.queue.cursor()).is_some()
    }

    /// Returns the change that the queue in `log` needs; `None` if it needs none, or does not exist.
    fn alteration_in(&self, log: &LogView) -> Option<Alteration> {
        let cursor = self.group.queue.cursor();
        let (present, present_user) = log.local_cursors(|cursors| {
            let queue = cursors.queue(cursor.as_str())?;
            Some((queue.config().clone(), queue.dead_letter_user().to_owned()))
        })?;
        let settings = self.settings();
        let wanted = settings.for_queue_in(self.partition.permit().node(), self.partition.id(), self.partition.name());
        let has_other_user = !wanted.dead_letter_log().is_empty() && present_user != settings.dead_letter_user();
        if wanted == present && !has_other_user {
            return None;
        }
        let names_log = has_other_user || wanted.dead_letter_log != present.dead_letter_log;
        let change = v1::QueueConfig {
            // Naming the same value would begin a hold again that an operator has released.
            hold: wanted.hold.filter(|_| wanted.hold != present.hold),
            dead_letter_log: wanted.dead_letter_log.clone().filter(|_| names_log),
            ..wanted
        };
        Some(Alteration { change, dead_letter_user: names_log.then(|| settings.dead_letter_user().to_owned()) })
    }

    async fn create_and_alter(&self) -> Result<(), v1::Error> {
        let log = self.open().await?;
        // A new leader may not have applied the queue, or the newest records.
        self.partition.confirmed_range().await?;
        let queue = &self.group.queue;
        if !self.exists_in(log.replica()?) {
            let settings = self.settings();
            let start = Some(v1::QueueStart { at: self.offset_of(settings.start()).await? });
            let create = stored::CreateQueue { config: Some(settings.for_new_queue()), start, ..Default::default() };
            change(&log, queue, QueueAction::Create(create)).await?;
        }
        if let Some(Alteration { change, dead_letter_user }) = self.alteration_in(log.replica()?) {
            let alter = QueueAction::Alter(stored::AlterQueue { change: Some(change) });
            let user = dead_letter_user.unwrap_or_else(|| log.user_name());
            log.replica()?
                .change_queue(queue, alter, &user)
                .await
                .map_err(|error| log.refused_by_queue(queue, error))?;
        }
        Ok(())
    }

    /// Finds the offset that `start` stands for; `None` for the start of the log.
    async fn offset_of(&self, start: Start) -> Result<Option<At>, v1::Error> {
        let age = match start {
            Start::Earliest => return Ok(None),
            Start::Latest => return Ok(Some(At::End(End {}))),
            Start::Since(age) => age,
        };
        let now = self.partition.permit().shared().environment.clock.wall();
        let since = now.get().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX));
        // A record that is appended during the search is new enough.
        let end = self.partition.confirmed_range().await?.stable_end;
        let found = self.partition.seek(Timestamp::new(since.max(0))).await?;
        Ok(Some(At::Offset(found.map_or(end, |(offset, _)| offset).get())))
    }

    async fn work(
        &self,
        work: stored::QueueWork,
        max_bytes: u64,
        memory: impl Future<Output = ()>,
    ) -> Result<Delivered, v1::Error> {
        let _busy = self.partition.permit().shared().active_requests.token();
        let log = self.open().await?;
        let queue = &self.group.queue;
        let (replica, user) = (log.replica()?, log.user_name());
        let applied =
            replica.apply_step(queue, work, &user).await.map_err(|error| log.refused_by_queue(queue, error))?;
        if applied.has_locks() {
            memory.await;
        }
        let delivered = replica.deliver(queue, applied, &user, in_memory(max_bytes)).await;
        delivered.map_err(|error| log.refused_by_queue(queue, error))
    }

    /// Wakes the log. Checks both permissions first, because they may have ended during a wait.
    async fn open(&self) -> Result<Log, v1::Error> {
        let permit = self.partition.permit();
        permit.for_need(Need::Log(&[Action::Read], self.partition.name().clone())).await?;
        permit.for_need(Need::ConsumerGroup(Action::Read, self.group.id.clone())).await?;
        Log::open(permit, self.partition.id().get()).await
    }
}
