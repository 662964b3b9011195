//! Records the starts of peers' disks, and the last commits of their journals.
//!
//! A disk that was restored from a snapshot acts for replicas that have voted and acknowledged
//! entries since. A node refuses a peer's disk if it has recorded
//!
//! ```text
//!   a later start of the disk, or another one with the same number
//!   a later disk of the node
//!   a later commit than the disk's journal ended with at a later start
//!   a later commit, from before this node started, than the disk's journal has now
//!   entries that the disk acknowledged at an earlier start, and lacks
//! ```
//!
//! Once a later start of a disk is known, messages of the earlier one are ignored. Otherwise
//! two processes on copies of one disk would both act for its replicas. Messages of a replaced
//! disk are ignored, too.
//!
//! Pure. The catalog keeps starts and replaced disks permanently, and the journal keeps commits
//! (see [`DiskHistory::unsaved`]). Everything else is lost with the process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_formats::peer::{Introduction, Refusal, refusal};
use quipu_protocol::{BootCount, ClusterId, Incarnation, NodeId};
use quipu_storage::journal::PeerCommit;
use tokio::sync::Notify;

use super::bounds::MAX_REMEMBERED_NODES;

/// Largest plausible number of a disk's starts: one a second for 136 years.
const MAX_STARTS: u64 = 1 << 32;

/// Refuses a number of starts that no disk can have. Recorded, it would make the disk's next start
/// seem to be one of an old copy.
pub fn check_starts(node: u64, starts: u64) -> Result<(), Refusal> {
    match starts {
        0..=MAX_STARTS => Ok(()),
        _ => Err(refusal(
            refusal::Reason::Malformed,
            format!("node {node}'s disk reports {starts} starts, and {MAX_STARTS} is the limit"),
        )),
    }
}

/// Recorded starts and commits of all nodes' disks.
#[derive(Default)]
pub(crate) struct DiskHistory {
    nodes: BTreeMap<NodeId, NodeHistory>,
    journals: BTreeMap<Incarnation, ReportedJournal>,
    /// Wakes the task that saves commits.
    reported: Arc<Notify>,
}

#[derive(Default)]
struct NodeHistory {
    /// Last start of each disk that the node may still use.
    starts: BTreeMap<Incarnation, Start>,
    /// Disks that were replaced, according to the catalog.
    retired: BTreeSet<Incarnation>,
    /// Disks with which the node was removed from the cluster.
    removed: BTreeSet<Incarnation>,
    /// Disks that lack entries which they acknowledged.
    reverted: BTreeSet<Incarnation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Start {
    count: BootCount,
    /// Random number that identifies this start; 0 if unknown.
    boot: u64,
}

/// Last known commit of a disk's journal.
struct ReportedJournal {
    /// Start in which `commit` was reported.
    boot_count: BootCount,
    /// Short form of [`Start::boot`] of that start.
    boot_tag: u16,
    /// Number of the last commit on stable storage.
    commit: Arc<AtomicU64>,
    /// Time of the last message from the node on this disk, in microseconds of the monotonic
    /// clock.
    last_message: Arc<AtomicU64>,
    /// [`Start::boot`] of the newest start of the disk.
    newest_boot: Arc<AtomicU64>,
    /// Commit that is saved in this node's own journal.
    saved: u64,
    /// Commit that was saved there when this node started; 0 for none.
    recalled: u64,
}

/// Receives the reports on its disk that an admitted peer sends with each message.
#[derive(Clone)]
pub struct DiskReports {
    commit: Arc<AtomicU64>,
    last_message: Arc<AtomicU64>,
    newest_boot: Arc<AtomicU64>,
    reported: Arc<Notify>,
    /// Commit of the peer that this node's own journal had saved when this node started; 0 for none.
    recalled: u64,
    /// [`Start::boot`] of the peer that was admitted.
    boot: u64,
}

/// A peer's journal lacks a commit that was on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer's journal is at commit {commit}, and had held commit {held} before: its disk is an old copy")]
pub(crate) struct LostCommits {
    commit: u64,
    held: u64,
    /// [`Start::boot`] of the peer that lacks the commit.
    pub(super) boot: u64,
}

/// A peer's disk was replaced, or was started again. Messages of this start are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer's disk was replaced, or it or a copy of it was started again")]
pub(crate) struct LaterStart;

impl DiskReports {
    /// Processes a report that arrived at `now`: the peer's journal has `commit` on stable
    /// storage. 0 means that the peer does not report it.
    ///
    /// # Errors
    /// If `commit` is lower than the one that this node had saved for the peer before this node started. A delayed
    /// message cannot explain that, because no connection survives this node's start.
    pub(crate) fn receive(&self, commit: u64, now: Duration) -> Result<(), LostCommits> {
        if commit != 0 && commit < self.recalled {
            return Err(LostCommits { commit, held: self.recalled, boot: self.boot });
        }
        self.record(commit, now);
        Ok(())
    }

