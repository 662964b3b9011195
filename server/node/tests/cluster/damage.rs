//! Corrupted entries are restored from other nodes. A replica that cannot be repaired is
//! replaced by a new one.

use std::time::Duration;

use quipu_protocol::v1::replica_description::{Role, State};
use quipu_protocol::v1::{self, ReplicaDescription};
use quipu_protocol::{LogAlteration, Offset, ReplicaId};
use quipu_raft::group::StopReason;
use quipu_storage::journal::ReplicaKey;
use quipu_storage::{Disk, Kv as _, MemoryDisk, Space};

use crate::cluster::{Cluster, address, log_name};

const VALUES: u64 = 60;
const PASS: Duration = Duration::from_secs(1);

/// Large enough that the first values fill a segment, which the journal then seals.
fn value(number: u64) -> String {
    format!("value {number} ").repeat(4000)
}

async fn filled(cluster: &mut Cluster) -> Vec<String> {
    cluster.start_all().await;
    cluster.all_ready().await;
    let replicas = u32::try_from(cluster.ids().len()).expect("a few nodes");
    cluster.create(1, "orders", v1::LogConfig { replicas: Some(replicas), ..v1::LogConfig::default() }).await;
    for number in 0..VALUES {
        cluster.append("orders", &value(number)).await;
    }
    for (_, replica) in cluster.replicas("orders").await {
        cluster.within("all have all", replica.wait_past(Offset::new(VALUES - 1))).await.expect("it runs");
    }
    (0..VALUES).map(value).collect()
}

/// Flips a bit of an early value.
fn rot(disk: &MemoryDisk, number: u64) {
    let (path, at) = place(disk, number);
    disk.flip_bit(&path, at + 20, 3);
}

/// Makes a sector of an early value unreadable.
fn lose(disk: &MemoryDisk, number: u64) {
    let (path, at) = place(disk, number);
    disk.break_reads(&path, at + 8192, 1);
}

/// File and position of a value.
fn place(disk: &MemoryDisk, number: u64) -> (String, u64) {
    let wanted = value(number).into_bytes();
    let found = disk.list("journal").expect("a journal").into_iter().find_map(|name| {
        let path = format!("journal/{name}");
        let at = disk.content(&path)?.windows(wanted.len()).position(|window| window == wanted)?;
        Some((path, at as u64))
    });
    found.unwrap_or_else(|| panic!("value {number} is in no segment"))
}

/// Flips a bit in the header of the frame with an early value.
fn rot_header(disk: &MemoryDisk, number: u64) {
    let (path, at) = place(disk, number);
    // The frame's header is followed by the encoding of the entry and the batch's own header.
    let before = &disk.content(&path).expect("the segment")[..usize::try_from(at).expect("it fits into memory")];
    let header = before.windows(4).rposition(|window| window == b"QFRM").expect("the frame's header");
    disk.flip_bit(&path, header as u64 + 30, 1);
}

/// Waits until another replica runs and votes in place of `old`.
async fn replaced(cluster: &Cluster, node: u64, old: u64) {
    cluster
        .eventually("a new replica runs in its place and votes", async || {
            let replica = described(cluster, node).await;
            let votes =
                |replica: &ReplicaDescription| replica.state() == State::Running && replica.role() == Role::Follower;
            (replica.replica != old && votes(&replica)).then_some(())
        })
        .await;
}

/// Description of the node's replica of the log.
async fn described(cluster: &Cluster, node: u64) -> ReplicaDescription {
    let through = cluster.ids().into_iter().find(|id| *id != node).expect("another node");
    let described = cluster.node(through).describe_log(&log_name("orders"), None).await.expect("a description");
    described.replicas.into_iter().find(|replica| replica.node == node).expect("its replica")
}

/// Waits until the node's replica has fetched entries and is intact again.
async fn refetched(cluster: &Cluster, node: u64) -> ReplicaDescription {
    cluster
        .eventually("the replica is whole again", async || {
            let replica = described(cluster, node).await;
            let whole = replica.state() == State::Running && replica.damaged_since == 0;
            (whole && replica.refetched_entries > 0).then_some(replica)
        })
        .await
}

