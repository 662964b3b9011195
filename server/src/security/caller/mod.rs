//! The sender of a call, and the checks of its permissions and quotas.

mod audited;
mod charges;

use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::access::{Action, KeyId};
use quipu_protocol::transport::CertifiedNode;
use quipu_protocol::{UserName, v1};
use quipu_state::{AccessRules, Owner, Rights};

use super::audit::{Event, Outcome};
use super::connections::Connection;
use super::need::Need;
use super::{Principal, Security, UnlessDisarmed, count, reconnect};

pub(crate) use audited::{AuditedCall, WithoutAudit};

/// The calls with which a node appends to the audit log. A node's certificate allows no other calls on logs.
const CALLS_OF_NODES: [&str; 6] = [
    "quipu.v1.Cluster/AllocateProducer",
    "quipu.v1.Cluster/ListLogs",
    "quipu.v1.Records/Append",
    "quipu.v1.Records/AppendOne",
    "quipu.v1.Records/Offsets",
    "quipu.v1.Records/Resolve",
];

/// The calls with which a node asks if it may stop. Their answers name no log to it.
const MAY_STOP_CALLS: [&str; 2] = ["quipu.v1.Placement/MayStop", "GET /may-stop"];

/// The sender of a call. It contains `None` on a node without TLS, where every check passes.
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

    /// The node's access control, if the call has arrived on a connection that may carry credentials.
    pub(crate) fn security(&self) -> Result<&Security, v1::Error> {
        match &self.0 {
            Some(call) if call.client.may_carry_credentials() => Ok(&call.security),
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
    pub(crate) fn node(&self) -> Option<CertifiedNode> {
        if let Some(Principal::Node(node)) = self.principal() { Some(*node) } else { None }
    }

    /// Key of the caller's certificate.
    pub(crate) fn key(&self) -> Option<KeyId> {
        self.0.as_ref()?.client.key()
    }

    /// Returns the user and its quotas, as a coordinator needs them for the things that the user creates. The result is
    /// empty if the caller is no user.
    pub(crate) fn owner(&self) -> Owner {
        match (&self.0, self.user()) {
            (Some(call), Some(user)) => Owner::new(user, &call.security.rules()),
            _ => Owner::default(),
        }
    }

    /// Returns true if this node's current rules allow `need`, without checking their age. Use it only to filter the
    /// answer of a call that has already been authorized.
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
        // Newer rules matter only for users, and cannot give anyone a node's certificate.
        if !matches!(need, Need::Node) && self.user().is_some() {
            // The denial is recorded even if the call is cancelled during the wait. Otherwise a client could learn from
            // the delay that it lacks a permission, and cancel before anything is audited.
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
            // The wait cannot fail, because the channel's sender lives as long as `self`.
            let _ = call.security.connections.watch_rules().wait_for(|rules| !call.is_allowed(need, rules)).await;
        } else {
            std::future::pending::<()>().await;
        }
    }

    /// Records a refused credential that was presented outside of a login, such as a join token.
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
}

impl CheckedCall {
    fn is_allowed(&self, need: &Need, rules: &AccessRules) -> bool {
        let is_met_by_administrator = || need.is_met_by(Rights::of_administrator());
        match &self.principal {
            None => false,
            Some(Principal::Node(_)) => self.is_allowed_for_node(need),
            Some(Principal::Plaintext) => match need {
                Need::Administer | Need::ChangePermissions(..) | Need::Users(_) | Need::Oneself(_) => false,
                _ => is_met_by_administrator(),
            },
            Some(Principal::User(user)) => match need {
                Need::Node => false,
                Need::Oneself(name) if user.as_str() == name => true,
                Need::Owner(name) if name.is_empty() || user.as_str() == &**name => true,
                _ => rules.rights(user).is_some_and(|rights| need.is_met_by(rights)),
            },
        }
    }

    /// Returns true for the calls between nodes, and for those with which a node appends to the audit log or asks if
    /// it may stop.
    fn is_allowed_for_node(&self, need: &Need) -> bool {
        // Both the call's name and its actions are checked. The name comes from the wire protocol, and the actions from
        // the table of permissions.
        let is_call_of_nodes = || CALLS_OF_NODES.contains(&self.call.as_str());
        match need {
            Need::Node | Need::Login => true,
            Need::Log([Action::Append | Action::Monitor], log) => log.is_audit() && is_call_of_nodes(),
            Need::AnyLog([Action::Append]) => is_call_of_nodes(),
            Need::AnyLog([Action::Monitor]) | Need::Metrics => MAY_STOP_CALLS.contains(&self.call.as_str()),
            _ => false,
        }
    }

    /// Returns true if `need` may be granted even by outdated rules. [`Need`] explains the cases that apply to users.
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
        let is_forbidden_to = |user: &UserName| {
            let rules = self.security.rules();
            let is_forbidden = |rights: Rights<'_>| !need.is_met_by(rights) && need.is_met_by(rights.without_denials());
            rules.rights(user).is_some_and(is_forbidden)
        };
        let error = match (&self.principal, need) {
            (Some(Principal::User(user)), _) if is_forbidden_to(user) => Need::prohibition(user),
            (Some(Principal::User(user)), need) => need.denial(user.as_str()),
            (Some(Principal::Node(_)), _) => {
                let why =
                    "a node's certificate is for calls between nodes: issue one for a user with `quipu certs user`";
                v1::Error::permission_denied(v1::PermissionDenied::default(), why)
            }
            (_, Need::Administer | Need::ChangePermissions(..) | Need::Users(_) | Need::Oneself(_)) => needs_tls(),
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

fn needs_tls() -> v1::Error {
    v1::Error::unauthenticated("users and permissions need TLS: see `quipu up --secure` and `quipu certs`")
}
