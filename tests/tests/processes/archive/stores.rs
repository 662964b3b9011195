//! Damage and keys in a store with several backups.

use std::fs;
use std::path::Path;

use quipu_sdk::Digest;
use quipu_tests::Cluster;

use super::{appends, back_up, files, quipu, reads, with_keys};

fn damage(file: &Path) {
    let mut content = fs::read(file).expect("is read");
    *content.last_mut().expect("is not empty") ^= 1;
    fs::write(file, content).expect("is written");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_object_is_reported_for_each_backup_and_no_new_one_builds_on_it() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    let first = back_up(cluster, store).await;
    damage(&files(&store.join("data"))[0]);
    let second = back_up(cluster, store).await;

    let verified = quipu(cluster, store, ["backup", "verify"]).is_refused().await.mentions("2 of 2 backups");
    verified.shows(&format!("{first} cannot be restored")).shows(&format!("{second} cannot be restored"));
    let third = back_up(cluster, store).await;

    quipu(cluster, store, ["backup", "verify"]).is_refused().await.shows(&format!("{third} is intact"));
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).succeeds().await.shows("deleted 2 backups and 1 object");
    quipu(cluster, store, ["backup", "verify"]).succeeds().await;
    assert_eq!(files(&store.join("damaged")), Vec::<std::path::PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_manifest_blocks_no_other_backup() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    back_up(cluster, store).await;
    appends(cluster, "orders", "second\n").await;
    let damaged = back_up(cluster, store).await;
    damage(&store.join("backups").join(&damaged));

    quipu(cluster, store, ["backup", "list"]).succeeds().await.shows("is damaged");
    quipu(cluster, store, ["restore", "--prefix", "old-"]).is_refused().await.mentions("with --id");
    back_up(cluster, store).await;
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).is_refused().await.mentions(&format!("--id {damaged}"));
    quipu(cluster, store, ["restore", "--prefix", "copy-"]).succeeds().await;
    reads(cluster, "copy-orders", "first\nsecond\n").await;
    quipu(cluster, store, ["backup", "prune", "--id", &damaged]).succeeds().await;
    quipu(cluster, store, ["backup", "prune", "--id", &damaged]).is_refused().await.mentions("has no backup");
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_without_the_key_does_not_advise_deleting_a_backup() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    with_keys(cluster, "a", quipu(cluster, store, ["backup", "create"])).succeeds().await;
    // This object would show at once that a key is missing.
    fs::remove_file(store.join("backups/identity")).expect("is removed");

    quipu(cluster, store, ["backup", "prune"]).is_refused().await.mentions("it may be intact");

    with_keys(cluster, "a", quipu(cluster, store, ["backup", "verify"])).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_mount_point_is_not_taken_for_the_store() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("mount-point");
    fs::create_dir(store).expect("is created");

    with_keys(cluster, "ba", quipu(cluster, store, ["backup", "rekey"])).is_refused().await.mentions("is mounted");
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).is_refused().await.mentions("is mounted");

    quipu(cluster, store, ["backup", "create", "nothing"]).is_refused().await.mentions("no log matches");
    assert_eq!(files(store), Vec::<std::path::PathBuf>::new());

    back_up(cluster, store).await;
    fs::remove_dir_all(store).and_then(|()| fs::create_dir(store)).expect("is unmounted");
    quipu(cluster, store, ["backup", "create"]).is_refused().await.mentions("--new-store");
    quipu(cluster, store, ["backup", "create", "--new-store"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_backup_with_a_deleted_log_can_be_found() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    let with_orders = back_up(cluster, store).await;
    cluster.quipu(["log", "delete", "orders", "--yes"]).succeeds().await;
    back_up(cluster, store).await;

    quipu(cluster, store, ["restore", "orders"]).is_refused().await.mentions("quipu backup list 'orders'");
    let listed = quipu(cluster, store, ["backup", "list", "orders", "--json"]).succeeds().await.json();
    assert!(listed[0]["id"] == with_orders && listed[1].is_null(), "{listed}");
    quipu(cluster, store, ["backup", "show", "--id", &with_orders]).succeeds().await.shows("orders  0..1");
}

#[tokio::test(flavor = "multi_thread")]
async fn store_is_written_with_one_key_until_that_is_changed() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    let create = || quipu(cluster, store, ["backup", "create", "--full"]);
    let verify = || quipu(cluster, store, ["backup", "verify"]);
    with_keys(cluster, "a", create()).succeeds().await;

    create().is_refused().await.mentions("name its key file");
    with_keys(cluster, "b", create()).is_refused().await.mentions("the key file lacks");
    with_keys(cluster, "ba", create()).succeeds().await;
    with_keys(cluster, "a", verify()).succeeds().await;

    fs::remove_file(store.join("backups/identity")).expect("is removed");
    with_keys(cluster, "b", create()).is_refused().await.mentions("the key file lacks");
    with_keys(cluster, "b", quipu(cluster, store, ["backup", "rekey"])).is_refused().await;

    // A link to itself cannot be read, and so interrupts the change.
    let part = files(&store.join("data")).pop().expect("a part");
    let aside = cluster.directory().join("aside");
    fs::rename(&part, &aside).and_then(|()| std::os::unix::fs::symlink(&part, &part)).expect("is replaced");
    with_keys(cluster, "ba", quipu(cluster, store, ["backup", "rekey"])).run().await.mentions("cannot read");
    fs::rename(&aside, &part).expect("is back");
    with_keys(cluster, "ba", quipu(cluster, store, ["backup", "prune"])).is_refused().await.mentions("being changed");
    with_keys(cluster, "ba", quipu(cluster, store, ["backup", "rekey"])).succeeds().await;

    with_keys(cluster, "a", create()).is_refused().await.mentions("the key file lacks");
    with_keys(cluster, "b", create()).succeeds().await;
    with_keys(cluster, "b", verify()).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn change_of_the_key_names_each_backup_that_keeps_another_one() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    let create = |keys| with_keys(cluster, keys, quipu(cluster, store, ["backup", "create", "--json"]));
    let rekey = |keys| with_keys(cluster, keys, quipu(cluster, store, ["backup", "rekey"]));
    let first = create("a").succeeds().await.json();
    // The next backup gives the store another key, and shares the part of the first one.
    fs::remove_file(store.join("backups/identity")).expect("is removed");
    let second = create("ba").succeeds().await.json();

    let [first, second] = [&first, &second].map(|created| created["id"].as_str().expect("an id"));
    rekey("cb").is_refused().await.mentions(first).mentions(second);
    rekey("ca").succeeds().await;

    with_keys(cluster, "c", quipu(cluster, store, ["backup", "verify"])).succeeds().await;
}

