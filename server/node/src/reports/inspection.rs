//! Pages of logs with their sizes, cursors and checkpoints. Needs no majority, and wakes no log.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::{LogSize, NodeReport, StatusRequest};
use quipu_protocol::v1::{self, LogSelection};
use quipu_protocol::{LogId, LogName, LogPattern, NodeId, Timestamp};
use quipu_state::log::LogView;

use super::{Reports, index};

/// Maximum number of cursors on one page, and of checkpoints. A page of this size fits into one message between nodes.
const MAX_MARKS: usize = 8_000;
/// Number of cursors that take as much room as the description of one queue.
const MARKS_PER_QUEUE: usize = 4;
/// Time in which a node has to answer. A page leaves out slower nodes.
const TIMEOUT: Duration = Duration::from_millis(400);
/// Additional time for each log on the page.
const TIMEOUT_PER_LOG: Duration = Duration::from_millis(2);

/// Maximum number of logs on a page.
pub const MAX_INSPECTED: usize = 1_000;

impl Reports {
    /// Returns a page of the logs that match `pattern`, and for which `sees` says that the caller may see them.
    ///
    /// 1. The logs of the `selection` are listed in their order, and the page is cut from that list.
    /// 2. Each node reports its replicas of these logs. The replica that has applied the most stands for its log.
    pub async fn inspect_logs(
        &self,
        selection: LogSelection,
        page: Range<u64>,
        cursor_prefix: String,
        pattern: Option<&LogPattern>,
        sees: &(dyn Fn(&LogName) -> bool + Sync),
    ) -> v1::InspectLogsResponse {
        let mut nodes = self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let ids = self.select_logs(&mut nodes, selection, pattern, sees).await;
        let start = usize::try_from(page.start).unwrap_or(usize::MAX);
        let end = usize::try_from(page.end).unwrap_or(usize::MAX);
        let page: Vec<LogId> = ids.iter().copied().take(end).skip(start).collect();
        let mut contents = self.foremost_contents(nodes, &page, cursor_prefix).await;

        let mut logs = Vec::new();
        let mut topics = BTreeSet::new();
        for id in page {
            if let Some((topic, _)) = self.catalog.view(|catalog| catalog.topic_of(id)).flatten()
                && !topic.is_plain_log
            {
                topics.insert(topic.name.to_string());
            }
            if let Some(log) = self.catalog.view(|catalog| catalog.summary(id)).flatten() {
                logs.push(v1::InspectedLog { content: contents.remove(&log.id), log: Some(log) });
            }
        }
        v1::InspectLogsResponse { logs, total: ids.len() as u64, topics: topics.into_iter().collect() }
    }

    /// Lists all logs of a `selection` in its order. Removes from `nodes` each node that was asked and did not answer.
    async fn select_logs(
        &self,
        nodes: &mut Vec<NodeId>,
        selection: LogSelection,
        pattern: Option<&LogPattern>,
        sees: &(dyn Fn(&LogName) -> bool + Sync),
    ) -> Vec<LogId> {
        let mut sizes = BTreeMap::<LogId, u64>::new();
        if matches!(selection, LogSelection::BySize | LogSelection::Awake | LogSelection::WithCursors) {
            let request = StatusRequest { selection: selection.into(), ..StatusRequest::default() };
            let selected = self.ask_each(nodes, request).await.into_iter().flat_map(|report| report.selected);
            sizes.extend(selected.map(|size| (LogId::new(size.log), size.bytes)));
        }
        // The names are copied, because `sees` may read the catalog itself.
        let named = self.catalog.view(|catalog| {
            let selected = catalog.names_after("", pattern).filter(|(name, id)| match selection {
                LogSelection::ByName | LogSelection::BySize => true,
                LogSelection::Awake | LogSelection::WithCursors => sizes.contains_key(id),
                LogSelection::FewReplicas => catalog.logs().get(*id).is_some_and(|log| log.config.replicas < Some(3)),
                LogSelection::Topics => name.as_str().ends_with("/0") && catalog.topic_of(**id).is_some(),
            });
            selected.map(|(name, id)| (name.clone(), *id)).collect::<Vec<_>>()
        });
        let mut ids: Vec<LogId> =
            named.into_iter().flatten().filter(|(name, _)| sees(name)).map(|(_, id)| id).collect();
        if selection == LogSelection::BySize {
            ids.sort_by_cached_key(|id| Reverse(sizes.get(id).copied().unwrap_or(0)));
        }
        ids
    }

    /// Returns the content of each of the `logs`, from the replica that has applied the most. This node wins a tie.
    async fn foremost_contents(
        &self,
        mut nodes: Vec<NodeId>,
        logs: &[LogId],
        cursor_prefix: String,
    ) -> BTreeMap<u64, v1::LogContent> {
        if logs.is_empty() {
            return BTreeMap::new();
        }
        let inspected = logs.iter().map(|id| id.get()).collect();
        let request = StatusRequest { inspected, cursor_prefix, ..StatusRequest::default() };
        let reports = self.ask_each(&mut nodes, request).await;
        let mut contents: Vec<_> = reports.into_iter().flat_map(|report| report.contents).collect();
        contents.sort_by_key(|content| {
            // Only the leader knows why dead letters are not stored.
            let knows_problem = content.queues.iter().any(|queue| !queue.dead_letter_problem.is_empty());
            (content.applied_index, knows_problem, self.context.is_me(NodeId::new(content.node)))
        });
        // A later content of a log replaces an earlier one.
        contents.into_iter().map(|content| (content.id, content)).collect()
    }

