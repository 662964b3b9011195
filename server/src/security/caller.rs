//! The sender of a call, and the checks of its permissions and quotas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::access::{Action, KeyId, Permission};
use quipu_protocol::refusals::{Changed, Retry};
use quipu_protocol::{LogName, NodeId, UserName, point, v1};
use quipu_state::{AccessRules, Owner};

use super::audit::{Event, Outcome};
use super::connections::Connection;
use super::need::Need;
use super::quotas::{MAX_DELAY, Traffic};
use super::{Principal, Security, UnlessDisarmed, count, reconnect};

/// The calls with which a node appends to the audit log. It may make no others on any log.
const CALLS_OF_NODES: [&str; 6] = [
    "quipu.v1.Cluster/AllocateProducer",
    "quipu.v1.Cluster/ListLogs",
    "quipu.v1.Records/Append",
    "quipu.v1.Records/AppendOne",
    "quipu.v1.Records/Offsets",
    "quipu.v1.Records/Resolve",
];

/// Usual size of an audit record without its target, in bytes.
const RECORD_BYTES: u64 = 256;

/// The sender of a call.
#[derive(Clone)]
pub(crate) struct Caller(Option<Arc<CheckedCall>>);

/// A call to a node with TLS.
struct CheckedCall {
    security: Arc<Security>,
    client: Arc<Connection>,
    /// `None` for a call that needs no login.
    principal: Option<Principal>,
    /// Name of the call.
    call: String,
}

/// The state of a quota when a request was charged to it.
struct Charged<'a> {
    security: &'a Security,
    /// The limit, in bytes per period.
    rate: u64,
    /// Time for which the request has to wait.
    wait: Duration,
}

/// An administrative call. It is recorded when this is dropped, also if the client has given up.
pub(crate) struct AuditedCall {
    call: Arc<CheckedCall>,
    target: String,
    /// `None` if nothing is to be recorded.
    result: Option<(Outcome, String)>,
    /// The user in whose share of the waiting records it counts.
    share: Option<UserName>,
}

/// Fate of an administrative call while the audit log accepts no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithoutAudit {
    Refused,
    /// For calls that free space, end access or restore a majority. Their records follow later.
    Allowed,
}

impl Caller {
    /// Any sender of a call to a node without TLS.
    pub(crate) const UNCHECKED: Self = Self(None);

    /// Identifies the sender of `call`, whose `authorization` is `header`.
    pub(crate) async fn log_in(
        security: Arc<Security>,
        client: Arc<Connection>,
        header: Option<&[u8]>,
        call: &str,
    ) -> Result<Self, v1::Error> {
        let principal = Some(security.log_in(&client, header, call).await?);
        Ok(Self(Some(Arc::new(CheckedCall { security, client, principal, call: call.to_owned() }))))
    }

    /// The sender of a call that needs no login. It has no permission.
    pub(crate) async fn anonymous(
        security: Arc<Security>,
        client: Arc<Connection>,
        call: &str,
    ) -> Result<Self, v1::Error> {
        security.admit_without_login(&client).await?;
        Ok(Self(Some(Arc::new(CheckedCall { security, client, principal: None, call: call.to_owned() }))))
    }

    /// Returns true on a node without TLS, which allows everything.
    pub(crate) const fn is_unchecked(&self) -> bool {
        self.0.is_none()
    }

    /// The node's access control, if the call has arrived over TLS.
    pub(crate) fn security(&self) -> Result<&Security, v1::Error> {
        match &self.0 {
            Some(call) if call.client.uses_tls() => Ok(&call.security),
            _ => Err(needs_tls()),
        }
    }

    fn principal(&self) -> Option<&Principal> {
        self.0.as_ref()?.principal.as_ref()
    }

    /// The user that has logged in.
    pub(crate) fn user(&self) -> Option<&UserName> {
        if let Some(Principal::User(user)) = self.principal() { Some(user) } else { None }
    }

    /// The node in the caller's certificate.
    pub(crate) fn node(&self) -> Option<NodeId> {
        if let Some(Principal::Node(node)) = self.principal() { Some(*node) } else { None }
    }

    /// Key of the caller's certificate.
    pub(crate) fn key(&self) -> Option<KeyId> {
        self.0.as_ref()?.client.key()
    }

    /// The user with its quotas at a coordinator.
    pub(crate) fn owner(&self) -> Owner {
        match (&self.0, self.user()) {
            (Some(call), Some(user)) => Owner::new(user, &call.security.rules()),
            _ => Owner::default(),
        }
    }

