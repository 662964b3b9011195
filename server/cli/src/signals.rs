//! Requests to end the process: SIGINT (Ctrl-C) and SIGTERM.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use quipu_protocol::environment::Clock;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals within this time of the first one count as the same request. The program `timeout` signals its command
/// twice: directly, and as a member of its process group.
const SAME_REQUEST: Duration = Duration::from_millis(200);

/// Receives SIGINT and SIGTERM. They no longer kill the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP, if it is a request to end too.
    hangup: Option<Signal>,
    clock: Arc<dyn Clock>,
    /// Time of the last request.
    requested_at: Option<Duration>,
}

impl Signals {
    /// Starts to handle both signals.
    ///
    /// # Errors
    /// If the operating system refuses.
    pub fn listen() -> io::Result<Self> {
        Self::with_clock(quipu_sdk::system::environment().clock)
    }

    fn with_clock(clock: Arc<dyn Clock>) -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self { interrupt, terminate, hangup: None, clock, requested_at: None })
    }

    /// Also handles SIGHUP, which the end of a terminal sends, unless the process was told to ignore it, as by `nohup`.
    pub(crate) fn with_hangups(self) -> io::Result<Self> {
        let hangup = if ignores_hangups() { None } else { Some(signal(SignalKind::hangup())?) };
        Ok(Self { hangup, ..self })
    }

    /// Waits for the next request to end, and returns the name of its signal. Cancel safe.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let signal = tokio::select! {
                biased;
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.terminate.recv() => "SIGTERM",
                Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => "SIGHUP",
            };
            let now = self.clock.monotonic();
            if self.requested_at.is_none_or(|at| now.saturating_sub(at) >= SAME_REQUEST) {
                self.requested_at = Some(now);
                return signal;
            }
        }
    }
}

/// Returns true if the process ignores SIGHUP. Linux lists the ignored signals as a mask, whose lowest bit is SIGHUP.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 != 0)
}

/// Calls `give_up` on a thread of its own if the process still runs `grace` after a request to end.
/// For commands whose main task may be blocked by a write to standard output.
///
/// # Errors
/// If the operating system refuses.
#[expect(clippy::disallowed_methods, reason = "the command line is not simulated")]
pub(crate) fn after_grace(grace: Duration, give_up: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = {
        let _entered = runtime.enter();
        Signals::listen()?
    };
    let watch = async move {
        signals.next().await;
        signals.clock.sleep(grace).await;
        give_up();
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || runtime.block_on(watch)).map(drop)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quipu_fakes::TestClock;
    use rustix::process::{getpid, kill_process};

    use super::*;

    /// Signals this process and waits until every listener has been notified.
    async fn terminate(notified: &mut Signal) {
        kill_process(getpid(), rustix::process::Signal::TERM).expect("a process may signal itself");
        notified.recv().await;
    }

    #[tokio::test]
    async fn simultaneous_signals_are_one_request_to_end() {
        let clock = Arc::new(TestClock::stopped());
        let mut signals = Signals::with_clock(Arc::clone(&clock) as Arc<dyn Clock>).expect("signals can be handled");
        let mut notified = signal(SignalKind::terminate()).expect("signals can be handled");
        terminate(&mut notified).await;
        assert_eq!(signals.next().now_or_never(), Some("SIGTERM"));
        terminate(&mut notified).await;
        assert_eq!(signals.next().now_or_never(), None, "the copy for the process group");
        clock.advance(SAME_REQUEST);
        terminate(&mut notified).await;
        assert_eq!(signals.next().now_or_never(), Some("SIGTERM"), "a second request");
    }
}
