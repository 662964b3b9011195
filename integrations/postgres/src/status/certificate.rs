//! Watches the expiry of the receiver's certificate. Once that has expired, the receiver cannot connect to Quipu, and
//! all commits wait.

use std::convert::Infallible;
use std::time::Duration;

use quipu_sdk::Environment;

/// Remaining validity below which a warning is logged.
const WARNING_TIME: Duration = Duration::from_secs(30 * 24 * 3_600);
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// Returns the time until this process's certificate, or that of its CA, ends. `None` without a certificate.
pub(super) fn time_left(environment: &Environment) -> Option<Duration> {
    let own = environment.tls.as_ref()?.own()?;
    let end = own.certificate.expires_at.min(own.authority_expires_at);
    Some(Duration::from_millis(end.get().saturating_sub(environment.clock.wall().get()).try_into().unwrap_or(0)))
}

/// Logs a warning each hour, during the last 30 days of the certificate.
pub async fn warn_before_expiry(environment: &Environment) -> Infallible {
    loop {
        // Read the files again, so that the warnings stop after a renewal, even though open connections still use the
        // old certificate.
        if let Some(tls) = &environment.tls
            && let Err(error) = tls.reload()
        {
            tracing::warn!("cannot read the certificates again: {error}");
        }
        if let Some(left) = time_left(environment).filter(|left| *left < WARNING_TIME) {
            let hours = left.as_secs() / 3_600;
            tracing::warn!("the certificate ends in {hours} hours, and commits wait from then on: renew its files");
        }
        environment.clock.sleep(CHECK_INTERVAL).await;
    }
}
