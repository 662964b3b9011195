//! How long a leader waits for a majority that does not answer. The clock is paused, so that the times are exact.

use std::time::Duration;

use futures_util::future::join;
use quipu_raft::GroupOptions;
use tokio::time::sleep;

use crate::cluster::{Cluster, batch};
use crate::stories::story;

const PATIENCE: Duration = Duration::from_secs(5);

/// Resolution of tokio's timers, with their rounding.
const ROUNDING: Duration = Duration::from_millis(5);

fn lease() -> Duration {
    GroupOptions::default().election_max
}

/// Returns a group with its leader, which a majority has answered just now.
async fn followed_leader(replicas: u64) -> (Cluster, u64) {
    let cluster = Cluster::start(replicas).await;
    cluster.append(batch(&["a"], None)).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Returns how long `replica` waits for its majority.
async fn waiting_time(cluster: &Cluster, replica: u64) -> Duration {
    let clock = &cluster.node(replica).environment.clock;
    let start = clock.monotonic();
    cluster.log(replica).group().wait_for_late_majority(PATIENCE).await;
    clock.monotonic().saturating_sub(start)
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_while_the_majority_answers() {
    story(async {
        for replicas in [1, 3] {
            let (cluster, _) = followed_leader(replicas).await;
            sleep(2 * lease()).await;

            for replica in cluster.running() {
                assert_eq!(waiting_time(&cluster, replica).await, Duration::ZERO, "replica {replica} of {replicas}");
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_lost_majority_ends_after_the_patience_and_does_not_begin_again() {
    story(async {
        let (cluster, leader) = followed_leader(3).await;
        cluster.switch.cut(leader);
        sleep(lease()).await;

        let waited = waiting_time(&cluster, leader).await;

        assert!(waited.abs_diff(PATIENCE) <= ROUNDING, "it waited for {waited:?}");
        assert_eq!(waiting_time(&cluster, leader).await, Duration::ZERO);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn wait_ends_when_the_leader_meets_its_group_again() {
    story(async {
        let (cluster, leader) = followed_leader(3).await;
        cluster.switch.cut(leader);
        sleep(lease()).await;
        let mend = async {
            sleep(lease()).await;
            cluster.switch.mend(leader);
        };

        let (waited, ()) = join(waiting_time(&cluster, leader), mend).await;

        assert!((lease()..2 * lease()).contains(&waited), "it waited for {waited:?}");
    })
    .await;
}
