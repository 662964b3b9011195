//! Gives the heap transparent huge pages, except while they would delay appends.
//!
//! Huge pages save so many misses of the TLB, and page faults, that a node at full load is about a sixth faster. But the
//! first use of a huge page stops a core while it is cleared, for several milliseconds on a virtual machine whose host has
//! to supply the memory first. A resync, or the copy of a replica, makes the heap grow, and would delay the appends of
//! other logs in this way. So a node uses small pages while it moves history, unless many replicas are awake.
//!
//! The choice applies to memory that is first used afterwards. Existing pages keep their size.

use std::io;
use std::time::Duration;

use quipu_protocol::environment::Clock;
use quipu_server::Server;

/// Number of awake replicas from which new memory always gets huge pages.
const MANY_REPLICAS: usize = 128;

/// Interval at which the choice is made.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The control over the huge pages of this process.
pub(super) struct HugePages {
    /// False if the system has no huge pages, or the operator has disabled them for this process.
    are_available: bool,
}

impl HugePages {
    /// Disables huge pages, until [`follow`](Self::follow) finds a use for them.
    pub(super) fn suspend() -> Self {
        let are_available = is_disabled().is_ok_and(|is_disabled| !is_disabled) && set_disabled(true).is_ok();
        Self { are_available }
    }

    /// Disables huge pages for good, for a node that cannot spare the memory which they waste.
    pub(super) fn disable() -> Self {
        Self::suspend();
        Self { are_available: false }
    }

    /// Allows huge pages whenever they are useful for `server`. Never returns.
    pub(super) async fn follow(self, server: &Server, clock: &dyn Clock) {
        if !self.are_available {
            return std::future::pending().await;
        }
        let mut are_allowed = false;
        loop {
            let are_useful = server.node().awake_count() >= MANY_REPLICAS || !server.moves_history();
            if are_useful != are_allowed {
                are_allowed = are_useful;
                if let Err(error) = set_disabled(!are_allowed) {
                    tracing::warn!(%error, "cannot change the use of huge pages");
                }
            }
            clock.sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(target_os = "linux")]
fn is_disabled() -> io::Result<bool> {
    Ok(rustix::thread::transparent_huge_pages_are_disabled()?)
}

/// Applies to all threads of the process.
#[cfg(target_os = "linux")]
fn set_disabled(is_disabled: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(is_disabled)?)
}

#[cfg(not(target_os = "linux"))]
fn is_disabled() -> io::Result<bool> {
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
fn set_disabled(_is_disabled: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
