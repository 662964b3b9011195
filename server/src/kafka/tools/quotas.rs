//! Kafka's quotas, which are the rates of Quipu's users. Kafka's *default user* stands for the default quotas.
//!
//! Quipu counts by user only, so it has no quotas for client ids or addresses. Requests to set one are refused.

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::alter_client_quotas::{self as alter, Component};
use quipu_kafka::{ErrorCode, describe_client_quotas as describe};
use quipu_protocol::access::{Quota, Quotas};
use quipu_protocol::v1::{self, error::Kind};

use crate::kafka::call::{Call, check_count};
use crate::kafka::failure::{Close, Failure};
use crate::services::QuotaChange;

/// Kafka's name of each quota that Quipu has. Both count bytes per second on each node.
const QUOTAS: [(&str, Quota); 2] = [("consumer_byte_rate", Quota::ReadRate), ("producer_byte_rate", Quota::AppendRate)];

const USER: &str = "user";
/// Kafka's other types of entities.
const OTHER_ENTITIES: [&str; 2] = ["client-id", "ip"];

/// Kafka's highest rate, which stands for no limit.
const UNLIMITED: f64 = i64::MAX as f64;

/// The values of a filter's field `match_type`.
const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// The entities that a filter selects.
#[derive(Debug, PartialEq, Eq)]
enum Selection<'a> {
    /// All users, and the default user.
    All,
    User(&'a str),
    DefaultUser,
    /// Only entities that Quipu does not have.
    Nothing,
}

/// Answers DescribeClientQuotas. It lists only the entities that have set one of Kafka's quotas.
pub(in crate::kafka) async fn describe_client_quotas(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    let outcome = list(call, &request).await;
    let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
    Ok(describe::Response { error_code, error_message, entries: outcome.ok(), throttle_time_ms: 0 })
}

async fn list(call: &Call, request: &describe::Request) -> Result<Vec<describe::Entry>, Failure> {
    let selection = select(request)?;
    let name = if let Selection::User(name) = selection { Some(name) } else { None };
    let listed = Box::pin(call.services.list_quotas(call.sender.clone(), name)).await.map_err(refusal)?;
    let mut entries = Vec::new();
    for (user, quotas) in listed {
        let is_selected = match selection {
            Selection::All | Selection::User(_) => true,
            Selection::DefaultUser => user.is_none(),
            Selection::Nothing => false,
        };
        let values = values_of(quotas);
        if is_selected && !values.is_empty() {
            let component = Component { entity_type: USER.to_owned(), entity_name: user.map(|user| user.to_string()) };
            entries.push(describe::Entry { entity: vec![component], values });
        }
    }
    Ok(entries)
}

/// Evaluates the filter of a request. An entity has to match each component. With `strict`, it may have no others.
fn select(request: &describe::Request) -> Result<Selection<'_>, Failure> {
    let mut selection = if request.strict { Selection::Nothing } else { Selection::All };
    let mut types = BTreeSet::new();
    for filter in &request.components {
        let entity_type = filter.entity_type.as_str();
        if entity_type != USER && !OTHER_ENTITIES.contains(&entity_type) {
            return Err(invalid(format!(
                "the entity type {entity_type:.64} is unknown: expected user, client-id or ip"
            )));
        }
        if !types.insert(entity_type) {
            return Err(invalid(format!("the filter has the entity type {entity_type} twice")));
        }
        selection = match (filter.match_type, &filter.r#match) {
            (MATCH_NAME, Some(name)) => Selection::User(name),
            (MATCH_DEFAULT, None) => Selection::DefaultUser,
            (MATCH_ANY, None) => Selection::All,
            (other, _) => {
                return Err(invalid(format!(
                    "the match type is {other}: expected 0 with a name, or 1 or 2 without one"
                )));
            }
        };
    }
    let needs_other_entity = OTHER_ENTITIES.iter().any(|other| types.contains(other));
    Ok(if needs_other_entity { Selection::Nothing } else { selection })
}

fn values_of(quotas: Quotas) -> Vec<describe::Value> {
    let value = |(key, quota): &(&str, Quota)| {
        let rate = quotas.get(*quota)? as f64;
        Some(describe::Value { key: (*key).to_owned(), value: rate.min(UNLIMITED) })
    };
    QUOTAS.iter().filter_map(value).collect()
}

