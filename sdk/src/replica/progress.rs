//! Reports how far a replica is. A live replica reports only while somebody watches its progress.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::{ByteCount, Offset};

use super::{Shared, StateMachine};
use crate::{ReplicaError, ResyncPhase, ResyncProgress, ResyncSession};

/// Time between two reports of a live replica.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two of the barriers by which a live replica measures the age of its state.
const BARRIER_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of a replica. Its text is one line for a person.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Progress {
    /// It waits for a majority of the log's replicas: after a start without one, or in order to rebuild its state.
    Waiting {
        /// Offset of the first record that the local state lacks.
        next: Offset,
    },
    /// It reads a checkpoint.
    Restoring {
        /// Bytes that were received.
        done_bytes: u64,
        /// Size of the checkpoint and of the records after it.
        total_bytes: u64,
        /// Recent speed; `None` in the first 50 ms.
        bytes_per_second: Option<u64>,
        /// Estimated time until it is live.
        remaining_time: Duration,
    },
    /// It applies the records that the log had when it began to catch up.
    CatchingUp {
        /// Offset of the next record to apply.
        next: Offset,
        /// Offset at which it is live.
        end: Offset,
        /// Recent speed; `None` in the first 50 ms.
        bytes_per_second: Option<u64>,
        /// Estimated time until it is live.
        remaining_time: Duration,
    },
    /// It applies records as they are appended.
    Live {
        /// Offset of the next record to apply.
        next: Offset,
        /// Number of records that are known to exist, and are not applied yet.
        lag: u64,
        /// Upper bound: the state includes every record that was acknowledged more than this time ago. While the
        /// progress is watched and the cluster answers, it returns to about 0 once a second.
        age: Duration,
    },
    /// It has stopped for good.
    Stopped(ReplicaError),
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (speed, remaining_time) = match self {
            Self::Waiting { next } => return write!(f, "waiting for the cluster: offset {next}"),
            Self::Restoring { done_bytes, total_bytes, bytes_per_second, remaining_time } => {
                write!(f, "restoring: {} of {}", ByteCount(*done_bytes), ByteCount(*total_bytes))?;
                (bytes_per_second, remaining_time)
            }
            Self::CatchingUp { next, end, bytes_per_second, remaining_time } => {
                write!(f, "catching up: offset {next} of {end}")?;
                (bytes_per_second, remaining_time)
            }
            Self::Live { next, lag, age } => {
                return write!(f, "live: offset {next}, lag {lag}, age {:.1} s", age.as_secs_f64());
            }
            Self::Stopped(error) => return write!(f, "stopped: {error}"),
        };
        if let Some(speed) = *speed {
            write!(f, ", {}/s", ByteCount(speed))?;
        }
        write!(f, ", {:.1} s left", remaining_time.as_secs_f64())
    }
}

impl Progress {
    /// Progress in `session` of a state that is at `next`.
    pub(super) fn of(session: &mut ResyncSession, next: Offset) -> Self {
        let ResyncProgress { phase, done_bytes, total_bytes, bytes_per_second, remaining_time } = session.progress();
        match phase {
            ResyncPhase::Checkpoint => Self::Restoring { done_bytes, total_bytes, bytes_per_second, remaining_time },
            ResyncPhase::Records | ResyncPhase::Live | ResyncPhase::Unknown => {
                Self::CatchingUp { next, end: session.plan().records.end(), bytes_per_second, remaining_time }
            }
        }
    }
}

/// Reports the lag and the age of a live replica while its progress has receivers.
pub(super) async fn run<M: StateMachine>(shared: Arc<Shared<M>>) {
    let clock = &shared.environment().clock;
    loop {
        shared.watched.notified().await;
        let reports = async {
            loop {
                clock.sleep(REPORT_INTERVAL).await;
                shared.report_lag();
            }
        };
        let barriers = async {
            loop {
                // While a state stays behind, its age grows, and further barriers show its lag.
                let mut pause = clock.sleep(BARRIER_INTERVAL);
                tokio::select! {
                    biased;
                    _ = shared.barrier() => pause.await,
                    () = &mut pause => {}
                }
            }
        };
        tokio::select! {
            biased;
            () = shared.progress.closed() => {}
            _ = shared.stopped.wait() => return,
            () = reports => {}
            () = barriers => {}
        }
    }
}

impl<M: StateMachine> Shared<M> {
    pub(super) fn report_resync(&self, session: &mut ResyncSession) {
        let progress = Progress::of(session, *self.applied.borrow());
        self.report(progress, |before| !matches!(before, Progress::Stopped(_)));
    }

    pub(super) fn report_waiting(&self) {
        let progress = Progress::Waiting { next: *self.applied.borrow() };
        self.report(progress, |before| !matches!(before, Progress::Stopped(_)));
    }

    /// Reports the end of a resync session that was begun at the time `began`.
    pub(super) fn on_caught_up(&self, began: Duration) {
        self.on_current_at(began);
        self.report(self.live(), |before| !matches!(before, Progress::Stopped(_)));
    }

    /// Records that the state includes everything that was acknowledged before `time`.
    pub(super) fn on_current_at(&self, time: Duration) {
        self.current_at_micros.fetch_max(u64::try_from(time.as_micros()).unwrap_or_default(), Ordering::Relaxed);
    }

    pub(super) fn report_lag(&self) {
        self.report(self.live(), |before| matches!(before, Progress::Live { .. }));
    }

    fn live(&self) -> Progress {
        let current_at = Duration::from_micros(self.current_at_micros.load(Ordering::Relaxed));
        let next = *self.applied.borrow();
        Progress::Live { next, lag: self.known_end().max(next).since(next), age: self.now().saturating_sub(current_at) }
    }

    /// Publishes `progress`, if `may_follow` accepts the progress that it would replace.
    fn report(&self, progress: Progress, may_follow: impl FnOnce(&Progress) -> bool) {
        self.progress.send_if_modified(|before| {
            if !may_follow(before) {
                return false;
            }
            *before = progress;
            true
        });
    }
}