async fn own_copy(cluster: &Cluster, node: u64) -> Vec<String> {
    let replica = cluster.node(node).log(&log_name("orders")).await.expect("it runs");
    cluster.read_all(&replica, Offset::new(VALUES)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_finds_damage_on_a_follower_which_repairs_it_from_a_peer() {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20).scrubbed_every(PASS);
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let before = described(&cluster, follower).await;
    rot(&cluster.image(follower).0, 3);
    let after = refetched(&cluster, follower).await;
    assert_eq!(after.replica, before.replica, "it is the same replica");
    assert_eq!(own_copy(&cluster, follower).await, all);
    let status = cluster.node(leader).reports().cluster_status().await;
    let node = status.nodes.into_iter().find(|node| node.id == follower).expect("the node");
    assert_eq!((node.damaged_replicas, node.refetched_entries > 0), (0, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unnoticed_damage_is_repaired_before_all_other_replicas_are_dropped() {
    lowering_to_one_replica_keeps_all_values(rot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_an_unnoticed_damaged_header_is_replaced_before_the_others_are_dropped() {
    lowering_to_one_replica_keeps_all_values(rot_header).await;
}

async fn lowering_to_one_replica_keeps_all_values(spoil: fn(&MemoryDisk, u64)) {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20).without_cache().with_stable_leaders();
    let all = filled(&mut cluster).await;
    // The preferred leader is the replica that stays.
    let (staying, _) = cluster.leader("orders").await;
    spoil(&cluster.image(staying).0, 3);

    let one_replica = LogAlteration { replicas: Some(Some(1)), ..LogAlteration::default() };
    cluster.node(1).alter_log(&log_name("orders"), None, one_replica).await.expect("it is altered");
    let remaining = async || {
        let described = cluster.node(staying).describe_log(&log_name("orders"), None).await.ok()?;
        let [only] = described.replicas.try_into().ok()?;
        Some(only)
    };
    let only = cluster.eventually("one replica remains", remaining).await;
    assert_eq!(only.node, staying);
    assert_eq!(own_copy(&cluster, staying).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_leader_hands_over_and_repairs_its_entries() {
    a_leader_hands_over_and_fetches_what_it_lost(rot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_unreadable_entries_hands_over_and_repairs_them() {
    a_leader_hands_over_and_fetches_what_it_lost(lose).await;
}

async fn a_leader_hands_over_and_fetches_what_it_lost(spoil: fn(&MemoryDisk, u64)) {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20).scrubbed_every(PASS);
    let all = filled(&mut cluster).await;
    let (leader, replica) = cluster.leader("orders").await;
    let term = replica.group().status().term;
    drop(replica);
    spoil(&cluster.image(leader).0, 5);
    refetched(&cluster, leader).await;
    let (next, replica) = cluster.leader("orders").await;
    assert!(replica.group().status().term > term, "node {next} was elected since");
    assert_eq!(own_copy(&cluster, leader).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_finds_damage_while_it_replicates_hands_over_before_it_stops() {
    a_leader_that_cannot_send_hands_over_before_it_stops(rot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a slow variant"]
async fn leader_that_gets_read_errors_while_it_replicates_hands_over_before_it_stops() {
    a_leader_that_cannot_send_hands_over_before_it_stops(lose).await;
}

async fn a_leader_that_cannot_send_hands_over_before_it_stops(spoil: fn(&MemoryDisk, u64)) {
    // With these timeouts the log would sleep, and so stop, before the lost disk is replaced.
    let cluster = Cluster::new(3).with_segments_of(1 << 20).without_cache().with_stable_leaders().sleeping_after(None);
    let mut cluster = cluster.found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..VALUES {
        cluster.append("orders", &value(number)).await;
    }
    let (leader, replica) = cluster.leader("orders").await;
    // A node that lost its disk receives all entries.
    let late = leader % 3 + 1;
    cluster.wipe(late);
    spoil(&cluster.image(leader).0, 5);
    let stopped = replica.group().stopped();
    drop(replica);
    cluster.start(late).await;
    let reason = cluster.within("it stops", stopped).await;
    assert!(matches!(reason, StopReason::Shutdown), "{reason}");
    let (next, _) = cluster.leader("orders").await;
    assert_ne!(next, leader, "another one leads by now");
    refetched(&cluster, leader).await;
    let all: Vec<String> = (0..VALUES).map(value).collect();
    for node in [leader, late] {
        assert_eq!(own_copy(&cluster, node).await, all, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_from_before_a_start_is_repaired_once_it_is_read() {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20);
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    rot(&cluster.image(follower).0, 4);
    cluster.start(follower).await;
    cluster.ready(follower).await;
    // The read that finds the damage may fail, but no read returns wrong data.
    let read = cluster
        .eventually("everything can be read there", async || {
            let replica = cluster.node(follower).log(&log_name("orders")).await.ok()?;
            let mut next = Offset::ZERO;
            let mut values = Vec::new();
            replica.wait_past(Offset::new(VALUES - 1)).await.ok()?;
            while next < Offset::new(VALUES) {
                let chunk = replica.read(next, 1 << 20).await.ok()?;
                values.extend(chunk.batches.into_iter().flat_map(|batch| crate::cluster::values(&batch.into_bytes())));
                next = chunk.next;
            }
            Some(values)
        })
        .await;
    assert_eq!(read, all);
    assert!(refetched(&cluster, follower).await.refetched_entries > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_damaged_header_is_replaced_under_a_new_id() {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20).scrubbed_every(PASS);
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let before = described(&cluster, follower).await;
    rot_header(&cluster.image(follower).0, 6);
    replaced(&cluster, follower, before.replica).await;
    assert_eq!(own_copy(&cluster, follower).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_a_majority_replaces_no_damaged_replica() {
    let mut cluster =
        Cluster::new(3).without_relays().with_segments_of(1 << 20).scrubbed_every(PASS).with_stable_leaders();
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let (damaged, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let before = described(&cluster, damaged).await;
    cluster.wires.cut_between(&address(leader), &address(other));
    rot_header(&cluster.image(damaged).0, 6);
    let refused = cluster
        .eventually("its node has asked for a new replica", async || {
            let failed = cluster.node(damaged).failed_replicas();
            failed.into_iter().find(|replica| replica.reason.contains("cannot be replaced yet"))
        })
        .await;
    assert_eq!(refused.replica.get(), before.replica, "it was replaced");
    let has_entries = |key: &ReplicaKey| key.replica.get() == before.replica;
    assert!(cluster.node(damaged).journal().replicas().iter().any(has_entries), "its entries were removed");
    cluster.wires.mend_between(&address(leader), &address(other));
    replaced(&cluster, damaged, before.replica).await;
    assert_eq!(own_copy(&cluster, damaged).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_replicas_are_replaced_one_after_the_other() {
    let mut cluster = Cluster::new(5).with_segments_of(1 << 20).scrubbed_every(PASS).with_stable_leaders();
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let damaged = [leader % 5 + 1, (leader + 1) % 5 + 1];
    let mut old = Vec::new();
    for node in damaged {
        old.push(described(&cluster, node).await.replica);
        rot_header(&cluster.image(node).0, 6);
    }
    cluster
        .eventually("both vote again under new ids", async || {
            // The wanted replicas are read before the voters, which change later.
            let log = cluster.node(leader).describe_log(&log_name("orders"), None).await.ok()?;
            let (_, replica) = cluster.leader("orders").await;
            let membership = replica.group().status().membership;
            let votes = |replica: &ReplicaDescription| membership.is_voter(ReplicaId::new(replica.replica));
            let replaced = log.replicas.iter().filter(|replica| !votes(replica)).count();
            assert!(replaced <= 1, "{replaced} replicas are being replaced at once: {:?}", log.replicas);
            let is_new = |node: &u64| {
                log.replicas.iter().any(|replica| replica.node == *node && !old.contains(&replica.replica))
            };
            (replaced == 0 && damaged.iter().all(is_new)).then_some(())
        })
        .await;
    for node in damaged {
        replaced(&cluster, node, 0).await;
        assert_eq!(own_copy(&cluster, node).await, all, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_replica_is_removed_even_if_its_node_crashes_before() {
    let mut cluster = Cluster::new(3).with_segments_of(1 << 20).scrubbed_every(PASS);
    let all = filled(&mut cluster).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let old = described(&cluster, follower).await.replica;
    let log = cluster.node(follower).log_id(&log_name("orders")).expect("it knows the log");
    let is_left = |cluster: &Cluster| {
        let key = |replica: u64| [log.get().to_be_bytes(), replica.to_be_bytes()].concat();
        let states = cluster.image(follower).1.scan(Space::State, &key(old), &key(old + 1), 1);
        !states.expect("readable").is_empty()
            || cluster.node(follower).journal().replicas().iter().any(|key| key.replica.get() == old)
    };
    cluster.keep_removed_states(follower, true);
    rot_header(&cluster.image(follower).0, 6);
    replaced(&cluster, follower, old).await;
    assert!(is_left(&cluster), "its rows cannot be removed");
    cluster.kill(follower);
    cluster.keep_removed_states(follower, false);
    cluster.start(follower).await;
    cluster.ready(follower).await;
    cluster.eventually("the old replica is forgotten", async || (!is_left(&cluster)).then_some(())).await;
    assert_eq!(cluster.node(follower).journal().damaged(), [], "what rotted keeps nothing any more");
    assert_eq!(own_copy(&cluster, follower).await, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_does_not_run_if_damage_may_have_taken_all_frames_of_a_replica() {
    let mut cluster = Cluster::new(3).with_segments_of(8 << 20);
    filled(&mut cluster).await;
    cluster.kill(3);
    let (disk, _) = cluster.image(3);
    let (path, at) = place(&disk, VALUES / 2);
    // All but the header of the segment. The catalog has written nothing later.
    disk.corrupt(&path, 4096, &vec![0; usize::try_from(at).expect("it fits into memory")]);
    cluster.start(3).await;
    let fatal = cluster.within("the node ends", cluster.node(3).failed()).await;
    assert!(fatal.to_string().contains("data of an unknown replica"), "{fatal}");
}
