//! Disks that hang or are nearly full, and replicas that an error kept from starting.

use std::time::Duration;

use quipu_formats::stored;
use quipu_protocol::{Offset, v1};
use quipu_raft::group::Role;
use quipu_state::{AppendError, CommandError, CursorAction, HoldPolicy, LogReplica};

use crate::cluster::{Cluster, batch};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_on_a_full_disk_refuses_appends_serves_reads_and_recovers_by_itself() {
    let cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..10 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    let (leader, log) = cluster.leader("orders").await;
    let hold = stored::CommitCursor { position: 4, hold_ms: 1_000_000, ..stored::CommitCursor::default() };
    let hold = log.run_cursor("nightly-report".to_owned(), CursorAction::Commit(hold), String::new());
    cluster.within("a hold begins", hold).await.expect("the offset is there");
    let fill = |node: u64| {
        let disk = cluster.image(node).0;
        disk.limit_bytes(Some(disk.size() + 1000));
    };
    (1..=3).filter(|node| *node != leader).for_each(fill);
    let refusal = async || log.append(batch(&[b"refused"])).await.err();
    let refused = cluster.eventually("the followers are full", refusal).await;
    assert!(matches!(refused, AppendError::Command(CommandError::NoSpace { follower: Some(_), .. })), "{refused}");
    fill(leader);
    let is_own =
        |error: &AppendError| matches!(error, AppendError::Command(CommandError::NoSpace { follower: None, .. }));
    let refused = cluster.eventually("the leader is full", async || refusal().await.filter(is_own)).await;
    assert!(
        matches!(refused, AppendError::Command(CommandError::NoSpace { free: 1000, bound, .. }) if bound > 256 << 20),
        "{refused}"
    );
    assert!(refused.has_no_side_effects());
    let usage = cluster
        .eventually("the status names the hold that keeps the space", async || {
            let status = cluster.node(leader).reports().cluster_status().await;
            let node = status.nodes.into_iter().find(|node| node.id == leader)?;
            assert!(node.low_space.is_some_and(|low| low.free_bytes < low.needed_bytes), "{:?}", node.low_space);
            node.largest_logs.into_iter().find(|usage| !usage.hold_cursor.is_empty())
        })
        .await;
    assert_eq!((usage.log.as_str(), usage.hold_cursor.as_str()), ("orders", "nightly-report"));
    assert!(usage.bytes > 0 && usage.hold_until > 0, "{usage:?}");
    let end = log.range().end();
    assert_eq!(cluster.read_all(&log, end).await[0], "value 0", "reads go on");
    let released = cluster.within("releases go on", log.release_hold("nightly-report".to_owned(), 0)).await;
    assert_eq!(released, Ok(true));
    let range =
        cluster.within("trims go on", log.trim(Offset::new(4), HoldPolicy::Refuse)).await.expect("it is trimmed").range;
    assert_eq!(range.start(), Offset::new(4));
    (1..=3).for_each(|node| cluster.image(node).0.limit_bytes(None));
    let range = cluster.append("orders", "taken").await;
    assert!(range.start() >= end, "nothing that was refused landed later");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_hanging_disk_hands_over_and_takes_part_again_later() {
    let cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "before").await;
    let (hung, log) = cluster.leader("orders").await;
    let disk = cluster.image(hung).0;
    disk.hold();
    // This append waits for the disk, which lets the node notice that the disk hangs.
    let waiting = log.append(batch(&[b"on its way"]));
    let taken = async {
        cluster
            .eventually("another node takes appends", async || {
                let replicas = cluster.replicas("orders").await;
                let leads = |replica: &LogReplica| replica.group().status().role == Role::Leader;
                let (_, leader) = replicas.into_iter().find(|(node, replica)| *node != hung && leads(replica))?;
                leader.append(batch(&[b"meanwhile"])).await.ok().map(|appended| appended.range.end())
            })
            .await
    };
    let (_, end) = futures_util::join!(
        async {
            // The outcome does not matter: it may stay unknown.
            let _ = cluster.environment.clock.timeout(Duration::from_secs(5), waiting).await;
        },
        taken
    );
    assert!(cluster.node(hung).disk_stalled().is_some());
    let refused = log.append(batch(&[b"refused"])).await.expect_err("it does not lead any more");
    assert!(matches!(refused, AppendError::Command(CommandError::NotLeader { .. })), "{refused}");
    disk.release();
    cluster
        .eventually("its replica has everything", async || {
            (log.range().end() >= end && cluster.node(hung).disk_stalled().is_none()).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_stopped_on_a_full_disk_restarts_once_there_is_space() {
    let cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let end = cluster.fill_disk(follower, "orders").await;
    cluster.image(follower).0.limit_bytes(None);
    cluster.catches_up(follower, "orders", end).await;
    assert_eq!(cluster.node(follower).failed_replicas(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_stopped_on_a_full_disk_restarts_at_the_first_check_with_space() {
    // After their start, the nodes make no check by themselves during this test.
    let cluster = Cluster::new(3).with_space_checked_every(Duration::from_secs(3600)).found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let end = cluster.fill_disk(follower, "orders").await;
    cluster.image(follower).0.limit_bytes(None);
    cluster.node(follower).journal().check_space().expect("the disk reports its free space");
    cluster.catches_up(follower, "orders", end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_failed_to_start_is_started_again() {
    let cluster = Cluster::founded(1).await;
    cluster.hide_states(1, true);
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let failed =
        cluster.eventually("the replica fails", async || cluster.node(1).failed_replicas().into_iter().next()).await;
    assert!(failed.reason.contains("read a state") && !failed.damaged, "{failed:?}");
    cluster.hide_states(1, false);
    let range = cluster.append("orders", "taken").await;
    assert_eq!(range.start(), Offset::ZERO);
    assert_eq!(cluster.node(1).failed_replicas(), []);
}
