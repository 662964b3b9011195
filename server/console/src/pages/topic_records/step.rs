//! One step of a list or a tail: reads a window of each partition, and merges the windows into rows.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use futures_util::future::join_all;
use maud::Html;
use quipu_admin::failure::Failure;
use quipu_sdk::{Consistency, LogRef, ReadRecord, Timestamp};

use super::merge::{Direction, Match, Window, merge};
use super::partitions::Partition;
use crate::pages::records::Excerpt;
use crate::pages::search::Filter;
use crate::visit::Visit;

/// Maximum number of records that one step shows.
const ROWS: usize = 50;
/// Number of partitions that are read at the same time.
const CONCURRENT_READS: usize = 16;
/// Size at which the first read of a partition aims, if its records are large.
const FIRST_READ_BYTES: u64 = 1 << 20;
/// Time that the partitions of a step share for a search.
const SEARCH_TIME: Duration = Duration::from_millis(700);
/// Time since the beginning of the request after which no further partition is begun.
const LAST_BEGIN: Duration = Duration::from_secs(6);
/// Time since the beginning of the request at which reads are given up. The request itself has 8 s.
const READ_TIMEOUT: Duration = Duration::from_millis(7_500);
/// Time in which the nodes have to find the offsets of a point in time.
const SEEK_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of a step.
#[derive(Default)]
pub(super) struct Step {
    /// The rows, in the direction of reading.
    pub(super) rows: Vec<Html>,
    /// The partitions that could not be read, each with the reason.
    pub(super) failed: Vec<(u32, Failure)>,
    /// Numbers of the partitions for which there was no time left.
    pub(super) postponed: Vec<u32>,
}

impl Step {
    /// Reads the next rows, and removes them from the unread offsets of the `partitions`.
    ///
    /// 1. The partitions are read in waves, those with the newest records first.
    /// 2. The waves end early if the remaining partitions have only records that come after a full page.
    /// 3. The windows are merged, and each partition advances to its first match that is not shown.
    ///
    /// Fails if no partition can be read, which is the case without the permission.
    pub(super) async fn read(
        visit: &Visit<'_>,
        filter: &Filter<'_>,
        direction: Direction,
        partitions: &mut [Partition],
    ) -> Result<Self, Failure> {
        let mut waiting: Vec<usize> = (0..partitions.len()).filter(|at| !partitions[*at].unread.is_empty()).collect();
        waiting.sort_by_key(|at| Reverse(partitions[*at].content.newest));
        let waves = u32::try_from(waiting.len().div_ceil(CONCURRENT_READS)).unwrap_or(u32::MAX);
        let reading = Reading { visit, filter, direction, share: SEARCH_TIME / waves.max(1) };

        let mut step = Self::default();
        let mut windows = Vec::new();
        // `windows[n]` belongs to `partitions[owners[n]]`.
        let mut owners = Vec::new();
        for wave in waiting.chunks(CONCURRENT_READS) {
            if direction == Direction::NewestFirst && fills_page(&windows, partitions[wave[0]].content.newest) {
                break;
            }
            if visit.elapsed() > LAST_BEGIN && !windows.is_empty() {
                step.postponed.extend(wave.iter().map(|at| partitions[*at].number));
                continue;
            }
            let reads: Vec<_> = wave.iter().map(|at| reading.window(&partitions[*at])).collect();
            for (outcome, at) in join_all(reads).await.into_iter().zip(wave) {
                match outcome {
                    Ok(window) => {
                        windows.push(window);
                        owners.push(*at);
                    }
                    Err(failure) => step.failed.push((partitions[*at].number, failure)),
                }
            }
        }
        if let (Some((_, failure)), true) = (step.failed.first(), windows.is_empty()) {
            return Err(failure.clone());
        }

        let mut shown = vec![0; windows.len()];
        for pick in merge(&windows, direction, ROWS) {
            let partition = &partitions[owners[pick.window]];
            let excerpt = &windows[pick.window].matches[pick.index].content;
            step.rows.push(excerpt.row(&partition.log, Some(partition.number)));
            shown[pick.window] += 1;
        }
        for ((window, owner), shown) in windows.iter().zip(owners).zip(shown) {
            partitions[owner].unread = window.unread_after(shown, direction);
        }
        Ok(step)
    }
}

/// Returns true if `windows` have a full page of records, none of which is older than `time`.
fn fills_page(windows: &[Window<Excerpt>], time: Timestamp) -> bool {
    let picks = merge(windows, Direction::NewestFirst, ROWS);
    picks.len() == ROWS && picks.iter().all(|pick| windows[pick.window].matches[pick.index].timestamp >= time)
}