    fn record(&self, commit: u64, now: Duration) {
        self.last_message.fetch_max(micros(now), Ordering::Relaxed);
        if self.commit.fetch_max(commit, Ordering::Relaxed) < commit {
            self.reported.notify_one();
        }
    }

    /// Fails if the peer's disk was replaced or started again after this peer was admitted. If the disk was started
    /// again and the peer still sends, one of the two processes runs on a copy, and both act for the same replicas.
    pub(crate) fn check_start(&self) -> Result<(), LaterStart> {
        if self.newest_boot.load(Ordering::Relaxed) == self.boot { Ok(()) } else { Err(LaterStart) }
    }
}

/// Largest number of disks that are recorded for a node. It has one at a time, and another one
/// may be about to be registered.
const MAX_DISKS: usize = 8;

impl DiskHistory {
    /// Admits a node that takes part in `cluster` with its newest disk, and records its start.
    pub(crate) fn admit(
        &mut self,
        from: &Introduction,
        cluster: ClusterId,
        now: Duration,
    ) -> Result<DiskReports, Refusal> {
        if from.node == 0 || from.incarnation == 0 {
            return Err(refusal(refusal::Reason::Malformed, "an introduction has to name a node and an incarnation"));
        }
        check_starts(from.node, from.boot_count)?;
        let theirs = ClusterId::new(from.cluster_id);
        if theirs != cluster {
            let message = format!("node {} belongs to cluster {theirs}, this node to {cluster}", from.node);
            return Err(refusal(refusal::Reason::OtherCluster, message));
        }
        self.record_start(from)?;
        let boot_count = BootCount::new(from.boot_count);
        let current_start = from.starts.iter().find(|start| start.boot_count == from.boot_count);
        let journal = self.journals.entry(Incarnation::new(from.incarnation)).or_insert_with(|| ReportedJournal {
            boot_count,
            boot_tag: 0,
            commit: Arc::default(),
            last_message: Arc::default(),
            newest_boot: Arc::default(),
            saved: 0,
            recalled: 0,
        });
        journal.boot_count = boot_count;
        journal.boot_tag = PeerCommit::tag(from.boot);
        journal.newest_boot.store(from.boot, Ordering::Relaxed);
        let reports = DiskReports {
            commit: Arc::clone(&journal.commit),
            last_message: Arc::clone(&journal.last_message),
            newest_boot: Arc::clone(&journal.newest_boot),
            reported: Arc::clone(&self.reported),
            recalled: journal.recalled,
            boot: from.boot,
        };
        // The disk may have reported a later commit in the same start.
        reports.record(current_start.map_or(0, |start| start.journal_commit), now);
        Ok(reports)
    }

    /// Records a start if it is the newest one of its disk.
    pub(crate) fn record_start(&mut self, from: &Introduction) -> Result<(), Refusal> {
        let node = NodeId::new(from.node);
        if !self.nodes.contains_key(&node) && self.nodes.len() >= MAX_REMEMBERED_NODES {
            return Err(refusal(
                refusal::Reason::NotNow,
                format!("this node has records of {MAX_REMEMBERED_NODES} nodes, which is the limit"),
            ));
        }
        self.check(from)?;
        let remembered = self.nodes.entry(node).or_default();
        let incarnation = Incarnation::new(from.incarnation);
        if !remembered.starts.contains_key(&incarnation) && remembered.starts.len() >= MAX_DISKS {
            // A disk that only asked to join has reported nothing, and is dropped first.
            let last_message = |disk: &Incarnation| Some(self.journals.get(disk)?.last_message.load(Ordering::Relaxed));
            if let Some(forgotten) = remembered.starts.keys().copied().min_by_key(last_message) {
                remembered.starts.remove(&forgotten);
                self.journals.remove(&forgotten);
            }
        }
        let start = Start { count: BootCount::new(from.boot_count), boot: from.boot };
        remembered.starts.insert(incarnation, start);
        Ok(())
    }

