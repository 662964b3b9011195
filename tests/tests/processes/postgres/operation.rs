//! The commands around a receiver: `init`, `status`, its metrics, and the two programs that have them.

use quipu_postgres::client::Mode;
use quipu_tests::postgres::{Clients, Commits, Installation, LOG, Site};
use quipu_tests::{Cluster, LossyDisk, eventually, http_get, not_tested, within};

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_init_prints_make_a_server_ready() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let mut server = site.new_server(&["synchronous_standby_names = ''", "synchronous_commit = local"]).await;
    server.start().await;
    server.sql("CREATE ROLE ann LOGIN").await;
    let source = format!("{} user=ann", server.conninfo());

    let script = site.command(&["init", "--source", &source]).is_refused().await;
    for part in
        ["ann REPLICATION", "fsync = 'on'", "synchronous_commit = 'on'", "synchronous_standby_names", " receive "]
    {
        assert!(script.text().contains(part), "{part:?} is missing in {script}");
    }
    site.tool("psql", &["-d", &server.conninfo(), "-v", "ON_ERROR_STOP=1"]).input(script.text()).succeeds().await;
    let _receiver = site.spawn(&["receive", "--source", &source]);
    server.has_synchronous_standby().await;

    // No script can update the server.
    let again = site.command(&["init", "--source", &source]).run().await;
    let required: Vec<&str> = again.text().lines().filter(|line| line.starts_with("-- Required:")).collect();
    assert!(required.iter().all(|line| line.contains("Update to")), "{again}");
    assert_eq!(again.code(), Some(i32::from(!required.is_empty())), "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_metrics_show_backups_lag_and_outages() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let mut server = site.new_server(&[]).await;
    server.start().await;
    let (source, metrics) = (server.conninfo(), format!("127.0.0.1:{}", site.port()));
    let mut receiver = site.spawn(&["receive", "--source", &source, "--name", "first", "--metrics", &metrics]);
    server.has_synchronous_standby().await;
    let backup = site.backup(&server).await;
    Commits::default().add(&server, 10).await;
    let status = async || site.command(&["status", "--source", &source, "--json"]).succeeds().await.json();

    let healthy = eventually("the log has no lag", async || {
        let status = status().await;
        if status["lag_bytes"] == 0 { Ok(status) } else { Err(status.to_string()) }
    })
    .await;
    assert!(healthy["log"] == LOG && healthy["timeline"] == 1 && healthy["fenced"] == false, "{healthy}");
    assert!(healthy["writer"].as_str().is_some_and(|writer| writer.starts_with("first")), "{healthy}");
    assert!(healthy["server"]["synchronous"] == true && healthy["server"]["slot"]["active"] == true, "{healthy}");
    assert!(healthy["backups"][0]["id"].as_u64() == backup.parse().ok(), "{healthy}");
    assert!(healthy["backups"][0]["restores"] == true, "{healthy}");
    shows(&metrics, "receiver_streaming", |streaming| streaming == 1.0).await;
    shows(&metrics, "backups", |count| count == 1.0).await;
    shows(&metrics, "lag_bytes", |bytes| bytes == 0.0).await;

    cluster.node(1).pause();
    server.sql("CREATE TABLE during_the_outage ()").await;
    shows(&metrics, "log_up", |up| up == 0.0).await;
    shows(&metrics, "receiver_pending_bytes", |bytes| bytes > 0.0).await;
    shows(&metrics, "slot_retained_bytes", |bytes| bytes > 0.0).await;
    shows(&metrics, "synchronous", |synchronous| synchronous == 1.0).await;
    cluster.node(1).goes_on();
    shows(&metrics, "lag_bytes", |bytes| bytes == 0.0).await;

    receiver.kill();
    server.shows("SELECT active FROM pg_replication_slots", "f").await;
    server.sql("CREATE TABLE without_a_receiver ()").await;
    let lagging = status().await;
    assert!(lagging["lag_bytes"].as_u64() > Some(0) && lagging["lag_seconds"].as_f64() > Some(0.0), "{lagging}");
    assert!(lagging["server"]["slot"]["active"] == false, "{lagging}");

    server.kill().await;
    let without_server = site.command(&["status", "--source", &source]).run().await.exits_with(4);
    assert!(without_server.text().contains("restores from there to the end"), "{without_server}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidated_slot_ends_the_receiver_and_a_new_log_protects_the_server_again() {
    const WAL_REMOVED: i32 = 12;
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (mut site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary_with_backup(&[]).await;
    ledger.add(&primary, 20).await;
    receiver.kill();
    primary.shows("SELECT active FROM pg_replication_slots", "f").await;
    primary.sql("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'").await;
    primary.sql("SELECT pg_reload_conf()").await;
    eventually("the slot is lost", async || {
        primary.sql("SELECT pg_switch_wal()").await;
        primary.sql("CHECKPOINT").await;
        let status = primary.sql("SELECT wal_status FROM pg_replication_slots").await;
        if status == "lost" { Ok(()) } else { Err(status) }
    })
    .await;

    site.command(&["receive", "--source", &primary.conninfo()]).run().await.exits_with(WAL_REMOVED).mentions("new log");
    ledger.is_kept_by(&site.restored(&[]).await).await;

    primary.sql("ALTER SYSTEM RESET max_slot_wal_keep_size").await;
    primary.sql("SELECT pg_reload_conf(), pg_drop_replication_slot('quipu')").await;
    site.set_variable("QUIPU_POSTGRES_LOG", "second");
    let _receiver = site.receive(&primary).await;
    site.backup(&primary).await;
    ledger.add(&primary, 20).await;
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_of_another_log_never_acknowledges_in_place_of_the_first() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary(&[]).await;
    let source = primary.conninfo();
    let mut own_slot = site.spawn(&["receive", "--source", &source, "--log", "copy", "--slot", "copy"]);
    own_slot.prints("streaming from").await;
    let mut same_slot = site.spawn(&["receive", "--source", &source, "--log", "second-copy"]);
    same_slot.prints("may belong to another log").await;
    receiver.kill();
    primary
        .shows("SELECT string_agg(application_name || ' ' || sync_state, ',') FROM pg_stat_replication", "copy async")
        .await;
    site.command(&["init", "--source", &source]).is_refused().await.shows("Required: start the receiver");

    let mut commit = Box::pin(ledger.commit(&primary));
    tokio::select! {
        _ = &mut commit => panic!("a commit returned without the log's receiver"),
        () = primary.has_waiting_commits(1) => {}
    }
    let _receiver = site.receive(&primary).await;
    assert!(within(commit).await);
    assert!(!same_slot.output().contains("streaming from"));
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_with_the_receivers_name_is_reported_to_an_unprivileged_role() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let mut primary = site.new_server(&[]).await;
    primary.start().await;
    primary.sql("CREATE ROLE ann LOGIN REPLICATION").await;
    let (source, metrics) = (format!("{} user=ann", primary.conninfo()), format!("127.0.0.1:{}", site.port()));
    let _receiver = site.spawn(&["receive", "--source", &source, "--metrics", &metrics]);
    shows(&metrics, "synchronous", |synchronous| synchronous == 1.0).await;
    // `status` refuses a log without WAL.
    Commits::default().add(&primary, 1).await;

    let namesake = primary.connect(Mode::Replication, "application_name=Quipu").await.expect("a session");
    shows(&metrics, "namesakes", |count| count == 1.0).await;
    shows(&metrics, "synchronous", |synchronous| synchronous == 0.0).await;
    site.command(&["status", "--source", &source]).succeeds().await.shows("other senders have its name (1)");
    site.command(&["init", "--source", &source]).is_refused().await.shows("in the receiver's place");
    drop(namesake);
    shows(&metrics, "synchronous", |synchronous| synchronous == 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_and_status_work_while_waiting_commits_use_all_connections() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let limit = format!("max_connections = {}", Clients::COUNT);
    let (primary, mut receiver) = site.primary(&[&limit, "superuser_reserved_connections = 0"]).await;
    // Before PostgreSQL 15, the next receiver then has to read its slot with SQL.
    let end = primary.sql("SELECT pg_switch_wal()").await;
    primary.shows(&format!("SELECT restart_lsn > '{end}' FROM pg_replication_slots"), "t").await;
    receiver.kill();
    primary.sql("CHECKPOINT").await;
    let mut sessions = Vec::new();
    for _ in 0..Clients::COUNT {
        let connect = async || primary.connect(Mode::Sql, "").await.map_err(|error| error.to_string());
        sessions.push(eventually("the server has a free connection", connect).await);
    }
    assert!(primary.connect(Mode::Sql, "").await.is_err());

    site.command(&["status", "--source", &primary.conninfo()]).succeeds().await;
    let _receiver = site.spawn(&["receive", "--source", &primary.conninfo()]);
    assert!(within(ledger.insert(&mut sessions[0])).await.expect("a commit"));
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_says_that_commits_wait_for_a_full_disk() {
    let Some(postgres) = Installation::find() else { return };
    if !LossyDisk::can_be_mounted() {
        return not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
    }
    let shape = Cluster::of(1).on_own_disks(&[64 << 20]).setting("storage.low_space_bytes", 4 << 20);
    let cluster = shape.setting("journal.segment_bytes", 2 << 20).start().await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary(&[]).await;
    let _clients = ledger.load(&primary);
    cluster.disk_of(cluster.node(1)).fill();
    receiver.prints("commits wait for Quipu").await;
    receiver.prints("low_space_bytes").await;
}

/// Waits until the metric `quipu_postgres_NAME` has a value that `is_wanted` accepts.
async fn shows(address: &str, name: &str, is_wanted: impl Fn(f64) -> bool) {
    let prefix = format!("quipu_postgres_{name} ");
    eventually(&format!("the metric {name} has the expected value"), async || {
        let (_, page) = http_get(address, "/metrics").await.map_err(|error| error.to_string())?;
        let value = page.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        if value.is_some_and(&is_wanted) { Ok(()) } else { Err(page) }
    })
    .await;
}
