//! Quotas as flags, as text and as JSON.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quipu_output::{Table, grouped};
use quipu_sdk::units::{self, UnitError};
use quipu_sdk::{Limit, Permission, Quota, Quotas, UserDescription};
use serde_json::{Map, Value};

const UNLIMITED: &str = "unlimited";
const DEFAULT: &str = "default";

/// The quotas that are given on the command line. A value of `None` restores the quota's default.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct QuotaFlags(BTreeMap<Quota, Option<u64>>);

impl QuotaFlags {
    /// Returns `quotas` with the values of the flags that are given.
    pub(super) fn applied_to(&self, mut quotas: Quotas) -> Quotas {
        for (quota, value) in &self.0 {
            quotas.set(*quota, *value);
        }
        quotas
    }
}

impl Args for QuotaFlags {
    fn augment_args(command: Command) -> Command {
        command.args(Quota::ALL.iter().map(|quota| {
            let help = format!("{}. Default: {}", quota.about(), text(quota.default_limit()));
            let value_name = if quota.is_bytes() { "BYTES" } else { "N" };
            let flag = Arg::new(quota.flag()).long(quota.flag()).help(help);
            flag.value_name(value_name).value_parser(move |text: &str| parse_flag(*quota, text))
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for QuotaFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(Quota::ALL.iter().filter_map(|quota| Some((*quota, *matches.get_one(quota.flag())?))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let given = Self::from_arg_matches(matches)?;
        self.0.extend(given.0);
        Ok(())
    }
}

/// Reason why a text is not a limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidLimit {
    #[error("{0}, or {UNLIMITED}")]
    Size(#[from] UnitError),
    #[error("expected a number from 1, or {UNLIMITED}")]
    Number,
}

/// Parses the flag of `quota`. Returns `None` for its default.
fn parse_flag(quota: Quota, text: &str) -> Result<Option<u64>, InvalidLimit> {
    if text == DEFAULT {
        return Ok(None);
    }
    parse_limit(quota, text).map(Some)
}

/// Parses a limit of `quota`: `unlimited`, or a number from 1. Bytes may have a unit.
pub(crate) fn parse_limit(quota: Quota, text: &str) -> Result<u64, InvalidLimit> {
    let limit = match text {
        UNLIMITED => Quotas::UNLIMITED,
        _ if quota.is_bytes() => units::parse_size(text)?,
        _ => text.parse().map_err(|_| InvalidLimit::Number)?,
    };
    if limit == 0 { Err(InvalidLimit::Number) } else { Ok(limit) }
}

fn text(limit: Limit) -> String {
    match limit {
        Limit::Unlimited => UNLIMITED.to_owned(),
        Limit::Of(amount) => grouped(amount),
        Limit::Share(share) => share.to_owned(),
    }
}

/// The limits of `user`, for people.
pub(super) fn table(user: &UserDescription) -> Table<4> {
    let mut table = Table::new(["quota", " limit", "set", "counts"]);
    for &quota in Quota::ALL {
        let limit =
            user.quotas.or(user.default_quotas).limit(quota, user.permissions.contains(&Permission::everything()));
        let used = if quota == Quota::Logs { format!(": it has {}", grouped(user.logs)) } else { String::new() };
        let origin = if user.quotas.get(quota).is_some() { "yes" } else { DEFAULT };
        table.row([&quota.flag(), &text(limit), &origin, &format!("{}{used}", quota.about())]);
    }
    table
}

/// The limits of a user that has set no quota, for people.
pub(super) fn table_of_defaults(defaults: Quotas) -> Table<4> {
    let mut table = Table::new(["quota", " limit", "set", "counts"]);
    for &quota in Quota::ALL {
        let origin = if defaults.get(quota).is_some() { "yes" } else { DEFAULT };
        table.row([&quota.flag(), &text(defaults.limit(quota, false)), &origin, &quota.about()]);
    }
    table
}

/// Each quota as a number, as "unlimited", or as null for its default.
pub(super) fn json(quotas: Quotas) -> Map<String, Value> {
    let value = |quota| match quotas.get(quota) {
        Some(Quotas::UNLIMITED) => UNLIMITED.into(),
        value => Value::from(value),
    };
    Quota::ALL.iter().map(|quota| (quota.name().to_owned(), value(*quota))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_a_positive_number_unlimited_or_its_default() {
        let parse_bytes = |text| parse_flag(Quota::ReadRate, text);
        let parse_count = |text| parse_flag(Quota::Logs, text);
        for (text, value) in
            [("1", 1), ("1.5MB", 1_500_000), ("10MB", 10_000_000), ("8MiB", 8 << 20), ("unlimited", Quotas::UNLIMITED)]
        {
            assert_eq!(parse_bytes(text), Ok(Some(value)));
        }
        for text in ["", "0", "0MB", "-1", "1.5", "MB", "1G", "none", "defaultMB", "18446744073709551615kB"] {
            parse_bytes(text).expect_err(text);
        }
        assert_eq!((parse_count("7"), parse_count("default")), (Ok(Some(7)), Ok(None)));
        parse_count("7kB").expect_err("a count has no unit");
    }

    #[test]
    fn quotas_without_a_flag_stay() {
        let before = Quotas::default().with(Quota::ReadRate, 2).with(Quota::Connections, 3);
        let flags = QuotaFlags([(Quota::ReadRate, None), (Quota::Logs, Some(9))].into());
        assert_eq!(flags.applied_to(before), before.with(Quota::ReadRate, None).with(Quota::Logs, 9));
    }
}
