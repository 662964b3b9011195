//! Leaderships: campaigns, takeovers, fences, and the sessions behind them.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_sdk::{
    Client, ClientConfig, ConfigError, Leadership, LogConfig, LogName, Lost, ProposeError, Replica, ReplicaError,
    WriterEpoch, WriterError, WriterState, WriterWatch, Writers, system,
};
use quipu_tests::{ClientRuntime, Cluster, History, Node, Step, eventually, within};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// A session that outlasts every wait of a test, so that no takeover is due to its expiry.
const LONG: Duration = Duration::from_secs(300);
/// A session whose timeout a test waits for.
const SHORT: Duration = Duration::from_secs(2);
/// Time for which a test checks that something does not happen.
const A_WHILE: Duration = Duration::from_millis(200);

async fn exclusive_log(cluster: &Cluster, name: &str) -> LogName {
    cluster.create_with(name, LogConfig::default().writers(Writers::Exclusive)).await
}

/// Creates a client with a session of its own.
fn client_with(cluster: &Cluster, session_timeout: Duration) -> Client {
    let config = ClientConfig::new(cluster.nodes().iter().map(Node::address)).session_timeout(session_timeout);
    Client::new(config, system::environment()).expect("a client")
}

async fn candidate(client: &Client, log: &LogName) -> Replica<History> {
    within(client.replica(log, History::default()).start()).await.expect("starts")
}

/// Starts a replica, and waits until it leads.
async fn leader(client: &Client, log: &LogName, name: &str) -> Leadership<History> {
    let replica = candidate(client, log).await;
    within(replica.campaign(name)).await.expect("wins")
}

async fn propose(leadership: &Leadership<History>, command: &'static str) -> String {
    within(leadership.propose(command)).await.expect("is applied")
}

async fn peek(leadership: &Leadership<History>) -> Vec<String> {
    within(leadership.peek(History::commands)).await.expect("has a state")
}

/// Waits until `may_answer` has the expected value. The leadership must not be lost.
async fn comes_to_answer(leadership: &Leadership<History>, expected: bool) {
    eventually("may_answer has changed", async || {
        let lost = leadership.lost().now_or_never();
        assert!(lost.is_none(), "{lost:?}");
        if leadership.may_answer() == expected { Ok(()) } else { Err(format!("it is not {expected}")) }
    })
    .await;
}

/// Runs `story` while a campaign runs, which must not end.
async fn while_standing_by<T>(campaign: impl Future, story: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        _ = campaign => panic!("the campaign of a standby has ended"),
        output = story => output,
    }
}

async fn reports(watch: &mut WriterWatch, epoch: u64, holder: &str, is_leader: bool) {
    let expected = WriterState { epoch: WriterEpoch::new(epoch), holder: holder.to_owned(), is_leader };
    assert_eq!(within(watch.next()).await.expect("is observed"), expected);
}

fn connect(node: &Node) -> Channel {
    channel(&system::environment(), node.address(), ChannelOptions::default()).expect("an address")
}

/// Returns the session of a log's lease.
async fn session_of(cluster: &Cluster, log: &LogName) -> v1::WriterSessionId {
    let request = v1::DescribeWriterRequest { log: log.to_string(), ..Default::default() };
    let writer = eventually("the log's leader describes its writer", async || {
        let mut records = RecordsClient::new(connect(cluster.leader_of(&request.log).await));
        records.describe_writer(request.clone()).await.map_err(|status| status.to_string())
    })
    .await;
    writer.into_inner().lease.and_then(|lease| lease.session).expect("a lease")
}

