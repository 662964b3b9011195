//! The user that a reader group, a consumer group, a member, a session or a transactional id counts against.
//!
//! A command carries the quotas of its user, so that all replicas decide alike, whatever their
//! copies of the catalog say.

use quipu_formats::stored;
use quipu_protocol::UserName;
use quipu_protocol::access::Quota;

use super::Refused;
use crate::catalog::AccessRules;

/// A user with its quotas at a coordinator. The default is a client without a login, and without quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner(stored::Owner);

impl Owner {
    /// `user` with its present quotas.
    pub fn new(user: &UserName, rules: &AccessRules) -> Self {
        // In the stored form, 0 stands for no limit.
        let limit = |quota| rules.limit(user, quota).amount().unwrap_or(0);
        Self(stored::Owner {
            user: user.to_string(),
            reader_groups: limit(Quota::ReaderGroups),
            group_members: limit(Quota::GroupMembers),
            group_logs: limit(Quota::GroupLogs),
            writer_sessions: limit(Quota::WriterSessions),
            transactional_ids: limit(Quota::TransactionalIds),
        })
    }

    /// Name of the user; empty without a login.
    pub fn user(&self) -> &str {
        &self.0.user
    }

    pub(super) fn from_stored(stored: Option<stored::Owner>) -> Self {
        Self(stored.unwrap_or_default())
    }

    /// Returns the form that commands and snapshots carry; `None` for a client without a login.
    pub fn to_stored(&self) -> Option<stored::Owner> {
        (*self != Self::default()).then(|| self.0.clone())
    }

    /// Returns the limit of `quota`; `usize::MAX` if there is none.
    pub(super) fn limit(&self, quota: Quota) -> usize {
        let limit = match quota {
            Quota::ReaderGroups => self.0.reader_groups,
            Quota::GroupMembers => self.0.group_members,
            Quota::GroupLogs => self.0.group_logs,
            Quota::WriterSessions => self.0.writer_sessions,
            Quota::TransactionalIds => self.0.transactional_ids,
            _ => 0,
        };
        if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) }
    }

    pub(super) fn is_limited_by(&self, quota: Quota) -> bool {
        self.limit(quota) < usize::MAX
    }

    /// Fails if the amount that `count` returns exceeds the user's `quota`. Counting may be expensive, so `count` is
    /// called only if there is a limit.
    pub(super) fn may_have(&self, quota: Quota, count: impl FnOnce() -> usize) -> Result<(), Refused> {
        let limit = self.limit(quota);
        if limit < usize::MAX && count() > limit {
            return Err(Refused::QuotaExceeded { quota, limit: limit as u64 });
        }
        Ok(())
    }
}
