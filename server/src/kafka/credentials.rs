//! DescribeUserScramCredentials and AlterUserScramCredentials: Kafka's view of the users' secrets.
//!
//! Kafka has no users, only credentials. So a user without one is not listed here, and the first one creates a user.

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::{ErrorCode, alter_user_scram_credentials as alter, describe_user_scram_credentials as describe};
use quipu_protocol::UserName;
use quipu_protocol::access::{CredentialsChange, ScramCredential, ScramHash};
use quipu_protocol::v1::{self, error::Kind};
use quipu_state::AccessRules;

use super::call::{Call, check_count, int};
use super::failure::{Close, Failure};

/// Describes the credentials of the users that the request names, or else of all users.
pub(super) async fn describe_user_scram_credentials(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    let requested = request.users.unwrap_or_default();
    check_count(requested.len())?;
    let rules = match call.services.describe_credentials(call.sender.clone()).await {
        Ok(rules) => rules,
        Err(error) => {
            let Failure { code: error_code, message: error_message } = failure_of(error);
            return Ok(describe::Response { error_code, error_message, ..describe::Response::default() });
        }
    };

    let mut outcomes = BTreeMap::new();
    if requested.is_empty() {
        for (name, _) in rules.users_after("").filter(|(_, user)| user.secret.is_some()) {
            outcomes.insert(name.to_string(), credentials_of(&rules, name.as_str()));
        }
    }
    for describe::UserName { name } in requested {
        let outcome = if outcomes.contains_key(&name) {
            Err(Failure::new(ErrorCode::DUPLICATE_RESOURCE, "the request names this user twice"))
        } else {
            credentials_of(&rules, &name)
        };
        outcomes.insert(name, outcome);
    }

    let mut results = Vec::new();
    for (user, outcome) in outcomes {
        let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
        results.push(describe::UserResult {
            user,
            error_code,
            error_message,
            credential_infos: outcome.unwrap_or_default(),
        });
    }
    Ok(describe::Response { results, ..describe::Response::default() })
}

fn credentials_of(rules: &AccessRules, name: &str) -> Result<Vec<describe::CredentialInfo>, Failure> {
    let user = name.parse().ok().and_then(|name| rules.user(&name));
    let Some((credentials, _)) = user.and_then(|user| user.secret.as_ref()) else {
        return Err(Failure::new(ErrorCode::RESOURCE_NOT_FOUND, "this user has no SCRAM credential"));
    };
    let mut infos = Vec::new();
    for (hash, keys) in credentials.iter() {
        infos.push(describe::CredentialInfo { mechanism: hash.kafka_code(), iterations: int(keys.iterations) });
    }
    Ok(infos)
}

/// The parts of a request that concern one user. They take effect together, or not at all.
#[derive(Default)]
struct Alterations {
    deletions: Vec<alter::Deletion>,
    upsertions: Vec<alter::Upsertion>,
}

/// Sets and removes credentials, for one user after the other.
pub(super) async fn alter_user_scram_credentials(
    call: &Call,
    request: alter::Request,
) -> Result<alter::Response, Close> {
    let mut by_user: BTreeMap<String, Alterations> = BTreeMap::new();
    for deletion in request.deletions {
        by_user.entry(deletion.name.clone()).or_default().deletions.push(deletion);
    }
    for upsertion in request.upsertions {
        by_user.entry(upsertion.name.clone()).or_default().upsertions.push(upsertion);
    }
    check_count(by_user.len())?;

    let mut results = Vec::new();
    let mut common_failure: Option<Failure> = None;
    for (user, alterations) in by_user {
        let failure = match &common_failure {
            Some(failure) => failure.clone(),
            None => Failure::of(&alter_user(call, &user, alterations).await),
        };
        // A denial and a catalog without a majority are slow to find out, and hold for the remaining users too.
        if matches!(failure.code, ErrorCode::CLUSTER_AUTHORIZATION_FAILED | ErrorCode::REQUEST_TIMED_OUT) {
            common_failure = Some(failure.clone());
        }
        results.push(alter::UserResult { user, error_code: failure.code, error_message: failure.message });
    }
    Ok(alter::Response { results, ..alter::Response::default() })
}

async fn alter_user(call: &Call, user: &str, alterations: Alterations) -> Result<(), Failure> {
    let user: UserName = user.parse().map_err(unacceptable)?;
    let only_deletes = alterations.upsertions.is_empty();
    let change = alterations.into_change()?;
    let changed = call.services.alter_credentials(call.sender.clone(), &user, change).await.map_err(failure_of)?;
    if only_deletes && !changed {
        return Err(Failure::new(ErrorCode::RESOURCE_NOT_FOUND, "this user has no credential of that mechanism"));
    }
    Ok(())
}

impl Alterations {
    /// Checks the mechanisms and the credentials, and converts them to a change of a user.
    fn into_change(self) -> Result<CredentialsChange, Failure> {
        let mut seen = BTreeSet::new();
        let mut mechanism = |code| match ScramHash::from_kafka_code(code) {
            None => Err(Failure::new(
                ErrorCode::UNSUPPORTED_SASL_MECHANISM,
                format!("unknown mechanism {code}: expected SCRAM-SHA-256 or SCRAM-SHA-512"),
            )),
            Some(hash) if seen.insert(hash) => Ok(hash),
            Some(hash) => Err(Failure::new(
                ErrorCode::DUPLICATE_RESOURCE,
                format!("the request alters {} of this user twice", hash.name()),
            )),
        };
        let mut remove = Vec::new();
        for deletion in self.deletions {
            remove.push(mechanism(deletion.mechanism)?);
        }
        let mut set = Vec::new();
        for upsertion in self.upsertions {
            let hash = mechanism(upsertion.mechanism)?;
            let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
            let credential =
                ScramCredential::of_salted_password(hash, upsertion.salt, iterations, &upsertion.salted_password);
            set.push(credential.map_err(unacceptable)?);
        }
        Ok(CredentialsChange::of(&set, &remove))
    }
}

fn unacceptable(reason: impl ToString) -> Failure {
    Failure::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, reason)
}

fn failure_of(error: v1::Error) -> Failure {
    match error.kind {
        Some(Kind::PermissionDenied(_) | Kind::Unauthenticated(_)) => {
            Failure::new(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, error.message)
        }
        Some(Kind::InvalidArgument(_)) => unacceptable(error.message),
        _ => Failure::of_change(error),
    }
}
