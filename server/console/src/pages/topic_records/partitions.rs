//! The partitions that one list or tail reads, and its positions in them. Finding them wakes no log.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quipu_admin::failure::Failure;
use quipu_sdk::{LogContent, LogPattern, LogQuery, LogSelection, LogSummary, TopicName};

use crate::pages::groups::CURSOR_PREFIX;
use crate::visit::{Fields, Visit};

/// Maximum number of partitions that are read together. A link has a position for each, and a request's head has at
/// most 8 KiB.
pub(super) const MAX_PARTITIONS: usize = 200;
/// Number of logs that one call inspects.
const INSPECTED_LOGS: u32 = 1_000;
/// Time after which no further partitions of a large topic are inspected.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(4);

/// A partition of which a replica has answered.
pub(super) struct Partition {
    pub(super) number: u32,
    pub(super) log: LogSummary,
    pub(super) content: LogContent,
    /// The offsets that are still to be read. At first, these are all offsets before the first open transaction.
    pub(super) unread: Range<u64>,
}

/// The result of looking for partitions.
#[derive(Default)]
pub(super) struct Found {
    pub(super) partitions: Vec<Partition>,
    /// Numbers of the partitions of which no replica has answered.
    pub(super) silent: Vec<u32>,
    /// Number of partitions that match the query, including those that were not inspected.
    pub(super) total: u64,
    /// Number of partitions that were inspected.
    pub(super) inspected: u64,
}

impl Found {
    /// Finds the partitions with these `numbers`.
    pub(super) async fn named(visit: &Visit<'_>, topic: &TopicName, numbers: Vec<u32>) -> Result<Self, Failure> {
        if numbers.is_empty() {
            return Ok(Self::default());
        }
        let names: Vec<_> = numbers.into_iter().map(|number| topic.partition(number)).collect();
        Self::of(visit, query(topic).names(names)).await
    }

    /// Finds [`MAX_PARTITIONS`] partitions after the first `skip`, in the order of their names.
    pub(super) async fn group(visit: &Visit<'_>, topic: &TopicName, skip: u64) -> Result<Self, Failure> {
        let limit = u32::try_from(MAX_PARTITIONS).expect("it is small");
        Self::of(visit, query(topic).skip(skip).limit(limit)).await
    }

    /// Finds the partitions that are awake. A partition is awake for a while after each append.
    pub(super) async fn awake(visit: &Visit<'_>, topic: &TopicName) -> Result<Self, Failure> {
        Self::of(visit, query(topic).selection(LogSelection::Awake)).await
    }

    /// Finds all partitions, or as many as [`INSPECTION_TIMEOUT`] allows.
    pub(super) async fn all(visit: &Visit<'_>, topic: &TopicName) -> Result<Self, Failure> {
        let mut found = Self::of(visit, query(topic)).await?;
        while found.inspected < found.total && visit.elapsed() < INSPECTION_TIMEOUT {
            let page = Self::of(visit, query(topic).skip(found.inspected)).await?;
            found.partitions.extend(page.partitions);
            found.silent.extend(page.silent);
            found.inspected += page.inspected;
            found.total = page.total;
        }
        Ok(found)
    }

    async fn of(visit: &Visit<'_>, query: LogQuery) -> Result<Self, Failure> {
        let page = visit.client.inspect_logs(query).await?;
        let mut found = Self { total: page.total, inspected: page.logs.len() as u64, ..Self::default() };
        for (log, content) in page.logs {
            let Some((_, number)) = log.name.as_partition() else { continue };
            match content {
                Some(content) => {
                    let unread = content.start.get()..content.stable_end.max(content.start).get();
                    found.partitions.push(Partition { number, log, content, unread });
                }
                None => found.silent.push(number),
            }
        }
        Ok(found)
    }

    /// Keeps the `count` partitions with the newest records. Returns the others, the newest first.
    pub(super) fn keep_newest(&mut self, count: usize) -> Vec<Partition> {
        self.partitions.sort_by_key(|partition| (Reverse(partition.content.newest), partition.number));
        self.partitions.split_off(count.min(self.partitions.len()))
    }

