//! Detects *obstacles*: problems that stop a copy from running closures although its replica works. These are a closure
//! that does not return, and a connection that cannot be prepared. A copy with an obstacle reports that it is not
//! ready, and leaves the role of the primary to another copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_sdk::{Environment, Replica};

use crate::blocking;
use crate::config::ConnectionHook;
use crate::error::Error;
use crate::file::DatabaseFile;
use crate::machine::Machine;
use crate::reads::Reads;
use crate::sandbox::Sandbox;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The health check of one copy.
pub(crate) struct Health {
    environment: Environment,
    file: Arc<DatabaseFile>,
    reads: Arc<Reads>,
    hook: Option<ConnectionHook>,
    /// True from a failure to prepare a connection, until that works again.
    cannot_connect: AtomicBool,
}

impl Health {
    pub(crate) fn new(
        environment: &Environment,
        file: &Arc<DatabaseFile>,
        reads: &Arc<Reads>,
        hook: Option<ConnectionHook>,
    ) -> Self {
        let environment = environment.clone();
        Self { environment, file: Arc::clone(file), reads: Arc::clone(reads), hook, cannot_connect: false.into() }
    }

    /// Remembers that a connection could not be prepared, if `error` says so. Ignores all other errors.
    pub(crate) fn record_error(&self, error: &Error) {
        if matches!(error, Error::Connect(_)) {
            self.cannot_connect.store(true, Ordering::SeqCst);
        }
    }

    /// Keeps the obstacle of `replica` up to date.
    pub(crate) async fn watch(self: Arc<Self>, replica: Replica<Machine>) {
        loop {
            self.environment.clock.sleep(CHECK_INTERVAL).await;
            replica.set_obstacle(self.obstacle().await);
        }
    }

    /// Describes the present obstacle, if there is one.
    async fn obstacle(&self) -> Option<String> {
        if let Some(limit) = self.reads.exceeded_limit() {
            return Some(format!("runs a closure that has not returned within its time limit of {limit:?}"));
        }
        if !self.cannot_connect.swap(false, Ordering::SeqCst) {
            return None;
        }
        // A copy that is not ready gets no calls, so no call would show that connecting works again. Test it here.
        let Err(Error::Connect(cause)) = self.try_connections().await else { return None };
        self.cannot_connect.store(true, Ordering::SeqCst);
        Some(format!("cannot prepare a connection: {cause}"))
    }

    async fn try_connections(&self) -> Result<(), Error> {
        let file = Arc::clone(&self.file);
        let hook = self.hook.clone();
        let connect = move || {
            let (content, _) = file.hold()?;
            Sandbox::reader(&content.pages, hook.as_ref())?;
            Sandbox::writer(&content.pages, hook.as_ref())?;
            Ok(())
        };
        blocking::run(&self.environment, connect).await
    }
}
