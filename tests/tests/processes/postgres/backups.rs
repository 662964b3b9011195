//! Base backups: their hold on the WAL, restores to a point in time, and PostgreSQL's own tools.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quipu_postgres::backup::{self, BackupError};
use quipu_postgres::client::Conninfo;
use quipu_sdk::environment::{BoxFuture, Clock};
use quipu_sdk::{Environment, Timestamp, system};
use quipu_tests::postgres::{Commits, Installation, LOG, Site};
use quipu_tests::{Cluster, within};

#[tokio::test(flavor = "multi_thread")]
async fn trim_stops_at_the_oldest_backup_which_still_restores() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary(&[]).await;
    ledger.add(&primary, 50).await;
    let mut backups = Vec::new();
    for _ in 0..2 {
        backups.push(site.backup(&primary).await);
        ledger.add(&primary, 50).await;
    }

    let mut start = cluster.describe(LOG).await.range.start();
    for (index, oldest) in backups.iter().enumerate() {
        if index > 0 {
            site.command(&["backup", "delete", &backups[index - 1]]).succeeds().await;
        }
        site.command(&["backup", "trim"]).succeeds().await;
        let trimmed = cluster.describe(LOG).await.range.start();
        assert!(trimmed > start, "the log still starts at {start}");
        start = trimmed;
        cluster.quipu(["log", "trim", LOG, "--to", &start.next().to_string()]).is_refused().await;
        ledger.is_kept_by(&site.restored(&["--backup", oldest]).await).await;
    }
    let gone = site.command(&["restore", "--data-dir", &site.path("gone"), "--backup", &backups[0]]);
    gone.is_refused().await.mentions(&backups[0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn recovery_keeps_its_wal_through_a_trim_by_time_and_then_releases_it() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary(&[]).await;
    let first = site.backup(&primary).await;
    ledger.add(&primary, 50).await;
    let mut slow = site.restore(&[]).await;
    site.backup(&primary).await;
    site.command(&["backup", "trim", "--keep", "1h"]).succeeds().await.mentions(&format!("WAL of backup {first}"));
    let trim = site.command(&["backup", "trim", "--keep", "0s"]).succeeds().await;
    trim.mentions(&format!("deleted backup {first}")).mentions("which recovery-");

    let held = cluster.describe(LOG).await.range.start();
    slow.start().await;
    slow.is_primary().await;
    ledger.is_kept_by(&slow).await;
    site.command(&["backup", "trim"]).succeeds().await;
    let described = cluster.describe(LOG).await;
    assert!(described.range.start() > held && described.cursors == 0, "{described:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_that_is_being_downloaded_is_neither_deleted_nor_displaced() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    site.backup(&primary).await;
    let log = site.log().await;
    let oldest = backup::list(&log).await.expect("an answer")[0].id;
    let download = backup::Download::begin(&log, &system::environment(), oldest).await.expect("a hold");

    site.command(&["backup", "delete", &oldest.to_string()]).run().await.exits_with(4).mentions("a restore downloads");
    let mut third = site.spawn(&["backup", "--source", &primary.conninfo()]);
    third.prints("waiting for a restore").await;
    assert_eq!(backup::list(&log).await.expect("an answer")[0].id, oldest);
    download.end().await.expect("a release");
    third.exits_with(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_uses_an_older_backup_if_the_newest_is_damaged() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    let log = cluster.describe(LOG).await.log.id;
    let of_older = crate::checkpoints::chunks(cluster.node(1), log);
    ledger.add(&primary, 20).await;
    let newest = site.backup(&primary).await;
    crate::lost_chunks::damage_a_new_chunk(&cluster, log, &of_older);

    let chosen = site.command(&["restore", "--data-dir", &site.path("chosen"), "--backup", &newest]);
    chosen.is_refused().await.mentions("no replica has an intact copy");
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_stops_at_a_time_an_lsn_or_a_name() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    let mut targets = Vec::new();
    for (flag, query) in [
        ("--to-time", r#"SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"#),
        ("--to-lsn", "SELECT pg_current_wal_insert_lsn()"),
        ("--to-name", "SELECT 'Ann''s release' FROM pg_create_restore_point('Ann''s release')"),
    ] {
        ledger.add(&primary, 20).await;
        targets.push((flag, primary.sql(query).await, ledger.acknowledged()));
    }
    ledger.add(&primary, 20).await;
    // This backup is too new for every target.
    site.backup(&primary).await;

    for (flag, target, rows) in targets {
        assert_eq!(Commits::rows_of(&site.restored(&[flag, &target]).await).await, rows, "{flag} {target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pg_basebackup_copies_a_destroyed_server_from_serve() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut primary, _receiver) = site.primary(&[]).await;
    ledger.add(&primary, 50).await;
    site.backup(&primary).await;
    ledger.add(&primary, 50).await;
    primary.destroy().await;

    let (serve, mut copy) = (site.serve(&[]).await, site.empty_server());
    let flags = ["-d", &serve.conninfo(), "-D", copy.data(), "-X", "stream", "-R", "--no-sync"];
    site.tool("pg_basebackup", &flags).succeeds().await;
    site.tool("pg_verifybackup", &[copy.data()]).succeeds().await;
    copy.start().await;
    let _receiver = site.take_over(&copy).await;
    ledger.is_kept_by(&copy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_standby_restores() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let standby = site.standby(&serve).await;
    ledger.add(&primary, 20).await;
    standby.catches_up_with(&primary).await;

    let backup = site.backup(&standby).await;
    ledger.add(&primary, 20).await;
    ledger.is_kept_by(&site.restored(&["--backup", &backup]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_backup_blocks_no_other_and_can_be_deleted() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    ledger.add(&primary, 20).await;
    let (log, end) = (site.log().await, cluster.describe(LOG).await.range.end());
    let checkpoints = cluster.client().checkpoints(log.reference());
    let without_summary = checkpoints.put(end, b"\0\0\0\0QUIPUPG\x01").await.expect("is committed").checkpoint.id;

    site.command(&["backup", "list"]).succeeds().await.mentions(&format!("ignoring backup {without_summary}"));
    ledger.is_kept_by(&site.restored(&[]).await).await;
    site.command(&["backup", "delete", &without_summary.to_string()]).succeeds().await;
    assert_eq!(checkpoints.list().await.expect("an answer").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn trim_keeps_all_wal_while_a_backup_of_a_later_release_exists() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let (_primary, _receiver) = site.primary_with_backup(&[]).await;
    let start = cluster.describe(LOG).await.range.start();
    let checkpoints = cluster.client().checkpoints(site.log().await.reference());
    let of_version_2 = checkpoints.put(start, b"\0\0\0\0QUIPUPG\x02").await.expect("is committed").checkpoint.id;

    site.command(&["backup", "list"]).succeeds().await.mentions("later release");
    site.command(&["backup", "trim"]).is_refused().await.mentions("later release");
    assert_eq!(cluster.describe(LOG).await.range.start(), start);

    site.command(&["backup", "delete", &of_version_2.to_string()]).succeeds().await;
    site.command(&["backup", "trim"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tablespaces_are_restored_only_to_named_directories() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary(&[]).await;
    let mut mappings = Vec::new();
    for (name, relation) in [("rows", "TABLE ledger"), ("keys", "INDEX ledger_pkey")] {
        let old = site.create_directory(name);
        primary.sql(&format!("CREATE TABLESPACE {name} LOCATION '{old}'")).await;
        primary.sql(&format!("ALTER {relation} SET TABLESPACE {name}")).await;
        mappings.push(format!("{old}={old}-restored"));
    }
    ledger.add(&primary, 50).await;
    site.backup(&primary).await;
    ledger.add(&primary, 50).await;

    let data = site.path("incomplete");
    let unmapped = site.command(&["restore", "--data-dir", &data, "--tablespace", &mappings[0]]);
    unmapped.is_refused().await.mentions(&site.path("keys"));
    assert!(!Path::new(&data).exists() && !Path::new(&site.path("rows-restored")).exists());

    let restored = site.restored(&["--tablespace", &mappings[0], "--tablespace", &mappings[1]]).await;
    ledger.is_kept_by(&restored).await;
    let locations = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname !~ '^pg_' ORDER BY spcname";
    assert_eq!(restored.sql(locations).await, [site.path("keys-restored"), site.path("rows-restored")].join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_server_that_has_left_the_log_fails_while_the_log_grows() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let early = site.standby(&serve).await;
    early.promote().await;
    let clients = ledger.load(&primary);

    let real = system::environment();
    let environment = Environment { clock: Arc::new(FastClock(Arc::clone(&real.clock))), ..real };
    let (log, source) = (site.log().await, Conninfo::parse(&early.conninfo(), |_| None).expect("valid"));
    let outcome = within(backup::take(&log, &environment, &source, "")).await;
    assert!(matches!(outcome, Err(BackupError::Diverged { .. })), "{outcome:?}");
    clients.stop().await;
    assert_eq!(backup::list(&log).await.expect("an answer").len(), 1);
}

/// A clock whose monotonic time passes a hundred times faster. Its timers are real.
struct FastClock(Arc<dyn Clock>);

impl Clock for FastClock {
    fn monotonic(&self) -> Duration {
        self.0.monotonic() * 100
    }

    fn wall(&self) -> Timestamp {
        self.0.wall()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }
}
