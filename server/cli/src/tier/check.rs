//! `quipu tier check` and `quipu tier rekey`, which visit all objects of some logs.

use std::io::Write as _;

use futures_util::{StreamExt as _, stream};
use quipu_admin::failure::{Failure, with_causes};
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{ByteCount, CheckedTier, Client, LogPattern, LogRef, LogSummary, ReadError, TierCheck};
use serde_json::{Value, json};

use crate::transfer_bar;

/// Number of logs that are checked at a time.
const LOGS_AT_ONCE: usize = 4;

/// The logs that have objects, with their results.
pub(super) type Tiers = Vec<(LogSummary, CheckedTier)>;

pub(super) async fn run(
    client: &Client,
    pattern: Option<LogPattern>,
    check: TierCheck,
    json: bool,
) -> Result<(), Failure> {
    let (tiers, failure) = check_all(client, pattern, check).await?;
    if json {
        output::print_json(&json!({ "logs": Value::from_iter(tiers.iter().map(to_json)) }))?;
    } else if !tiers.is_empty() || failure.is_none() {
        print(&tiers, check)?;
    }
    check_nothing_is_lost(&tiers)?;
    failure.map_or(Ok(()), Err)
}

/// Checks the logs that match `pattern`, and returns the results of those that have objects.
///
/// A log that cannot be checked is reported on standard error, and the others are still checked. The second value is
/// then the failure with which the command should end, after it has used the results.
pub(super) async fn check_all(
    client: &Client,
    pattern: Option<LogPattern>,
    check: TierCheck,
) -> Result<(Tiers, Option<Failure>), Failure> {
    let logs = matching(client, pattern).await?;
    let bar = transfer_bar::measuring("checking", None);
    let on_progress = &|bytes| bar.inc(bytes);
    let check_one = |log: LogSummary| async move {
        let checked = client.tiers().check(LogRef::new(&log.name, log.id), check, on_progress).await;
        (log, checked)
    };
    let mut results = stream::iter(logs).map(check_one).buffered(LOGS_AT_ONCE);
    let mut tiers = Vec::new();
    let mut errors = Vec::new();
    while let Some((log, checked)) = results.next().await {
        match checked {
            Ok(checked) if checked.objects > 0 => tiers.push((log, checked)),
            Ok(_) => {}
            Err(ReadError::UnknownLog { .. }) if is_deleted(client, &log).await? => {}
            Err(error) => {
                bar.suspend(|| crate::report(&format!("{}: {}", log.name, with_causes(&error))));
                errors.push(error);
            }
        }
    }

    if errors.is_empty() {
        return Ok((tiers, None));
    }
    let message = format!("{} could not be checked", counted(errors.len() as u64, "log", "logs"));
    let is_retryable = errors.iter().all(ReadError::is_retryable);
    let failure = if is_retryable { Failure::Unavailable(message) } else { Failure::Refused(message) };
    Ok((tiers, Some(failure)))
}

/// Returns the logs that match `pattern`, and the partitions of the topics that match it. Fails if a given pattern
/// matches nothing.
async fn matching(client: &Client, pattern: Option<LogPattern>) -> Result<Vec<LogSummary>, Failure> {
    let mut logs = client.list_logs().await?;
    let Some(pattern) = pattern else { return Ok(logs) };
    logs.retain(|log| {
        let topic = log.name.as_partition().and_then(|(topic, _)| topic.parse().ok());
        pattern.matches(&log.name) || topic.is_some_and(|topic| pattern.matches(&topic))
    });
    if logs.is_empty() {
        return Err(Failure::Refused(format!("no log matches {pattern}")));
    }
    Ok(logs)
}

/// Asks the catalog if `log` is gone. The answer of a node is not enough: one that lags behind may not know a new log.
async fn is_deleted(client: &Client, log: &LogSummary) -> Result<bool, Failure> {
    let present = client.logs(Some((&log.name).into())).next().await?;
    Ok(present.is_none_or(|present| present.id != log.id))
}

/// Fails if any log has lost records. The advice names the first lost range.
fn check_nothing_is_lost(tiers: &Tiers) -> Result<(), Failure> {
    let Some((log, range)) = tiers.iter().find_map(|(log, tier)| Some((log, *tier.lost_ranges().first()?))) else {
        return Ok(());
    };
    let name = &log.name;
    let start = range.start();
    let end = range.end();
    Err(Failure::Refused(format!(
        "the object store has lost records. Bring them back from a backup, or give up one range after the other:\n  \
         quipu tier refill --store BACKUPS\n  quipu tier accept-loss {name} --from {start} --to {end}"
    )))
}

fn print(tiers: &Tiers, check: TierCheck) -> Result<(), Failure> {
    let mut screen = output::for_people();
    if tiers.is_empty() {
        return Ok(writeln!(screen, "no checked log has records in the object store")?);
    }
    let mut table = Table::new(["log", " objects", " size", "state"]);
    for (log, tier) in tiers {
        let ranges: Vec<String> = tier.lost_ranges().iter().map(ToString::to_string).collect();
        let state = match check {
            _ if !ranges.is_empty() => format!("LOST {}", ranges.join(", ")),
            TierCheck::Presence => "present".to_owned(),
            TierCheck::Content => "intact".to_owned(),
            TierCheck::Rekey => format!("intact, {} encrypted again", tier.rekeyed),
        };
        table.row([&log.name, &tier.objects, &ByteCount(tier.bytes), &state]);
    }
    Ok(table.write(&mut screen, "")?)
}

fn to_json((log, tier): &(LogSummary, CheckedTier)) -> Value {
    let ranges =
        tier.lost_ranges().into_iter().map(|range| json!({ "start": range.start().get(), "end": range.end().get() }));
    json!({ "name": log.name.as_str(), "objects": tier.objects, "bytes": tier.bytes, "lost": Value::from_iter(ranges) })
}