    /// Returns true if the present rules allow `need`, however old they are. It serves to filter the answer of a call
    /// that is allowed already.
    pub(crate) fn may(&self, need: &Need) -> bool {
        self.0.as_ref().is_none_or(|call| call.is_allowed(need, &call.security.rules()))
    }

    /// Returns true if the caller may know of the log `name`.
    pub(crate) fn sees(&self, name: &str) -> bool {
        self.is_unchecked() || name.parse().is_ok_and(|log| self.may(&Need::Log(&[Action::Monitor], log)))
    }

    /// Returns true if the caller may know of the Raft group `name`. The names of internal groups, in parentheses, are
    /// visible to all.
    pub(crate) fn sees_group(&self, name: &str) -> bool {
        name.starts_with('(') || self.sees(name)
    }

    /// Returns true if [`authorize`](Self::authorize) would succeed without a wait.
    pub(crate) fn is_authorized(&self, need: &Need) -> bool {
        self.0.as_ref().is_none_or(|call| {
            // The age is checked before the rules are read, which can only be newer then.
            let is_fresh = call.security.has_fresh_rules() || call.accepts_old_rules(need);
            is_fresh && !call.client.closed.is_cancelled() && self.may(need)
        })
    }

    /// Checks that the caller has `need`. Records a denial.
    pub(crate) async fn authorize(&self, need: &Need) -> Result<(), v1::Error> {
        self.authorize_for(need, None).await
    }

    /// Checks that the caller has `need`. The record of a denial names `target`, if there is one.
    ///
    /// A user is denied only by rules that are newer than the call, so this waits for them first.
    pub(crate) async fn authorize_for(&self, need: &Need, target: Option<&str>) -> Result<(), v1::Error> {
        let Some(call) = &self.0 else { return Ok(()) };
        if self.is_authorized(need) {
            return Ok(());
        }
        // No change of the rules helps a user to be a node, or a connection without TLS.
        if !matches!(need, Need::Node) && self.user().is_some() {
            // A client that cancels slow calls must not probe its permissions without a trace.
            let cancelled = UnlessDisarmed::new(|| {
                if !self.may(need) {
                    drop(call.deny(need, target));
                }
            });
            let caught_up = call.security.catch_up().await;
            cancelled.disarm();
            caught_up?;
        }
        if call.client.closed.is_cancelled() {
            return Err(reconnect());
        }
        if self.may(need) { Ok(()) } else { Err(call.deny(need, target)) }
    }

    /// Completes once the rules no longer allow `need`.
    pub(crate) async fn until_denied(&self, need: &Need) {
        if let Some(call) = &self.0 {
            // The sender lives as long as `self`.
            let _ = call.security.connections.watch_rules().wait_for(|rules| !call.is_allowed(need, rules)).await;
        } else {
            std::future::pending::<()>().await;
        }
    }

    /// Begins the audit record of an administrative call to `target`.
    ///
    /// 1. The call waits for its user's quota of audit records.
    /// 2. It reserves room in its user's share of the waiting records, unless that is an administrator.
    /// 3. If it may not run without a record, it waits until its record "begun" is in the audit log.
    ///
    /// After each wait, the result holds the record that is written if the call is dropped at that point.
    ///
    /// # Errors
    /// If the call may not be executed, because it cannot be recorded now.
    pub(crate) async fn audit(&self, target: String, without: WithoutAudit) -> Result<Option<AuditedCall>, v1::Error> {
        let Some(call) = &self.0 else { return Ok(None) };
        let audit = &call.security.audit;
        // Clients without TLS may do what they could before the cluster had users.
        let records_first = without == WithoutAudit::Refused && self.user().is_some();
        self.pace_audit(&target, without).await?;
        if records_first {
            audit.check_progress()?;
        }
        let share = self.user().filter(|user| !call.security.rules().is_administrator(user)).cloned();
        if let Some(user) = &share {
            audit.reserve(user)?;
        }
        let mut audited = AuditedCall { call: Arc::clone(call), target, result: None, share };
        if records_first {
            if !audited.record(Outcome::Begun, "") {
                return Err(audit.refusal());
            }
            audited.result = Some((Outcome::Failed, "its first record was not appended in time".to_owned()));
            audit.confirm().await?;
        }
        audited.result = Some((Outcome::Unknown, "the call was cancelled".to_owned()));
        Ok(Some(audited))
    }

