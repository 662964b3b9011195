//! Records are damaged on disk while others are appended and read continuously.
//!
//! | damage | found by |
//! |---|---|
//! | in a sealed segment | a scrub, or a reader |
//! | in the open segment of a starting node | the recovery of its journal |
//! | in the open segment of a running node | a reader |
//!
//! Each test ends with [`Story::ends_well`]: no replica lost a record, and no reader got a wrong one.

use std::fs::{self, File};
use std::path::Path;

use quipu_sdk::{LogConfig, LogName, ReadError, ReplicaState};
use quipu_tests::{Appender, Auditor, Cluster, Node, Segments, eventually, metric, reads_own_copy};

/// Numbers of records that are damaged. Each is in another entry, since at most 64 are in flight at a
/// time.
const EARLY: [u64; 3] = [100, 300, 500];
/// Number of records that exceed the tail cache: earlier ones are read from the disk.
const PAST_THE_CACHE: u64 = 6_000;

/// A cluster with one log, to which one client appends and which another one reads.
struct Story {
    cluster: Cluster,
    log: LogName,
    appender: Appender,
    auditor: Auditor,
}

impl Story {
    /// Uses small segments, which are sealed soon, and scrubs them continuously.
    async fn over_sealed_segments(nodes: u16) -> Self {
        let scrub = [("storage.scrub_bytes_per_second", 1 << 30), ("storage.scrub_interval_ms", 1_000)];
        Self::begin(nodes, &[&[("journal.segment_bytes", 2 << 20)][..], &scrub].concat()).await
    }

    /// Keeps all records in the open segment. Only readers can find damage there.
    async fn over_an_open_segment(nodes: u16) -> Self {
        Self::begin(nodes, &[("journal.segment_bytes", 64 << 20), ("storage.scrub_bytes_per_second", 0)]).await
    }

    async fn begin(nodes: u16, settings: &[(&str, u64)]) -> Self {
        let shape = Cluster::of(nodes).with_http().setting("journal.tail_cache_bytes", 1 << 20);
        let shape = settings.iter().fold(shape, |shape, (key, value)| shape.setting(key, *value));
        let cluster = shape.start().await;
        let replicas = LogConfig::default().replicas(Some(nodes.into()));
        let log = cluster.create_with("orders", replicas).await;
        let appender = cluster.keeps_appending_to("orders").await;
        let auditor = cluster.keeps_reading("orders");
        appender.has_acknowledged(PAST_THE_CACHE).await;
        Self { cluster, log, appender, auditor }
    }

    /// Waits until the segment with the early records is full on a node.
    async fn has_sealed(&self, node: &Node) {
        eventually(&format!("node {} has sealed the early records", node.id()), async || {
            let [first, last] = self.segments_of_early_and_newest(node)?;
            if first < last {
                Ok(())
            } else {
                Err(format!("they are in segment {first}, and the newest record in {last}"))
            }
        })
        .await;
    }

    /// Waits until a node has new records behind the early ones, in the same segment.
    async fn keeps_open(&self, node: &Node) {
        let [first, last] = eventually(&format!("node {} has the newest record", node.id()), async || {
            self.segments_of_early_and_newest(node)
        })
        .await;
        assert_eq!(first, last, "node {} still writes to the segment with the early records", node.id());
    }

    /// Newest segments with the last early record, and with the newest acknowledged record.
    fn segments_of_early_and_newest(&self, node: &Node) -> Result<[u64; 2], String> {
        let segments = Segments::of(node.data_directory());
        let newest = self.appender.acknowledged() - 1;
        let of = |number| {
            let found = segments.of_value(&self.appender.value(number));
            found.ok_or_else(|| format!("node {} does not have record {number} yet", node.id()))
        };
        Ok([of(EARLY[2])?, of(newest)?])
    }

    /// Damages a record on a node's disk.
    fn flip(&self, node: &Node, number: u64) {
        Segments::of(node.data_directory()).flip(&self.appender.value(number));
    }

