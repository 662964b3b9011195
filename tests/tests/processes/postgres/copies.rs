//! A restored copy starts by itself, stops at its target, and touches nothing of its original.

use std::fs;
use std::path::Path;

use quipu_tests::Cluster;
use quipu_tests::postgres::{Commits, Installation, Server, Site};

const REFUSED: i32 = 11;

async fn now(server: &Server) -> String {
    server.sql(r#"SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"#).await
}

/// Asserts that a restore fails with `reason`, and has written nothing.
async fn is_refused(site: &Site, flags: &[&str], reason: &str) {
    let data = site.path("refused");
    site.command(&[&["restore", "--data-dir", &data], flags].concat()).is_refused().await.mentions(reason);
    assert!(!Path::new(&data).exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn tablespace_after_the_backup_is_replayed_only_into_an_empty_directory() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut primary, _receiver) = site.primary_with_backup(&[]).await;
    ledger.add(&primary, 20).await;
    let (before, rows) = (now(&primary).await, ledger.acknowledged());
    ledger.add(&primary, 1).await;
    let location = site.create_directory("later");
    primary.sql(&format!("CREATE TABLESPACE later LOCATION '{location}'")).await;
    primary.sql("ALTER TABLE ledger SET TABLESPACE later").await;
    ledger.add(&primary, 20).await;

    let (same, other) = (format!("{location}={location}"), format!("{location}={location}-new"));
    is_refused(&site, &[], "creates a tablespace").await;
    is_refused(&site, &["--standby", "host=127.0.0.1"], "creates a tablespace").await;
    is_refused(&site, &["--tablespace", &other], "creates a tablespace").await;
    is_refused(&site, &["--tablespace", &same], "is not empty").await;
    assert_eq!(Commits::rows_of(&site.restored(&["--to-time", &before]).await).await, rows);

    primary.destroy().await;
    fs::remove_dir_all(&location).expect("the test's directory");
    ledger.is_kept_by(&site.restored(&["--tablespace", &same]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_uses_neither_the_files_nor_the_archive_of_its_original() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let mut primary = site.new_server(&["archive_mode = on", "archive_command = 'true'"]).await;
    let (data, pid) = (format!("data_directory = '{}'", primary.data()), site.path("original.pid"));
    primary.add_lines("postgresql.conf", &[&data, &format!("external_pid_file = '{pid}'")]);
    primary.start().await;
    let _receiver = site.receive(&primary).await;
    site.backup(&primary).await;
    ledger.add(&primary, 20).await;

    let (copy, pid_before) = (site.restored(&[]).await, fs::read(&pid).expect("a file"));
    let settings = "SELECT current_setting(name) FROM unnest('{data_directory,archive_mode}'::text[]) AS name";
    assert_eq!(copy.sql(settings).await, format!("{}\noff", copy.data()));
    ledger.is_kept_by(&copy).await;
    drop(copy);
    assert_eq!(fs::read(&pid).expect("the original's file stays"), pid_before);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_server_with_debians_layout_starts_after_its_limits_were_raised() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    // Debian keeps the configuration outside the data directory.
    let data = site.new_server(&["max_connections = 120"]).await;
    let mut primary = site.empty_server();
    site.create_directory(Path::new(primary.data()).file_name().and_then(|name| name.to_str()).expect("a name"));
    for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
        fs::rename(Path::new(data.data()).join(name), Path::new(primary.data()).join(name)).expect("initdb writes it");
    }
    primary.add_lines("postgresql.conf", &[&format!("data_directory = '{}'", data.data())]);
    primary.start().await;
    let _receiver = site.receive(&primary).await;
    site.backup(&primary).await;
    primary.stop().await;
    primary.add_lines("postgresql.conf", &["max_prepared_transactions = 3"]);
    primary.start().await;
    ledger.add(&primary, 20).await;

    let mut copy = site.restore(&[]).await;
    let access = Path::new(copy.data()).join("pg_hba.conf");
    let with_passwords = fs::read_to_string(&access).expect("restore writes it");
    fs::write(access, with_passwords.replace("scram-sha-256", "trust")).expect("the test's directory");
    copy.start().await;
    copy.is_primary().await;
    ledger.is_kept_by(&copy).await;
    assert_eq!(copy.sql("SHOW synchronous_standby_names").await, "quipu");
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_of_a_copy_does_not_take_the_log_of_an_idle_original() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut primary, mut receiver) = site.primary_with_backup(&[]).await;
    ledger.add(&primary, 20).await;
    primary.stop().await;
    let copy = site.restored(&[]).await;
    site.command(&["receive", "--source", &copy.conninfo()])
        .run()
        .await
        .exits_with(REFUSED)
        .mentions("if it is a copy");
    primary.start().await;
    ledger.add(&primary, 20).await;
    receiver.still_runs();
}

#[tokio::test(flavor = "multi_thread")]
async fn target_that_recovery_would_not_reach_is_refused() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    primary.sql("SELECT pg_create_restore_point('release')").await;
    ledger.add(&primary, 20).await;
    is_refused(&site, &["--to-time", &now(&primary).await], "no commit after").await;
    is_refused(&site, &["--to-name", "relaese"], "no restore point").await;
    is_refused(&site, &["--to-lsn", "1/0"], "no WAL record").await;
    is_refused(&site, &["--timeline", "2"], "no WAL of timeline 2").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn abandoned_commits_need_their_timeline_and_standbys_inherit_no_target() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, abandoned) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, _receiver) = site.primary_with_backup(&[]).await;
    let mut times = Vec::new();
    for _ in 0..3 {
        abandoned.add(&old, 20).await;
        times.push((now(&old).await, abandoned.acknowledged()));
    }
    old.destroy().await;
    let new = site.restored(&["--to-time", &times[0].0]).await;
    let mut receiver = site.spawn(&["receive", "--source", &new.conninfo(), "--force"]);
    receiver.prints("streaming from").await;
    new.sql("SET synchronous_commit = on; CREATE TABLE on_timeline_2 ()").await;

    let (time, rows) = &times[1];
    is_refused(&site, &["--to-time", time], "--timeline 1").await;
    assert_eq!(&Commits::rows_of(&site.restored(&["--to-time", time, "--timeline", "1"]).await).await, rows);
    let whole = site.restored(&["--timeline", "1"]).await;
    abandoned.is_kept_by(&whole).await;
    assert_eq!(whole.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)").await, "00000003");
    assert_eq!(Commits::rows_of(&site.restored(&["--to-time", time, "--timeline", "2"]).await).await, times[0].1);

    let mut standby = site.empty_server();
    let flags = ["-d", &new.conninfo(), "-D", standby.data(), "-c", "fast", "-R", "--no-sync"];
    site.tool("pg_basebackup", &flags).succeeds().await;
    standby.start().await;
    new.sql("DROP TABLE on_timeline_2").await;
    standby.catches_up_with(&new).await;
    assert_eq!(standby.sql("SELECT pg_is_in_recovery() AND current_setting('recovery_target_time') = ''").await, "t");
}
