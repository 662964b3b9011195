//! State of a log after a trim.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_fakes::START_TIME;
use quipu_protocol::batch::Producer;
use quipu_protocol::{NodeId, Offset, OffsetRange, ProducerEpoch, ProducerId, Sequence};
use quipu_raft::Member;
use quipu_state::{AppendConditions, AppendError, ReadError, next_producer_id};
use quipu_storage::{Batch, Kv, Space};

use crate::cluster::{Cluster, batch, key};
use crate::stories::story;

fn range(start: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset::new(start), Offset::new(end))
}

fn producer(sequence: i32) -> Option<Producer> {
    let id = next_producer_id(ProducerId::new(0), START_TIME);
    Some(Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(sequence) })
}

fn names(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

/// Appends records `range`, a batch each, by one producer.
async fn fill(cluster: &Cluster, range: std::ops::Range<u64>) {
    for n in range {
        let appended = cluster.append(batch(&[&n.to_string()], producer(i32::try_from(n).unwrap()))).await;
        assert_eq!(appended.range.start(), Offset::new(n));
    }
}

#[tokio::test(start_paused = true)]
async fn trimmed_records_are_refused_and_the_others_keep_their_offsets() {
    story(async {
        let cluster = Cluster::start(3).await;
        fill(&cluster, 0..10).await;
        assert_eq!(cluster.trim(4).await, range(4, 10));
        assert_eq!(cluster.trim(2).await, range(4, 10), "a start is never moved back");
        fill(&cluster, 10..12).await;
        for replica in cluster.running() {
            assert_eq!(cluster.values(replica, 12).await, names(4..12));
            let below = cluster.log(replica).read(Offset::new(3), 99).await.unwrap_err();
            assert!(matches!(below, ReadError::OutOfRange { range: there } if there == range(4, 12)), "{below:?}");
        }
        assert_eq!(cluster.trim(99).await, range(12, 12));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn every_replica_purges_entries_before_that_of_the_start() {
    story(async {
        let mut cluster = Cluster::start(3).await;
        fill(&cluster, 0..4).await;
        let three = cluster.append(batch(&["4", "5", "6"], None)).await;
        assert_eq!(three.range, range(4, 7));
        let before = cluster.log(1).group().status().applied.unwrap().index.get();
        // The start lies inside that batch.
        cluster.trim(5).await;
        for replica in [1, 2, 3] {
            let purged = cluster.purged(replica, before - 1).await;
            assert!(purged < cluster.log(replica).group().status().applied.unwrap().index.get());
            assert_eq!(cluster.values(replica, 7).await, names(5..7));
        }
        // The snapshot in the journal has the producer, whatever the key-value store had.
        for replica in [1, 2, 3] {
            cluster.crash(replica);
            let mut everything = Batch::new();
            for space in Space::ALL {
                everything.delete_range(space, Bytes::new(), vec![0xff; 32]);
            }
            cluster.node(replica).kv.write(everything).unwrap();
        }
        for replica in [1, 2, 3] {
            cluster.restart(replica).await.unwrap();
        }
        let again = cluster.append(batch(&["3"], producer(3))).await;
        assert!(again.duplicate, "a repeat is known after its entry is gone: {again:?}");
        let next = cluster.append(batch(&["7"], producer(4))).await;
        assert_eq!(next.range, range(7, 8));
        for replica in [1, 2, 3] {
            assert_eq!(cluster.values(replica, 8).await, names(5..8));
            assert_eq!(cluster.log(replica).range(), range(5, 8));
        }
        assert_eq!(cluster.snapshot(1), cluster.snapshot(2));
        assert_eq!(cluster.snapshot(1), cluster.snapshot(3));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn replica_with_milestones_purges_entries_without_reading_them() {
    story(async {
        let cluster = Cluster::start(3).await;
        let large = "x".repeat(100 << 10);
        let mut indexes = Vec::new();
        for number in 0..40 {
            cluster.append(batch(&[&large], producer(number))).await;
            cluster.log(1).wait_past(Offset::new(number.unsigned_abs().into())).await.unwrap();
            indexes.push(cluster.log(1).group().status().applied.unwrap().index.get());
            if number % 8 == 7 {
                cluster.log(1).group().save_state().unwrap();
            }
        }
        cluster.log(2).wait_past(Offset::new(39)).await.unwrap();
        let disk = &cluster.node(1).disk;
        let oldest_segment = disk.list_files().into_iter().filter(|path| path.ends_with(".segment")).min().unwrap();
        disk.break_reads(&oldest_segment, 0, 1 << 20);

        // The first trim ends at a milestone, and the second one between two.
        for start in [16, 28] {
            cluster.trim(start).await;
            let last_purged = indexes[usize::try_from(start).unwrap() - 1];
            for replica in [1, 2] {
                assert_eq!(cluster.purged(replica, last_purged).await, last_purged);
            }
            assert_eq!(snapshot_in_journal(&cluster, 1).await, snapshot_in_journal(&cluster, 2).await);
            let oldest_milestone = milestones(&cluster, 1).into_iter().min();
            assert!(oldest_milestone > Some(last_purged), "{oldest_milestone:?} is the oldest one that is left");
        }
        assert_eq!(cluster.journal(1).damage(key(1)), None);

        quipu_raft::machine::remove(&*cluster.node(1).kv, key(1)).unwrap();
        assert_eq!(milestones(&cluster, 1), [0; 0]);
    })
    .await;
}

/// Indexes of the entries at which a replica has milestones.
fn milestones(cluster: &Cluster, replica: u64) -> Vec<u64> {
    let prefix = quipu_raft::machine::row_key(key(replica), [0xff; 8]);
    let rows = cluster.node(replica).kv.scan(Space::Offsets, &prefix, &[0xff], usize::MAX).unwrap();
    rows.iter().map(|(row, _)| u64::from_be_bytes(*row.last_chunk().unwrap())).collect()
}

async fn snapshot_in_journal(cluster: &Cluster, replica: u64) -> Bytes {
    let (done, read) = tokio::sync::oneshot::channel();
    cluster.journal(replica).read_snapshot(key(replica), Box::new(move |snapshot| drop(done.send(snapshot))));
    let (_, snapshot) = read.await.unwrap().unwrap().expect("the replica has a snapshot");
    snapshot
}

#[tokio::test(start_paused = true)]
async fn voter_that_lacks_purged_entries_gets_a_snapshot_and_all_retained_records() {
    story(async {
        let mut cluster = Cluster::start(3).await;
        fill(&cluster, 0..5).await;
        let leader = cluster.leader().await;
        let away = [1, 2, 3].into_iter().find(|replica| *replica != leader).unwrap();
        cluster.crash(away);
        fill(&cluster, 5..40).await;
        cluster.trim(20).await;
        fill(&cluster, 40..45).await;
        for replica in cluster.running() {
            cluster.purged(replica, 20).await;
        }
        cluster.restart(away).await.unwrap();
        assert_eq!(cluster.values(away, 45).await, names(20..45));
        assert_eq!(cluster.log(away).range(), range(20, 45));
        let leader = cluster.leader().await;
        assert_eq!(cluster.snapshot(away), cluster.snapshot(leader));
        // The same again, from its own disk.
        cluster.crash(away);
        cluster.restart(away).await.unwrap();
        assert_eq!(cluster.values(away, 45).await, names(20..45));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn learner_gets_a_snapshot_and_all_retained_records() {
    story(async {
        let mut cluster = Cluster::start(3).await;
        fill(&cluster, 0..30).await;
        cluster.trim(12).await;
        fill(&cluster, 30..32).await;
        for replica in cluster.running() {
            cluster.purged(replica, 12).await;
        }
        cluster.add(4).await;
        let leader = cluster.leader().await;
        let group = cluster.log(leader).group();
        let member = Member { node: NodeId::new(4) };
        group.scope(group.raft().add_learner(4, member, false)).await.unwrap();
        assert_eq!(cluster.values(4, 32).await, names(12..32));
        let promote = openraft::ChangeMembers::AddVoters(BTreeMap::from([(4, member)]));
        group.scope(group.raft().change_membership(promote, true)).await.unwrap();
        let repeated = cluster.append(batch(&["31"], producer(31))).await;
        assert!(repeated.duplicate);
        cluster.append(batch(&["32"], producer(32))).await;
        assert_eq!(cluster.values(4, 33).await, names(12..33));
        assert_eq!(cluster.snapshot(4), cluster.snapshot(leader));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn replica_that_crashes_during_a_compaction_loses_nothing() {
    story(async {
        let mut cluster = Cluster::start(1).await;
        fill(&cluster, 0..3).await;
        for round in 1..40_u64 {
            fill(&cluster, round * 3..round * 3 + 3).await;
            cluster.trim(round * 3 - 1).await;
            // Between the snapshot in the journal, openraft's snapshot and the purge.
            for _ in 0..round {
                tokio::task::yield_now().await;
            }
            cluster.crash(1);
            cluster.restart(1).await.unwrap();
            cluster.leader().await;
            assert_eq!(cluster.values(1, round * 3 + 3).await, names(round * 3 - 1..round * 3 + 3), "round {round}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn refused_append_to_an_exclusive_log_stays_refused_when_it_is_compacted() {
    story(async {
        let mut cluster = Cluster::founded_by(3);
        cluster.exclusive = true;
        for replica in 1..=3 {
            cluster.add(replica).await;
        }
        cluster.log(1).group().campaign().await;
        let leader = cluster.leader().await;
        let log = cluster.log(leader);
        let (holder, request_id) = ("db".to_owned(), Bytes::from_static(&[7; 16]));
        let request = quipu_formats::stored::AcquireWriter { holder, request_id, ..Default::default() };
        let acquired = log.acquire_writer(request).await.unwrap().unwrap();
        let under = || AppendConditions { writer_epoch: Some(acquired.epoch), ..AppendConditions::default() };
        log.append_for(batch(&["0", "1"], None), under(), None).await.unwrap();
        assert_eq!(log.append(batch(&["refused"], producer(0))).await, Err(AppendError::WriterRequired));
        let appended = log.append_for(batch(&["2"], producer(0)), under(), None).await.unwrap();
        assert_eq!((appended.range, appended.duplicate), (range(2, 3), false));
        log.append_for(batch(&["3"], None), under(), None).await.unwrap();
        let before = log.group().status().applied.unwrap().index.get();
        // All of it has to be applied again for the snapshot.
        assert_eq!(cluster.trim(4).await, range(4, 4));
        for replica in [1, 2, 3] {
            cluster.purged(replica, before).await;
            assert_eq!(cluster.log(replica).range(), range(4, 4));
        }
        // A replica that has only the snapshot agrees with the others.
        let follower = [1, 2, 3].into_iter().find(|replica| *replica != leader).unwrap();
        cluster.crash(follower);
        let mut everything = Batch::new();
        for space in Space::ALL {
            everything.delete_range(space, Bytes::new(), vec![0xff; 32]);
        }
        cluster.node(follower).kv.write(everything).unwrap();
        cluster.restart(follower).await.unwrap();
        let log = cluster.log(leader);
        let appended = log.append_for(batch(&["4"], None), under(), None).await.unwrap();
        assert_eq!(appended.range, range(4, 5));
        assert_eq!(cluster.values(follower, 5).await, ["4"]);
        assert_eq!(cluster.snapshot(follower), cluster.snapshot(leader));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_steps_down_makes_the_purge_that_it_has_postponed() {
    story(async {
        let cluster = Cluster::start(3).await;
        fill(&cluster, 0..1).await;
        let leader = cluster.leader().await;
        // The answers of the third replica never arrive, so that its entries stay in flight.
        cluster.switch.pause(leader);
        cluster.switch.read_from(leader % 3 + 1);
        fill(&cluster, 1..20).await;
        cluster.trim(15).await;
        cluster.switch.cut(leader);
        let mut successor = cluster.log(leader % 3 + 1).group().applied();
        let term = cluster.log(leader).group().status().term;
        successor.wait_for(|applied| applied.is_some_and(|entry| entry.term > term)).await.unwrap();
        let held = cluster.journal(leader).replica(key(leader)).unwrap();
        assert_eq!(held.purged, None, "the purge is postponed");
        cluster.switch.mend(leader);
        cluster.purged(leader, held.snapshot.unwrap().index.get()).await;
    })
    .await;
}