    /// Waits for the user's quota of audit records. If that is used up, a call that is allowed without a record has a
    /// second, small quota.
    async fn pace_audit(&self, target: &str, without: WithoutAudit) -> Result<(), v1::Error> {
        // An urgent call decides by this one reading: another call of the user may use up the quota at any moment.
        let charged = self.charge_within(Traffic::Audit, 0, MAX_DELAY);
        let (WithoutAudit::Allowed, Some(Charged { security, wait, .. })) = (without, charged) else {
            return self.pace(Traffic::Audit, 0).await;
        };
        if wait > MAX_DELAY {
            return self.pace(Traffic::UrgentAudit, RECORD_BYTES + target.len() as u64).await;
        }
        if !wait.is_zero() {
            count(&security.counters.delayed);
            security.clock.sleep(wait).await;
        }
        Ok(())
    }

    /// Records a refused credential other than a login.
    pub(crate) fn record_failed_login(&self, error: &v1::Error) {
        if let Some(call) = &self.0 {
            count(&call.security.counters.failed_logins);
            call.record("", Outcome::LoginFailed, &error.message);
        }
    }

    /// Records that a quota has refused the call, at most once an hour for each user and call.
    pub(crate) fn record_over_quota(&self, error: &v1::Error) {
        if let Some(call) = &self.0 {
            let key = Bytes::from(call.call.clone());
            call.security.audit.record_hourly(&call.event(""), key, Outcome::OverQuota, &error.message);
        }
    }

    /// The user's quota for `traffic`, in bytes per period.
    pub(crate) fn rate(&self, traffic: Traffic) -> Option<u64> {
        self.0.as_ref()?.security.rules().limit(self.user()?, traffic.quota()).amount()
    }

    /// Charges `bytes` of records or chunks to the user's quota of stored bytes.
    pub(crate) fn store(&self, log: &LogName, bytes: u64) -> Result<(), v1::Error> {
        let Some((call, user)) = self.0.as_ref().zip(self.user()) else { return Ok(()) };
        let charged = call.security.charge_stored(user, log, bytes);
        if let Err(error) = &charged {
            self.record_over_quota(error);
        }
        charged
    }

    /// Charges `bytes` to the user's quota, and returns the time that they have to wait: at most a second.
    ///
    /// # Errors
    /// If they would have to wait longer. Nothing is charged then.
    pub(crate) fn reserve(&self, traffic: Traffic, bytes: u64) -> Result<Duration, v1::Error> {
        let Some(Charged { security, rate, wait }) = self.charge_within(traffic, bytes, MAX_DELAY) else {
            return Ok(Duration::ZERO);
        };
        if wait > MAX_DELAY {
            point!("quota-exceeded");
            count(&security.counters.throttled);
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            let error = v1::Error::throttled(traffic.quota().name(), self.rate(traffic).unwrap_or(rate), wait_ms);
            self.record_over_quota(&error);
            return Err(error);
        }
        if !wait.is_zero() {
            count(&security.counters.delayed);
        }
        Ok(wait)
    }

    /// Charges `bytes` like [`reserve`](Self::reserve), and waits for the time that it returns.
    pub(crate) async fn pace(&self, traffic: Traffic, bytes: u64) -> Result<(), v1::Error> {
        let wait = self.reserve(traffic, bytes)?;
        if let Some(call) = &self.0
            && !wait.is_zero()
        {
            call.security.clock.sleep(wait).await;
        }
        Ok(())
    }

    /// Charges `bytes` that are sent already. Later requests wait for them.
    pub(crate) fn charge(&self, traffic: Traffic, bytes: u64) {
        self.charge_within(traffic, bytes, Duration::MAX);
    }

    /// Charges `bytes`, unless they would have to wait longer than `patience`. Returns `None` without a quota.
    fn charge_within(&self, traffic: Traffic, bytes: u64, patience: Duration) -> Option<Charged<'_>> {
        let rate = traffic.enforced(self.rate(traffic)?);
        let security = &*self.0.as_ref()?.security;
        let user = self.user()?.clone();
        let wait = security.quotas.reserve((user, traffic), rate, bytes, security.clock.monotonic(), patience);
        Some(Charged { security, rate, wait })
    }
}

