//! The quotas of a user.

use quipu_protocol::access::{Limit, Quota};
use quipu_protocol::v1;

/// Limits of a user, each at least 1. A quota that is not set has the value of the cluster's
/// [default quotas](crate::Access::default_quotas), or else its [built-in default](Quota::default_limit), which is
/// unlimited for a user with `administer` on `*`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("{_0:?}")]
pub struct Quotas(pub(crate) v1::Quotas);

impl Quotas {
    /// The value of a quota without a limit.
    pub const UNLIMITED: u64 = v1::Quotas::UNLIMITED;

    /// Returns these quotas with `quota` set to `value`. `None` restores the default.
    #[must_use]
    pub fn with(mut self, quota: Quota, value: impl Into<Option<u64>>) -> Self {
        self.set(quota, value.into());
        self
    }

    /// Returns the configured value, or `None` if the default applies. A value of [`UNLIMITED`](Self::UNLIMITED) means
    /// no limit.
    pub const fn get(&self, quota: Quota) -> Option<u64> {
        self.0.get(quota)
    }

    /// Sets `quota`. `None` restores the default.
    pub const fn set(&mut self, quota: Quota, value: Option<u64>) {
        self.0.set(quota, value);
    }

    /// Returns these quotas, with the value from `defaults` for each one that is not set.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self(self.0.or(defaults.0))
    }

    /// Returns the limit that these quotas give. Built-in defaults do not apply to a user with `administer` on `*`, who could lift
    /// them anyway.
    pub const fn limit(&self, quota: Quota, is_administrator: bool) -> Limit {
        self.0.limit(quota, is_administrator)
    }
}