/// Answers AlterClientQuotas. The operations of one entity take effect together, or not at all.
pub(in crate::kafka) async fn alter_client_quotas(
    call: &Call,
    request: alter::Request,
) -> Result<alter::Response, Close> {
    check_count(request.entries.len())?;
    let mut entries = Vec::new();
    for entry in request.entries {
        let outcome = match parse_change(&entry, request.validate_only) {
            Ok(change) => Box::pin(call.services.alter_quotas(call.sender.clone(), &change)).await.map_err(refusal),
            Err(failure) => Err(failure),
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
        entries.push(alter::ResponseEntry { error_code, error_message, entity: entry.entity });
    }
    Ok(alter::Response { entries, throttle_time_ms: 0 })
}

fn parse_change(entry: &alter::RequestEntry, is_dry_run: bool) -> Result<QuotaChange, Failure> {
    let user = match &entry.entity[..] {
        [Component { entity_type, entity_name }] if entity_type == USER => entity_name.clone(),
        _ => {
            return Err(invalid(
                "Quipu has quotas only for users and the default user: give these clients a user of their own",
            ));
        }
    };
    let mut values = BTreeMap::new();
    for alter::Operation { key, value, remove } in &entry.ops {
        let Some((_, quota)) = QUOTAS.iter().find(|(name, _)| name == key) else {
            // A quota that Quipu lacks is not set, so its removal is complete.
            if *remove {
                continue;
            }
            return Err(invalid(format!(
                "Quipu has no quota {key:.64}: expected producer_byte_rate or consumer_byte_rate. See `quipu user quota`"
            )));
        };
        let rate = if *remove { None } else { Some(parse_rate(key, *value)?) };
        if values.insert(*quota, rate).is_some() {
            return Err(invalid(format!("{key} is changed twice")));
        }
    }
    Ok(QuotaChange { user, values, is_dry_run })
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the value is whole, and in range")]
fn parse_rate(key: &str, value: f64) -> Result<u64, Failure> {
    if !(1.0..=UNLIMITED).contains(&value) || value.fract() != 0.0 {
        return Err(invalid(format!("{key} is {value:?}: expected a whole number from 1 to {}", i64::MAX)));
    }
    Ok(if value == UNLIMITED { Quotas::UNLIMITED } else { value as u64 })
}

fn invalid(reason: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, reason)
}

fn refusal(error: v1::Error) -> Failure {
    match error.kind {
        Some(Kind::UnknownUser(_)) => Failure::new(ErrorCode::RESOURCE_NOT_FOUND, error.message),
        Some(Kind::Unauthenticated(_)) => Failure::new(ErrorCode::SECURITY_DISABLED, error.message),
        Some(Kind::InvalidArgument(_)) => invalid(error.message),
        _ => Failure::of_operation(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_a_whole_positive_number_and_the_highest_one_is_unlimited() {
        assert_eq!(parse_rate("rate", 1_024.0).ok(), Some(1_024));
        assert_eq!(parse_rate("rate", UNLIMITED).ok(), Some(Quotas::UNLIMITED));
        for value in [0.0, -1.0, 1.5, 1e19, f64::NAN, f64::INFINITY] {
            assert!(parse_rate("rate", value).is_err(), "{value}");
        }
    }

    #[test]
    fn filter_with_a_client_id_selects_no_user() {
        let filter = |entity_type: &str, name: Option<&str>| describe::Filter {
            entity_type: entity_type.to_owned(),
            match_type: if name.is_some() { MATCH_NAME } else { MATCH_ANY },
            r#match: name.map(str::to_owned),
        };
        for (components, strict, expected) in [
            (vec![], false, Some(Selection::All)),
            (vec![], true, Some(Selection::Nothing)),
            (vec![filter("user", Some("ann"))], true, Some(Selection::User("ann"))),
            (vec![filter("client-id", Some("ann"))], false, Some(Selection::Nothing)),
            (vec![filter("client-id", None), filter("user", None)], false, Some(Selection::Nothing)),
            (vec![filter("user", None), filter("user", None)], false, None),
            (vec![filter("group", None)], false, None),
        ] {
            let request = describe::Request { components, strict };
            assert_eq!(select(&request).ok(), expected, "{request:?}");
        }
    }
}
