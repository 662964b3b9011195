//! The age of a replica's state, for local reads. A leader reports the end of its log, and a follower derives its
//! age from the newest report that it has caught up with.
//!
//! [`staleness`](super::staleness) explains why the age is never too low.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_formats::peer::Heartbeat;

use super::{Group, Staleness};
use crate::machine::Machine;

impl<M: Machine> Group<M> {
    /// Age of the state that [`view`](Self::view) returns from now on.
    pub fn staleness(&self) -> Staleness {
        let now = self.inner.environment.clock.monotonic();
        // The majority is determined before the state is read: see `heartbeat`.
        let majority_as_of = self.quorum_as_of(now);
        let reach = self.view(M::reach);
        let reported = self.inner.staleness.lock().staleness(reach);
        Staleness { as_of: reported.as_of.max(majority_as_of), ..reported }
    }

    /// Highest index that this replica knows to be committed. Unlike [`staleness`](Self::staleness), it
    /// covers entries without records too.
    pub fn known_commit(&self) -> u64 {
        let own = self.status().committed.map_or(0, |id| id.index.get());
        self.inner.reported_commit.load(Ordering::Relaxed).max(own)
    }

    /// Waits until the age of the state is known.
    pub async fn wait_for_age(&self) {
        self.wait_until_age(|as_of| as_of.is_some()).await;
    }

    /// Waits until this replica has applied everything that was acknowledged before the call. A follower learns that
    /// from the next heartbeats of its leader. Without a leader, the wait does not end.
    pub async fn catch_up(&self) {
        let called_at = self.inner.environment.clock.monotonic();
        let _reader = self.inner.readers.wait();
        self.wait_until_age(|as_of| as_of >= Some(called_at)).await;
    }

    /// Waits until a follower that was not read lately has caught up. Such a follower may lag, because its leader
    /// sends it fewer messages.
    ///
    /// The wait ends when the state is at most `max_age` old or as new as this call, when the leader has had time
    /// to adapt to the reader, or when the leader's heartbeats have stopped.
    pub async fn catch_up_for_first_reader(&self, max_age: Duration) {
        let clock = &self.inner.environment.clock;
        let readers = &self.inner.readers;
        let called_at = clock.monotonic();
        let _reader = readers.wait();
        let is_done =
            |as_of| !readers.are_new() || as_of >= Some(called_at.min(clock.monotonic().saturating_sub(max_age)));
        while readers.are_new() {
            let Some(last_heartbeat) = self.last_heartbeat() else { return };
            let left = (last_heartbeat + self.inner.quorum_timeout).saturating_sub(clock.monotonic());
            if left.is_zero() {
                return;
            }
            // After a timeout, the wait continues if a further heartbeat has arrived meanwhile.
            if clock.timeout(left, self.wait_until_age(is_done)).await.is_ok() {
                return;
            }
        }
    }

    /// Waits until `is_done` accepts the moment as of which the state is complete ([`Staleness::as_of`]).
    async fn wait_until_age(&self, is_done: impl Fn(Option<Duration>) -> bool) {
        let mut applied = self.applied();
        let mut acks = self.inner.acks.changes();
        loop {
            let heartbeat = self.inner.heartbeats.notified();
            if is_done(self.staleness().as_of) {
                return;
            }
            // The senders exist as long as this replica.
            tokio::select! {
                biased;
                () = heartbeat => {}
                _ = applied.changed() => {}
                _ = acks.changed() => {}
            }
        }
    }

    /// Returns a number that stands for this moment. The follower sends it with an answer, and the leader echoes it
    /// in its next heartbeat.
    pub(crate) fn stamp(&self) -> u64 {
        let now = self.inner.environment.clock.monotonic();
        self.inner.staleness.lock().stamp(now)
    }

    /// Processes the progress that the leader reports, and its commit index.
    pub(crate) fn on_heartbeat(&self, heartbeat: Heartbeat, commit: u64) {
        self.inner.reported_commit.fetch_max(commit, Ordering::Relaxed);
        let reach = self.view(M::reach);
        self.inner.staleness.lock().on_heartbeat(heartbeat, reach);
        self.inner.heartbeats.notify_waiters();
    }

    /// Progress that this replica reports to a follower whose last stamp was `echo`. `None`
    /// unless this replica knows that it leads.
    pub(crate) fn heartbeat(&self, echo: u64) -> Option<Heartbeat> {
        // The state is read after the majority is determined. It then has everything that was
        // acknowledged while that majority followed.
        let majority = self.majority_age()?;
        let end = self.view(M::reach);
        // The age is rounded up, so that it is never understated.
        let majority_ms = u64::try_from(majority.as_millis()).ok()?.checked_add(1)?;
        Some(Heartbeat { echo, majority_ms, end })
    }
}
