//! `quipu doctor --bundle` writes what a bug report needs, and no secret or record.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_sdk::{BackupReport, LogName, NodeState, Offset};
use quipu_tests::{Cluster, Command, Secured, eventually};
use serde_json::Value;

const RECORD: &str = "marked-record-3b9d41c07e5a";
const METADATA: &str = "marked-metadata-6c2e80f1a7d4";
const URL_PASSWORD: &str = "marked-password-9a47d2e6b013";
const COMMAND_PASSWORD: &str = "marked-command-51f8c3a90e27";

/// The directory into which an archive was unpacked.
struct Unpacked(PathBuf);

impl Unpacked {
    async fn of(archive: &str) -> Self {
        let directory = Path::new(archive).parent().expect("a directory");
        let into = directory.to_str().expect("a path in UTF-8");
        Command::program("tar", ["-xzf", archive, "-C", into]).succeeds().await;
        Self(directory.join("quipu-bundle"))
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.text(name)).expect("JSON")
    }
}

fn archive_of(cluster: &Cluster) -> String {
    cluster.directory().join("bundle.tar.gz").to_str().expect("a path in UTF-8").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn bundle_of_a_cluster_without_a_node_has_its_problems_and_no_secret() {
    let cluster = Secured::start(3).await;
    let secret = plant_secrets(&cluster).await;
    cluster.node(3).kill();
    eventually("the status shows that node 3 is down", async || {
        let status = cluster.client().status().await.map_err(|error| error.to_string())?;
        let is_settled = status.nodes[2].state == NodeState::Down && status.catalog_leader.is_some();
        if is_settled { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;

    let archive = archive_of(&cluster);
    let doctor = cluster.quipu_as("ann", &secret, ["doctor", "--bundle", &archive]);
    let doctor = doctor.variable("QUIPU_RESTART_COMMAND", &format!("sshpass -p {COMMAND_PASSWORD} ssh {{host}}"));
    doctor.run().await.exits_with(1).shows(COMMAND_PASSWORD).mentions(&format!("wrote {archive}"));

    let bundle = Unpacked::of(&archive).await;
    let readme = bundle.text("README");
    assert!(readme.contains(concat!("Client: quipu ", env!("CARGO_PKG_VERSION"))), "{readme}");
    assert!(readme.contains("nodes/3.json: the node is down"), "{readme}");
    assert!(bundle.text("findings.json").contains("node 3"));
    assert_eq!(bundle.json("status.json")["nodes"][2]["state"], "down");
    assert_eq!(bundle.json("placement.json")["nodes"][2]["id"], 3);
    assert_eq!(bundle.json("nodes/1.json")["backups"][0]["store"], "s3://…@bucket/backups");
    let logs = bundle.json("logs.json");
    assert!(logs["logs"].as_array().expect("a list").iter().any(|log| log["name"] == "orders"), "{logs}");
    assert_eq!(cluster.secrets().search(&bundle.0), [].into());
}

/// Puts a marked text into each place from which it could reach a bundle. Returns the secret of the user `ann`, who may
/// do everything. The cluster has marked its keys already.
async fn plant_secrets(cluster: &Secured) -> String {
    let secrets = cluster.secrets();
    secrets.mark("a record", RECORD);
    secrets.mark("the metadata of a cursor", METADATA);
    secrets.mark("the password of a store", URL_PASSWORD);
    secrets.mark("the password in a command", COMMAND_PASSWORD);

    // Too few copies are a finding, for which the bundle describes the log.
    cluster.succeeds(cluster.quipu(["log", "create", "orders", "--replicas", "2"])).await;
    cluster.succeeds(cluster.quipu(["append", "orders"]).input(RECORD)).await;
    let log: LogName = "orders".parse().expect("a name");
    let cursor = cluster.client().cursor(&log, &"billing".parse().expect("a name"));
    cursor.commit_as(cursor.at(Offset::new(1)).with_metadata(METADATA)).await.expect("is committed");
    let backup = BackupReport::default().id("1").store(format!("s3://ann:{URL_PASSWORD}@bucket/backups"));
    cluster.client().report_backup(backup).await.expect("is reported");

    let secret = cluster.user_with_secret("ann", "administer,monitor,read", "*").await;
    secrets.mark_login("the secret of the user", "ann", &secret);
    secret
}

#[tokio::test(flavor = "multi_thread")]
async fn bundle_says_that_no_node_has_answered_and_is_never_overwritten() {
    let cluster = Cluster::of(1).prepare();
    let archive = archive_of(&cluster);
    let doctor = || cluster.quipu(["doctor", "--bundle", &archive, "--timeout", "1s"]);

    doctor().run().await.exits_with(4).mentions("could not be fetched");
    let readme = Unpacked::of(&archive).await.text("README");
    assert!(readme.contains("everything about the cluster: "), "{readme}");

    fs::write(&archive, "something else").expect("is written");
    doctor().run().await.exits_with(2).mentions("never overwrites");
    assert_eq!(fs::read_to_string(&archive).expect("is read"), "something else");
}
