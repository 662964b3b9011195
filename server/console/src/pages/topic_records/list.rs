//! A list of a topic's records, with or without conditions.
//!
//! The link to the next step has these fields:
//!
//! | field | content |
//! |---|---|
//! | `at` | the positions in the partitions that have unread offsets. Without it, a group of partitions begins |
//! | `id` | the highest id of these partitions |
//! | `offsets` | the number of offsets that the group had to read at its beginning |
//! | `skip`, `total` | the number of partitions before the group, and in all groups |

use maud::html;
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{ReadFrom, TopicName};

use super::merge::Direction;
use super::partitions::{Found, MAX_PARTITIONS, Partition, Positions, chosen, positions, positions_text};
use super::shown::{Shown, note, omissions, open_transactions, partitions_text};
use super::step::{Step, seek};
use crate::html::time;
use crate::pages::search::Filter;
use crate::visit::Visit;

/// The partitions that a step reads.
struct Group {
    found: Found,
    /// Number of partitions in all groups.
    total: u64,
    /// Sentences on the partitions that the list leaves out.
    notes: Vec<String>,
}

/// Reads one step of a list. It goes back from the newest records, unless the field `from` names another start.
pub(super) async fn step(visit: &Visit<'_>, topic: &TopicName, filter: &Filter<'_>) -> Result<Shown, Failure> {
    let fields = &visit.fields;
    let from = visit.position("from")?.unwrap_or(ReadFrom::End);
    let direction = if from == ReadFrom::End { Direction::NewestFirst } else { Direction::OldestFirst };
    let skip = fields.optional::<u64>("skip")?.unwrap_or(0);
    let Group { mut found, total, mut notes } = if fields.has("at") {
        resume(visit, topic, direction).await?
    } else {
        begin(visit, topic, filter, from, skip).await?
    };
    if !fields.has("at") {
        notes.extend(open_transactions(&found.partitions));
    }
    let offsets = fields.optional("offsets")?.unwrap_or_else(|| unread_offsets(&found.partitions));
    let id = found.highest_id().map(|id| id.to_string()).unwrap_or_default();

    let step = Step::read(visit, filter, direction, &mut found.partitions).await?;
    notes.extend(omissions(&found.silent, &step.failed));
    if !step.postponed.is_empty() {
        let postponed = partitions_text(step.postponed.len());
        notes.push(format!("There was no time to read {postponed}. Their records follow, out of order."));
    }

    let has_failed = |partition: &Partition| step.failed.iter().any(|(number, _)| *number == partition.number);
    found.partitions.retain(|partition| !partition.unread.is_empty() && !has_failed(partition));
    let position = |partition: &Partition| (partition.number, direction.position(&partition.unread));
    let at = positions_text(&found.partitions.iter().map(position).collect::<Positions>());
    let group_end = skip.saturating_add(MAX_PARTITIONS as u64).min(total);
    let next = if !at.is_empty() {
        Some(fields.with(&[("at", &at), ("id", &id), ("offsets", &offsets), ("total", &total)]))
    } else if group_end < total {
        Some(fields.with(&[("at", &""), ("id", &""), ("offsets", &""), ("skip", &group_end)]))
    } else {
        None
    };

    let unread = unread_offsets(&found.partitions);
    let status = html! {
        progress value=(offsets.saturating_sub(unread)) max=(offsets) {}
        span {
            @if direction == Direction::NewestFirst { "Newest first, " } @else { "Oldest first, " }
            @if total > MAX_PARTITIONS as u64 {
                (MAX_PARTITIONS) " partitions at a time, now up to " (grouped(group_end)) " of " (grouped(total))
            } @else { "from " (counted(total, "partition", "partitions")) }
            @if next.is_none() { ": nothing is left to read." }
            @else if unread == 0 { "." }
            @else { ": " (counted(unread, "offset is", "offsets are")) " left to read." }
        }
    };
    let rows = html! { @for text in &notes { (note(text)) } @for row in &step.rows { (row) } };
    Ok(Shown { status, rows, next, pause_ms: 0 })
}

/// Finds the partitions of a new group, and places each at `from`.
async fn begin(
    visit: &Visit<'_>,
    topic: &TopicName,
    filter: &Filter<'_>,
    from: ReadFrom,
    skip: u64,
) -> Result<Group, Failure> {
    let mut found = match chosen(&visit.fields)? {
        Some(numbers) => Found::named(visit, topic, numbers).await?,
        None if from == ReadFrom::End && filter.is_empty() => return newest(visit, topic).await,
        None => Found::group(visit, topic, skip).await?,
    };
    found.check_topic(&visit.fields)?;
    match from {
        ReadFrom::Start | ReadFrom::End => {}
        ReadFrom::Offset(offset) => {
            for partition in &mut found.partitions {
                partition.unread = Direction::OldestFirst.unread(&partition.unread, offset.get());
            }
        }
        ReadFrom::Time(time) => {
            let mut partitions: Vec<&mut Partition> = found.partitions.iter_mut().collect();
            seek(visit, &mut partitions, time).await?;
        }
    }
    Ok(Group { total: found.total, found, notes: Vec::new() })
}

/// Finds the partitions with the newest records. They are the only group of their list.
async fn newest(visit: &Visit<'_>, topic: &TopicName) -> Result<Group, Failure> {
    let mut found = Found::all(visit, topic).await?;
    found.check_topic(&visit.fields)?;
    let mut older = found.keep_newest(MAX_PARTITIONS);
    older.retain(|partition| !partition.unread.is_empty());
    let mut notes = Vec::new();
    if let Some(newest) = older.first() {
        notes.push(format!(
            "This list leaves out {} without a record after {}. To see them, choose Partitions, or search.",
            partitions_text(older.len()),
            time(newest.content.newest.get())
        ));
    }
    if found.inspected < found.total {
        notes.push(format!(
            "There was no time to look at {} of the {} partitions. To see them, choose Partitions, or search.",
            grouped(found.total - found.inspected),
            grouped(found.total)
        ));
    }
    Ok(Group { total: found.partitions.len() as u64, found, notes })
}

/// Finds the partitions in the field `at`, and places each at its position.
async fn resume(visit: &Visit<'_>, topic: &TopicName, direction: Direction) -> Result<Group, Failure> {
    let positions = positions(&visit.fields)?;
    let mut found = Found::named(visit, topic, positions.keys().copied().collect()).await?;
    found.check_topic(&visit.fields)?;
    for partition in &mut found.partitions {
        if let Some(position) = positions.get(&partition.number) {
            partition.unread = direction.unread(&partition.unread, *position);
        }
    }
    Ok(Group { found, total: visit.fields.required("total")?, notes: Vec::new() })
}

fn unread_offsets(partitions: &[Partition]) -> u64 {
    partitions.iter().map(|partition| partition.unread.end - partition.unread.start).fold(0, u64::saturating_add)
}