    /// Number of entries that a node's replica has repaired since the node started. An error if the
    /// replica does not run.
    async fn refetched(&self, node: &Node) -> Result<u64, String> {
        let description = self.cluster.client().describe_log(&self.log).await.map_err(|error| format!("{error:?}"))?;
        let here =
            description.replicas.into_iter().find(|replica| replica.node == node.id()).ok_or("it has no replica")?;
        let whole = here.state == ReplicaState::Running && here.damaged_since.is_none();
        if whole { Ok(here.refetched_entries) } else { Err(format!("{here:?}")) }
    }

    /// Reads a node's own copy until the reader gets the error that it is damaged, and never a wrong
    /// record.
    async fn is_found_by_a_reader(&self, node: &Node) {
        eventually(&format!("a reader finds the damage on node {}", node.id()), async || {
            match reads_own_copy(self.cluster.client(), &self.log, node.id()).await {
                Err(ReadError::Damaged { .. }) => Ok(()),
                // It was found otherwise, and is already repaired.
                Ok(()) if self.refetched(node).await? > 0 => Ok(()),
                read => Err(format!("{read:?}")),
            }
        })
        .await;
    }

    /// Waits until a node's replica runs and has repaired more than `before` entries. Asserts that
    /// metrics and status report it, and returns the number.
    async fn is_repaired(&self, node: &Node, before: u64) -> u64 {
        let fetched = eventually(&format!("node {} has repaired its replica", node.id()), async || {
            let refetched = self.refetched(node).await?;
            if refetched > before { Ok(refetched) } else { Err(format!("{refetched} entries were repaired")) }
        })
        .await;
        let http = self.cluster.http_of(node);
        assert!(metric(&http, "quipu_journal_refetched_entries_total").await > before);
        assert_eq!(metric(&http, "quipu_replicas_damaged").await, 0);
        let status = self.cluster.quipu(["status", "--json"]).succeeds().await.json();
        let nodes = status["nodes"].as_array().expect("a list of nodes");
        let here = nodes.iter().find(|listed| listed["id"] == node.id().get()).expect("the node");
        assert!(here["refetched"].as_u64().is_some_and(|refetched| refetched > before), "{here}");
        assert_eq!(here["damaged"], 0, "{here}");
        fetched
    }

    /// Asserts that a node has found damage `times` times since it started.
    async fn has_found_damage(&self, node: &Node, times: u64) {
        assert_eq!(metric(&self.cluster.http_of(node), "quipu_journal_damage_found_total").await, times);
    }

