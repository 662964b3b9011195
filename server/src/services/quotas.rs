//! The quotas of users, as Kafka's tools read and change them: all users at once, and one quota at a time.

use std::collections::BTreeMap;
use std::fmt;

use quipu_formats::stored::change_access::{AlterQuotas, Change};
use quipu_protocol::access::{Quota, Quotas};
use quipu_protocol::{UserName, v1};

use super::permit::Permit;
use super::{access, parse};

/// The quotas of some users. `None` stands for the default quotas.
pub(super) type Listed = Vec<(Option<UserName>, Quotas)>;

/// A change of some quotas. The others keep their values.
pub(crate) struct QuotaChange {
    /// Name of the user; `None` for the default quotas.
    pub(crate) user: Option<String>,
    /// The new value of each quota; `None` resets it.
    pub(crate) values: BTreeMap<Quota, Option<u64>>,
    /// True if the change is only checked.
    pub(crate) is_dry_run: bool,
}

/// Describes the change for its audit record.
impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (quota, value) in &self.values {
            let value = value.map_or("default".to_owned(), |value| value.to_string());
            parts.push(format!("{} {value}", quota.name()));
        }
        if self.is_dry_run {
            parts.push("dry run".to_owned());
        }
        write!(f, "{:.255}: {}", self.user.as_deref().unwrap_or("(default)"), parts.join(", "))
    }
}

/// Returns the quotas of `user` if it exists. Without a name, returns the default quotas and those of all users.
pub(super) async fn list_quotas(permit: &Permit, user: Option<&str>) -> Result<Listed, v1::Error> {
    // A node without TLS has no users, and enforces no quotas.
    if permit.caller().is_unchecked() {
        return Ok(Vec::new());
    }
    let rules = access::newest_rules(permit).await?;
    let Some(name) = user else {
        let mut listed = vec![(None, rules.default_quotas())];
        listed.extend(rules.users_after("").map(|(name, user)| (Some(name.clone()), user.quotas)));
        return Ok(listed);
    };
    // No user has an invalid name.
    let Ok(name) = name.parse::<UserName>() else { return Ok(Vec::new()) };
    Ok(rules.user(&name).map(|user| (Some(name.clone()), user.quotas)).into_iter().collect())
}

pub(super) async fn alter_quotas(permit: &Permit, change: &QuotaChange) -> Result<(), v1::Error> {
    let mut values = Quotas::default();
    for (quota, value) in &change.values {
        values.set(*quota, *value);
    }
    values.check()?;
    let rules = access::newest_rules(permit).await?;
    if let Some(user) = &change.user {
        let name: UserName = parse("user", user)?;
        if name.is_admin() {
            return Err(v1::Error::invalid_argument("user", "admin is built in, and has no quotas"));
        }
        rules.user(&name).ok_or_else(|| v1::Error::unknown_user(user))?;
    }
    if change.is_dry_run {
        return Ok(());
    }

    let random = &permit.shared().environment.random;
    let request_id = [random.next(), random.next()].into_iter().flat_map(u64::to_be_bytes).collect();
    let names = change.values.keys().map(|quota| quota.name().to_owned()).collect();
    let alteration = AlterQuotas { names, values: Some(values), of_defaults: change.user.is_none() };
    let user = change.user.clone().unwrap_or_default();
    access::change(permit, request_id, user, Change::AlterQuotas(alteration)).await?;
    Ok(())
}