    /// Checks a node's disk against its recorded starts and commits.
    pub(crate) fn check(&self, from: &Introduction) -> Result<(), Refusal> {
        let refuse_as_older = |message: String| Err(refusal(refusal::Reason::OlderDisk, message));
        let node = NodeId::new(from.node);
        let incarnation = Incarnation::new(from.incarnation);
        let Some(remembered) = self.nodes.get(&node) else { return self.check_journal(from) };
        if remembered.removed.contains(&incarnation) {
            return Err(refusal(refusal::Reason::Removed, format!("node {node} was removed from the cluster")));
        }
        if remembered.retired.contains(&incarnation) {
            return refuse_as_older(format!("node {node} has another disk now"));
        }
        if remembered.reverted.contains(&incarnation) {
            return refuse_as_older(format!(
                "node {node}'s disk lacks entries that it acknowledged: it is an old copy"
            ));
        }
        if let Some(known) = remembered.starts.get(&incarnation) {
            let count = BootCount::new(from.boot_count);
            let recorded_start = from.starts.iter().find(|start| start.boot_count == known.count.get());
            let is_other_boot = |boot: u64| known.boot != 0 && known.boot != boot;
            // Two different starts with the same number show that the disk was copied.
            let has_diverged = (known.count == count && is_other_boot(from.boot))
                || recorded_start.is_some_and(|start| is_other_boot(start.boot));
            if known.count > count || has_diverged {
                return refuse_as_older(format!(
                    "node {node}'s disk was started {} times, and this is start {count}: an old copy",
                    known.count
                ));
            }
        }
        self.check_journal(from)
    }

    /// Refuses a journal that ended with a lower commit than it had at an earlier start: it has
    /// lost data from stable storage.
    fn check_journal(&self, from: &Introduction) -> Result<(), Refusal> {
        self.check_boot_count(from)?;
        let Some(journal) = self.journals.get(&Incarnation::new(from.incarnation)) else { return Ok(()) };
        let held = journal.commit.load(Ordering::Relaxed);
        let later_starts = from.starts.iter().filter(|start| {
            // A copy of the disk can have a start with the same number as the start that reported the commit.
            let is_of_a_copy =
                start.boot_count == journal.boot_count.get() && PeerCommit::tag(start.boot) != journal.boot_tag;
            start.boot_count > journal.boot_count.get() || is_of_a_copy
        });
        match later_starts.map(|start| start.journal_commit).find(|commit| *commit < held) {
            None => Ok(()),
            Some(found) => Err(refusal(
                refusal::Reason::OlderDisk,
                format!(
                    "node {}'s journal ended with commit {found} when it started, and had held commit {held} before: \
                     its disk is an old copy, or lost what it had synced",
                    from.node
                ),
            )),
        }
    }

    /// Refuses a disk that reports fewer starts than this node's own journal has saved for it. That record is
    /// available even before the catalog is loaded.
    fn check_boot_count(&self, from: &Introduction) -> Result<(), Refusal> {
        let known = self.journals.get(&Incarnation::new(from.incarnation)).map(|journal| journal.boot_count);
        match known.filter(|known| known.get() > from.boot_count) {
            None => Ok(()),
            Some(known) => Err(refusal(
                refusal::Reason::OlderDisk,
                format!(
                    "node {}'s disk was started {known} times, and this is start {}: an old copy",
                    from.node, from.boot_count
                ),
            )),
        }
    }

    /// Refuses a disk from now on, because it lacks entries that it acknowledged.
    pub(crate) fn mark_reverted(&mut self, node: NodeId, boot: u64) {
        let Some(remembered) = self.nodes.get_mut(&node) else { return };
        let disk = remembered.starts.iter().find(|(_, start)| start.boot == boot).map(|(disk, _)| *disk);
        if let Some(disk) = disk {
            remembered.reverted.insert(disk);
        }
    }

    /// Updates the records of a node from the catalog.
    pub(crate) fn update_node(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        count: BootCount,
        boot: u64,
        retired: &BTreeSet<Incarnation>,
    ) {
        self.retire(node, retired);
        let remembered = self.nodes.entry(node).or_default();
        let known = remembered.starts.entry(incarnation).or_insert(Start { count, boot });
        if known.count < count {
            *known = Start { count, boot };
            if let Some(journal) = self.journals.get(&incarnation) {
                journal.newest_boot.store(boot, Ordering::Relaxed);
            }
        }
    }