#[tokio::test(flavor = "multi_thread")]
async fn standbys_take_over_one_at_a_time_with_all_records_of_earlier_leaders() {
    let cluster = Cluster::start(1).await;
    let log = exclusive_log(&cluster, "orders").await;
    let mut candidates = Vec::new();
    for name in ["a", "b", "c", "d"] {
        candidates.push((name, candidate(&client_with(&cluster, LONG), &log).await));
    }
    let mut campaigns = FuturesUnordered::new();
    for (name, replica) in &candidates {
        campaigns.push(async move { (*name, replica, replica.campaign(name).await.expect("wins")) });
    }

    let mut written: Vec<&str> = Vec::new();
    for (epoch, end) in [(1, "resign"), (2, "drop"), (3, "close")] {
        let (name, replica, leadership) = within(campaigns.next()).await.expect("a candidate");
        assert_eq!(leadership.epoch().get(), epoch);
        assert_eq!(peek(&leadership).await, written);
        while_standing_by(campaigns.next(), async {
            sleep(A_WHILE).await;
            propose(&leadership, name).await;
            assert!(leadership.may_answer());
        })
        .await;
        written.push(name);
        match end {
            "resign" => within(leadership.resign()).await.expect("is confirmed"),
            "close" => within(replica.close()).await,
            _ => continue,
        }
        assert!(!leadership.may_answer());
        let refused = within(leadership.propose("late")).await;
        assert!(matches!(refused, Err(ProposeError::NotLeader(Lost::Resigned))), "after {end}: {refused:?}");
    }
    let (_, _, last) = within(campaigns.next()).await.expect("a candidate");
    assert_eq!(last.epoch().get(), 4);
    assert_eq!(peek(&last).await, written);
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_may_not_answer_once_a_standby_has_taken_over() {
    let cluster = Cluster::start(1).await;
    let (log, program) = (exclusive_log(&cluster, "orders").await, ClientRuntime::start());
    let old = program.run(async { leader(&client_with(&cluster, SHORT), &log, "old").await }).await;
    program.run(propose(&old, "a")).await;

    let pause = program.pause().await;
    let new = leader(&client_with(&cluster, LONG), &log, "new").await;
    assert!(new.may_answer() && !old.may_answer());
    assert!(old.lost().now_or_never().is_none(), "only its clock has stopped the old leader");
    assert_eq!(propose(&new, "b").await, "1:b");

    drop(pause);
    let refused = within(old.propose("late")).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader(_))), "{refused:?}");
    let lost = within(old.lost()).await;
    assert!(matches!(lost, Lost::SessionExpired | Lost::Fenced { .. }), "{lost:?}");
    assert_eq!(propose(&new, "c").await, "2:c");
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_session_ends_a_leadership_and_its_client_can_win_again() {
    let cluster = Cluster::start(1).await;
    let (log, program) = (exclusive_log(&cluster, "orders").await, ClientRuntime::start());
    let client = program.run(async { client_with(&cluster, SHORT) }).await;
    let lease = program.run(within(client.campaign(&log, "a"))).await.expect("wins");
    let mut watch = cluster.client().watch_writer(&log);
    reports(&mut watch, 1, "a", true).await;

    let pause = program.pause().await;
    reports(&mut watch, 1, "a", false).await;
    assert!(!lease.may_answer());
    drop(pause);
    let lost = within(lease.lost()).await;
    assert!(matches!(lost, Lost::SessionExpired), "{lost:?}");

    let _again = program.run(within(client.campaign(&log, "a"))).await.expect("wins");
    reports(&mut watch, 2, "a", true).await;
    assert!(!lease.may_answer());
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_acquisition_deposes_the_leader_of_that_log_only() {
    let cluster = Cluster::start(1).await;
    let (orders, accounts) = (exclusive_log(&cluster, "orders").await, exclusive_log(&cluster, "accounts").await);
    let client = client_with(&cluster, SHORT);
    let (fenced, other) = (leader(&client, &orders, "a").await, leader(&client, &accounts, "a").await);
    cluster.client().acquire_writer(&orders, "operator").await.expect("is acquired");

    let refused = within(fenced.propose("late")).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader(Lost::Fenced { .. }))), "{refused:?}");
    let lost = within(fenced.lost()).await;
    assert!(
        matches!(&lost, Lost::Fenced { current, holder } if current.get() == 2 && holder == "operator"),
        "{lost:?}"
    );
    assert!(!fenced.may_answer());

    // After this time, the session is valid only by heartbeats whose answers report the fence.
    sleep(SHORT).await;
    comes_to_answer(&other, true).await;
    assert_eq!(propose(&other, "a").await, "0:a");
}

