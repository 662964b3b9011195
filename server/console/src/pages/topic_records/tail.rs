//! A live tail of a topic.
//!
//! The tail has a position in each of up to [`MAX_PARTITIONS`] partitions: the field `at`. For all other partitions it has
//! one time, the field `since`, before which their records are old. A partition without a position joins the tail when it
//! is awake and has a newer record. The partition that has been quiet for longest makes room, and `since` moves past its
//! last record.

use maud::html;
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{Timestamp, TopicName};

use super::merge::Direction;
use super::partitions::{Found, MAX_PARTITIONS, Partition, Positions, chosen, positions, positions_text};
use super::shown::{Shown, note, omissions, open_transactions, partitions_text};
use super::step::{Step, seek};
use crate::pages::search::Filter;
use crate::visit::Visit;

/// Shortest pause between two steps, unless a search has fallen behind.
const MIN_PAUSE_MS: u128 = 1_000;

/// The partitions that a step reads, each with its new offsets.
struct Followed {
    found: Found,
    /// Positions of the last step in partitions that are still followed.
    positions: Positions,
    since: Timestamp,
    /// Number of partitions that may have new records, and for which the tail has no room.
    crowded_out: u64,
}

/// Reads one step of a tail. The first step shows the newest records, and each later one those that have come since.
pub(super) async fn step(visit: &Visit<'_>, topic: &TopicName, filter: &Filter<'_>) -> Result<Shown, Failure> {
    let fields = &visit.fields;
    let last_since = fields.optional("since")?.map(Timestamp::new);
    let Followed { mut found, mut positions, since, crowded_out } = match last_since {
        None => begin(visit, topic).await?,
        Some(since) => resume(visit, topic, since).await?,
    };
    // A tail without conditions skips ahead to the newest records. It would otherwise fall further and further behind a
    // topic that grows quickly.
    let is_first = last_since.is_none();
    let direction = if is_first || filter.is_empty() { Direction::NewestFirst } else { Direction::OldestFirst };
    let before: Vec<_> = found.partitions.iter().map(|partition| partition.unread.clone()).collect();
    let mut step = Step::read(visit, filter, direction, &mut found.partitions).await?;

    let mut skipped = 0_u64;
    for (partition, before) in found.partitions.iter().zip(before) {
        let has_failed = step.failed.iter().any(|(number, _)| *number == partition.number);
        let position = if is_first {
            before.end
        } else if has_failed || direction == Direction::OldestFirst {
            partition.unread.start
        } else {
            skipped = skipped.saturating_add(partition.unread.end - partition.unread.start);
            before.end
        };
        // The replica that has answered may be behind the one of the last step.
        let known = positions.entry(partition.number).or_default();
        *known = position.max(*known);
    }
    if direction == Direction::OldestFirst {
        step.rows.reverse();
    }

    let is_behind = direction == Direction::OldestFirst
        && step.failed.is_empty()
        && found.partitions.iter().any(|partition| !partition.unread.is_empty());
    // A costly step is repeated less often.
    let pause_ms = if is_behind || is_first { 0 } else { (visit.elapsed().as_millis() * 3).max(MIN_PAUSE_MS) };
    let id = found.highest_id().max(fields.optional("id")?).map(|id| id.to_string()).unwrap_or_default();
    let next = fields.with(&[("at", &positions_text(&positions)), ("since", &since.get()), ("id", &id)]);
    // Later steps do not look at the partitions that the first one has missed, so its notes have to stay on the page.
    let mut notes = if is_first { omissions(&found.silent, &[]) } else { Vec::new() };
    if is_first && found.inspected < found.total {
        let missed = grouped(found.total - found.inspected);
        notes.push(format!("There was no time to look for earlier records in {missed} of the partitions."));
    }
    let silent: &[u32] = if is_first { &[] } else { &found.silent };
    let status = html! { span {
        "Following " (partitions_text(positions.len())) ", newest first."
        @if positions.len() == MAX_PARTITIONS && !fields.has("partitions") { " Any other joins when it gets a record." }
        @if let Some(sentence) = open_transactions(&found.partitions) { " " (sentence) }
        @for sentence in omissions(silent, &step.failed) { " " strong { (sentence) } }
    } };
    let rows = html! {
        @for text in &notes { (note(text)) }
        @for row in &step.rows { (row) }
        @if skipped > 0 { (note(&format!("{} skipped, to keep up", counted(skipped, "offset", "offsets")))) }
        @if crowded_out > 0 { (note(&format!("{} skipped, to keep up", counted(crowded_out, "partition", "partitions")))) }
    };
    Ok(Shown { status, rows, next: Some(next), pause_ms })
}

/// Finds the partitions with the newest records.
async fn begin(visit: &Visit<'_>, topic: &TopicName) -> Result<Followed, Failure> {
    let mut found = match chosen(&visit.fields)? {
        Some(numbers) => Found::named(visit, topic, numbers).await?,
        None => Found::all(visit, topic).await?,
    };
    found.check_topic(&visit.fields)?;
    let knows_all = found.silent.is_empty() && found.inspected == found.total;
    let since = if knows_all { Timestamp::new(0) } else { visit.now() };
    let since = after(&found.keep_newest(MAX_PARTITIONS), since);
    Ok(Followed { found, positions: Positions::new(), since, crowded_out: 0 })
}

/// Finds the partitions that have positions and those that join, and places each at its first new record.
async fn resume(visit: &Visit<'_>, topic: &TopicName, since: Timestamp) -> Result<Followed, Failure> {
    let mut positions = positions(&visit.fields)?;
    let choice = chosen(&visit.fields)?;
    let followed = Found::named(visit, topic, positions.keys().copied().collect());
    let (mut found, awake) = tokio::try_join!(followed, Found::awake(visit, topic))?;
    if !positions.is_empty() {
        found.check_topic(&visit.fields)?;
    }
    for partition in &mut found.partitions {
        if let Some(position) = positions.get(&partition.number) {
            partition.unread = Direction::OldestFirst.unread(&partition.unread, *position);
        }
    }

    // A partition that has not answered keeps its position, and so its place.
    let room = MAX_PARTITIONS - positions.len().saturating_sub(found.partitions.len());
    let joins = |partition: &Partition| {
        let is_chosen = choice.as_ref().is_none_or(|numbers| numbers.contains(&partition.number));
        is_chosen && !positions.contains_key(&partition.number) && partition.content.newest >= since
    };
    found.partitions.extend(awake.partitions.into_iter().filter(joins));
    let displaced = found.keep_newest(room);
    positions.retain(|number, _| {
        found.silent.contains(number) || found.partitions.iter().any(|partition| partition.number == *number)
    });
    let mut joined: Vec<&mut Partition> =
        found.partitions.iter_mut().filter(|partition| !positions.contains_key(&partition.number)).collect();
    seek(visit, &mut joined, since).await?;

    let with_new_records = displaced.iter().filter(|partition| !partition.unread.is_empty()).count() as u64;
    let uninspected = if choice.is_none() { awake.total.saturating_sub(awake.inspected) } else { 0 };
    Ok(Followed { found, positions, since: after(&displaced, since), crowded_out: with_new_records + uninspected })
}

/// Returns the first time that is after all records of the `partitions`, and not before `since`.
fn after(partitions: &[Partition], since: Timestamp) -> Timestamp {
    let ends = partitions.iter().map(|partition| Timestamp::new(partition.content.newest.get().saturating_add(1)));
    ends.fold(since, Timestamp::max)
}
