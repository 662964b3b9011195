//! Blocks threads at a known point, until the test lets them continue.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use parking_lot::Mutex;
use tokio::sync::SetOnce;

use crate::{TIMEOUT, within};

/// A closed gate. Dropping it opens it for good.
pub struct Gate {
    reached: Arc<SetOnce<()>>,
    _closed: mpsc::Sender<()>,
}

/// The side of a [`Gate`] at which threads wait.
pub(crate) struct Passage {
    reached: Arc<SetOnce<()>>,
    opened: Mutex<mpsc::Receiver<()>>,
}

impl Gate {
    pub(crate) fn closed() -> (Self, Passage) {
        let (reached, (closed, opened)) = (Arc::new(SetOnce::new()), mpsc::channel());
        (Self { reached: Arc::clone(&reached), _closed: closed }, Passage { reached, opened: Mutex::new(opened) })
    }

    /// Waits until a thread is blocked here.
    pub async fn reached(&self) {
        within(self.reached.wait()).await;
    }
}

impl Passage {
    /// Blocks this thread until the gate is open.
    pub(crate) fn pass(&self) {
        let _ = self.reached.set(());
        let waited = self.opened.lock().recv_timeout(TIMEOUT);
        assert_eq!(waited, Err(RecvTimeoutError::Disconnected), "the test has not opened the gate");
    }
}