#[tokio::test(flavor = "multi_thread")]
async fn leaderships_of_a_client_share_one_session_and_end_separately() {
    let cluster = Cluster::start(1).await;
    let (orders, accounts) = (exclusive_log(&cluster, "orders").await, exclusive_log(&cluster, "accounts").await);
    let client = client_with(&cluster, LONG);
    let (resigning, staying) = (leader(&client, &orders, "a").await, leader(&client, &accounts, "a").await);
    let session = session_of(&cluster, &accounts).await;
    assert_eq!(session_of(&cluster, &orders).await, session);

    within(resigning.resign()).await.expect("is confirmed");
    let _successor = leader(&client_with(&cluster, LONG), &orders, "b").await;
    assert_ne!(session_of(&cluster, &orders).await, session);
    assert!(staying.may_answer());
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_leader_and_its_standby_write_nothing() {
    let cluster = Cluster::start(1).await;
    let log = exclusive_log(&cluster, "orders").await;
    let leadership = leader(&client_with(&cluster, SHORT), &log, "a").await;
    let written = async || {
        let journal = cluster.client().status().await.expect("a status").nodes[0].journal.expect("the node is up");
        (journal.commits, journal.written_bytes)
    };
    // The new coordinators may still write their first entries.
    let is_quiet = eventually("nothing is written during four heartbeats", async || {
        let before = written().await;
        sleep(SHORT).await;
        let after = written().await;
        if before == after { Ok(()) } else { Err(format!("{before:?}, then {after:?}")) }
    });
    while_standing_by(cluster.client().campaign(&log, "b"), is_quiet).await;
    comes_to_answer(&leadership, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_that_is_dropped_at_any_step_blocks_no_other_candidate() {
    let cluster = Cluster::start(1).await;
    let (orders, accounts) = (exclusive_log(&cluster, "orders").await, exclusive_log(&cluster, "accounts").await);
    let (dropping, other) = (client_with(&cluster, LONG), client_with(&cluster, LONG));
    let _keeps_the_session = within(dropping.campaign(&accounts, "a")).await.expect("wins");
    for steps in 1_u32.. {
        let (mut campaign, mut left) = (Box::pin(dropping.campaign(&orders, "a")), steps);
        let has_won = within(poll_fn(move |context| {
            if left == 0 {
                return Poll::Ready(false);
            }
            left -= 1;
            campaign.as_mut().poll(context).map(|won| won.map(|_| true).expect("wins"))
        }))
        .await;
        let lease = within(other.campaign(&orders, "b")).await.expect("wins");
        within(lease.resign()).await.expect("is confirmed");
        if has_won {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_replica_stops_resigns() {
    let cluster = Cluster::start(1).await;
    let log = exclusive_log(&cluster, "orders").await;
    let failing = client_with(&cluster, LONG).replica(&log, History::failing(Step::Commit, 1));
    let failing = within(failing.start()).await.expect("starts");
    let old = within(failing.campaign("old")).await.expect("wins");
    within(old.propose("a")).await.expect_err("has no output");

    let lost = within(old.lost()).await;
    assert!(matches!(lost, Lost::Stopped(ReplicaError::Commit { .. })), "{lost:?}");
    assert!(!old.may_answer());
    assert_eq!(peek(&leader(&client_with(&cluster, LONG), &log, "new").await).await, ["a"]);
    assert!(matches!(within(failing.campaign("old")).await, Err(ReplicaError::Commit { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_reports_each_writer_and_if_it_leads() {
    let cluster = Cluster::start(1).await;
    let (log, client) = (exclusive_log(&cluster, "orders").await, client_with(&cluster, LONG));
    let mut watch = cluster.client().watch_writer(&log);
    reports(&mut watch, 0, "", false).await;
    let lease = within(client.campaign(&log, "a")).await.expect("wins");
    reports(&mut watch, 1, "a", true).await;
    within(lease.resign()).await.expect("is confirmed");
    reports(&mut watch, 1, "a", false).await;
    client.acquire_writer(&log, "plain").await.expect("is acquired");
    reports(&mut watch, 2, "plain", false).await;
    let _lease = within(client.campaign(&log, "b")).await.expect("wins");
    reports(&mut watch, 3, "b", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_several_acquisitions_at_the_same_epoch_succeeds() {
    let cluster = Cluster::start(1).await;
    let (log, client) = (exclusive_log(&cluster, "orders").await, cluster.client());
    for epoch in 0..2 {
        let acquire = |name| client.acquire_writer(&log, name).if_epoch(WriterEpoch::new(epoch)).into_future();
        let outcomes = join_all(["a", "b", "c", "d"].map(acquire)).await;
        let writer = client.describe_writer(&log).await.expect("is described");
        assert_eq!(writer.epoch.get(), epoch + 1);
        assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");
        for error in outcomes.into_iter().filter_map(Result::err) {
            let WriterError::EpochMismatch { current, holder } = error else { panic!("{error:?}") };
            assert_eq!((current, &holder), (writer.epoch, &writer.holder));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_under_an_invalid_name_fails_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let (log, client) = (exclusive_log(&cluster, "orders").await, client_with(&cluster, LONG));
    for name in [String::new(), "n".repeat(257)] {
        let Err(error) = within(client.campaign(&log, &name)).await else { panic!("{name:?} has won") };
        assert!(!error.is_retryable() && error.to_string().contains("1 to 256"), "{error}");
    }
    assert_eq!(leader(&client, &log, &"n".repeat(256)).await.epoch().get(), 1);
}

#[tokio::test]
async fn session_timeout_out_of_bounds_is_refused_with_its_name() {
    let refusal = |ms: u64| {
        let config = ClientConfig::new(["node:1"]).session_timeout(Duration::from_millis(ms));
        Client::new(config, system::environment()).err()
    };
    assert!(matches!(refusal(199), Some(ConfigError::TooShort { field: "session_timeout", .. })));
    assert_eq!([refusal(200), refusal(300_000)], [None, None]);
    assert!(matches!(refusal(300_001), Some(ConfigError::TooLong { field: "session_timeout", .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_without_a_majority_acknowledges_no_heartbeat_and_deposes_nobody() {
    let cluster = Cluster::start(3).await;
    let log = exclusive_log(&cluster, "orders").await;
    let leadership = leader(&client_with(&cluster, Duration::from_secs(3)), &log, "a").await;
    // A second session finds the coordinator's leader. Its heartbeats do not renew the first one.
    let request = v1::OpenWriterSessionRequest { shard: session_of(&cluster, &log).await.shard, timeout_ms: 300_000 };
    let (coordinator, session) = eventually("the coordinator has a leader", async || {
        for node in cluster.nodes() {
            let mut sessions = WriterSessionsClient::new(connect(node));
            if let Ok(opened) = sessions.open(request).await {
                return Ok((node.id(), opened.into_inner().session));
            }
        }
        Err("no node opens a session".to_owned())
    })
    .await;
    let followers: Vec<&Node> = cluster.nodes().iter().filter(|node| node.id() != coordinator).collect();

    while_standing_by(cluster.client().campaign(&log, "b"), async {
        for node in &followers {
            node.pause();
        }
        comes_to_answer(&leadership, false).await;
        let mut sessions = WriterSessionsClient::new(connect(cluster.node(coordinator.get())));
        let answer = timeout(A_WHILE, sessions.heartbeat(v1::WriterHeartbeatRequest { session })).await;
        assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");

        for node in &followers {
            node.goes_on();
        }
        comes_to_answer(&leadership, true).await;
        assert_eq!(propose(&leadership, "a").await, "0:a");
    })
    .await;
}
