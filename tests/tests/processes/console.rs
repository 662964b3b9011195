//! The console, in a browser.

use quipu_sdk::{Bytes, Header, LogQuery, LogSelection, ProducerConfig, Record};
use quipu_tests::{Browser, Cluster, Secured, eventually, http_get};

#[tokio::test(flavor = "multi_thread")]
async fn operator_finds_a_record_follows_a_tail_and_sees_a_node_go_and_return() {
    let Some((cluster, browser)) = open().await else { return };
    browser.shows("All is well").await;
    cluster.create("orders").await;
    let orders: String = (0..3_000).map(|number| format!("k{number}={{\"customer\":{{\"id\":{number}}}}}\n")).collect();
    cluster.quipu(["append", "orders", "--key-separator", "="]).input(orders).succeeds().await;
    follow(&browser, &["Logs", "orders", "Records"]).await;
    for (field, text, offset) in [("key", "k29", "29"), ("text", ":777}", "777"), ("field", "customer.id=123", "123")] {
        browser.types(field, text).await;
        browser.follows("Search").await;
        browser.shows("to 3,000, its end").await;
        assert_eq!(
            browser.evaluates("[...document.querySelectorAll('#rows a')].map(it => it.text).join()").await,
            offset
        );
        browser.types(field, "").await;
    }
    browser.follows("Follow").await;
    cluster.quipu(["append", "orders"]).input("the newest order\n").succeeds().await;
    browser.shows("the newest order").await;
    browser.clicks("Stop").await;
    browser.shows("Continue").await;

    browser.follows("Cluster").await;
    cluster.node(3).kill();
    browser.shows("node 3 is down").await;
    cluster.node(2).kill();
    browser.shows("without a majority").await;
    follow(&browser, &["Logs", "orders", "Records"]).await;
    browser.shows("k2999").await;
    browser.follows("Cluster").await;
    cluster.node(1).kill();
    browser.shows("this page is out of date").await;
    cluster.start_all().await;
    browser.shows("3 nodes serve 1 log").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_page_shows_the_phase_of_a_node() {
    let cluster = Cluster::of(4).with_http().start().await;
    cluster.quipu(["node", "drain", "4"]).succeeds().await;
    eventually("the page shows the drained node", async || {
        let (_, page) = http_get(&cluster.http_of(cluster.node(1)), "/").await.expect("a page");
        let phases = (page.matches(">active<").count(), page.matches(">drained<").count());
        if phases == (3, 1) { Ok(()) } else { Err(page) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_aborts_the_oldest_transaction() {
    use crate::transactions::{accounts, teller, transfer};
    let Some((cluster, browser)) = open().await else { return };
    let mut producer = teller(&cluster, "teller", std::time::Duration::from_secs(600)).await;
    let transaction = transfer(&mut producer, &accounts(&cluster).await, 5).await;
    browser.follows("Transactions").await;
    browser.shows("Held up by teller").await;
    follow(&browser, &["Abort", "Abort the transaction"]).await;
    browser.shows("No transaction is open").await;
    assert!(transaction.commit().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_do_exactly_what_their_review_has_shown() {
    let Some((cluster, browser)) = open().await else { return };
    follow(&browser, &["Logs", "Create a log"]).await;
    browser.types("name", "orders").await;
    follow(&browser, &["Review", "Create a log", "Append"]).await;
    browser.types("value", "a\nb").await;
    browser.follows("Review").await;
    // The answer to the first confirmation never reaches the page.
    let send = "fetch(location, {method: 'POST', body: new URLSearchParams(new FormData(document.forms[0]))})";
    let outcome = browser.evaluates(&format!("{send}.then(it => it.ok || it.text())")).await;
    assert_eq!(outcome, true, "the answer is a page with an error");
    browser.follows("Append to orders").await;
    browser.shows("confirmed already").await;
    cluster.quipu(["read", "orders"]).succeeds().await.prints("a\nb\n");
    cluster.quipu(["group", "seek", "billing", "--topic", "orders", "--to", "0"]).succeeds().await;
    let group =
        cluster.client().reader_group(&"search".parse().expect("a name"), &"orders".parse().expect("a pattern"));
    let mut reader = group.join().await.expect("a member");
    reader.next().await.expect("a record");
    assert!(reader.commit().await.expect("a commit").lost.is_empty());
    reader.leave().await.expect("it leaves");

    for (group, end) in [("billing", 1), ("search", 2)] {
        follow(&browser, &["Groups", group, "Move"]).await;
        browser.types("to", "end").await;
        browser.follows("Review").await;
        browser.shows("will skip 1 record,").await;
        cluster.quipu(["append", "orders"]).input("after the review\n").succeeds().await;
        browser.follows(&format!("Move {group}")).await;
        browser.shows(&format!("\t{end}\t{}\t1\t", end + 1)).await;
    }

    follow(&browser, &["Logs", "orders", "Delete"]).await;
    browser.shows("quipu log delete orders").await;
    browser.evaluates("document.querySelector('[name=token]').value = 'forged'").await;
    browser.follows("Delete orders").await;
    browser.shows("not from your session").await;
    follow(&browser, &["Logs", "orders", "Delete"]).await;
    cluster.quipu(["log", "delete", "orders", "--yes"]).succeeds().await;
    cluster.create("orders").await;
    browser.follows("Delete orders").await;
    browser.shows("Refused").await;
    cluster.quipu(["log", "describe", "orders"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_records_stay_text() {
    let Some((cluster, browser)) = open().await else { return };
    cluster.quipu(["log", "create", "hostile", "--max-batch-bytes", "2000000"]).succeeds().await;
    let producer =
        cluster.client().producer(&"hostile".parse().expect("a name"), ProducerConfig::default()).expect("a producer");
    let script = "</pre><script>window.harm=1</script><img src=x onerror='window.harm=1'>";
    let values: [(Bytes, _); 5] = [
        (script.into(), script),
        (format!("{{\"{script}\": [9007199254740993]}}").into(), "9007199254740993"),
        (vec![b'<'; 1 << 20].into(), "The download has all"),
        (b"\xff\xfe\0<img>"[..].into(), "ff fe 00 3c"),
        (b"\x1b[31m<img>caf\xe9\x1b[<img>m"[..].into(), r"\e[31m<img>caf\xe9\x1b[<img>m"),
    ];
    let has_no_harm =
        "!window.harm && !document.querySelector('main script, main img') && document.body.scrollWidth <= innerWidth";
    for (offset, (value, shown)) in values.into_iter().enumerate() {
        let headers = vec![Header { key: script.to_owned(), value: Some(script.into()) }];
        producer
            .append(vec![Record { key: Some(script.into()), headers, ..producer.record(value.clone()) }])
            .await
            .expect("an append");
        browser.opens(&format!("http://{}/records?log=hostile", cluster.http_of(cluster.node(1)))).await;
        assert_eq!(browser.evaluates(has_no_harm).await, true);
        browser.follows(&offset.to_string()).await;
        browser.shows(shown).await;
        assert_eq!(browser.evaluates(has_no_harm).await, true);
        assert_eq!(
            browser.evaluates("fetch(location + '&download=value').then(it => it.blob()).then(it => it.size)").await,
            value.len()
        );
    }
    // The policy would stop a script even without the escaping.
    browser
        .evaluates("document.head.append(Object.assign(document.createElement('script'), {text: 'window.harm=1'}))")
        .await;
    assert_eq!(browser.evaluates(has_no_harm).await, true);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_sees_only_the_logs_of_its_user_and_ends_with_it() {
    let Some(browser) = Browser::start().await else { return };
    let cluster = Secured::of(Cluster::of(3).with_http().prepare()).await;
    cluster.start_all().await;
    for log in ["orders", "salaries"] {
        cluster.succeeds(cluster.quipu(["log", "create", log, "--replicas", "1"])).await;
        cluster.succeeds(cluster.quipu(["group", "seek", "all", "--topic", log, "--to", "0"])).await;
    }
    let (secret, console) = (
        cluster.user_with_secret("ann", "read", "orders").await,
        format!("https://{}", cluster.http_of(cluster.node(1))),
    );
    browser.opens(&format!("{console}/logs")).await;
    for (user, shown) in [("bob", "is wrong"), ("ann", "orders")] {
        browser.types("user", user).await;
        browser.types("secret", &secret).await;
        browser.follows("Log in").await;
        browser.shows(shown).await;
    }
    for page in [
        "",
        "logs?order=size",
        "topics",
        "groups",
        "group?kind=kafka&group=all",
        "doctor",
        "audit",
        "users",
        "log?log=salaries",
    ] {
        browser.opens(&format!("{console}/{page}")).await;
        let text = browser.shows("Log out ann").await;
        assert!(!text.contains("salaries"), "{page}: {text}");
    }
    follow(&browser, &["Logs", "orders", "Delete", "Delete orders"]).await;
    browser.shows("lacks the permission delete").await;
    cluster
        .audit_shows("the denial", |record| record["user"] == "ann" && record["call"] == "quipu.v1.Cluster/DeleteLog")
        .await;
    browser.follows("Logs").await;
    cluster.succeeds(cluster.quipu(["user", "delete", "ann"])).await;
    browser.shows("Log in").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn looking_wakes_no_log() {
    let cluster = Cluster::of(3).with_http().setting("raft.sleep_after_ms", 2_000).start().await;
    cluster.quipu(["topic", "create", "orders"]).succeeds().await;
    cluster.quipu(["append", "orders/0"]).input("one\n").succeeds().await;
    cluster.quipu(["group", "seek", "billing", "--topic", "orders", "--to", "0"]).succeeds().await;
    let sleeps = async || {
        let awake = cluster.client().inspect_logs(LogQuery::default().selection(LogSelection::Awake)).await;
        if awake.expect("an answer").total == 0 {
            Ok(cluster.describe("orders/0").await.term)
        } else {
            Err("it is awake".to_owned())
        }
    };
    let term = eventually("the log sleeps", sleeps).await;
    for page in
        ["", "doctor", "logs", "topics", "topic", "topic-records", "log", "records", "record", "groups", "group"]
    {
        let path = format!("/{page}?log=orders/0&topic=orders&offset=0&from=-1h&follow=1&kind=kafka&group=billing");
        let (status, text) = http_get(&cluster.http_of(cluster.node(1)), &path).await.expect("a page");
        assert_eq!((status, sleeps().await), (200, Ok(term)), "{page}: {text}");
    }
}

pub(crate) async fn open() -> Option<(Cluster, Browser)> {
    let (browser, cluster) = (Browser::start().await?, Cluster::of(3).with_http().start().await);
    browser.opens(&format!("http://{}", cluster.http_of(cluster.node(1)))).await;
    Some((cluster, browser))
}

pub(crate) async fn follow(browser: &Browser, labels: &[&str]) {
    for label in labels {
        browser.follows(label).await;
    }
}
