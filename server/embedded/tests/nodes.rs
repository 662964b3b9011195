//! Several nodes in this process, with real ports and disks.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;

use quipu_embedded::prometheus_client::{encoding::text::encode, registry::Registry};
use quipu_embedded::sdk::{Client, LogConfig, LogName, ProducerConfig, QueueConfig, QueueName, WorkerConfig, system};
use quipu_embedded::{Builder, ConfigError, LeaveError, Node, StartError};
use quipu_sqlite::{Config, Database};
use tempfile::TempDir;

/// Directories, and the first of some ports.
struct Site(TempDir, u64);

impl Site {
    fn new(port: u64) -> Self {
        Self(tempfile::tempdir().unwrap(), port)
    }

    /// Each run of the tests has a loopback address of its own.
    fn address(&self, id: u64) -> String {
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        format!("127.{}.{middle}.{low}:{}", high + 1, self.1 + id)
    }

    fn builder(&self, id: u64) -> Builder {
        Node::builder(id, self.0.path().join(id.to_string())).set("journal.segment_bytes", 1 << 20)
    }

    fn founder(&self, id: u64, founders: u64) -> Builder {
        self.builder(id).peers((1..=founders).map(|id| (id, self.address(id))))
    }

    async fn three(&self) -> [Node; 3] {
        tokio::join!(ready(self.founder(1, 3)), ready(self.founder(2, 3)), ready(self.founder(3, 3))).into()
    }
}

async fn ready(builder: Builder) -> Node {
    let node = builder.start().await.unwrap();
    node.ready().await.unwrap();
    node
}

async fn append(client: &Client) -> u64 {
    let log: LogName = "orders".parse().unwrap();
    client.create_log(&log, LogConfig::default()).await.unwrap();
    let producer = client.producer(&log, ProducerConfig::default()).unwrap();
    producer.append(vec![producer.record("record")]).await.unwrap().start().get()
}

#[tokio::test]
async fn shutdown_releases_everything_for_the_next_start() {
    let site = Site::new(7420);
    for round in 0..3 {
        let nodes = site.three().await;
        assert_eq!(append(&nodes[0].client()).await, round);
        for node in nodes {
            node.shutdown().await;
        }
    }
}

#[tokio::test]
async fn workers_of_all_nodes_share_a_queue() {
    let site = Site::new(7690);
    let nodes = site.three().await;
    let log: LogName = "orders".parse().unwrap();
    let mut jobs = Vec::new();
    for node in &nodes {
        let offset = append(&node.client()).await;
        let queue = node.client().queue(&log, &QueueName::default());
        queue.create(QueueConfig::default()).await.unwrap();
        let job = queue.worker(WorkerConfig::default()).unwrap().next().await.unwrap();
        assert_eq!(job.offset.get(), offset, "the earlier jobs are locked for other workers");
        jobs.push(job);
    }
    for job in jobs {
        job.accept().await.unwrap();
    }
}

#[tokio::test]
async fn dropped_node_releases_its_directory() {
    let site = Site::new(7470);
    let [one, two, _three] = site.three().await;
    append(&one.client()).await;
    drop(one);
    assert_eq!(append(&two.client()).await, 1);
    let released = async {
        while let Err(StartError::Directory(_)) = site.founder(1, 3).start().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), released).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_joins_and_another_one_leaves() {
    let site = Site::new(7430);
    let [one, two, _three] = site.three().await;
    append(&one.client()).await;
    let leave = async || tokio::time::timeout(Duration::from_secs(60), one.leave()).await.unwrap();
    assert!(matches!(leave().await, Err(LeaveError::Request(_))), "three replicas need three nodes");
    let four = ready(site.builder(4).join(&site.address(4), &site.address(2))).await;
    leave().await.unwrap();
    one.shutdown().await;
    two.shutdown().await;
    assert_eq!(append(&four.client()).await, 1);
}

#[tokio::test]
async fn own_client_needs_no_port_and_the_registry_shows_its_append() {
    let site = Site::new(7440);
    let node = ready(site.founder(1, 1).listen("127.0.0.1:0")).await;
    assert!(system::environment().network.connect(&site.address(1)).await.is_err());
    append(&node.client()).await;
    let (mut registry, mut before, mut after) = (Registry::default(), String::new(), String::new());
    node.register_metrics(&mut registry).await;
    encode(&mut before, &registry).unwrap();
    node.shutdown().await;
    encode(&mut after, &registry).unwrap();
    assert!(before.contains("quipu_appends_total 1\n") && !before.contains("process_") && !after.contains("quipu"));
}

