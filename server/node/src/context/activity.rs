//! Notices when the journal has had no commit for a moment.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use tokio::sync::Notify;

/// Time without a commit after which the journal is idle.
const IDLE: Duration = Duration::from_millis(10);

/// Time of the journal's last commit. A busy journal does not wake a task for each commit: the waiting task looks at
/// this time about once per [`IDLE`].
pub(crate) struct JournalActivity {
    clock: Arc<dyn Clock>,
    last_write: Mutex<Duration>,
    /// Notified at each commit.
    written: Notify,
}

impl JournalActivity {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last_write: Mutex::default(), written: Notify::new() }
    }

    pub(crate) fn record_write(&self) {
        *self.last_write.lock() = self.clock.monotonic();
        self.written.notify_one();
    }

    fn since_last_write(&self) -> Duration {
        self.clock.monotonic().saturating_sub(*self.last_write.lock())
    }

    /// Waits for a commit, and then until the journal is idle.
    pub(crate) async fn wait_until_idle(&self) {
        self.written.notified().await;
        while let Some(left) = IDLE.checked_sub(self.since_last_write()).filter(|left| !left.is_zero()) {
            self.clock.sleep(left).await;
        }
    }
}
