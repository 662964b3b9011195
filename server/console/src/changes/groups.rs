//! Changes of reader groups and consumer groups: moving their positions, and deleting them.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use maud::html;
use quipu_admin::escape::{command_line, quoted};
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{Client, Consistency, Cursor, LogRef, LogSummary, Offset, PartitionOffset, ReadFrom};

use super::plan::{Described, Plan, change, done};
use crate::html::{input, number, table, url};
use crate::pages::groups::{GroupName, LOGS_OF_A_PAGE, Progress};
use crate::visit::Visit;

/// Number of logs in which the new position is looked up at the same time.
const CONCURRENT_LOGS: usize = 32;

/// The planned move of a group's position in one log.
struct Seek {
    log: LogSummary,
    /// Start of the log.
    start: u64,
    /// Position of the group now, if it has one.
    before: Option<u64>,
    /// Position of the group after the move.
    after: u64,
    /// Cursor of a reader group, with its generation. A consumer group has none.
    cursor: Option<(Cursor, u64)>,
}

/// Describes the move of a group to another position, either in one of its logs or in all logs of the present page. The
/// group must have no members.
pub(super) async fn seek<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let Visit { client, fields, .. } = visit;
    let name = GroupName::of(visit);
    let mut group = name.describe(client, fields.optional("skip")?.unwrap_or(0), LOGS_OF_A_PAGE).await?;
    let is_chosen = move |progress: &Progress| !fields.has("only") || progress.log == fields.text("only");
    let chosen: Vec<&Progress> = group.logs.iter().filter(|progress| is_chosen(progress)).collect();
    // For a single log, the form begins with the present position.
    let suggested = match chosen[..] {
        [Progress { position: Some(position), .. }] if !fields.has("to") => position.to_string(),
        _ => fields.text("to").to_owned(),
    };
    let inputs = html! {
        label { span { "Log" } select name="only" {
            option value="" { @if group.total > group.logs.len() as u64 { "all of this page" } @else { "all" } }
            @for progress in &group.logs { option value=(progress.log) selected[progress.log == fields.text("only")] {
                (progress.log) @if let Some(position) = progress.position { ", now at " (grouped(position)) }
            } }
        } }
        (input("New position", "to", &suggested, ""))
        small.muted { "start, end, an offset, or a time such as -2h or " (crate::html::time(visit.now().get())) }
    };
    group.logs.retain(is_chosen);
    change(format!("Move {}", name.name), url("/group", &name.query()), inputs, async move {
        if !group.members.is_empty() {
            let members = counted(group.members.len() as u64, "member", "members");
            return Err(Failure::Refused(format!(
                "the group has {members}, whose next commit would undo the move: stop its readers first"
            )));
        }
        let to = visit.position("to")?.ok_or_else(|| Failure::Usage("enter the new position".to_owned()))?;
        let seeks: Vec<_> = group.logs.iter().map(|progress| resolve(visit, &name, progress, to)).collect();
        let seeks: Vec<Seek> = stream::iter(seeks).buffered(CONCURRENT_LOGS).try_collect().await?;
        Ok(plan(visit, name, seeks))
    })
}

/// Finds the offset that the position `to` has in the log of `progress`. After the confirmation, uses the offset that
/// the review has shown instead, because `end` or a time may stand for another offset by then.
async fn resolve(visit: &Visit<'_>, group: &GroupName, progress: &Progress, to: ReadFrom) -> Result<Seek, Failure> {
    let changed =
        || Failure::Refused(format!("{} was created or deleted meanwhile: review the move again", progress.log));
    let (log, _) = visit.find(&progress.log.parse()?).await?.ok_or_else(changed)?;
    let log_ref = LogRef::new(&log.name, log.id);
    let client = visit.client;
    let range = client.offsets(log_ref, Consistency::Linearizable).await?;
    let after = match to {
        _ if visit.fields.has("confirmed") => reviewed_offset(visit, &log).ok_or_else(changed)?,
        ReadFrom::Start => range.start(),
        ReadFrom::End => range.end(),
        ReadFrom::Time(at) => client.offset_at(log_ref, at, Consistency::Linearizable).await?.offset,
        ReadFrom::Offset(offset) if (range.start()..=range.end()).contains(&offset) => offset,
        ReadFrom::Offset(offset) => {
            return Err(Failure::Usage(format!("offset {offset} is outside {}, which has {range}", log.name)));
        }
    };
    let mut cursor = None;
    if !group.is_kafka {
        let group_cursor = client.group_cursor(&group.name.parse()?, log_ref);
        let generation = group_cursor.get().await?.map_or(0, |stored| stored.generation);
        cursor = Some((group_cursor, generation));
    }
    // Retention may have deleted the offset since the review. The group then moves to the log's start.
    Ok(Seek {
        log,
        start: range.start().get(),
        before: progress.position,
        after: after.max(range.start()).get(),
        cursor,
    })
}

