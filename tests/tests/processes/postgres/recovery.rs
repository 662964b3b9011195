//! A server that is gone with its disk comes back from the log with every acknowledged commit.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use quipu_tests::postgres::{Commits, Installation, LOG, Site};
use quipu_tests::{Cluster, within};
use twox_hash::XxHash32;

/// Time for which a test checks that no commit returns. A normal one takes milliseconds.
const WATCHED: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn destroyed_server_comes_back_by_restore_command_and_by_streaming() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(3).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut primary, _receiver) = site.primary_with_backup(&[]).await;
    let mut clients = ledger.load(&primary);
    clients.acknowledge_more(700).await;
    primary.destroy().await;
    clients.are_disconnected().await;

    ledger.is_kept_by(&site.restored(&[]).await).await;

    let serve = site.serve(&[]).await;
    let mut standby = site.restore(&["--standby", &serve.conninfo()]).await;
    standby.add_lines("postgresql.auto.conf", &["restore_command = ''"]);
    standby.start().await;
    let _receiver = site.take_over(&standby).await;
    ledger.add(&standby, 10).await;
    ledger.is_kept_by(&standby).await;
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    AllNodes,
    Receiver,
    Server,
}

/// `TEST_SEED` repeats an order.
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stderr, reason = "a failing test shows its seed")]
#[ignore = "long: a search"]
async fn ten_kills_in_a_row_lose_no_commit() {
    use Victim::{AllNodes, Leader, Receiver, Server};
    let Some(postgres) = Installation::find() else { return };
    let seed = std::env::var("TEST_SEED").map_or_else(
        |_| u32::try_from(RandomState::new().hash_one(0) >> 32).expect("32 bits"),
        |text| text.parse().expect("a u32"),
    );
    let victims = [Leader, Leader, AllNodes, AllNodes, Receiver, Receiver, Receiver, Server, Server, Server];
    let mut victims: Vec<(u8, Victim)> = (0..).zip(victims).collect();
    victims.sort_by_key(|&(number, _)| XxHash32::oneshot(seed, &[number]));

    let cluster = Cluster::start(3).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut primary, mut receiver) = site.primary_with_backup(&[]).await;
    let mut clients = ledger.load(&primary);
    for (_, victim) in victims {
        clients.acknowledge_more(60).await;
        eprintln!("TEST_SEED={seed}: killing {victim:?}");
        match victim {
            Leader => {
                cluster.leader_of(LOG).await.kill();
                clients.acknowledge_more(60).await;
                cluster.start_all().await;
            }
            AllNodes => {
                cluster.kill_all();
                cluster.start_all().await;
            }
            Receiver => {
                receiver.kill();
                receiver = site.receive(&primary).await;
            }
            Server => {
                receiver.kill();
                primary.destroy().await;
                clients.are_disconnected().await;
                primary = site.restored(&[]).await;
                ledger.is_kept_by(&primary).await;
                receiver = site.take_over(&primary).await;
                clients = ledger.load(&primary);
            }
        }
    }
    clients.acknowledge_more(60).await;
    primary.destroy().await;
    clients.are_disconnected().await;
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_waits_for_the_fsync_of_a_majority_and_of_no_more() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::of(3).stallable().start().await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary(&[]).await;
    ledger.add(&primary, 10).await;
    let leader = cluster.leader_of(LOG).await.id();
    let followers: Vec<_> = cluster.nodes().iter().filter(|node| node.id() != leader).collect();

    let one = cluster.stall(followers[0]);
    ledger.add(&primary, 100).await;
    one.hangs().await;

    let other = cluster.stall(followers[1]);
    let mut commit = Box::pin(ledger.commit(&primary));
    let watched = async {
        other.hangs().await;
        primary.has_waiting_commits(1).await;
        tokio::time::sleep(WATCHED).await;
    };
    tokio::select! {
        _ = &mut commit => panic!("a commit returned with its WAL on one disk of three"),
        () = watched => {}
    }
    drop((one, other));
    assert!(within(commit).await, "the commit has no warning");
}