    /// Refuses the `disks` of a removed node from now on.
    pub(crate) fn remove_node(&mut self, node: NodeId, disks: &BTreeSet<Incarnation>) {
        self.retire(node, disks);
        self.nodes.entry(node).or_default().removed.extend(disks);
    }

    /// Refuses the `disks` of `node` from now on, and forgets their starts and commits.
    fn retire(&mut self, node: NodeId, disks: &BTreeSet<Incarnation>) {
        let remembered = self.nodes.entry(node).or_default();
        remembered.retired.extend(disks);
        remembered.starts.retain(|disk, _| !remembered.retired.contains(disk));
        for disk in disks {
            let Some(journal) = self.journals.remove(disk) else { continue };
            // No start has this number, so the disk's streams end. New ones are refused.
            journal.newest_boot.store(0, Ordering::Relaxed);
        }
    }

    /// Restores a commit that this node's own journal has saved.
    pub(crate) fn restore(&mut self, disk: Incarnation, PeerCommit { boot_count, boot_tag, commit }: PeerCommit) {
        let journal = ReportedJournal {
            boot_count,
            boot_tag,
            commit: Arc::new(AtomicU64::new(commit)),
            last_message: Arc::default(),
            newest_boot: Arc::default(),
            saved: commit,
            recalled: commit,
        };
        self.journals.insert(disk, journal);
    }

    /// True if a message from a node on the disk `disk` arrived at `since` or later.
    pub(crate) fn was_active_since(&self, disk: Incarnation, since: Duration) -> bool {
        self.journals.get(&disk).is_some_and(|journal| journal.last_message.load(Ordering::Relaxed) >= micros(since))
    }

    /// Time of the last message from any disk of `node`.
    pub(crate) fn last_message(&self, node: NodeId) -> Option<Duration> {
        let journals = self.nodes.get(&node)?.starts.keys().filter_map(|disk| self.journals.get(disk));
        journals.map(|journal| Duration::from_micros(journal.last_message.load(Ordering::Relaxed))).max()
    }

    /// Last commit that any disk of `node` has reported.
    pub(crate) fn reported_commit(&self, node: NodeId) -> Option<u64> {
        let disks = self.nodes.get(&node)?.starts.keys();
        disks.filter_map(|disk| Some(self.journals.get(disk)?.commit.load(Ordering::Relaxed))).max()
    }

    /// Returns the commits that were reported since the last call, and marks them as saved.
    pub(crate) fn unsaved(&mut self) -> Vec<(Incarnation, PeerCommit)> {
        let mut unsaved = Vec::new();
        for (disk, journal) in &mut self.journals {
            let commit = journal.commit.load(Ordering::Relaxed);
            if commit > journal.saved {
                journal.saved = commit;
                unsaved
                    .push((*disk, PeerCommit { boot_count: journal.boot_count, boot_tag: journal.boot_tag, commit }));
            }
        }
        unsaved
    }