    /// Asserts that every replica and every reader has each acknowledged record once and in order,
    /// now and after all nodes were killed.
    async fn ends_well(self) {
        let Self { cluster, appender, mut auditor, .. } = self;
        appender.acknowledges_more(500).await;
        auditor.reads_all_again().await;
        let ledger = appender.stop().await;
        auditor.stop().await;
        let replicas = cluster.nodes().len();
        cluster.is_whole("orders", replicas, &[].into()).await;
        cluster.each_replica_reads("orders").await.holds(&ledger);
        cluster.kill_all();
        cluster.start_all().await;
        cluster.is_whole("orders", replicas, &[].into()).await;
        cluster.each_replica_reads("orders").await.holds(&ledger);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn damage_in_a_sealed_segment_of_a_stopped_follower_is_repaired() {
    let story = Story::over_sealed_segments(3).await;
    let follower = story.cluster.follower_of("orders").await;
    story.has_sealed(follower).await;
    follower.kill();
    story.flip(follower, EARLY[0]);
    follower.start().serves().await;
    story.is_repaired(follower, 0).await;
    story.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn damage_in_a_sealed_segment_of_the_leader_is_repaired_while_another_node_leads() {
    let story = Story::over_sealed_segments(3).await;
    let leader = story.cluster.leader_of("orders").await;
    story.has_sealed(leader).await;
    story.flip(leader, EARLY[0]);
    story.is_repaired(leader, 0).await;
    story.has_found_damage(leader, 1).await;
    story.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn damage_in_the_open_segment_of_a_stopped_follower_is_repaired() {
    let story = Story::over_an_open_segment(3).await;
    let follower = story.cluster.follower_of("orders").await;
    story.keeps_open(follower).await;
    follower.kill();
    story.flip(follower, EARLY[0]);
    follower.start().serves().await;
    story.is_repaired(follower, 0).await;
    story.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn damage_in_the_open_segment_of_the_leader_is_found_by_a_reader_and_repaired() {
    let story = Story::over_an_open_segment(3).await;
    let leader = story.cluster.leader_of("orders").await;
    story.keeps_open(leader).await;
    story.flip(leader, EARLY[0]);
    story.is_found_by_a_reader(leader).await;
    story.is_repaired(leader, 0).await;
    story.has_found_damage(leader, 1).await;
    story.ends_well().await;
}

/// The damage occurs while the leader is down, and is found when it starts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn damage_in_the_open_segment_of_a_killed_leader_is_repaired_before_it_takes_part() {
    let story = Story::over_an_open_segment(3).await;
    let leader = story.cluster.leader_of("orders").await;
    story.keeps_open(leader).await;
    leader.kill();
    story.flip(leader, EARLY[0]);
    leader.start().serves().await;
    story.is_repaired(leader, 0).await;
    story.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn entries_damaged_on_two_nodes_of_five_are_repaired_from_the_others() {
    rots_on_the_leader_and_a_follower(5).await;
}

/// The log has no majority until one of the two is repaired.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn different_entries_damaged_on_two_nodes_of_three_are_repaired() {
    rots_on_the_leader_and_a_follower(3).await;
}

/// Damages different entries on two nodes at the same time, and then the same entry.
async fn rots_on_the_leader_and_a_follower(nodes: u16) {
    let story = Story::over_sealed_segments(nodes).await;
    let two = [story.cluster.leader_of("orders").await, story.cluster.follower_of("orders").await];
    for node in two {
        story.has_sealed(node).await;
    }
    let [one, other, same] = EARLY;
    story.flip(two[0], one);
    story.flip(two[1], other);
    let mut before = [0; 2];
    for (node, before) in two.into_iter().zip(&mut before) {
        *before = story.is_repaired(node, 0).await;
    }
    for node in two {
        story.flip(node, same);
    }
    for (node, before) in two.into_iter().zip(before) {
        story.is_repaired(node, before).await;
        story.has_found_damage(node, 2).await;
    }
    story.ends_well().await;
}

/// Without its header a frame cannot be repaired: no other node has a copy of the header.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn leader_under_load_is_replaced_after_damage_to_a_frame_header() {
    let story = Story::over_sealed_segments(3).await;
    let leader = story.cluster.leader_of("orders").await;
    story.has_sealed(leader).await;
    let old = story.cluster.replica_of("orders", leader).await;
    Segments::of(leader.data_directory()).flip_header_of(&story.appender.value(EARLY[0]));
    story.cluster.is_whole("orders", 3, &[old].into()).await;
    story.has_found_damage(leader, 1).await;
    story.ends_well().await;
}

/// The segment may have contained votes, of which no other node has a copy.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn follower_with_a_truncated_segment_refuses_to_start_and_rejoins_without_its_data() {
    is_refused_and_joins_again(|segment| {
        let file = File::options().write(true).open(segment).expect("writable");
        file.set_len(file.metadata().expect("its length").len() / 2).expect("cut");
        file.sync_all().expect("synced");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn follower_with_a_missing_segment_refuses_to_start_and_rejoins_without_its_data() {
    is_refused_and_joins_again(|segment| fs::remove_file(segment).expect("removed")).await;
}

async fn is_refused_and_joins_again(spoil: impl FnOnce(&Path)) {
    let story = Story::over_sealed_segments(3).await;
    let follower = story.cluster.follower_of("orders").await;
    story.has_sealed(follower).await;
    let old = story.cluster.replica_of("orders", follower).await;
    follower.kill();
    let segments = Segments::of(follower.data_directory());
    spoil(segments.oldest());

    assert_eq!(follower.start().exits().await.code(), Some(1));
    let name = segments.oldest().file_name().and_then(|name| name.to_str()).expect("a name in UTF-8");
    let log = follower.log_tail();
    assert!(log.contains(name), "it names the file: {log}");
    assert!(log.contains("remove the whole data directory"), "it names the next step: {log}");
    story.appender.acknowledges_more(500).await;

    follower.erase_data().start().serves().await;
    story.cluster.is_whole("orders", 3, &[old].into()).await;
    story.ends_well().await;
}
