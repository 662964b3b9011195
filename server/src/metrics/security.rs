//! Metrics of TLS, logins, quotas and the audit log.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_protocol::v1::NodeSecurity;

use super::Page;
use crate::security::Security;

/// The security metrics at one moment. A node without TLS reports the default value.
#[derive(Debug, Default)]
pub(super) struct SecurityMetrics {
    report: Option<NodeSecurity>,
    reload_fails: bool,
    rules_age_seconds: Option<f64>,
    failed_logins: u64,
    closed_before_login: u64,
    denials: u64,
    provider_keys_age_seconds: Option<f64>,
    delayed: u64,
    throttled: u64,
    dropped_audit_records: u64,
    audit_delay_seconds: f64,
}

impl SecurityMetrics {
    pub(super) fn of(security: &Security) -> Self {
        let counters = &security.counters;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let provider_keys_age = security.provider.as_ref().and_then(|provider| provider.keys_age());
        Self {
            provider_keys_age_seconds: provider_keys_age.map(|age| age.as_secs_f64()),
            report: security.connections.report(),
            reload_fails: counters.reload_fails.load(Ordering::Relaxed),
            rules_age_seconds: security.rules_age().map(|age| age.as_secs_f64()),
            failed_logins: get(&counters.failed_logins),
            closed_before_login: get(&security.connections.closed_before_login),
            denials: get(&counters.denials),
            delayed: get(&counters.delayed),
            throttled: get(&counters.throttled),
            dropped_audit_records: security.audit.dropped(),
            audit_delay_seconds: security.audit.delay().as_secs_f64(),
        }
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let report = self.report.as_ref();
        let required = report.is_some_and(|report| !report.allows_plaintext);
        page.gauge("quipu_tls_required", "1 if the node accepts calls over TLS only", u64::from(required))?;
        let seconds = |ms: i64| u64::try_from(ms / 1_000).unwrap_or(0);
        let expiries = report
            .into_iter()
            .flat_map(|report| [("node", report.certificate_expires_at), ("ca", report.authority_expires_at)]);
        let expiries = expiries.map(|(certificate, ms)| ([("certificate", certificate)], seconds(ms)));
        page.gauges(
            "quipu_certificate_expiry_timestamp_seconds",
            "End of the node's certificate, and of its CA's",
            expiries,
        )?;
        let help = "1 while the files of the certificates are invalid, and the former ones are used";
        page.gauge("quipu_certificate_reload_failing", help, u64::from(self.reload_fails))?;
        let plaintext = report.map_or(0, |report| report.plaintext_connections);
        page.gauge(
            "quipu_plaintext_connections",
            "Connections without TLS that security.allow_plaintext admits",
            plaintext,
        )?;
        let age = "Upper bound of the age of the node's copy of users and permissions; absent while unknown";
        page.gauge_if_known("quipu_access_rules_age_seconds", age, self.rules_age_seconds)?;
        let age = "Time since the keys of the OpenID provider were last loaded; absent before that";
        page.gauge_if_known("quipu_oauth_keys_age_seconds", age, self.provider_keys_age_seconds)?;
        page.counter("quipu_failed_logins", "Refused certificates, secrets and tokens", self.failed_logins)?;
        let help = "Connections that were closed because they did not log in in time, or too many did not";
        page.counter("quipu_connections_closed_before_login", help, self.closed_before_login)?;
        page.counter("quipu_denied_calls", "Calls without the permission that they need", self.denials)?;
        page.counter("quipu_quota_delays", "Requests that a quota has delayed", self.delayed)?;
        page.counter(
            "quipu_quota_refusals",
            "Requests and logins that a quota of this node has refused",
            self.throttled,
        )?;
        let help = "Time for which the oldest audit record has waited for its append";
        page.gauge_if_known("quipu_audit_delay_seconds", help, Some(self.audit_delay_seconds))?;
        page.counter("quipu_audit_records_dropped", "Audit records that exceeded a limit", self.dropped_audit_records)
    }
}
