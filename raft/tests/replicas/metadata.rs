//! Replicas whose key-value store fails while they run.

use std::time::Duration;

use quipu_protocol::{LogConfig, Offset};
use quipu_state::ReadError;
use quipu_storage::{Kv, KvOperation};

use crate::cluster::{Cluster, batch};
use crate::stories::story;

fn names(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

/// Appends records `range`, a batch each.
async fn fill(cluster: &Cluster, range: std::ops::Range<u64>) {
    for n in range {
        cluster.append(batch(&[&n.to_string()], None)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_append_trim_and_take_snapshots_while_their_metadata_stores_fail() {
    story(async {
        let mut cluster = Cluster::start(3).await;
        fill(&cluster, 0..5).await;
        for replica in [1, 2, 3] {
            cluster.values(replica, 5).await;
            cluster.node(replica).kv.set_faults(|operation| operation != KvOperation::Read);
            cluster.log(replica).group().save_state().unwrap_err();
        }
        let leader = cluster.leader().await;
        let away = leader % 3 + 1;
        cluster.switch.cut(away);
        fill(&cluster, 5..40).await;
        cluster.trim(20).await;
        fill(&cluster, 40..45).await;
        for replica in [1, 2, 3].into_iter().filter(|replica| *replica != away) {
            cluster.purged(replica, 20).await;
        }
        cluster.switch.mend(away);
        for replica in [1, 2, 3] {
            assert_eq!(cluster.values(replica, 45).await, names(20..45), "replica {replica}");
            assert!(!cluster.log(replica).group().is_stopped(), "replica {replica} has stopped");
        }
        for replica in [1, 2, 3] {
            cluster.crash(replica);
            cluster.restart(replica).await.unwrap();
        }
        for replica in [1, 2, 3] {
            assert_eq!(cluster.values(replica, 45).await, names(20..45), "replica {replica}");
        }
    })
    .await;
}

/// More rows than stay in memory once they are saved.
const COUNT: u64 = 1500;

/// A log of one replica with [`COUNT`] records. Its store has all rows.
async fn saved() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    for n in 0..COUNT {
        cluster.log(1).append(batch(&[&n.to_string()], None)).await.unwrap();
    }
    cluster.log(1).group().save_state().unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn idle_log_with_lost_rows_can_still_be_trimmed() {
    story(async {
        let cluster = saved().await;
        // Until the replica has nothing left to do.
        tokio::time::sleep(Duration::from_secs(10)).await;
        cluster.node(1).kv.spoil();
        cluster.journal(1).check_space().unwrap();
        assert_eq!(cluster.node(1).kv.losses(), 1);
        cluster.log(1).follow(LogConfig { retention_bytes: Some(1), ..LogConfig::default() });
        while cluster.log(1).range().start() < Offset::new(COUNT - 1) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rows_lost_by_the_metadata_store_are_written_again_while_the_replica_runs() {
    story(async {
        let mut cluster = saved().await;
        let kv = cluster.node(1).kv.clone();
        kv.spoil();
        let refused = cluster.log(1).read(Offset::ZERO, 4096).await.unwrap_err();
        assert!(matches!(refused, ReadError::Unavailable(_)), "{refused:?}");
        // A node does this from time to time.
        cluster.journal(1).check_space().unwrap();
        assert_eq!((kv.losses(), kv.has_failed()), (1, false));
        while let Err(error) = cluster.log(1).read(Offset::ZERO, 4096).await {
            assert!(matches!(error, ReadError::Unavailable(_)), "{error:?}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(cluster.values(1, COUNT).await, names(0..COUNT));
        // The store is complete again, so a start applies nothing twice.
        cluster.log(1).append(batch(&[&COUNT.to_string()], None)).await.unwrap();
        cluster.log(1).group().save_state().unwrap();
        kv.flush().unwrap();
        cluster.crash(1);
        cluster.restart(1).await.unwrap();
        assert_eq!(cluster.values(1, COUNT + 1).await, names(0..COUNT + 1));
    })
    .await;
}