/// Rewrites a plain manifest as a later release would write it, with a field that this one does not know.
fn add_later_field(manifest: &Path) {
    let object = fs::read(manifest).expect("is read");
    let (envelope, sealed) = object.split_at(4);
    let field_15_with_1 = [15 << 3, 1];
    let content = [&sealed[Digest::BYTES..], &field_15_with_1].concat();
    fs::write(manifest, [envelope, Digest::of(&content).as_bytes(), &content].concat()).expect("is written");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_with_an_unknown_field_is_not_restored_and_keeps_all_parts() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "first\n").await;
    back_up(cluster, store).await;
    cluster.quipu(["log", "delete", "orders", "--yes"]).succeeds().await;
    cluster.create("other").await;
    let later = back_up(cluster, store).await;
    let manifests = files(store);
    add_later_field(manifests.iter().find(|file| file.ends_with(&later)).expect("a manifest"));
    let parts = files(&store.join("data"));

    quipu(cluster, store, ["restore", "--prefix", "restored-"]).is_refused().await.mentions("later release");
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).is_refused().await.mentions(&later);
    assert_eq!(files(&store.join("data")), parts);
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_of_a_later_release_is_not_overwritten() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    back_up(cluster, store).await;
    let identity = store.join("backups/identity");
    fs::write(&identity, "QPO2QPO2 and more").expect("is written");

    quipu(cluster, store, ["backup", "create"]).is_refused().await.mentions("later release");
    assert_eq!(fs::read_to_string(&identity).expect("is read"), "QPO2QPO2 and more");
}