#[tokio::test]
async fn errors_are_values_and_leave_the_directory_free() {
    let site = Site::new(7450);
    let error = async |builder: Builder| builder.start().await.err().unwrap();
    let _running = site.founder(1, 2).start().await.unwrap();
    assert!(matches!(error(site.founder(1, 2)).await, StartError::Directory(_)));
    assert!(matches!(error(site.builder(2)).await, StartError::NoPeers));
    assert!(matches!(
        error(site.founder(2, 2).set("raft.heart", 1)).await,
        StartError::Config(ConfigError::UnknownKey { .. })
    ));
    assert!(matches!(error(site.founder(2, 2).listen("0.0.0.0:0")).await, StartError::Exposed { .. }));
    assert!(matches!(error(site.founder(2, 2).listen(&site.address(1))).await, StartError::Node(_)));
    ready(site.founder(2, 2)).await;
}

#[tokio::test]
async fn failed_disk_is_a_value_and_the_client_continues_with_the_others() {
    let site = Site::new(7480);
    let [one, _two, _three] = site.three().await;
    append(&one.client()).await;
    let (journal, unwritable) =
        (site.0.path().canonicalize().unwrap().join("1/journal"), File::open("/dev/null").unwrap());
    let is_segment =
        |path: PathBuf| path.starts_with(&journal) && path.metadata().is_ok_and(|metadata| metadata.len() == 1 << 20);
    for open in fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .filter(|descriptor| descriptor.path().read_link().is_ok_and(is_segment))
    {
        // SAFETY: the journal keeps its segments open, and still owns a valid descriptor afterwards.
        unsafe { libc::dup2(unwritable.as_raw_fd(), open.file_name().to_str().unwrap().parse().unwrap()) };
    }
    assert_eq!(append(&one.client()).await, 1);
    let failure = tokio::time::timeout(Duration::from_secs(60), one.failed()).await.unwrap();
    assert!(failure.reason.contains("journal"), "{failure}");
    one.shutdown().await;
    assert_eq!(append(&ready(site.founder(1, 3)).await.client()).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_fails_over_between_embedded_nodes() {
    let site = Site::new(7460);
    let [one, two, _three] = site.three().await;
    let primary = async |node: &Node| {
        let directory = site.0.path().join(format!("sql-{}", node.id()));
        let mut config = Config::new(node.client_config().bootstrap, "visits".parse().unwrap(), directory);
        config.creates_log = true;
        let database = Database::open(config, node.environment()).await.unwrap();
        database.primary().await.unwrap();
        database
    };
    let first = primary(&one).await;
    first.transaction(|sql| sql.execute("CREATE TABLE visits (at)", [])).await.unwrap();
    drop((first, one));
    primary(&two).await.transaction(|sql| sql.execute("INSERT INTO visits VALUES (1)", [])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_and_metrics_include_the_programs_database() {
    let site = Site::new(7490);
    let node = ready(site.founder(1, 1)).await;
    let log: LogName = "visits".parse().unwrap();
    node.client().create_log(&log, LogConfig::default()).await.unwrap();
    let mut config = Config::new(node.client_config().bootstrap, log.clone(), site.0.path().join("sql"));
    (config.name, config.is_candidate) = (Some("web-1".to_owned()), false);
    let database = Database::open(config, node.environment()).await.unwrap();
    database.caught_up().await.unwrap();

    let producer = node.client().producer(&log, ProducerConfig::default()).unwrap();
    producer.append(vec![producer.record("no page")]).await.unwrap();
    database.read(|_| Ok(())).await.unwrap_err();
    let reason = node.why_not_ready().unwrap();
    assert!(reason.starts_with("the replica web-1 of visits has stopped"), "{reason}");
    let metrics = node.metrics().await;
    assert!(
        metrics.contains("quipu_state_problem{log=\"visits\",replica=\"web-1\",problem=\"stopped\"} 1"),
        "{metrics}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_founding_waits_for_the_program_and_a_shutdown_works_through_an_arc() {
    let site = Site::new(7500);
    let node = std::sync::Arc::new(site.founder(1, 1).explicit_founding().start().await.unwrap());
    let reason = node.why_not_ready().unwrap();
    assert!(reason.contains("explicit_founding"), "{reason}");
    node.found_cluster().unwrap();
    node.ready().await.unwrap();

    let watcher = std::sync::Arc::clone(&node);
    tokio::join!(watcher.failed(), node.shutdown());
    ready(site.founder(1, 1).explicit_founding()).await;
}
