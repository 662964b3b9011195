//! Nodes that share one configuration, and find each other through one name.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network};
use quipu_sdk::{Client, ClientConfig, ClusterId, Founding};
use quipu_server::Server;
use quipu_server::config::Draft;
use quipu_storage::MemoryDisk;

use crate::node::{environment, outside, within};

const SHARED: &str = r#"
    node_id = "{hostname}"
    advertise = "{hostname}:7001"
    join = "all:7001"
    journal.segment_bytes = 4194304
"#;

/// A network in which the name `all` stands for the addresses that a test chooses.
struct Named {
    inner: Arc<dyn Network>,
    all: Mutex<Vec<String>>,
}

impl Network for Named {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        self.inner.connect(address)
    }

    fn resolve<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(self.all.lock().clone())))
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }
}

struct Site {
    network: Arc<Named>,
    environment: Environment,
}

impl Site {
    fn new() -> Self {
        let plain = environment();
        let network = Arc::new(Named { inner: Arc::clone(&plain.network), all: Mutex::default() });
        Self { environment: Environment { network: Arc::<Named>::clone(&network), ..plain }, network }
    }

    fn publish(&self, hosts: &[u64]) {
        *self.network.all.lock() = hosts.iter().map(|host| format!("quipu-{host}:7001")).collect();
    }

    /// Starts the node of a host, with an empty disk.
    async fn start(&self, host: u64) -> Server {
        self.start_as(host, Draft::new()).await
    }

    async fn start_as(&self, host: u64, draft: Draft) -> Server {
        let config = draft.host_name(format!("quipu-{host}")).toml(SHARED).and_then(Draft::validate);
        let outside = outside(&self.environment, Arc::new(MemoryDisk::new(host)));
        Server::start(config.expect("is valid"), outside).await.expect("the node starts")
    }

    async fn ask_to_found(&self, host: u64, nodes: u32) -> Founding {
        let client = Client::new(ClientConfig::new([format!("quipu-{host}:7001")]), self.environment.clone());
        within(client.expect("a client").create_cluster(Some(nodes))).await.expect("an answer")
    }

    async fn found(&self, host: u64, nodes: u32) -> ClusterId {
        within(async {
            loop {
                if let Founding::Created(cluster) | Founding::Existed(cluster) = self.ask_to_found(host, nodes).await {
                    return cluster;
                }
            }
        })
        .await
    }
}

async fn cluster_of(server: &Server) -> ClusterId {
    within(server.ready()).await.expect("the node takes part");
    server.node().cluster().expect("it has a cluster")
}

async fn waits_for(server: &Server, expected: &str) {
    within(async {
        while !server.why_not_ready().is_some_and(|why| why.contains(expected)) {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(server.node().cluster(), None);
}

#[tokio::test]
async fn nodes_found_a_cluster_only_on_request_and_only_all_together() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let first = site.start(1).await;
    let second = site.start(2).await;
    waits_for(&first, "run `quipu init`").await;
    assert_eq!(site.ask_to_found(1, 3).await, Founding::Waiting("node 3 does not answer".to_owned()));

    let third = site.start(3).await;
    site.publish(&[1, 2, 3]);
    let (cluster, same) = tokio::join!(site.found(1, 3), site.found(2, 3));
    assert_eq!(cluster, same);
    for server in [&first, &second, &third] {
        assert_eq!(cluster_of(server).await, cluster);
    }
    assert_eq!(site.ask_to_found(3, 3).await, Founding::Existed(cluster));
}

#[tokio::test]
async fn new_node_looks_past_its_own_address_and_resolves_the_name_again() {
    let site = Site::new();
    site.publish(&[1]);
    let _first = site.start(1).await;
    let cluster = site.found(1, 1).await;

    // The name is stale: it stands for the new nodes, and for one that is gone.
    site.publish(&[2, 9, 3]);
    let second = site.start(2).await;
    let third = site.start(3).await;
    waits_for(&second, "has a cluster to join").await;

    site.publish(&[2, 9, 3, 1]);
    assert_eq!(cluster_of(&second).await, cluster);
    assert_eq!(cluster_of(&third).await, cluster);
}

#[tokio::test]
async fn request_to_found_makes_a_node_join_the_cluster_that_its_peers_have() {
    let site = Site::new();
    site.publish(&[1]);
    let _first = site.start(1).await;
    let cluster = site.found(1, 1).await;
    site.publish(&[2]);
    let _second = site.start(2).await;
    assert_eq!(site.ask_to_found(2, 2).await, Founding::Waiting("node 1 does not answer".to_owned()));

    site.publish(&[1, 2]);
    assert_eq!(site.found(2, 2).await, cluster);
}

#[tokio::test]
async fn no_cluster_is_founded_while_an_address_of_the_name_is_silent() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let first = site.start(1).await;
    let Founding::Waiting(reason) = site.ask_to_found(1, 1).await else { panic!("node 2 may have a cluster") };
    assert!(reason.contains("quipu-2:7001 does not answer"), "{reason}");

    site.publish(&[1]);
    assert_eq!(site.found(1, 1).await, cluster_of(&first).await);
}

#[tokio::test]
async fn stale_address_does_not_lead_a_new_node_into_a_cluster_with_another_name() {
    let site = Site::new();
    site.publish(&[1]);
    let _first = site.start_as(1, Draft::new().cluster_name("staging")).await;
    let cluster = site.found(1, 1).await;

    let stranger = site.start_as(2, Draft::new().cluster_name("payments")).await;
    waits_for(&stranger, r#"has the cluster_name "staging", and this node "payments""#).await;
    let nameless = site.start(3).await;
    waits_for(&nameless, r#"has the cluster_name "staging", and this node """#).await;
    let member = site.start_as(4, Draft::new().cluster_name("staging")).await;
    assert_eq!(cluster_of(&member).await, cluster);
}

#[tokio::test]
async fn permit_to_found_ends_with_its_request() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let first = site.start(1).await;
    assert!(matches!(site.ask_to_found(1, 1).await, Founding::Waiting(_)));
    site.publish(&[1]);
    waits_for(&first, "run `quipu init`").await;
}

#[tokio::test]
async fn node_that_a_member_has_called_founds_no_second_cluster() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let first = site.start(1).await;
    let second = site.start(2).await;
    site.found(1, 2).await;
    cluster_of(&first).await;
    cluster_of(&second).await;

    // Node 1 returns with an empty disk, and the name no longer stands for node 2.
    first.shutdown().await;
    site.publish(&[1]);
    let config = Draft::new().host_name("quipu-1").toml(SHARED).and_then(Draft::validate).expect("is valid");
    let other_disk = outside(&site.environment, Arc::new(MemoryDisk::new(11)));
    let _emptied = Server::start(config, other_disk).await.expect("the node starts");
    let refuses = async |nodes| match site.ask_to_found(1, nodes).await {
        Founding::Waiting(reason) => reason.contains("node 2 at quipu-2:7001 has a cluster already"),
        other => panic!("{other:?}"),
    };
    // Two founders cannot be found, so this request is harmless until node 2 has called.
    within(async { while !refuses(2).await {} }).await;
    assert!(refuses(1).await);
}
