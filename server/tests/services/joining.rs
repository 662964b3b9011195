//! Nodes that share one configuration, and find each other through one name.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network};
use quipu_sdk::{Client, ClientConfig, ClusterId, FailedAttempt, Founding, PlacementError, RequestError};
use quipu_server::config::Draft;
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Kv, MemoryDisk, MemoryKv};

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

    /// Returns a client of the first host.
    fn client(&self, cluster_name: Option<&str>) -> Client {
        let config = ClientConfig::new(["quipu-1:7001"]).cluster_name(cluster_name.map(str::to_owned));
        Client::new(config, self.environment.clone()).expect("a client")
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
async fn client_with_a_name_neither_founds_nor_uses_a_cluster_with_another_one() {
    let site = Site::new();
    site.publish(&[1]);
    let first = site.start_as(1, Draft::new().cluster_name("staging")).await;
    let config = ClientConfig::new(["quipu-1:7001"]).cluster_name("payments".to_owned());
    let stranger = Client::new(config.retry_timeout(Duration::ZERO), site.environment.clone()).expect("a client");
    let names_both = |last: &Option<FailedAttempt>| {
        let expected = r#"has the cluster_name "staging", and the call is for "payments""#;
        last.as_ref().is_some_and(|attempt| attempt.to_string().contains(expected))
    };
    let refusal = within(stranger.create_cluster(Some(1))).await.expect_err("it has another name");
    let PlacementError::Request(RequestError::Unavailable { last, maybe_done: false, .. }) = &refusal else {
        panic!("{refusal:?}");
    };
    assert!(names_both(last), "{refusal:?}");

    let cluster = site.found(1, 1).await;
    cluster_of(&first).await;
    let refusal = within(stranger.status()).await.expect_err("it has another name");
    assert!(matches!(&refusal, RequestError::Unavailable { last, .. } if names_both(last)), "{refusal:?}");
    assert_eq!(within(site.client(Some("staging")).status()).await.expect("a status").cluster, cluster);
}

#[tokio::test]
async fn member_survives_that_the_address_of_its_peer_leads_to_a_cluster_with_another_name() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let start = async |host: u64, name: &str, disk: &Arc<MemoryDisk>, kv: &Arc<MemoryKv>| {
        let draft = Draft::new().cluster_name(name).host_name(format!("quipu-{host}"));
        let config = draft.toml(SHARED).and_then(Draft::validate).expect("is valid");
        let kv: Arc<dyn Kv> = Arc::<MemoryKv>::clone(kv);
        let outside = NodeEnvironment {
            kv: Arc::new(move || Ok(Arc::clone(&kv))),
            ..outside(&site.environment, Arc::clone(disk))
        };
        within(Server::start(config, outside)).await.expect("the node starts")
    };
    let empty = |seed| (Arc::new(MemoryDisk::new(seed)), Arc::new(MemoryKv::new()));
    let [of_member, of_peer, of_first_stranger, of_second_stranger] = [1, 2, 3, 4].map(empty);

    // Two clusters have the same addresses, one after the other. Node 2 of the second one stays.
    for (name, first, second) in
        [("payments", &of_member, &of_peer), ("staging", &of_first_stranger, &of_second_stranger)]
    {
        let servers = [start(1, name, &first.0, &first.1).await, start(2, name, &second.0, &second.1).await];
        site.found(1, 2).await;
        for server in &servers {
            cluster_of(server).await;
        }
        tokio::join!(servers[0].shutdown(), servers[1].shutdown());
    }
    let stranger = start(2, "staging", &of_second_stranger.0, &Arc::new(of_second_stranger.1.copy(0))).await;
    let member = start(1, "payments", &of_member.0, &Arc::new(of_member.1.copy(0))).await;
    // A node that suspects its directory ends after 3 s.
    let failure = site.environment.clock.timeout(Duration::from_secs(6), member.failed()).await;
    assert!(failure.is_err(), "{failure:?}");

    stranger.shutdown().await;
    let peer = start(2, "payments", &of_peer.0, &Arc::new(of_peer.1.copy(0))).await;
    assert_eq!(cluster_of(&member).await, cluster_of(&peer).await);
}

#[tokio::test]
async fn status_names_a_member_of_the_cluster_whose_place_a_new_one_has_taken() {
    let site = Site::new();
    site.publish(&[1, 2]);
    let first = site.start(1).await;
    let second = site.start(2).await;
    let former = site.found(1, 2).await;
    cluster_of(&first).await;
    cluster_of(&second).await;

    // A node without peers and without an address to join founds a cluster by itself.
    first.shutdown().await;
    let config = Draft::new().node(1).advertise("quipu-1:7001").set("raft.founding_delay_ms", 0);
    let config = config.and_then(Draft::validate).expect("is valid");
    let other_disk = outside(&site.environment, Arc::new(MemoryDisk::new(11)));
    let usurper = Server::start(config, other_disk).await.expect("the node starts");
    assert_ne!(cluster_of(&usurper).await, former);
    let client = site.client(None);
    let caller = within(async {
        loop {
            if let Some(caller) = client.status().await.expect("a status").nodes.remove(0).foreign_caller {
                return caller;
            }
        }
    });
    let caller = caller.await;
    assert_eq!((caller.node.get(), caller.cluster, caller.address.as_str()), (2, former, "quipu-2:7001"));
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