impl CheckedCall {
    fn is_allowed(&self, need: &Need, rules: &AccessRules) -> bool {
        let is_met_by_administrator = || need.is_met_by([Permission::everything()].iter());
        match &self.principal {
            None => false,
            Some(Principal::Node(_)) => self.is_allowed_for_node(need),
            Some(Principal::Plaintext) => match need {
                Need::Administer(_) | Need::Oneself(_) => false,
                _ => is_met_by_administrator(),
            },
            Some(Principal::User(user)) => match need {
                Need::Node => false,
                Need::Oneself(name) if user.as_str() == name => true,
                Need::Owner(name) if name.is_empty() || user.as_str() == &**name => true,
                _ if user.is_admin() => is_met_by_administrator(),
                _ => rules.user(user).is_some_and(|known| need.is_met_by(known.permissions.iter())),
            },
        }
    }

    /// Returns true for the calls between nodes, and for those with which a node appends to the audit log.
    fn is_allowed_for_node(&self, need: &Need) -> bool {
        // The name of the call comes from a protocol, and the actions from the table of permissions.
        let is_call_of_nodes = || CALLS_OF_NODES.contains(&self.call.as_str());
        match need {
            Need::Node | Need::Login => true,
            Need::Log([Action::Append | Action::Monitor], log) => log.is_audit() && is_call_of_nodes(),
            Need::AnyLog([Action::Append]) => is_call_of_nodes(),
            _ => false,
        }
    }

    /// Returns true if rules of any age may allow `need`. [`Need`] lists the cases of users.
    fn accepts_old_rules(&self, need: &Need) -> bool {
        match (&self.principal, need) {
            (Some(Principal::Node(_) | Principal::Plaintext), _) | (_, Need::Login | Need::Metrics) => true,
            (
                Some(Principal::User(user)),
                Need::Operate | Need::Log([Action::Monitor], _) | Need::AnyLog([Action::Monitor]),
            ) => user.is_admin(),
            _ => false,
        }
    }

    /// Counts and records a denial, and returns the error for the caller.
    fn deny(&self, need: &Need, target: Option<&str>) -> v1::Error {
        let error = match (&self.principal, need) {
            (Some(Principal::User(user)), need) => need.denial(user.as_str()),
            (Some(Principal::Node(_)), _) => {
                let why =
                    "a node's certificate is for calls between nodes: issue one for a user with `quipu certs user`";
                v1::Error::permission_denied(v1::PermissionDenied::default(), why)
            }
            (_, Need::Administer(_) | Need::Oneself(_)) => needs_tls(),
            (_, need) => need.denial(""),
        };
        count(&self.security.counters.denials);
        let target = target.map_or_else(|| need.target(), str::to_owned);
        self.record(&target, Outcome::Denied, &error.message);
        error
    }

    fn record(&self, target: &str, outcome: Outcome, message: &str) -> u64 {
        self.security.audit.record(&self.event(target), outcome, message)
    }

    fn event<'a>(&'a self, target: &'a str) -> Event<'a> {
        Event {
            principal: self.principal.as_ref(),
            key: self.client.key(),
            from: self.client.from,
            call: &self.call,
            target,
        }
    }
}

impl AuditedCall {
    /// Adds a record, and charges it to the user. Returns false if it was dropped.
    fn record(&self, outcome: Outcome, message: &str) -> bool {
        let bytes = self.call.record(&self.target, outcome, message);
        Caller(Some(Arc::clone(&self.call))).charge(Traffic::Audit, bytes);
        bytes > 0
    }

    /// Records the call with its error; `None` if it has succeeded.
    pub(crate) fn finish(mut self, error: Option<v1::Error>) {
        self.result = match error {
            None => Some((Outcome::Ok, String::new())),
            Some(error) => outcome_of(&error).map(|outcome| (outcome, error.message)),
        };
    }
}

/// Returns the outcome to record for a call that has ended with `error`; `None` if another node records the call.
fn outcome_of(error: &v1::Error) -> Option<Outcome> {
    let Some(kind) = &error.kind else { return Some(Outcome::Unknown) };
    let refusal = kind.refusal();
    if refusal.retry == Retry::Leader {
        return None;
    }
    if matches!(kind, v1::error::Kind::QuotaExceeded(_)) {
        return Some(Outcome::OverQuota);
    }
    // The catalog may still apply a change after it was unavailable.
    let has_no_effect = refusal.changed == Changed::Nothing && refusal.name != "unavailable";
    Some(if has_no_effect { Outcome::Failed } else { Outcome::Unknown })
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        if let Some((outcome, message)) = &self.result {
            self.record(*outcome, message);
        }
        if let Some(user) = &self.share {
            self.call.security.audit.release(user);
        }
    }
}

fn needs_tls() -> v1::Error {
    v1::Error::unauthenticated("users and permissions need TLS: see `quipu up --secure` and `quipu certs`")
}
