//! Use of a running replica by clients, which keeps its log awake.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Offset;
use quipu_protocol::environment::Clock;

/// A replica that is still used this long after its start counts as being in lasting use, rather than as woken for a
/// single request.
const LASTING_USE: Duration = Duration::from_secs(5);

/// Tracks the use of one running replica, to decide when it may fall asleep.
pub struct Activity {
    clock: Arc<dyn Clock>,
    /// Monotonic time at which the replica has started.
    started: Duration,
    usage: Mutex<Usage>,
    /// Each [`KeepAwake`] has a clone, so that the reference count shows if one exists.
    guards: Arc<()>,
}

#[derive(Default)]
struct Usage {
    /// Monotonic time of the last request, or of one that is expected soon.
    last: Option<Duration>,
    /// Length of the sleep before this start; `None` for the first start on this node.
    last_sleep: Option<Duration>,
    /// End of the log when the replica has started.
    end_at_start: Offset,
    /// True once the replica is falling asleep, and refuses requests.
    is_closed: bool,
    /// True once [`Activity::claim_campaign`] was called.
    has_campaigned: bool,
}

impl Usage {
    fn is_written_often(&self, started: Duration, limit: Duration, end: Offset) -> bool {
        let slept_briefly = self.last_sleep.is_some_and(|length| length < limit);
        end > self.end_at_start && (slept_briefly || self.last >= Some(started + LASTING_USE))
    }
}

/// Counts as use of a replica until it is dropped.
pub struct KeepAwake {
    _guard: Arc<()>,
}

impl Activity {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { started: clock.monotonic(), clock, usage: Mutex::default(), guards: Arc::default() }
    }

    /// Time at which the replica has started.
    pub fn started(&self) -> Duration {
        self.started
    }

    /// Returns true if the log seems to be written often. `end` is its current end.
    ///
    /// That is the case if the log has grown since this start, and either its last sleep was shorter than `limit`, or
    /// it was still used five seconds after the start.
    pub fn is_written_often(&self, limit: Duration, end: Offset) -> bool {
        self.usage.lock().is_written_often(self.started, limit, end)
    }

    /// Records the `length` of the sleep before this start, and the log's `end` during that sleep. The length is `None`
    /// for the first start on a node.
    pub fn set_last_sleep(&self, length: Option<Duration>, end: Offset) {
        let mut usage = self.usage.lock();
        usage.last_sleep = length;
        usage.end_at_start = end;
    }

    /// Records a request. Returns false if the replica is falling asleep.
    pub fn touch(&self) -> bool {
        self.expect_request(Duration::ZERO)
    }

    /// Like [`touch`](Self::touch), for a request that arrives `within` this time.
    pub(super) fn expect_request(&self, within: Duration) -> bool {
        let mut usage = self.usage.lock();
        usage.last = usage.last.max(Some(self.clock.monotonic() + within));
        !usage.is_closed
    }

    /// Returns a guard that counts as use of the replica until it is dropped.
    pub fn keep_awake(&self) -> KeepAwake {
        KeepAwake { _guard: Arc::clone(&self.guards) }
    }

    /// Time until the replica has been unused for `limit`. Zero if it was never used.
    pub fn until_idle(&self, limit: Duration) -> Duration {
        self.time_left(&self.usage.lock(), limit)
    }

    /// Refuses all further requests and returns true, if the replica has been unused for `limit`.
    /// Succeeds only once.
    pub fn close_if_idle(&self, limit: Duration) -> bool {
        let mut usage = self.usage.lock();
        if !self.time_left(&usage, limit).is_zero() || usage.is_closed {
            return false;
        }
        usage.is_closed = true;
        true
    }

    /// Returns true if the caller may start an election. Only the first caller may, because a second campaign would
    /// disturb the first one.
    pub fn claim_campaign(&self) -> bool {
        let had_campaigned = std::mem::replace(&mut self.usage.lock().has_campaigned, true);
        !had_campaigned
    }

    fn time_left(&self, usage: &Usage, limit: Duration) -> Duration {
        if Arc::strong_count(&self.guards) > 1 {
            return limit;
        }
        usage.last.map_or(Duration::ZERO, |last| (last + limit).saturating_sub(self.clock.monotonic()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_written_often_after_a_short_sleep_or_in_lasting_use() {
        let secs = Duration::from_secs;
        let is_often = |slept: Option<u64>, used_for: u64, end| {
            let (last, last_sleep) = (Some(secs(100 + used_for)), slept.map(secs));
            let usage = Usage { last, last_sleep, end_at_start: Offset::new(7), ..Usage::default() };
            usage.is_written_often(secs(100), secs(30), Offset::new(end))
        };
        assert_eq!([Some(29), Some(30), None].map(|slept| is_often(slept, 4, 8)), [true, false, false]);
        assert_eq!([Some(30), None].map(|slept| is_often(slept, 5, 8)), [true, true]);
        assert!(!is_often(Some(1), 60, 7), "it is only read");
    }
}