    /// Returns the highest id of the partitions. All partitions of a later topic with the same name have higher ones.
    pub(super) fn highest_id(&self) -> Option<u64> {
        self.partitions.iter().map(|partition| partition.log.id.get()).max()
    }

    /// Fails if the topic is missing, or is not the one whose [highest id](Self::highest_id) is in the field `id`.
    pub(super) fn check_topic(&self, fields: &Fields) -> Result<(), Failure> {
        if self.total == 0 {
            return Err(Failure::Refused("there is no such topic or partition, or you may not see it".to_owned()));
        }
        let lowest_id = self.partitions.iter().map(|partition| partition.log.id.get()).min();
        match (lowest_id, fields.optional::<u64>("id")?) {
            (Some(lowest_id), Some(known_id)) if lowest_id > known_id => {
                Err(Failure::Refused("it was deleted, and its name is used again: open it from the list".to_owned()))
            }
            _ => Ok(()),
        }
    }
}

fn query(topic: &TopicName) -> LogQuery {
    LogQuery::default().pattern(LogPattern::partitions_of(topic)).limit(INSPECTED_LOGS).cursor_prefix(CURSOR_PREFIX)
}

/// An offset for each partition number. In a link, `0.17_3.250` is offset 17 of partition 0 and offset 250 of partition 3.
pub(super) type Positions = BTreeMap<u32, u64>;

pub(super) fn positions_text(positions: &Positions) -> String {
    let pairs: Vec<String> = positions.iter().map(|(number, offset)| format!("{number}.{offset}")).collect();
    pairs.join("_")
}

/// Parses the field `at`. The result is empty if the field is.
pub(super) fn positions(fields: &Fields) -> Result<Positions, Failure> {
    let parse_pair = |pair: &str| {
        let (number, offset) = pair.split_once('.')?;
        Some((number.parse().ok()?, offset.parse().ok()?))
    };
    let positions: Option<Positions> = fields.text("at").split_terminator('_').map(parse_pair).collect();
    positions
        .filter(|positions| positions.len() <= MAX_PARTITIONS)
        .ok_or_else(|| Failure::Usage("this link is damaged: open the records from the topic's page".to_owned()))
}

/// Parses the field `partitions`, such as `3` or `0-9, 12`. Returns `None` if it is empty, which stands for all.
pub(super) fn chosen(fields: &Fields) -> Result<Option<Vec<u32>>, Failure> {
    let text = fields.text("partitions").trim();
    if text.is_empty() {
        return Ok(None);
    }
    let invalid =
        || Failure::Usage(format!("invalid partitions {text:?}: expected up to {MAX_PARTITIONS}, such as 3 or 0-9,12"));
    let mut numbers = BTreeSet::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: u32 = first.trim().parse().map_err(|_| invalid())?;
        let last: u32 = last.trim().parse().map_err(|_| invalid())?;
        numbers.extend((first..=last).take(MAX_PARTITIONS + 1));
        if first > last || numbers.len() > MAX_PARTITIONS {
            return Err(invalid());
        }
    }
    Ok(Some(numbers.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choice_of_partitions_is_bounded() {
        let parse = |text: &str| chosen(&Fields::default().with(&[("partitions", &text)]));
        assert_eq!(parse("7, 0-2,1").unwrap(), Some(vec![0, 1, 2, 7]));
        assert_eq!(parse("1-200").unwrap().unwrap().len(), MAX_PARTITIONS);
        for text in ["0-200", "0-4294967295", "2-1", "1,", "-1", "all"] {
            parse(text).expect_err(text);
        }
    }

    #[test]
    fn positions_survive_a_link() {
        let parse = |text: &str| positions(&Fields::default().with(&[("at", &text)]));
        for given in [Positions::new(), Positions::from([(0, 17), (9_999, u64::MAX)])] {
            assert_eq!(parse(&positions_text(&given)).unwrap(), given);
        }
        parse("0.17_3").expect_err("an offset is missing");
        parse(&positions_text(&(0..=200).map(|number| (number, 0)).collect())).expect_err("they are too many");
    }
}