/// Advances each of the `partitions` to its first record at or after `time`. Fails if one of them cannot say where that
/// is.
pub(super) async fn seek(visit: &Visit<'_>, partitions: &mut [&mut Partition], time: Timestamp) -> Result<(), Failure> {
    for wave in partitions.chunks_mut(CONCURRENT_READS) {
        let seeks: Vec<_> = wave.iter().map(|partition| offset_at(visit, partition, time)).collect();
        let Some(offsets) = visit.until(SEEK_TIMEOUT, join_all(seeks)).await else {
            return Err(Failure::Unavailable(
                "the nodes are slow to find that time: choose fewer partitions".to_owned(),
            ));
        };
        for (partition, offset) in wave.iter_mut().zip(offsets) {
            partition.unread = Direction::OldestFirst.unread(&partition.unread, offset?);
        }
    }
    Ok(())
}

async fn offset_at(visit: &Visit<'_>, partition: &Partition, time: Timestamp) -> Result<u64, Failure> {
    if partition.content.newest < time {
        return Ok(partition.unread.end);
    }
    let log = LogRef::new(&partition.log.name, partition.log.id);
    Ok(visit.client.offset_at(log, time, Consistency::Local).await?.offset.get())
}

/// The way in which one step reads its partitions.
struct Reading<'a> {
    visit: &'a Visit<'a>,
    filter: &'a Filter<'a>,
    direction: Direction,
    /// Time after which the window of a partition stops growing.
    share: Duration,
}

impl Reading<'_> {
    /// Reads the next window of `partition`.
    ///
    /// A log can be read only forwards, and the number of matches in a range of offsets is unknown. So the window grows
    /// by ranges of doubling size, until it has a page of matches or its time is over.
    async fn window(&self, partition: &Partition) -> Result<Window<Excerpt>, Failure> {
        let deadline = self.visit.elapsed() + self.share;
        let mut window = Window { matches: Vec::new(), rest: partition.unread.clone(), edge: None };
        let mut count = first_count(partition);
        loop {
            let outcome = self.visit.until(READ_TIMEOUT, self.grow(&mut window, partition, count)).await;
            let has_grown = window.rest != partition.unread;
            match outcome {
                Some(Ok(())) => {}
                // The next step begins with the range that has failed, and reports its failure.
                _ if has_grown => return Ok(window),
                Some(Err(failure)) => return Err(failure),
                None => return Err(Failure::Unavailable("no records came in time".to_owned())),
            }
            if window.rest.is_empty() || window.matches.len() >= ROWS || self.visit.elapsed() >= deadline {
                return Ok(window);
            }
            count = count.saturating_mul(2);
        }
    }

    /// Adds the next `count` offsets to `window`, or fewer if they complete a page. Changes nothing unless it succeeds.
    async fn grow(&self, window: &mut Window<Excerpt>, partition: &Partition, count: u64) -> Result<(), Failure> {
        let (mut offsets, mut rest) = self.direction.split(&window.rest, count);
        let wanted = ROWS - window.matches.len();
        let is_backwards = self.direction == Direction::NewestFirst;
        let mut matches = VecDeque::new();
        let mut edge = None;
        while !offsets.is_empty() && (is_backwards || matches.len() < wanted) {
            let mut take = |record: ReadRecord| {
                if edge.is_none() || !is_backwards {
                    edge = Some(record.timestamp);
                }
                if !self.filter.matches(&record) {
                    return ControlFlow::Continue(());
                }
                let content = Excerpt::of(&record);
                let found = Match { offset: record.offset.get(), timestamp: record.timestamp, content };
                if is_backwards {
                    matches.push_front(found);
                    matches.truncate(wanted);
                } else {
                    matches.push_back(found);
                }
                if !is_backwards && matches.len() == wanted {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            };
            let Partition { log, content, .. } = partition;
            offsets.start = Filter::default().scan(self.visit, log, content, offsets.clone(), &mut take).await?;
        }

        // A full window ends with its last match, because further matches of the range were not kept.
        if let Some(last) = matches.get(wanted - 1) {
            rest = beyond(&window.rest, last.offset, self.direction);
        }
        window.matches.extend(matches);
        window.rest = rest;
        window.edge = edge.or(window.edge);
        Ok(())
    }
}

/// Returns the part of `offsets` that is read after `offset`.
const fn beyond(offsets: &Range<u64>, offset: u64, direction: Direction) -> Range<u64> {
    match direction {
        Direction::NewestFirst => offsets.start..offset,
        Direction::OldestFirst => offset + 1..offsets.end,
    }
}

/// Returns the number of offsets in the first read of `partition`: a page, or fewer if its records are large.
fn first_count(Partition { content, .. }: &Partition) -> u64 {
    let offsets = content.end.get().saturating_sub(content.start.get());
    let bytes_per_offset = content.bytes / offsets.max(1);
    (FIRST_READ_BYTES / bytes_per_offset.max(1)).clamp(1, ROWS as u64)
}
