//! Backups and restores in a cluster with users.

use quipu_protocol::access::{Action, Permission};
use quipu_sdk::Quotas;
use quipu_tests::{Command, Secured, within};

/// Allows the pauses that the quick build needs on a busy machine.
fn patient(command: Command) -> Command {
    command.variable("QUIPU_BACKUP_MAX_PAUSE_MS", "800")
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_leaves_out_nothing_in_silence_that_its_user_may_not_see() {
    let cluster = Secured::start(1).await;
    let store = &cluster.path("store");
    for log in ["shop-orders", "shop-payments"] {
        cluster.succeeds(cluster.quipu(["log", "create", log])).await;
    }
    cluster.succeeds(cluster.quipu(["topic", "create", "clicks", "--partitions", "2"])).await;
    cluster.succeeds(cluster.quipu(["group", "seek", "billing", "--topic", "clicks", "--to", "0"])).await;
    let secret = cluster.user_with_secret("ann", "read", "shop-orders").await;
    let grant = |action, pattern| cluster.succeeds(cluster.quipu(["access", "grant", "ann", action, pattern]));
    let create = |pattern| patient(cluster.quipu_as("ann", &secret, ["backup", "create", pattern, "--store", store]));

    cluster.fails(create("shop-*")).await.mentions("quipu access grant ann read 'shop-*'");
    grant("read", "clicks/0").await;
    cluster.fails(create("clicks/0")).await.mentions("quipu access grant ann read 'clicks/*'");

    grant("read", "clicks/*").await;
    cluster.succeeds(create("clicks")).await.mentions("lacks the offsets of groups");
    let plan = ["restore", "--prefix", "copy-", "--dry-run", "--store", store];
    cluster.fails(cluster.quipu_as("ann", &secret, plan)).await.mentions("administer");
    cluster.succeeds(cluster.quipu(plan)).await.mentions("copy-clicks/0 lacks the offsets of groups");
    grant("monitor", "*").await;
    let complete = cluster.succeeds(create("clicks")).await;
    assert!(!complete.stderr().contains("lacks"), "{complete}");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_that_fill_several_entries_are_restored() {
    const USERS: usize = 56;
    let (old, new) = tokio::join!(Secured::start(1), Secured::start(1));
    let store = &old.path("store");
    let long_permission =
        |number: usize| Permission::allow(Action::Read, format!("{number:0240}").parse().expect("a pattern"));
    let permissions = Vec::from_iter((0..256).map(long_permission));
    let access = old.admin().client(&old).access();
    for number in 0..USERS {
        let user = format!("user-{number}").parse().expect("a name");
        within(access.create_user(&user, None, Quotas::default())).await.expect("is created");
        within(access.grant(&user, &permissions)).await.expect("is granted");
    }
    old.succeeds(patient(old.quipu(["backup", "create", "--store", store]))).await;

    new.succeeds(new.quipu(["restore", "--store", store])).await;

    let users = within(new.admin().client(&new).access().users()).await.expect("are listed");
    assert_eq!(users.iter().filter(|user| user.permissions == permissions).count(), USERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_log_counts_against_the_quota_of_its_owner() {
    let cluster = Secured::start(1).await;
    let store = &cluster.path("store");
    let secret = cluster.user_with_secret("ann", "create", "*").await;
    cluster.succeeds(cluster.quipu(["user", "quota", "ann", "--logs", "1"])).await;
    let create = |log| cluster.quipu_as("ann", &secret, ["log", "create", log]);
    cluster.succeeds(create("orders")).await;
    cluster.succeeds(cluster.quipu(["backup", "create", "--store", store])).await;
    cluster.succeeds(cluster.quipu(["log", "delete", "orders", "--yes"])).await;

    cluster.succeeds(cluster.quipu(["restore", "orders", "--store", store])).await;

    cluster.fails(create("second")).await.mentions("quota");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_refuses_a_backup_of_its_logs_and_holds_after_a_restore() {
    let (old, new) = tokio::join!(Secured::start(1), Secured::start(1));
    let store = &old.path("store");
    for log in ["shop-orders", "shop-salaries"] {
        old.succeeds(old.quipu(["log", "create", log])).await;
    }
    let secret = old.user_with_secret("ann", "read", "*").await;
    let create = || patient(old.quipu_as("ann", &secret, ["backup", "create", "shop-*", "--store", store]));

    old.succeeds(old.quipu(["access", "deny", "ann", "monitor", "shop-salaries"])).await;
    old.fails(create()).await.mentions("a denial");
    old.succeeds(old.quipu(["access", "revoke", "ann", "monitor", "shop-salaries", "--denial"])).await;

    old.succeeds(old.quipu(["log", "create", "hr/notes"])).await;
    old.succeeds(old.quipu(["access", "deny", "ann", "administer", "hr/notes"])).await;
    let of_partitions = old.quipu_as("ann", &secret, ["backup", "create", "hr/*", "--store", store]);
    old.fails(patient(of_partitions)).await.mentions("may not see");

    old.succeeds(old.quipu(["access", "deny", "*", "read", "topic:shop-sal*"])).await;
    old.fails(create()).await.mentions("a denial");

    old.succeeds(patient(old.quipu(["backup", "create", "--store", store]))).await;
    new.succeeds(new.quipu(["restore", "--store", store])).await;

    new.succeeds(new.quipu_as("ann", &secret, ["read", "shop-orders"])).await;
    new.fails(new.quipu_as("ann", &secret, ["read", "shop-salaries"])).await.mentions("a denial");
    new.fails(new.quipu(["access", "check", "ann", "read", "shop-salaries"])).await.mentions("topic:shop-sal*");
}
