//! Transactions of the SDK: kills, operators, archives, backups and a recovery. tests/kafka has those of Kafka's clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{
    BoxError, CleanupPolicy, Client, ClientConfig, Image, LogAlteration, LogConfig, LogName, Offset, ReadRecord,
    Record, Replica, ResyncConfig, ResyncEvent, StateMachine, Transaction, TransactionError, TransactionOutcome,
    TransactionalProducer, system,
};
use quipu_tests::{Cluster, eventually, http_get, within};
use tokio::sync::watch;

const LONG: Duration = Duration::from_secs(600);

/// The sum of a log's records.
struct Balance(i64);

impl StateMachine for Balance {
    type Command = i64;
    type Output = i64;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self(0))
    }

    fn decode(record: &ReadRecord) -> Result<i64, BoxError> {
        Ok(serde_json::from_slice(record.value.as_deref().unwrap_or_default())?)
    }

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }

    fn image(&self) -> Image {
        Image::new(self.0, |sum, output| serde_json::to_writer(output, &sum))
    }

    fn restore(&mut self, input: &mut dyn std::io::Read) -> Result<(), BoxError> {
        self.0 = serde_json::from_reader(input)?;
        Ok(())
    }
}

pub(crate) async fn accounts(cluster: &Cluster) -> [LogName; 2] {
    let config = LogConfig::default().transactions(true);
    [cluster.create_with("ann", config).await, cluster.create_with("bob", config).await]
}

pub(crate) async fn teller(cluster: &Cluster, id: &str, timeout: Duration) -> TransactionalProducer {
    within(cluster.client().transactional_producer(&id.parse().expect("an id"), timeout)).await.expect("a producer")
}

/// An open transaction. Its batches have two records, whose keys are the same in all transactions.
pub(crate) async fn transfer<'a>(
    teller: &'a mut TransactionalProducer,
    logs: &[LogName; 2],
    amount: i64,
) -> Transaction<'a> {
    let mut transaction = within(teller.begin()).await.expect("begins");
    for (log, amount) in logs.iter().zip([-amount, amount]) {
        let records = [("fee", 0), ("amount", amount)]
            .map(|(key, value)| Record { key: Some(key.into()), ..transaction.record(value.to_string()) });
        within(transaction.append(log, &records)).await.expect("is appended");
    }
    transaction
}

async fn replica(cluster: &Cluster, log: &LogName) -> Replica<Balance> {
    within(cluster.client().replica(log, Balance(0)).start()).await.expect("starts")
}

async fn balance(replica: &Replica<Balance>) -> i64 {
    within(replica.read(|balance| balance.0)).await.expect("is read")
}

