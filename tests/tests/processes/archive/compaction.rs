//! Logs that keep the newest record of each key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_sdk::{
    BoxError, Bytes, CleanupPolicy, Image, LogAlteration, LogConfig, Offset, ReadError, ReadFrom, ReadRecord,
    ReaderConfig, Record, ResyncConfig, ResyncError, StateMachine, Timestamp,
};
use quipu_tests::{Cluster, within};

use super::{append, archive, compacted_to, files, fill, offsets, read, record};

pub(super) fn eager() -> LogConfig {
    LogConfig::default().cleanup_policy(CleanupPolicy::Compact).max_compaction_lag_ms(100)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_replicas_keep_the_newest_record_of_each_key_even_after_a_lost_disk() {
    let cluster = Cluster::of(3).internal("log.floor_step_bytes", 1).start().await;
    let log = cluster.create_with("prices", eager()).await;
    fill(&cluster, &log, 0..5_000).await;
    compacted_to(&cluster, "prices", 5_000).await;
    let gone = BTreeSet::from([cluster.replica_of("prices", cluster.node(3)).await]);
    cluster.node(3).kill().erase_data().start().serves().await;
    cluster.is_whole("prices", 3, &gone).await;

    let some = |from| ReaderConfig::default().from(from).max_records(3);
    assert_eq!(offsets(&cluster, "prices", some(ReadFrom::Offset(Offset::new(7)))).await, [4_900, 4_901, 4_902]);
    assert_eq!(offsets(&cluster, "prices", some(ReadFrom::Time(Timestamp::new(4_950)))).await, [4_950, 4_951, 4_952]);
    cluster.quipu(["append", "prices"]).input("a\n").is_refused().await.mentions("no key");
    for node in cluster.nodes() {
        let own = ReaderConfig::default().node(node.id());
        assert_eq!(offsets(&cluster, "prices", own).await, Vec::from_iter(4_900..5_000));
        node.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_stops_at_a_hold_and_wakes_a_sleeping_log_after_the_minimum_lag() {
    let cluster = Cluster::of(1).setting("raft.sleep_after_ms", 200).start().await;
    let log = cluster.create("prices").await;
    fill(&cluster, &log, 0..1_000).await;
    let cursor = cluster.client().cursor(&log, &"slow".parse().expect("a name"));
    cursor.hold(Offset::new(450), Duration::from_secs(600)).await.expect("holds");
    cluster
        .quipu([
            "log",
            "alter",
            "prices",
            "--cleanup-policy",
            "compact",
            "--min-compaction-lag-ms",
            "2000",
            "--max-compaction-lag-ms",
            "2000",
        ])
        .succeeds()
        .await;
    compacted_to(&cluster, "prices", 450).await;
    assert_eq!(offsets(&cluster, "prices", ReaderConfig::default()).await, Vec::from_iter(350..1_000));
    assert!(cluster.client().checkpoints(&log).put(Offset::new(449), b"incomplete").await.is_err());
    cursor.release().await.expect("is released");
    compacted_to(&cluster, "prices", 1_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_has_missed_an_expired_tombstone_is_refused() {
    let cluster = Cluster::start(1).await;
    let (client, log) = (cluster.client(), cluster.create_with("prices", eager()).await);
    let config = || ResyncConfig::new("cache".parse().expect("a name")).follow(false);
    fill(&cluster, &log, 0..3).await;
    let mut session = client.resync(&log, None, config()).await.expect("begins");
    while within(session.next()).await.expect("is read").is_some() {}
    append(&cluster, &log, [2, 1].map(|key| Record { value: None, ..record(key) })).await;
    compacted_to(&cluster, "prices", 5).await;
    let left = async || {
        Vec::from_iter(read(&cluster, "prices", ReaderConfig::default()).await.iter().map(|record| record.offset.get()))
    };
    assert_eq!(left().await, [0, 3, 4]);
    assert!(client.resync(&log, session.position(), config()).await.is_ok());

    client.alter_log(&log, LogAlteration::default().delete_retention_ms(0)).await.expect("is altered");
    archive(&cluster, "prices", |summary| {
        summary.compaction.is_some_and(|compaction| compaction.tombstones_from.get() == 4)
    })
    .await;
    assert_eq!(left().await, [0, 4], "the last record stays");
    assert!(matches!(
        client.resync(&log, session.position(), config()).await,
        Err(ResyncError::TombstonesRemoved { .. })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_chunk_is_an_error_and_no_gap() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create_with("prices", eager()).await;
    fill(&cluster, &log, 0..100).await;
    compacted_to(&cluster, "prices", 100).await;
    let chunks = files(&cluster.node(1).data_directory().join("chunks"));
    let largest =
        chunks.iter().max_by_key(|chunk| chunk.metadata().map_or(0, |metadata| metadata.len())).expect("a chunk");
    std::fs::write(largest, "damaged").expect("is written");
    let own = ReaderConfig::default().node(cluster.node(1).id());
    let read = within(cluster.client().reader(&log, own).expect("a reader").next()).await;
    assert!(matches!(&read, Err(ReadError::Damaged { message, .. }) if message.contains("are lost")), "{read:?}");
}

#[derive(Default)]
struct Map(BTreeMap<Bytes, Bytes>);

impl StateMachine for Map {
    type Command = (Bytes, Option<Bytes>);
    type Output = Option<Bytes>;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        Ok((record.key.clone().ok_or("no key")?, record.value.clone()))
    }

    fn apply(&mut self, (key, value): Self::Command) -> Option<Bytes> {
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        }
    }

    fn image(&self) -> Image {
        format!("{:?}", self.0).into_bytes().into()
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> Result<(), BoxError> {
        Err("there is no checkpoint".into())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_starts_from_a_compacted_log_without_a_checkpoint() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create_with("prices", eager()).await;
    fill(&cluster, &log, 0..1_000).await;
    compacted_to(&cluster, "prices", 1_000).await;
    let replica = within(cluster.client().replica(&log, Map::default()).start()).await.expect("starts");
    assert_eq!(within(replica.read(|map| map.0.len())).await.expect("is read"), 100);
    // Keeps the next compaction from overtaking the proposal.
    let cursor = cluster.client().cursor(&log, &"test".parse().expect("a name"));
    cursor.hold(Offset::new(1_000), Duration::from_secs(600)).await.expect("holds");
    assert_eq!(within(replica.propose_keyed("7", None)).await.expect("is applied"), record(907).value);
}
