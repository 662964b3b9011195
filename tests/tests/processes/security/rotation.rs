//! Every certificate and secret is replaced under load, without an error and without a restart.

use std::fs;
use std::path::Path;

use quipu_sdk::system::tls::{Authority, CertificateInfo};
use quipu_tests::{Command, Identity, Load, Node, Secured, certificate_in, eventually, metric};

const LOGS: [&str; 2] = ["orders", "payments"];
const WRONG_SECRET: &str = "wrong user name or secret";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn certificates_are_renewed_and_old_keys_revoked_under_load() {
    let story = Story::start().await;
    let cluster = &story.cluster;
    let holders = ["node-1", "node-2", "node-3", "admin", "shop"];
    let old = holders.map(|name| copy(cluster, name));
    for directory in &old {
        Identity::by_certificate(directory).is_accepted(cluster).await;
    }

    story.reissue(&["--valid", "48h"]).await;
    for (name, directory) in holders.into_iter().zip(&old) {
        assert_ne!(certificate_in(&cluster.path(name)).key, certificate_in(directory).key, "{name} has a new key");
        // This closes the connections that were opened before the renewal.
        cluster.succeeds(cluster.quipu(["certs", "revoke", directory])).await;
        Identity::by_certificate(directory).is_refused(cluster, "revoked").await;
        story.continues().await;
    }

    assert_ne!(certificate_in(&cluster.path("node-1")).expires_at, certificate_in(&old[0]).expires_at);
    let listed = cluster.succeeds(cluster.quipu(["certs", "revoked"])).await;
    for directory in &old {
        assert!(listed.text().contains(&certificate_in(directory).key.to_string()), "{directory}: {listed}");
    }
    story.ends().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_of_a_running_node_is_revoked_only_by_force() {
    let cluster = Secured::start(3).await;
    let certificates = cluster.path("node-3");
    cluster.quipu(["certs", "revoke", &certificates]).is_refused().await.complains_of("node 3 is using this key");
    cluster.quipu(["certs", "revoked"]).succeeds().await.complains_of("no key is revoked");

    cluster.quipu(["certs", "revoke", &certificates, "--force"]).succeeds().await;
    // Node 3 is cut off now, and sees the others as down. Its view must neither be shown, nor allow a second revocation.
    let states = async || {
        let status = cluster.quipu(["status", "--json"]).run().await.json();
        [0, 1, 2].map(|position| status["nodes"][position]["state"].as_str().expect("is a word").to_owned())
    };
    eventually("node 3 is cut off", async || match states().await {
        states if states == ["up", "up", "down"] => Ok(()),
        states => Err(format!("{states:?}")),
    })
    .await;
    // Each command chooses its node at random.
    for _ in 0..8 {
        assert_eq!(states().await, ["up", "up", "down"]);
    }
    let second = cluster.quipu(["certs", "revoke", &cluster.path("node-2")]).is_refused().await;
    second.complains_of("node 2 is using this key");
}

#[tokio::test(flavor = "multi_thread")]
async fn key_of_a_silent_node_is_not_taken_for_unused() {
    let cluster = Secured::start(3).await;
    cluster.node(3).kill();
    let refusal = cluster.quipu(["certs", "revoke", &cluster.path("node-3")]).is_refused().await;
    refusal.complains_of("node 3 does not answer, and may be using this key");
}

/// New connections read the files at most once a second, and a handshake keeps the key that it began with.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn key_may_be_revoked_as_soon_as_the_client_has_the_files_of_its_next_one() {
    let story = Story::start().await;
    let cluster = &story.cluster;
    for _ in 0..3 {
        let old = copy(cluster, "shop");
        story.shop.is_accepted(cluster).await;
        cluster.issue_user("shop", "shop").await;
        cluster.succeeds(cluster.quipu(["certs", "revoke", &old])).await;
        Identity::by_certificate(&old).is_refused(cluster, "revoked").await;
        story.continues().await;
        fs::remove_dir_all(old).expect("the copy exists");
    }
    story.ends().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_is_replaced_under_load() {
    let story = Story::start().await;
    let cluster = &story.cluster;
    let (ca, old_authority) = (cluster.path("ca"), authority(cluster));
    let old = ["node-1", "admin", "shop"].map(|name| copy(cluster, name));
    let everybody = ["node-1", "node-2", "node-3", "admin", "shop", "public"];

    cluster.succeeds(Command::new(["certs", "rotate-ca", &ca])).await;
    assert_ne!(authority(cluster).expires_at, old_authority.expires_at);
    // A node accepts this certificate once it trusts the new CA.
    cluster.issue_user("admin", "probe").await;
    let probe = Identity::by_certificate(&cluster.path("probe"));
    for node in cluster.nodes() {
        probe.logs_in_at(node).await.expect_err("no node knows the new CA");
    }
    // The old certificates keep trusting both CAs, so that only the nodes can refuse them.
    for name in everybody.into_iter().chain(["node-1-old", "admin-old", "shop-old"]) {
        cluster.trust(name).await;
    }
    probe.is_accepted(cluster).await;
    story.continues().await;

    story.reissue(&[]).await;
    let old = old.map(|directory| Identity::by_certificate(&directory));
    for identity in &old {
        identity.is_accepted(cluster).await;
    }

    cluster.succeeds(Command::new(["certs", "retire-ca", &ca])).await;
    for name in everybody {
        cluster.trust(name).await;
    }
    for identity in &old {
        // The handshake fails, and the text depends on the moment at which the client notices that.
        identity.is_refused(cluster, "").await;
    }
    story.ends().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn secret_is_rotated_under_load_and_the_old_one_ends() {
    let mut story = Story::start().await;
    let cluster = &story.cluster;
    let first = cluster.login("billing", &story.secret);

    let secret = cluster.prints_secret(cluster.quipu(["user", "rotate", "billing"])).await;
    let second = cluster.login("billing", &secret);
    second.is_accepted(cluster).await;
    first.is_accepted(cluster).await;
    story.continues().await;
    story.billing.set_secret(&secret);

    // A further rotation ends the first secret at once, and with it the connections of the load.
    let secret = cluster.prints_secret(cluster.quipu(["user", "rotate", "billing", "--keep-old", "5s"])).await;
    story.billing.set_secret(&secret);
    cluster.login("billing", &secret).is_accepted(cluster).await;
    first.is_refused(cluster, WRONG_SECRET).await;
    story.continues().await;
    second.is_refused(cluster, WRONG_SECRET).await;
    story.ends().await;
}

/// Three nodes under load. Each of two users appends to one log and follows the other one.
struct Story {
    loads: [Load; 2],
    /// Logs in with a certificate.
    shop: Identity,
    /// Logs in with a secret.
    billing: Identity,
    /// First secret of `billing`.
    secret: String,
    pids: Vec<Option<u32>>,
    cluster: Secured,
}

impl Story {
    async fn start() -> Self {
        let cluster = Secured::start(3).await;
        let (orders, payments) = (cluster.create(LOGS[0]).await, cluster.create(LOGS[1]).await);
        let shop = cluster.user_with_certificate("shop", "append,read", "*").await;
        let secret = cluster.user_with_secret("billing", "append,read", "*").await;
        let billing = cluster.login("billing", &secret);
        let (certified, logged_in) = (shop.client(&cluster), billing.client(&cluster));
        let loads = [Load::start(&orders, &certified, &logged_in), Load::start(&payments, &logged_in, &certified)];
        let pids = cluster.nodes().iter().map(Node::pid).collect();
        let story = Self { loads, shop, billing, secret, pids, cluster };
        story.continues().await;
        story
    }

    async fn continues(&self) {
        for load in &self.loads {
            load.continues().await;
        }
    }

    /// Issues all certificates again, and waits until nodes and clients use the new ones.
    async fn reissue(&self, flags_of_nodes: &[&str]) {
        let cluster = &self.cluster;
        for node in cluster.nodes() {
            cluster.issue_node(node, flags_of_nodes).await;
        }
        for user in ["admin", "shop"] {
            cluster.issue_user(user, user).await;
        }
        let authority = authority(cluster);
        cluster
            .status_shows("every node uses its new certificate", |node, shown| {
                let certificate = certificate_in(&cluster.path_of(node));
                shown.key == Some(certificate.key)
                    && shown.certificate_expires_at == certificate.expires_at
                    && shown.authority_expires_at == authority.expires_at
            })
            .await;
        for node in cluster.nodes() {
            for (label, certificate) in [("node", &certificate_in(&cluster.path_of(node))), ("ca", &authority)] {
                let name = format!("quipu_certificate_expiry_timestamp_seconds{{certificate=\"{label}\"}}");
                let seconds = metric(&cluster.metrics_of(node), &name).await;
                assert_eq!(seconds * 1_000, certificate.expires_at.get().unsigned_abs(), "node {}: {name}", node.id());
            }
        }
        cluster.admin().presents_its_newest_certificate(cluster).await;
        self.shop.presents_its_newest_certificate(cluster).await;
        self.continues().await;
    }

    /// Checks the credentials in use, the records, the processes, and that no secret has leaked.
    async fn ends(self) {
        for identity in [self.cluster.admin(), &self.shop, &self.billing] {
            identity.is_accepted(&self.cluster).await;
        }
        self.continues().await;
        let Self { loads, pids, cluster, .. } = self;
        let [orders, payments] = loads;
        let ledgers = [orders.stop().await, payments.stop().await];
        for (log, ledger) in LOGS.into_iter().zip(&ledgers) {
            cluster.each_replica_reads(log).await.holds(ledger);
        }
        assert_eq!(cluster.nodes().iter().map(Node::pid).collect::<Vec<_>>(), pids, "the same processes run");
        cluster.has_leaked_nothing().await;
    }
}

/// Certificate of the CA that issues now.
fn authority(cluster: &Secured) -> CertificateInfo {
    Authority::read(Path::new(&cluster.path("ca"))).expect("a CA").certificate().clone()
}

/// Copies `certs/NAME` to `certs/NAME-old`, and returns the copy's path.
fn copy(cluster: &Secured, name: &str) -> String {
    let (from, to) = (cluster.path(name), cluster.path(&format!("{name}-old")));
    fs::create_dir(&to).expect("the directory is new");
    for file in ["ca.crt", "tls.crt", "tls.key"] {
        fs::copy(format!("{from}/{file}"), format!("{to}/{file}")).expect("a copy");
    }
    to
}