async fn reads(cluster: &Cluster, log: &str, expected: &str) {
    cluster.quipu(["read", log]).succeeds().await.prints(expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_add_up_while_each_node_and_the_tellers_are_killed() {
    transfers_add_up(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn transfers_add_up_while_nodes_and_tellers_are_killed_twenty_times() {
    transfers_add_up(20).await;
}

async fn transfers_add_up(kills_of_nodes: usize) {
    let cluster = &Cluster::start(3).await;
    let (logs, moved, kills, is_over) =
        (&accounts(cluster).await, &watch::Sender::new(0), &watch::Sender::new(()), &AtomicBool::new(false));
    let following = replica(cluster, &logs[1]).await;
    let tellers = ["a", "b", "c"].map(|id| async move {
        while !is_over.load(Ordering::Relaxed) {
            let (mut producer, mut in_doubt, mut kills) = (teller(cluster, id, LONG).await, None, kills.subscribe());
            let process = async {
                while !is_over.load(Ordering::Relaxed) {
                    transfer(&mut producer, logs, 1_000_000).await.abort().await.expect("is aborted");
                    let transaction = transfer(&mut producer, logs, 1).await;
                    in_doubt = Some(transaction.reference());
                    transaction.commit().await.expect("is committed");
                    in_doubt = None;
                    moved.send_modify(|sum| *sum += 1);
                }
            };
            tokio::select! {
                biased;
                _ = kills.changed() => {}
                () = process => {}
            }
            if let Some(transaction) = in_doubt {
                let outcome = cluster
                    .client()
                    .resolve_transaction(&id.parse().expect("an id"), transaction)
                    .await
                    .expect("is resolved");
                assert_ne!(outcome, TransactionOutcome::Forgotten);
                moved.send_modify(|sum| *sum += i64::from(outcome == TransactionOutcome::Committed));
            }
        }
    });
    let killer = async {
        let progress = async || {
            let goal = *moved.borrow() + 5;
            within(moved.subscribe().wait_for(|sum| *sum >= goal)).await.expect("a sender");
        };
        for node in cluster.nodes().iter().cycle().take(kills_of_nodes) {
            progress().await;
            node.kill();
            progress().await;
            kills.send_replace(());
            node.start().serves().await;
        }
        progress().await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(join_all(tellers), killer);
    let moved = *moved.borrow();
    assert_eq!([balance(&replica(cluster, &logs[0]).await).await, balance(&following).await], [-moved, moved]);
    assert_eq!(within(following.propose("1")).await.expect("is applied"), moved + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_sees_what_an_open_transaction_holds_up_and_aborts_it() {
    let cluster = &Cluster::of(1).with_http().start().await;
    let (logs, mut producer) = (&accounts(cluster).await, teller(cluster, "teller", LONG).await);
    transfer(&mut producer, logs, 1).await.commit().await.expect("is committed");
    let following = replica(cluster, &logs[1]).await;
    let open = transfer(&mut producer, logs, 20).await;
    cluster.quipu(["append", "bob"]).input("300\n").succeeds().await;
    cluster
        .client()
        .cursor(&logs[1], &"billing".parse().expect("a name"))
        .commit(Offset::new(3))
        .await
        .expect("is committed");
    cluster.quipu(["read", "bob"]).succeeds().await.prints("0\n1\n").mentions("3..6 wait");
    cluster.quipu(["log", "trim", "ann", "--to", "5"]).succeeds().await.shows("3..5").mentions("open transaction");
    let mut session = cluster
        .client()
        .resync(&logs[1], None, ResyncConfig::new("cache".parse().expect("a name")))
        .await
        .expect("a plan");
    let mut next_offset = async || match within(session.next()).await {
        Ok(Some(ResyncEvent::Record(record))) => record.offset.get(),
        other => panic!("no record: {:?}", other.err()),
    };
    assert_eq!([next_offset().await, next_offset().await], [0, 1]);
    cluster.quipu(["transaction", "list"]).succeeds().await.shows("teller");
    let described = cluster.quipu(["transaction", "describe", "teller", "--json"]).succeeds().await.json();
    assert_eq!(
        described["logs"]["bob"],
        serde_json::json!({ "stable_end": 3, "waiting": 3, "readers": ["cursor billing"] })
    );
    eventually("the metrics show it", async || {
        let page = format!("{:?}", http_get(&cluster.http_of(cluster.node(1)), "/metrics").await);
        ["transactions_unfinished 1", "unstable_records 5", "held_up_readers 2"]
            .iter()
            .all(|metric| page.contains(metric))
            .then_some(())
            .ok_or(page)
    })
    .await;
    cluster.quipu(["transaction", "abort", "teller", "--number", "999"]).is_refused().await.mentions("not open");
    cluster.quipu(["transaction", "abort", "teller"]).succeeds().await;
    assert_eq!(next_offset().await, 5, "the session has waited");
    assert!(matches!(open.commit().await, Err(TransactionError::Aborted)));
    transfer(&mut producer, logs, 4_000).await.commit().await.expect("the producer continues");
    assert_eq!(balance(&following).await, 4_301);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_a_successor_and_a_failed_append_abort() {
    let cluster = &Cluster::start(1).await;
    let (logs, mut first) = (&accounts(cluster).await, teller(cluster, "teller", LONG).await);
    cluster
        .quipu(["log", "create", "x", "--transactions", "on", "--writers", "exclusive"])
        .is_refused()
        .await
        .mentions("accepts none");
    let mut refused = transfer(&mut first, logs, 1).await;
    let error = refused.append(&cluster.create("plain").await, &[refused.record("1")]).await.expect_err("is refused");
    assert!(error.to_string().contains("--transactions on"), "{error}");
    assert!(matches!(refused.commit().await, Err(TransactionError::Aborted)));
    let zombie = transfer(&mut first, logs, 20).await;
    let mut second = teller(cluster, "teller", Duration::from_secs(6)).await;
    assert!(matches!(zombie.commit().await, Err(TransactionError::Aborted)));
    assert!(matches!(first.begin().await.map(drop), Err(TransactionError::Fenced)));
    let mut late = second.begin().await.expect("begins");
    late.append(&logs[1], &[late.record("300")]).await.expect("is appended");
    let config = ResyncConfig::new("cache".parse().expect("a name")).follow(false);
    // The session waits for longer than this client bears silence.
    let patience = Duration::from_secs(2);
    let hasty = ClientConfig::new([cluster.node(1).address()]).request_timeout(patience).retry_timeout(patience);
    let hasty = Client::new(hasty, system::environment()).expect("a client");
    let mut session = hasty.resync(&logs[1], None, config).await.expect("a plan");
    assert!(matches!(within(session.next()).await, Ok(Some(ResyncEvent::CaughtUp))));
    assert_eq!(session.position().expect("it has passed markers").next, Offset::new(7));
    assert!(matches!(late.commit().await, Err(TransactionError::Aborted)));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_aborted_record_appears_after_compaction_tiering_a_backup_or_a_recovery() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("text");
    let cluster = &Cluster::of(1).variables([("QUIPU_ARCHIVE_STORE".to_owned(), store.to_owned())]).start().await;
    let (logs, mut producer) = (&accounts(cluster).await, teller(cluster, "teller", LONG).await);
    for amount in [1, 2] {
        transfer(&mut producer, logs, amount).await.commit().await.expect("is committed");
        transfer(&mut producer, logs, 666).await.abort().await.expect("is aborted");
    }
    drop(transfer(&mut producer, logs, 777).await);
    let compacted = LogAlteration::default().cleanup_policy(CleanupPolicy::Compact).max_compaction_lag_ms(1);
    for (log, change) in logs.iter().zip([compacted, LogAlteration::default().local_retention_ms(1)]) {
        cluster.client().alter_log(log, change).await.expect("is altered");
        crate::archive::archive(cluster, log.as_str(), |summary| summary.end.get() == 12).await;
    }
    cluster.quipu(["backup", "create", "--store", store, "--max-pause-ms", "800"]).succeeds().await;
    cluster.quipu(["restore", "--store", store, "--prefix", "all-"]).succeeds().await;
    cluster.quipu(["restore", "bob", "--store", store, "--prefix", "cut-", "--until-offset", "4"]).succeeds().await;
    reads(cluster, "cut-bob", "0\n1\n").await;
    assert_eq!(balance(&replica(cluster, &"all-ann".parse().expect("a name")).await).await, -2);

    cluster.kill_all();
    crate::recovery::recover_with_store(cluster.node(1), store).await;
    eventually("the open transaction is aborted", async || {
        let described = cluster.quipu(["transaction", "describe", "teller"]).run().await;
        described.text().contains("is aborted").then_some(()).ok_or(described.to_string())
    })
    .await;
    for prefix in ["", "all-"] {
        reads(cluster, &format!("{prefix}ann"), "0\n-2\n").await;
        reads(cluster, &format!("{prefix}bob"), "0\n1\n0\n2\n").await;
    }
}
