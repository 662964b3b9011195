//! Holds: a cursor keeps the records of its log from its position on.

use std::time::Duration;

use quipu_protocol::environment::Task;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::{Offset, v1};
use tokio::sync::watch;

use super::Cursor;
use crate::cluster::Target;
use crate::{CursorError, CursorHold, HoldState};

/// Shortest time between two commits of a [`RenewingHold`], unless a short hold has to be renewed more often.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

impl Cursor {
    /// Moves the cursor to `position`, and holds the log's records from there on. Takes effect at once.
    ///
    /// The hold moves with each later commit. A trim of held records fails unless it is forced, and
    /// retention keeps them. The hold ends after `duration` without a commit or claim, if it keeps
    /// more than the log's `max_hold_bytes`, or by [`release`](Self::release).
    /// [`get`](Self::get) then returns the reason.
    ///
    /// # Errors
    /// [`CursorRefusal::HoldBeforeStart`](crate::CursorRefusal::HoldBeforeStart) if records from
    /// `position` on are trimmed already.
    pub async fn hold(&self, position: Offset, duration: Duration) -> Result<(), CursorError> {
        self.commit_as(self.at(position).holding(duration)).await
    }

    /// Same as [`hold`](Self::hold), and then renews and moves the hold in the background.
    ///
    /// A pipeline that stores its position in its output log keeps its input this way. It calls
    /// [`RenewingHold::advance`] after each append.
    pub async fn hold_and_renew(&self, position: Offset, duration: Duration) -> Result<RenewingHold, CursorError> {
        self.hold(position, duration).await?;
        let (position, positions) = watch::channel(position);
        let (report, state) = watch::channel(HoldState::Active);
        let renewals = renew(self.clone(), positions, duration, report);
        let task = self.cluster.environment.tasks.spawn("hold-renewal", Box::pin(renewals));
        Ok(RenewingHold { cursor: self.clone(), position, state, task })
    }

    /// Ends the cursor's hold. The cursor keeps its position. Returns true if this attempt ended an
    /// active hold. Works while the disk is full too. May be repeated: neither a retry nor a late
    /// attempt ends a hold that begins afterwards.
    pub async fn release(&self) -> Result<bool, CursorError> {
        let hold = self.get().await?.and_then(|cursor| cursor.hold);
        let Some(CursorHold { state: HoldState::Active, number, .. }) = hold else { return Ok(false) };
        let log_id = self.log_id().await?;
        let request =
            || v1::ReleaseHoldRequest { log: self.log.to_string(), cursor: self.name.to_string(), number, log_id };
        let call = |channel| async { CursorsClient::new(channel).release_hold(request()).await };
        let answer = self.cluster.call(Target::Leader(self.log.clone()), call).await;
        Ok(answer.map_err(|error| CursorError::of(&self.log, error))?.value.released)
    }
}

/// A hold that a task renews and moves; see [`Cursor::hold_and_renew`]. If it is dropped, the hold
/// stays where it was last committed, until it expires.
#[derive(derive_more::Debug)]
#[debug("RenewingHold {{ cursor: {cursor:?}, .. }}")]
pub struct RenewingHold {
    cursor: Cursor,
    position: watch::Sender<Offset>,
    state: watch::Receiver<HoldState>,
    task: Task,
}

impl RenewingHold {
    /// Reports that the records before `position` are not needed any more. Returns at once; the hold
    /// follows within about two seconds. It never moves backward.
    pub fn advance(&self, position: Offset) {
        self.position.send_if_modified(|held| {
            let moves_forward = position > *held;
            if moves_forward {
                *held = position;
            }
            moves_forward
        });
    }

    /// State of the hold after the last renewal that was answered. An ended hold does not begin again.
    pub fn state(&self) -> HoldState {
        *self.state.borrow()
    }

    /// Waits until a renewal finds that the hold has ended, and returns the reason.
    pub async fn ended(&self) -> HoldState {
        let mut states = self.state.clone();
        let ended = states.wait_for(|state| *state != HoldState::Active).await;
        ended.map_or(HoldState::Unknown, |state| *state)
    }

    /// Commits the last position, and stops renewing. The hold lasts for its duration from now on.
    pub async fn close(self) -> Result<(), CursorError> {
        let last = *self.position.borrow();
        self.stop().await.commit(last).await
    }

    /// Stops renewing, and [releases](Cursor::release) the hold.
    pub async fn release(self) -> Result<bool, CursorError> {
        self.stop().await.release().await
    }

    /// Waits for the commit in flight, so that it does not overtake the caller's next one.
    async fn stop(self) -> Cursor {
        drop(self.position);
        self.task.join().await;
        self.cursor
    }
}

/// Commits each new position, and the same one four times in each `duration`, until the hold or
/// the sender of `positions` ends.
async fn renew(
    cursor: Cursor,
    mut positions: watch::Receiver<Offset>,
    duration: Duration,
    state: watch::Sender<HoldState>,
) {
    let clock = &cursor.cluster.environment.clock;
    let longest_pause = duration / 4;
    loop {
        let began = clock.monotonic();
        // Without a new position, the hold is renewed after `longest_pause`. A new position shortens the pause to
        // `COMMIT_INTERVAL`, during which further positions are collected.
        let mut pause = longest_pause;
        loop {
            let left = began.saturating_add(pause).saturating_sub(clock.monotonic());
            match clock.timeout(left, positions.changed()).await {
                Ok(Ok(())) => pause = longest_pause.min(COMMIT_INTERVAL),
                Ok(Err(_)) => return,
                Err(_) => break,
            }
        }
        let position = *positions.borrow_and_update();
        if let Err(error) = cursor.commit(position).await {
            tracing::warn!(log = %cursor.log, cursor = %cursor.name, %error, "a hold was not renewed");
        }
        let found = match cursor.get().await {
            Ok(found) => found.and_then(|found| found.hold).map_or(HoldState::Unknown, |hold| hold.state),
            Err(CursorError::UnknownLog { .. }) => HoldState::Unknown,
            Err(_) => continue,
        };
        if found != HoldState::Active {
            state.send_replace(found);
            return;
        }
    }
}
