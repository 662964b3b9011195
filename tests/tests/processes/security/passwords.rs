//! Users keep the names and the passwords that they have elsewhere.

use quipu_tests::{Identity, Secured, eventually};

const WRONG_SECRET: &str = "wrong user name or secret";
const PASSWORD: &str = " grüne Tür: correct-horse-battery ";

/// The credential of RFC 7677, whose password is `pencil`, as ZooKeeper has it.
const ZOOKEEPER: &str = "Configs for user-principal 'legacy' are SCRAM-SHA-256=salt=W22ZaJ0SNY7soEsUEjb6gQ==,\
    stored_key=WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=,server_key=wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=,\
    iterations=4096\n";
const REMOVAL: &str =
    r#"| offset: 9 payload: {"type":"REMOVE_USER_SCRAM_CREDENTIAL_RECORD","data":{"name":"legacy","mechanism":1}}"#;

fn legacy(cluster: &Secured, password: &str) -> Identity {
    Identity::by_secret(&cluster.path("public"), "legacy", password)
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_names_log_in_with_a_password_and_with_a_certificate() {
    let cluster = Secured::start(1).await;
    cluster.create("orders").await;
    for name in ["CN=o'brien,O=Müller & Co", "system:serviceaccount:shop/a%3Ab"] {
        let create = cluster.quipu(["user", "create", name, "--password-file", "-"]);
        cluster.succeeds(create.input(format!("{PASSWORD}\n"))).await.prints("");
        cluster.succeeds(cluster.quipu(["access", "grant", name, "append", "orders"])).await;
        cluster.succeeds(cluster.quipu_as(name, PASSWORD, ["append", "orders"]).input("one\n")).await;
        cluster.fails(cluster.quipu_as(name, PASSWORD.trim(), ["log", "list"])).await.complains_of(WRONG_SECRET);

        let directory = format!("user-{}", name.len());
        cluster.issue_user(name, &directory).await;
        cluster.fails(cluster.quipu(["read", "orders", "--certs", &cluster.path(&directory)])).await;
        cluster.audit_shows("the denial", |record| record["user"] == name && record["result"] == "denied").await;
    }
    cluster.secrets().mark("the password", "correct-horse-battery");
    cluster.has_leaked_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_password_survives_a_restart_and_a_rotation_and_ends_with_its_removal() {
    let cluster = Secured::start(3).await;
    let import = |input: &str| cluster.quipu(["user", "import", "-"]).input(input);
    let invalid = ZOOKEEPER.replace("legacy", "other").replace("=4096", "=1");
    cluster.fails(import(&format!("{ZOOKEEPER}{invalid}"))).await.complains_of("line 2");
    let with_admin = format!("{}{ZOOKEEPER}", ZOOKEEPER.replace("legacy", "admin"));
    cluster.fails(import(&with_admin)).await.complains_of("--skip admin");
    let skipping = cluster.quipu(["user", "import", "-", "--skip", "admin"]).input(with_admin);
    cluster.succeeds(skipping).await.prints("imported user legacy: SCRAM-SHA-256\n");
    cluster.succeeds(import(ZOOKEEPER)).await.prints("unchanged user legacy: SCRAM-SHA-256\n");

    cluster.kill_all();
    cluster.start_all().await;
    let imported = legacy(&cluster, "pencil");
    imported.is_accepted(&cluster).await;
    let secret = cluster.prints_secret(cluster.quipu(["user", "rotate", "legacy"])).await;
    cluster.login("legacy", &secret).is_accepted(&cluster).await;
    imported.is_accepted(&cluster).await;

    cluster.fails(import(ZOOKEEPER)).await.complains_of("--replace NAME");
    cluster.succeeds(cluster.quipu(["user", "import", "-", "--replace", "legacy"]).input(REMOVAL)).await;
    imported.is_refused(&cluster, WRONG_SECRET).await;
    cluster.login("legacy", &secret).is_refused(&cluster, WRONG_SECRET).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn import_leaves_no_other_password_valid_and_opens_no_administrator() {
    let cluster = Secured::start(1).await;
    let import = |input: &str| cluster.quipu(["user", "import", "-"]).input(input);
    for name in ["legacy", "stranger"] {
        cluster.succeeds(cluster.quipu(["user", "create", name, "--password-file", "-"]).input(PASSWORD)).await;
    }
    cluster.succeeds(import(ZOOKEEPER)).await.shows("Removed SCRAM-SHA-512").mentions("passwords: stranger.");
    legacy(&cluster, "pencil").is_accepted(&cluster).await;
    legacy(&cluster, PASSWORD).is_refused(&cluster, WRONG_SECRET).await;

    cluster.succeeds(cluster.quipu(["user", "create", "ops", "--no-secret"])).await;
    cluster.succeeds(cluster.quipu(["access", "grant", "ops", "administer", "*"])).await;
    cluster.fails(import(&ZOOKEEPER.replace("legacy", "ops"))).await.complains_of("administrators: ops.");
}

#[tokio::test(flavor = "multi_thread")]
async fn guesses_of_a_password_are_slowed_down_and_its_owner_gets_in_afterwards() {
    let cluster = Secured::start(1).await;
    cluster.succeeds(cluster.quipu(["user", "import", "-"]).input(ZOOKEEPER)).await;
    let guesser = legacy(&cluster, "crayon");
    eventually("a guess is not checked", async || {
        let guesses = futures_util::future::join_all((0..10).map(|_| guesser.logs_in_at(cluster.node(1)))).await;
        let is_limited = guesses.iter().any(|guess| guess.as_ref().is_err_and(|why| why.contains("was not checked")));
        if is_limited { Ok(()) } else { Err(format!("{guesses:?}")) }
    })
    .await;
    legacy(&cluster, "pencil").is_accepted(&cluster).await;
}
