//! The example `primary_standby`, under kills and pauses of its processes, and kills of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::time::Duration;

use quipu_sdk::{BoxError, LogName, system};
use quipu_tests::{Cluster, Program, eventually};

#[path = "../../../sdk/examples/primary_standby.rs"]
#[allow(dead_code, reason = "its main is not called")]
mod example;

/// The test that becomes the example in a [`Program`].
const PROGRAM: &str = "primary_standby::stores_are_equal_and_complete_after_ten_random_kills_of_them_and_of_nodes";
/// Variables with the example's arguments.
const NAME: &str = "STORE_NAME";
const SESSION_MS: &str = "STORE_SESSION_MS";

/// A session that a busy machine may lose at any time. The tests allow for that.
const SHORT_SESSION_MS: u64 = 400;
/// A session that outlasts every wait of a test.
const LONG_SESSION_MS: u64 = 300_000;
const KILLS: usize = 10;
/// Number of writes that the primary gets before a kill.
const WRITES: usize = 30;

/// Prefixes of the example's lines.
const REPLY: &[&str] = &["ok", "value: ", "failed: ", "unknown: "];
const PRIMARY: &[&str] = &["primary: "];
const LIVE_STANDBY: &[&str] = &["standby: live"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn stores_are_equal_and_complete_after_ten_random_kills_of_them_and_of_nodes() -> Result<(), BoxError> {
    if Program::is_this_process() {
        return example::run(&env::var(NAME)?, Duration::from_millis(env::var(SESSION_MS)?.parse()?)).await;
    }
    let cluster = Cluster::start(3).await;
    let random = system::environment().random;
    let below = |bound: usize| usize::try_from(random.below(bound as u64)).expect("a number below a usize");
    let start = |number: usize| Store::start(&cluster, &format!("store-{number}"), SHORT_SESSION_MS);
    let mut running: Vec<Store> = (KILLS..KILLS + 3).map(start).collect();
    let mut ended = Vec::new();
    for kill in 0..KILLS {
        let primary = primary_of(&mut running).await;
        let replies = running[primary].requests.len() + below(WRITES / 2);
        for key in kill * WRITES..(kill + 1) * WRITES {
            running[primary].send(&format!("set {key} {key}")).await;
        }
        running[primary].program.prints(replies, REPLY).await;
        if kill % 3 == 1 {
            cluster.node(1 + random.below(3)).kill();
        }
        let victim = if below(2) == 0 { primary } else { below(3) };
        running[victim].program.kill().await;
        ended.push(std::mem::replace(&mut running[victim], start(kill)));
        cluster.start_all().await;
    }

    // Only a primary shows its state. Each store becomes one, after the one before it has resigned.
    let mut states = Vec::new();
    while !running.is_empty() {
        let (primary, state) = eventually("a primary answers all reads", async || {
            let primary = primary_of(&mut running).await;
            Ok((primary, running[primary].state().await?))
        })
        .await;
        let mut store = running.remove(primary);
        assert!(store.program.interrupt().exits().await.success(), "Ctrl-C ends a primary without an error");
        states.push(state);
        ended.push(store);
    }
    assert!(states.iter().all(|state| *state == states[0]), "the states differ: {states:?}");
    let acknowledged: Vec<usize> = ended.iter().flat_map(Store::acknowledged_keys).collect();
    assert!(!acknowledged.is_empty(), "no write was acknowledged");
    for key in acknowledged {
        assert_eq!(states[0][&key], format!("value: Some(\"{key}\")"), "an acknowledged write is lost");
    }
    let epochs: Vec<&str> = ended.iter().flat_map(|store| store.program.printed(PRIMARY)).collect();
    assert_eq!(epochs.iter().collect::<BTreeSet<_>>().len(), epochs.len(), "an epoch has two primaries: {epochs:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_primary_answers_no_stale_read_after_it_continues() {
    let cluster = Cluster::start(3).await;
    let mut old = Store::start(&cluster, "old", SHORT_SESSION_MS);
    eventually("a write is acknowledged", async || {
        let reply = old.ask("set colour red").await;
        if reply == "ok" { Ok(()) } else { Err(reply) }
    })
    .await;
    let mut new = Store::start(&cluster, "new", LONG_SESSION_MS);
    new.program.prints(1, LIVE_STANDBY).await;

    old.program.pause();
    new.program.prints(1, PRIMARY).await;
    assert_eq!(new.ask("set colour blue").await, "ok");
    // These requests wait in the pipe, and arrive before any response of the cluster.
    let earlier = old.requests.len();
    for request in ["get colour", "get colour", "set colour green"] {
        old.send(request).await;
    }
    old.program.goes_on();

    let replies = old.replies().await.split_off(earlier);
    assert!(replies[..2].iter().all(|reply| reply.starts_with("failed: ")), "a stale read was answered: {replies:?}");
    assert_ne!(replies[2], "ok", "a deposed primary has acknowledged a write");
    old.program.prints(1, &["stepped down: "]).await;
    assert_eq!(new.ask("get colour").await, "value: Some(\"blue\")");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_standbys_do_not_depose_each_other() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let log: LogName = "store".parse()?;
    let mut first = Store::start(&cluster, "first", SHORT_SESSION_MS);
    first.program.prints(1, PRIMARY).await;
    let mut standbys = Vec::from(["x", "y"].map(|name| Store::start(&cluster, name, LONG_SESSION_MS)));
    for standby in &mut standbys {
        standby.program.prints(1, LIVE_STANDBY).await;
    }

    first.program.kill().await;
    let winner = primary_of(&mut standbys).await;
    let (mut winner, mut loser) = (standbys.remove(winner), standbys.remove(0));
    // The death of the log's own leader deposes nobody either.
    cluster.leader_of(log.as_str()).await.kill();
    for key in 0..WRITES {
        assert_eq!(winner.ask(&format!("set {key} {key}")).await, "ok");
        assert_eq!(loser.ask(&format!("get {key}")).await, "failed: not the primary");
    }
    let epoch = cluster.client().describe_writer(&log).await?.epoch;
    assert_eq!(winner.program.printed(PRIMARY), [format!("primary: epoch {epoch}")]);
    assert!(loser.program.printed(PRIMARY).is_empty(), "both standbys have led");

    // Only a resignation ends this session in time.
    assert!(winner.program.interrupt().exits().await.success(), "Ctrl-C ends a primary without an error");
    loser.program.prints(1, PRIMARY).await;
    assert_eq!(loser.program.printed(PRIMARY), [format!("primary: epoch {}", epoch.get() + 1)]);
    assert_eq!(loser.ask("get 0").await, "value: Some(\"0\")");
    Ok(())
}

/// Waits until all stores have replied to their requests, and one answers a read. Returns its index.
async fn primary_of(stores: &mut [Store]) -> usize {
    eventually("a store is the primary", async || {
        let mut replies = Vec::new();
        for store in stores.iter_mut() {
            replies.push(store.ask("get 0").await);
        }
        replies.iter().position(|reply| reply.starts_with("value: ")).ok_or_else(|| format!("{replies:?}"))
    })
    .await
}

/// A process of the example.
struct Store {
    program: Program,
    /// Requests that it was sent. It replies to each with one line, in order.
    requests: Vec<String>,
}

impl Store {
    fn start(cluster: &Cluster, name: &str, session_ms: u64) -> Self {
        let session_ms = session_ms.to_string();
        let program = Program::start(PROGRAM, cluster, &[(NAME, name), (SESSION_MS, session_ms.as_str())]);
        Self { program, requests: Vec::new() }
    }

    async fn send(&mut self, request: &str) {
        self.program.send(request).await;
        self.requests.push(request.to_owned());
    }

    /// Waits for the replies to all requests since its start.
    async fn replies(&mut self) -> Vec<&str> {
        self.program.prints(self.requests.len(), REPLY).await;
        self.program.printed(REPLY)
    }

    async fn ask(&mut self, request: &str) -> String {
        self.send(request).await;
        self.replies().await.pop().expect("a reply").to_owned()
    }

    /// Reads every key of the test with the kills. Fails with the first reply that is no value.
    async fn state(&mut self) -> Result<BTreeMap<usize, String>, String> {
        let earlier = self.requests.len();
        for key in 0..KILLS * WRITES {
            self.send(&format!("get {key}")).await;
        }
        let replies = self.replies().await.into_iter().skip(earlier).map(str::to_owned).enumerate();
        replies.map(|(key, reply)| if reply.starts_with("value: ") { Ok((key, reply)) } else { Err(reply) }).collect()
    }

    fn acknowledged_keys(&self) -> Vec<usize> {
        let writes = self.requests.iter().zip(self.program.printed(REPLY)).filter(|(_, reply)| *reply == "ok");
        writes.map(|(request, _)| request.split(' ').nth(1).and_then(|key| key.parse().ok()).expect("a key")).collect()
    }
}