    /// Notified when there are commits to save.
    pub(crate) fn reported(&self) -> Arc<Notify> {
        Arc::clone(&self.reported)
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Creates a refusal.
pub fn refusal(reason: refusal::Reason, message: impl Into<String>) -> Refusal {
    Refusal { reason: reason.into(), message: message.into(), leader: 0 }
}

#[cfg(test)]
mod tests {
    use quipu_formats::peer::DiskStart;

    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(7);
    const NOW: Duration = Duration::from_secs(1);

    fn introduction(incarnation: u64, boot_count: u64, boot: u64) -> Introduction {
        Introduction { node: 1, incarnation, boot_count, boot, cluster_id: CLUSTER.get(), ..Introduction::default() }
    }

    /// Introduction of node 1 on disk 10, with these starts and the commits in its journal.
    fn started(commits: &[(u64, u64)]) -> Introduction {
        let start = |(boot_count, journal_commit): &(u64, u64)| DiskStart {
            boot_count: *boot_count,
            boot: 100 + boot_count,
            journal_commit: *journal_commit,
        };
        let last = commits.last().expect("one start at least").0;
        Introduction { starts: commits.iter().map(start).collect(), ..introduction(10, last, 100 + last) }
    }

    fn refused<T>(result: Result<T, Refusal>) -> refusal::Reason {
        result.err().expect("refused").reason()
    }

    #[test]
    fn peer_that_introduces_itself_from_an_older_disk_is_not_admitted() {
        let mut history = DiskHistory::default();
        history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("first seen");
        history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("the same start again");
        history.admit(&introduction(10, 6, 2), CLUSTER, NOW).expect("the next start");
        assert_eq!(refused(history.admit(&introduction(10, 5, 1), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        assert_eq!(refused(history.admit(&introduction(10, 6, 3), CLUSTER, NOW)), refusal::Reason::OlderDisk);
    }

    #[test]
    fn impossible_number_of_starts_is_refused_and_not_recorded() {
        let mut history = DiskHistory::default();
        for starts in [MAX_STARTS + 1, u64::MAX] {
            let malformed = refused(history.admit(&introduction(10, starts, 1), CLUSTER, NOW));
            assert_eq!(malformed, refusal::Reason::Malformed);
        }
        history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("the disk's real start");
    }

    #[test]
    fn copy_of_a_running_disk_is_refused_although_it_counts_as_a_restart() {
        let mut history = DiskHistory::default();
        let running = history.admit(&started(&[(5, 40)]), CLUSTER, NOW).expect("first seen");
        running.receive(90, NOW).expect("it holds more than before");
        // Copied at commit 60, and started after the original was gone.
        assert_eq!(refused(history.admit(&started(&[(5, 40), (6, 60)]), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        // Started twice, so its own commits exceed the recorded one.
        let twice = started(&[(5, 40), (6, 60), (7, 120)]);
        assert_eq!(refused(history.admit(&twice, CLUSTER, NOW)), refusal::Reason::OlderDisk);
        history.admit(&started(&[(5, 40), (6, 90)]), CLUSTER, NOW).expect("a restart that lost nothing");
    }

    #[test]
    fn messages_of_an_earlier_start_are_ignored_after_a_later_one() {
        let mut history = DiskHistory::default();
        let original = history.admit(&started(&[(5, 40)]), CLUSTER, NOW).expect("first seen");
        assert_eq!(original.check_start(), Ok(()));
        // The copy of an idle node's disk lacks nothing, so it may be the disk itself.
        let copy = history.admit(&started(&[(5, 40), (6, 40)]), CLUSTER, NOW).expect("it may be a restart");
        assert_eq!((original.check_start(), copy.check_start()), (Err(LaterStart), Ok(())));
        assert_eq!(refused(history.admit(&started(&[(5, 40)]), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        // Started once more, and introduced to other nodes only.
        history.update_node(NodeId::new(1), Incarnation::new(10), BootCount::new(7), 107, &BTreeSet::new());
        assert_eq!(copy.check_start(), Err(LaterStart));
    }

    #[test]
    fn copy_with_as_many_starts_as_the_original_is_refused() {
        let mut history = DiskHistory::default();
        history.admit(&introduction(10, 6, 1), CLUSTER, NOW).expect("first seen");
        let mut copy = started(&[(5, 40), (6, 60), (7, 120)]);
        copy.boot = 9;
        assert_eq!(refused(history.admit(&copy, CLUSTER, NOW)), refusal::Reason::OlderDisk);
    }

    #[test]
    fn reported_commits_survive_restarts_in_the_journal() {
        let mut history = DiskHistory::default();
        let running = history.admit(&started(&[(5, 40)]), CLUSTER, NOW).expect("first seen");
        running.receive(90, NOW).expect("it holds more than before");
        let unsaved = history.unsaved();
        assert_eq!(
            unsaved,
            [(Incarnation::new(10), PeerCommit { boot_count: BootCount::new(5), boot_tag: 105, commit: 90 })]
        );
        assert_eq!(history.unsaved(), []);
        let mut restarted = DiskHistory::default();
        restarted.restore(unsaved[0].0, unsaved[0].1);
        assert_eq!(refused(restarted.admit(&started(&[(5, 40), (6, 60)]), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        restarted.admit(&started(&[(5, 40), (6, 90)]), CLUSTER, NOW).expect("a restart that lost nothing");
        assert_eq!(restarted.unsaved(), []);
    }

    #[test]
    fn copy_with_few_starts_is_refused_after_a_restart_of_this_node() {
        let mut history = DiskHistory::default();
        history.restore(Incarnation::new(10), PeerCommit { boot_count: BootCount::new(6), boot_tag: 106, commit: 90 });
        // Copied in start 4, before the original was started twice.
        assert_eq!(refused(history.check(&started(&[(4, 40), (5, 60)]))), refusal::Reason::OlderDisk);
        // Copied in start 5. Its own commits may soon pass those of the original.
        let mut twin = started(&[(5, 40), (6, 60)]);
        (twin.boot, twin.starts[1].boot) = (7, 7);
        assert_eq!(refused(history.check(&twin)), refusal::Reason::OlderDisk);
        // Copied with its running process, so only its messages distinguish it from the original.
        let copy = history.admit(&started(&[(5, 40), (6, 60)]), CLUSTER, NOW).expect("it may be the original");
        let lost = copy.receive(61, NOW).expect_err("the original had held more");
        history.mark_reverted(NodeId::new(1), lost.boot);
        assert_eq!(refused(history.check(&started(&[(5, 40), (6, 60)]))), refusal::Reason::OlderDisk);
    }

    #[test]
    fn running_disk_is_accepted_after_a_restart_of_this_node() {
        let mut history = DiskHistory::default();
        history.restore(Incarnation::new(10), PeerCommit { boot_count: BootCount::new(6), boot_tag: 106, commit: 90 });
        let running = history.admit(&started(&[(5, 40), (6, 60)]), CLUSTER, NOW).expect("it is in the same start");
        running.receive(90, NOW).expect("it has lost nothing");
        // Arrived over another stream, and is older than the previous report.
        running.receive(95, NOW).expect("it holds more");
        running.receive(93, NOW).expect("it held that before");
    }

    #[test]
    fn disk_without_its_acknowledged_commits_is_refused() {
        let mut history = DiskHistory::default();
        history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("first seen");
        history.mark_reverted(NodeId::new(1), 1);
        assert_eq!(refused(history.admit(&introduction(10, 6, 2), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        history.admit(&introduction(11, 1, 9), CLUSTER, NOW).expect("a new disk");
    }

    #[test]
    fn disk_is_active_as_of_its_last_message() {
        let mut history = DiskHistory::default();
        let disk = Incarnation::new(10);
        let reports = history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("first seen");
        assert!(history.was_active_since(disk, NOW) && !history.was_active_since(disk, NOW * 2));
        reports.receive(0, NOW * 2).expect("it does not tell");
        assert!(history.was_active_since(disk, NOW * 2) && !history.was_active_since(Incarnation::new(11), NOW));
    }

    #[test]
    fn disk_in_use_is_remembered_however_many_others_ask_to_join() {
        let mut history = DiskHistory::default();
        history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("first seen");
        for joining in 11..50 {
            history.record_start(&introduction(joining, 1, joining)).expect("nothing speaks against it");
        }
        assert!(history.was_active_since(Incarnation::new(10), NOW));
    }

    #[test]
    fn replaced_disk_is_refused() {
        let mut history = DiskHistory::default();
        let former = history.admit(&introduction(10, 5, 1), CLUSTER, NOW).expect("first seen");
        history.update_node(NodeId::new(1), Incarnation::new(11), BootCount::new(1), 9, &[Incarnation::new(10)].into());
        assert_eq!(former.check_start(), Err(LaterStart), "its open streams end");
        assert_eq!(refused(history.admit(&introduction(10, 6, 2), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        history.admit(&introduction(11, 1, 9), CLUSTER, NOW).expect("the new disk");
    }

    #[test]
    fn start_older_than_the_one_in_the_catalog_is_refused() {
        let mut history = DiskHistory::default();
        history.update_node(NodeId::new(1), Incarnation::new(10), BootCount::new(5), 1, &BTreeSet::new());
        assert_eq!(refused(history.admit(&introduction(10, 4, 8), CLUSTER, NOW)), refusal::Reason::OlderDisk);
        history.admit(&introduction(10, 6, 2), CLUSTER, NOW).expect("a later start");
    }

    #[test]
    fn node_of_another_cluster_is_refused() {
        let mut history = DiskHistory::default();
        let refusal = history.admit(&introduction(10, 1, 1), ClusterId::new(8), NOW);
        assert_eq!(refused(refusal), refusal::Reason::OtherCluster);
    }
}
