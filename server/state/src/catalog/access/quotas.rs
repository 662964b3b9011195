//! The quotas of users, and their defaults.
//!
//! A limit comes from the first of these that sets it: the user's own quotas, the default quotas that an operator has
//! set, and the [built-in default](Quota::default_limit). Administrators are exempt only from the last one.

use quipu_formats::stored::change_access::AlterQuotas;
use quipu_protocol::access::{Limit, Quota, Quotas};
use quipu_protocol::{ApiError, UserName};

use super::AccessRules;

impl AccessRules {
    /// The quotas that an operator has set for each user that has not set its own.
    pub fn default_quotas(&self) -> Quotas {
        self.default_quotas
    }

    /// Returns the limit of `quota` for the user `name`. A user that is not stored, like the built-in administrator,
    /// has no limit.
    pub fn limit(&self, name: &UserName, quota: Quota) -> Limit {
        let Some(user) = self.user(name) else { return Limit::Unlimited };
        let quotas = if user.quotas.get(quota).is_some() { &user.quotas } else { &self.default_quotas };
        quotas.limit(quota, user.is_administrator())
    }
}

/// Changes the `quotas` that `alteration` names, unless that is invalid. Returns true if they have changed.
pub(super) fn alter(quotas: &mut Quotas, alteration: &AlterQuotas) -> Result<bool, ApiError> {
    let values = alteration.values.unwrap_or_default();
    let mut altered = *quotas;
    for name in &alteration.names {
        let quota = Quota::ALL.iter().find(|quota| quota.name() == name);
        let quota = quota.ok_or_else(|| ApiError::invalid_argument("quotas", format!("{name:.64} is unknown")))?;
        altered.set(*quota, values.get(*quota));
    }
    altered.check()?;
    let differs = altered != *quotas;
    *quotas = altered;
    Ok(differs)
}