    /// Returns the number of the journal's fsyncs, and true if the journal is waiting for the disk.
    pub fn disk_activity(&self) -> (u64, bool) {
        (self.context.journal().counters().fsyncs, self.context.journal().awaits_disk())
    }

    /// Sends `request` to all `nodes`, and removes those that do not answer.
    async fn ask_each(&self, nodes: &mut Vec<NodeId>, request: StatusRequest) -> Vec<NodeReport> {
        let limit = TIMEOUT + TIMEOUT_PER_LOG * u32::try_from(request.inspected.len()).unwrap_or(0);
        let reports = join_all(nodes.iter().map(|node| self.ask(*node, request.clone(), limit))).await;
        *nodes = nodes.iter().zip(&reports).filter(|(_, report)| report.is_some()).map(|(node, _)| *node).collect();
        reports.into_iter().flatten().collect()
    }

    /// This node's part of a page.
    pub(super) async fn inspection(&self, request: &StatusRequest) -> NodeReport {
        let mut report = NodeReport { selected: self.selected(request.selection()), ..NodeReport::default() };
        for &id in request.inspected.iter().take(MAX_INSPECTED) {
            let Some(log) = self.observe(LogId::new(id)).await else { continue };
            let content = content(&log.view, &request.cursor_prefix, MAX_MARKS / request.inspected.len());
            let node = self.context.config().node.get();
            report.contents.push(v1::LogContent { id, node, is_awake: log.status.is_some(), ..content });
            tokio::task::coop::consume_budget().await;
        }
        report
    }

    /// Returns the local logs that belong to `selection`, if only this node can know that. Sizes are filled in only for
    /// [`LogSelection::BySize`].
    fn selected(&self, selection: LogSelection) -> Vec<LogSize> {
        let mut awake = self.table.lock().active().clone();
        let asleep = match selection {
            LogSelection::ByName | LogSelection::FewReplicas | LogSelection::Topics => return Vec::new(),
            LogSelection::BySize => return self.sizes(),
            LogSelection::Awake => Default::default(),
            LogSelection::WithCursors => {
                awake.retain(|_, here| {
                    here.state.log().is_some_and(|log| log.local_cursors(|cursors| cursors.totals().count > 0))
                });
                self.table.lock().with_cursors.clone()
            }
        };
        awake.into_keys().chain(asleep).map(|log| LogSize { log: log.get(), bytes: 0 }).collect()
    }
}

/// Describes a replica with at most `max_marks` cursors, and as many checkpoints. While rows are unreadable, its sizes
/// are 0.
fn content(log: &LogView, prefix: &str, max_marks: usize) -> v1::LogContent {
    let range = log.log_range();
    let writer = log.local_writer();
    let holds = log.hold_usages().unwrap_or_default();
    let holds: BTreeMap<&str, _> = holds.iter().map(|usage| (usage.hold.cursor.as_str(), usage)).collect();
    let cursors = log.local_cursors(|cursors| {
        let with_holds =
            holds.keys().filter(|name| name.starts_with(prefix)).filter_map(|name| Some((*name, cursors.get(name)?)));
        let others =
            cursors.named(prefix, "").filter(|(name, cursor)| cursor.of.is_none() && !holds.contains_key(name));
        let inspected = with_holds.chain(others).filter_map(|(name, cursor)| {
            Some(v1::InspectedCursor {
                name: name.to_owned(),
                position: cursor.position?.get(),
                committed_at: cursors.committed_at(cursor).get(),
                held_until: holds.get(name).map_or(0, |usage| usage.hold.until.get()),
                held_bytes: holds.get(name).map_or(0, |usage| usage.bytes),
            })
        });
        inspected.take(max_marks).collect()
    });
    let time_of = |offset| log.times_of(offset).ok().map(|time| time.log.get());
    let age = || u64::try_from(time_of(None)?.saturating_sub(time_of(Some(range.start()))?)).ok();
    v1::LogContent {
        applied_index: index(log.applied()),
        start: range.start().get(),
        end: range.end().get(),
        stable_end: range.stable_end.get(),
        newest: log.newest_timestamp().map_or(i64::MIN, Timestamp::get),
        bytes: log.retained().unwrap_or_default().bytes,
        age_ms: (log.archive().end() <= range.start()).then(age).flatten().unwrap_or(0),
        cursors,
        queues: log.local_queues().into_iter().take(max_marks / MARKS_PER_QUEUE).collect(),
        checkpoints: log
            .local_checkpoints()
            .kept()
            .iter()
            .rev()
            .take(max_marks)
            .map(|checkpoint| v1::Checkpoint::of(*checkpoint))
            .collect(),
        writer: writer.holder,
        writer_epoch: writer.epoch.get(),
        ..v1::LogContent::default()
    }
}