/// Returns the offset that the review has shown for `log`. The field `offsets` has `ID-OFFSET` for each log, joined by dots.
fn reviewed_offset(visit: &Visit<'_>, log: &LogSummary) -> Option<Offset> {
    let prefix = format!("{}-", log.id);
    let mut pins = visit.fields.text("offsets").split('.');
    let offset = pins.find_map(|pin| pin.strip_prefix(&prefix)?.parse().ok())?;
    Some(Offset::new(offset))
}

/// Builds the review of `seeks`: a table of the positions, and a warning if records are skipped.
fn plan<'a>(visit: &'a Visit<'a>, name: GroupName, seeks: Vec<Seek>) -> Plan<'a> {
    let next_to_read = |seek: &Seek| seek.before.unwrap_or(0).max(seek.start);
    let skipped: u64 = seeks.iter().map(|seek| seek.after.saturating_sub(next_to_read(seek))).sum();
    let loss = (skipped > 0)
        .then(|| format!("The group will skip {}, and never process them.", counted(skipped, "record", "records")));
    let rows = html! { @for seek in &seeks { tr {
        td { (seek.log.name) } (number(seek.before)) (number(seek.after))
        td { @match seek.after.abs_diff(next_to_read(seek)) {
            0 => "none",
            count if seek.after > next_to_read(seek) => { "skips " (grouped(count)) },
            count => { "reads " (grouped(count)) " again" },
        } }
    } } };
    let commands: Vec<_> = seeks.iter().map(|seek| seek.command(&name)).collect();
    let pinned: Vec<_> = seeks.iter().map(|seek| format!("{}-{}", seek.log.id, seek.after)).collect();
    let plan = Plan::new(commands.join("\n"), loss, async move {
        commit(visit.client, &name, &seeks).await?;
        visit.session.trends.lock().clear();
        done("/group", &name.query())
    });
    let preview = table(&["Log", " Now", " Afterwards", "Effect"], "It reads no log.", rows);
    plan.pinning("offsets", pinned.join(".")).showing(preview)
}

/// Stores the new positions. A reader group has a cursor in each log, so a failure may leave only some of them moved.
async fn commit(client: &Client, name: &GroupName, seeks: &[Seek]) -> Result<(), Failure> {
    if name.is_kafka {
        let offsets: Vec<_> = seeks.iter().map(Seek::in_partition).collect();
        return Ok(client.seek_consumer_group(&name.name.parse()?, &offsets).await?);
    }
    // A member that joins meanwhile raises the generation, which refuses these commits.
    let mut commits = Vec::new();
    for seek in seeks {
        if let Some((cursor, generation)) = &seek.cursor {
            let commit = cursor.at(Offset::new(seek.after)).under(*generation);
            commits.push(cursor.commit_as(commit));
        }
    }
    let committed = stream::iter(commits).buffer_unordered(8 * CONCURRENT_LOGS).try_collect().await;
    committed.map_err(|error| Failure::from(error).context("not all positions have moved"))
}

impl Seek {
    /// Returns the new position as Kafka names it. A plain log is partition 0 of a topic with the log's name.
    fn in_partition(&self) -> PartitionOffset {
        let (topic, partition) = self.log.name.as_partition().unwrap_or((self.log.name.as_str(), 0));
        PartitionOffset::new(topic, partition, Offset::new(self.after))
    }

    /// Returns the shell command that makes this move.
    fn command(&self, group: &GroupName) -> String {
        let PartitionOffset { topic, partition, offset, .. } = self.in_partition();
        match &self.cursor {
            Some((_, generation)) => command_line(
                "cursor commit",
                &[self.log.name.as_str(), &group.cursor(), &offset.to_string()],
                &format!("--generation {generation}"),
            ),
            None => command_line(
                "group seek",
                &[&group.name],
                &format!("--topic={} --partition {partition} --to {offset}", quoted(&topic)),
            ),
        }
    }
}

pub(super) async fn delete<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let group = GroupName::of(visit);
    let loss = if group.is_kafka {
        "Its offsets will be lost for good. Its consumers then begin as auto.offset.reset says."
    } else {
        "The group will be forgotten. Its positions stay in its logs, as cursors."
    };
    change(format!("Delete {}", group.name), url("/group", &group.query()), html! {}, async move {
        Ok(Plan::new(command_line("group delete", &[&group.name], ""), Some(loss.to_owned()), async move {
            if group.is_kafka {
                visit.client.delete_consumer_group(&group.name.parse()?).await?;
            } else {
                visit.client.delete_reader_group(&group.name.parse()?).await?;
            }
            done("/groups", &[])
        }))
    })
}
