//! Reports a cluster that does not respond while a command retries.
//!
//! [`ConnectionArguments::client`] starts this task with each client, so that it serves all commands.
//!
//! [`ConnectionArguments::client`]: super::connection::ConnectionArguments::client

use std::time::Duration;

use quipu_admin::failure::with_causes;
use quipu_sdk::{Client, Environment, Silence};

use super::streams::tell;

/// Time without a response after which failed attempts are reported.
const FAILING_FOR: Duration = Duration::from_secs(1);

/// Time without a response that is reported even if no attempt has failed. It is longer than the second that the commit
/// of a cursor normally takes.
pub(super) const SILENT_FOR: Duration = Duration::from_secs(2);

/// Time between two checks of the client.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Minimum time between two reports. If one of many logs has no leader, responses from the others end each outage, and
/// it would be reported again and again.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Reports on standard error that `client` gets no response, once for each outage. Never ends.
pub(super) async fn watch(client: Client, environment: Environment) {
    let clock = environment.clock;
    let mut is_reported = false;
    let mut next_report = Duration::ZERO;
    loop {
        clock.sleep(CHECK_INTERVAL).await;
        let Some(silence) = client.silence() else {
            is_reported = false;
            continue;
        };
        let now = clock.monotonic();
        if !is_reported
            && now >= next_report
            && let Some(message) = message(&silence)
        {
            tell(&message).await;
            is_reported = true;
            next_report = now + REPORT_INTERVAL;
        }
    }
}

/// Returns the text of the report, or `None` if the silence is still too short to report.
fn message(silence: &Silence) -> Option<String> {
    let reason = match &silence.last {
        Some(failed) if silence.waited >= FAILING_FOR => with_causes(failed),
        None if silence.waited >= SILENT_FOR => "no response yet".to_owned(),
        _ => return None,
    };
    Some(format!("still trying {}: {reason}", silence.addresses.join(", ")))
}

#[cfg(test)]
mod tests {
    use quipu_sdk::FailedAttempt;

    use super::*;

    #[test]
    fn missing_answer_is_reported_once_it_is_overdue() {
        let failed = || Some(FailedAttempt::TimedOut { address: "a:1".to_owned(), limit: Duration::from_secs(5) });
        let after = |millis, last| {
            let addresses = ["a:1", "b:1"].map(str::to_owned).to_vec();
            message(&Silence { waited: Duration::from_millis(millis), addresses, last })
        };
        assert_eq!(after(999, failed()), None);
        let expected = "still trying a:1, b:1: a:1 did not answer within 5s";
        assert_eq!(after(1_000, failed()).as_deref(), Some(expected));
        assert_eq!(after(1_999, None), None);
        assert_eq!(after(2_000, None).as_deref(), Some("still trying a:1, b:1: no response yet"));
    }
}
