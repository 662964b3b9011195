//! The steps that delete the logs, topics and users which the files lack.

use std::str::FromStr;

use quipu_sdk::{NamePattern, UserName};

use super::access::revocation;
use super::{Operation, Step};
use crate::apply::definitions::{Definitions, Kind};

/// The names that may be deleted: one name, or all that begin with a prefix.
#[derive(Clone, Debug)]
pub(in crate::apply) struct Scope(NamePattern);

/// Error of a text that is no scope.
#[derive(Debug, thiserror::Error)]
#[error("expected a name, or a prefix with one * at its end, such as 'shop.*'")]
pub(in crate::apply) struct InvalidScope;

impl FromStr for Scope {
    type Err = InvalidScope;

    fn from_str(text: &str) -> Result<Self, InvalidScope> {
        let pattern: NamePattern = text.parse().map_err(|_| InvalidScope)?;
        // Such a wildcard would stand for itself, so that a comparison would silently look at nothing.
        if pattern.stem().contains(['*', '?']) {
            return Err(InvalidScope);
        }
        Ok(Self(pattern))
    }
}

/// Returns a step for each log, topic and user that is present and not wanted, if the files have a section for its kind,
/// and one of the `scopes` has its name. Without scopes, any name may be deleted.
pub(in crate::apply) fn deletions(present: &Definitions, wanted: &Definitions, scopes: &[Scope]) -> Vec<Step> {
    let may_delete = |kind: Kind, name: &str| {
        let is_in_scope = scopes.is_empty() || scopes.iter().any(|scope| scope.0.matches(name));
        wanted.listed.contains(&kind) && is_in_scope
    };
    let mut steps = Vec::new();
    for (name, (id, _)) in &present.logs {
        if !wanted.logs.contains_key(name) && may_delete(Kind::Logs, name.as_str()) {
            steps.push(Operation::DeleteLog(name.clone(), *id).step(&format!("- log {name}")));
        }
    }
    for (name, (id, _)) in &present.topics {
        if !wanted.topics.contains_key(name) && may_delete(Kind::Topics, name.as_str()) {
            steps.push(Operation::DeleteTopic(name.clone(), *id).step(&format!("- topic {name}")));
        }
    }
    let is_unwanted = |user: &UserName| !wanted.users.contains_key(user) && may_delete(Kind::Users, user.as_str());
    for name in present.users.keys() {
        if !name.is_everyone() && is_unwanted(name) {
            steps.push(Operation::DeleteUser(name.clone()).step(&format!("- user {name}")));
        }
    }
    let everyone = UserName::everyone();
    if let Some((_, permissions)) = present.users.get(&everyone)
        && is_unwanted(&everyone)
    {
        // Grants sort before denials, and so end first.
        steps.extend(permissions.iter().map(|permission| revocation(&everyone, permission)));
    }
    steps
}
