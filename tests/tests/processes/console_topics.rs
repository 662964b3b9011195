//! The console's pages of a topic.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_sdk::{Header, LogQuery, LogSelection, ProducerConfig, Record, Timestamp, partition_for_key};
use quipu_tests::{Cluster, eventually, http_get};
use serde_json::json;

use crate::console::{follow, open};
use crate::transactions::teller;

/// An expression for the value in each row of the table of records.
const VALUES: &str = "[...document.querySelectorAll('#rows summary')].map(cell => cell.textContent)";
const HIDDEN: &str = "An open transaction hides";

#[tokio::test(flavor = "multi_thread")]
async fn operator_pages_searches_and_follows_all_partitions_of_a_topic() {
    let Some((cluster, browser)) = open().await else { return };
    cluster.quipu(["topic", "create", "orders", "--partitions", "4"]).succeeds().await;
    // The last partition stays empty.
    for partition in 0..3 {
        append(&cluster, partition, (0..120).filter(|number| number % 3 == partition)).await;
    }
    follow(&browser, &["Topics", "orders", "Records"]).await;
    browser.shows("order 70.").await;
    assert_eq!(browser.evaluates(VALUES).await, json!(values((70..120).rev())));

    // A record that arrives between two pages does not shift them.
    append(&cluster, 0, [120]).await;
    for last in ["order 20.", "nothing is left to read"] {
        browser.clicks("Continue").await;
        browser.shows(last).await;
    }
    assert_eq!(browser.evaluates(VALUES).await, json!(values((0..120).rev())));

    for (field, text, found) in [
        ("text", "order 10", vec![109, 108, 107, 106, 105, 104, 103, 102, 101, 100, 10]),
        ("partitions", "1", vec![109, 106, 103, 100, 10]),
        ("from", "1970-01-01T00:01:43Z", vec![103, 106, 109]),
    ] {
        browser.types(field, text).await;
        browser.follows("Search").await;
        browser.shows("nothing is left to read").await;
        assert_eq!(browser.evaluates(VALUES).await, json!(values(found)), "{field}");
    }

    follow(&browser, &["Topic", "Records", "Follow"]).await;
    browser.shows("Following 4 partitions").await;
    append(&cluster, 3, [121]).await;
    browser.shows("order 121.").await;
    cluster.quipu(["topic", "alter", "orders", "--partitions", "5"]).succeeds().await;
    append(&cluster, 4, [122]).await;
    browser.shows("order 122.").await;
    assert_eq!(browser.evaluates(VALUES).await, json!(values((71..=122).rev())));
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_produces_headers_and_a_tombstone_to_the_partition_of_a_key() {
    let Some((cluster, browser)) = open().await else { return };
    follow(&browser, &["Topics", "Create a topic"]).await;
    for (field, text) in [("name", "orders"), ("partitions", "12"), ("retention_ms", "3d"), ("retention_bytes", "2G")] {
        browser.types(field, text).await;
    }
    browser.follows("Review").await;
    browser.shows("write GB for powers of 1000, or GiB").await;
    browser.types("retention_bytes", "1.5GiB").await;
    follow(&browser, &["Review", "Create a topic"]).await;
    let page = browser.shows("all replicas are available").await;
    assert!(page.contains("\t3d\t") && page.contains("\t1536MiB\t") && page.contains("\t1 2 3\t"), "{page}");

    cluster.quipu(["topic", "defaults", "--set", "log.retention.ms=30d"]).succeeds().await;
    cluster
        .quipu(["topic", "alter", "orders", "--property", "segment.bytes=1GiB", "--property", "retention.ms=default"])
        .succeeds()
        .await;
    browser.shows("\t30d\tcluster's default\t").await;
    browser.shows("segment.bytes\t1073741824\tset\t").await;
    browser.follows("Alter").await;
    browser.types("retention_ms", "1h").await;
    browser.follows("Review").await;
    browser.shows("Less is kept with the new retention_ms").await;
    browser.follows("Cancel").await;

    let log = format!("orders/{}", partition_for_key(b"customer-7", 12));
    browser.follows("Produce").await;
    for (field, text) in [("key", "customer-7"), ("value", "paid"), ("headers", "trace=a=b\nflag")] {
        browser.types(field, text).await;
    }
    browser.follows("Review").await;
    browser.shows(&format!("It goes to {log}")).await;
    follow(&browser, &["Produce to orders", "Topics", "orders", "Produce"]).await;
    browser.types("key", "customer-7").await;
    browser.ticks("tombstone").await;
    follow(&browser, &["Review", "Produce to orders"]).await;
    browser.shows(&format!("Record 1 of {log}")).await;

    let mut reader = cluster.client().reader(&log.parse().expect("a name"), Default::default()).expect("a reader");
    let paid = reader.next().await.expect("a read").expect("a record");
    let headers =
        [("trace", Some("a=b".into())), ("flag", None)].map(|(key, value)| Header { key: key.to_owned(), value });
    assert_eq!((paid.value, paid.headers), (Some("paid".into()), headers.to_vec()));
    let tombstone = reader.next().await.expect("a read").expect("a record");
    assert_eq!((tombstone.key, tombstone.value), (Some("customer-7".into()), None));

    follow(&browser, &["Topics", "orders"]).await;
    cluster.node(3).kill();
    browser.shows("3 unavailable").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_topic_names_the_partitions_that_it_leaves_out_and_stays_asleep() {
    let cluster = Cluster::of(1).with_http().setting("raft.sleep_after_ms", 2_000).start().await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "230"]).succeeds().await;
    for partition in 0..210 {
        append(&cluster, partition, [partition]).await;
    }
    let awake = async || {
        let query = LogQuery::default().selection(LogSelection::Awake);
        cluster.client().inspect_logs(query).await.expect("an answer").total
    };
    eventually("all partitions sleep", async || match awake().await {
        0 => Ok(()),
        count => Err(format!("{count} are awake")),
    })
    .await;

    let newest = Step::at(&cluster, "/topic-records?topic=orders").await;
    assert_eq!(newest.numbers(), Vec::from_iter((160..210).rev()));
    assert!(newest.html.contains("leaves out 10 partitions without a record after 1970-01-01T00:00:09Z"));

    let mut found = Vec::new();
    let mut link = Some("/topic-records?topic=orders&text=order".to_owned());
    while let Some(path) = link {
        let step = Step::at(&cluster, &path).await;
        found.extend(step.numbers());
        link = step.link();
    }
    assert_eq!((found.len(), BTreeSet::from_iter(found)), (210, (0..210).collect()), "a search reads all partitions");

    let mut tail = Step::at(&cluster, "/topic-records?topic=orders&follow=1").await;
    assert!(tail.next(&cluster).await.is_empty());
    assert_eq!(awake().await, 0);

    // The tail has no position in partition 3. It shows the new record, and not the old one.
    append(&cluster, 3, [500]).await;
    assert_eq!(tail.next(&cluster).await, [500]);
    assert!(tail.next(&cluster).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn tails_show_the_records_of_a_transaction_after_its_commit() {
    let cluster = Cluster::of(1).with_http().start().await;
    cluster.quipu(["topic", "create", "orders"]).succeeds().await;
    let mut tails = Vec::new();
    for path in ["/topic-records?topic=orders&follow=1", "/records?log=orders/0&follow=1"] {
        tails.push(Step::at(&cluster, path).await);
    }
    let mut producer = teller(&cluster, "teller", Duration::from_secs(600)).await;
    let mut transaction = producer.begin().await.expect("it begins");
    let records = [transaction.record("order 1.")];
    transaction.append(&"orders/0".parse().expect("a name"), &records).await.expect("an append");
    for tail in &mut tails {
        assert!(tail.next(&cluster).await.is_empty());
    }
    for path in ["/topic-records?topic=orders", "/records?log=orders/0"] {
        let list = Step::at(&cluster, path).await;
        assert!(list.html.contains(HIDDEN) && !list.html.contains("its end"), "{path}");
    }
    assert!(tails.iter().all(|tail| tail.html.contains(HIDDEN)));
    transaction.commit().await.expect("a commit");
    // A linearizable read of the record proves that the marker has arrived.
    eventually("the record is readable", async || {
        let mut reader =
            cluster.client().reader(&"orders/0".parse().expect("a name"), Default::default()).expect("a reader");
        reader.next().await.expect("a read").ok_or("the transaction is open".to_owned())
    })
    .await;
    for tail in &mut tails {
        assert_eq!(tail.next(&cluster).await, [1]);
        assert!(!tail.html.contains(HIDDEN));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_a_running_replica_is_named() {
    let cluster = Cluster::of(3).with_http().start().await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "3", "--replicas", "1"]).succeeds().await;
    for partition in 0..3 {
        append(&cluster, partition, [partition]).await;
    }
    let topic = cluster.client().describe_topic(&"orders".parse().expect("a name")).await.expect("a description");
    let (lost, _) = (0..).zip(&topic.partitions).find(|(_, partition)| partition.replicas[0].get() == 3).expect("one");
    cluster.node(3).kill();

    let note = format!(">Left out, because no replica answers: partition {lost}.</td>");
    for path in ["/topic-records?topic=orders", "/topic-records?topic=orders&follow=1"] {
        eventually("the page has the others, and a row with the note", async || {
            let step = Step::at(&cluster, path).await;
            let has_others = step.numbers().into_iter().eq((0..3).rev().filter(|number| *number != lost));
            if has_others && step.html.contains(&note) { Ok(()) } else { Err(step.html) }
        })
        .await;
    }
}

/// Appends the record `order N.` for each of the `numbers`. Its time is N seconds after 1970.
async fn append(cluster: &Cluster, partition: i64, numbers: impl IntoIterator<Item = i64>) {
    let log = format!("orders/{partition}").parse().expect("a name");
    let producer = cluster.client().producer(&log, ProducerConfig::default()).expect("a producer");
    let record = |number: i64| Record {
        timestamp: Timestamp::new(number * 1_000),
        ..producer.record(format!("order {number}."))
    };
    producer.append(numbers.into_iter().map(record).collect::<Vec<_>>()).await.expect("an append");
}

fn values(numbers: impl IntoIterator<Item = i64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("order {number}.")).collect()
}

/// One step of a list or a tail, as a browser without scripts gets it.
struct Step {
    html: String,
}

impl Step {
    async fn at(cluster: &Cluster, path: &str) -> Self {
        let (status, html) = http_get(&cluster.http_of(cluster.node(1)), path).await.expect("a page");
        assert_eq!(status, 200, "{path}: {html}");
        Self { html }
    }

    /// Follows the link to the next step, and returns the numbers of its records.
    async fn next(&mut self, cluster: &Cluster) -> Vec<i64> {
        *self = Self::at(cluster, &self.link().expect("a link")).await;
        self.numbers()
    }

    fn link(&self) -> Option<String> {
        let (before, _) = self.html.split_once("\">Continue</a>")?;
        let (_, link) = before.rsplit_once("href=\"")?;
        Some(link.replace("&amp;", "&"))
    }

    fn numbers(&self) -> Vec<i64> {
        let rows = self.html.split("<summary><code>order ").skip(1);
        rows.map(|row| row.split('.').next().and_then(|number| number.parse().ok()).expect("a number")).collect()
    }
}
