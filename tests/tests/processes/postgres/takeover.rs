//! Promotions: the fence, its order, and the return of the old primary.

use std::time::Duration;

use quipu_postgres::client::Mode;
use quipu_tests::postgres::{Clients, Commits, Installation, LOG, Site};
use quipu_tests::{Cluster, eventually};

const FENCED: i32 = 10;
const REFUSED: i32 = 11;
/// Keeps WAL on servers that have no slot.
const KEEP_WAL: &str = "wal_keep_size = 64MB";
const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

#[tokio::test(flavor = "multi_thread")]
async fn living_primary_acknowledges_nothing_after_a_takeover() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(3).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (old, mut old_receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let new = site.standby(&serve).await;
    let mut clients = ledger.load(&old);
    clients.acknowledge_more(200).await;

    let mut receiver = site.take_over(&new).await;
    old_receiver.exits_with(FENCED).await;
    old.shows(&format!("SELECT count(*) {WAITING}"), &Clients::COUNT.to_string()).await;
    let at_the_fence = ledger.acknowledged();
    for flags in [&[][..], &["--take-over", "--force"]] {
        let source = old.conninfo();
        let again = site.command(&[&["receive", "--source", &source], flags].concat());
        again.run().await.exits_with(REFUSED).mentions("superseded");
    }
    // A canceled wait returns success with a warning, which the ledger does not count.
    old.sql(&format!("SELECT pg_cancel_backend(pid) {WAITING}")).await;
    old.shows(&format!("SELECT count(*) {WAITING}"), &Clients::COUNT.to_string()).await;
    assert_eq!(ledger.acknowledged(), at_the_fence);

    ledger.add(&new, 50).await;
    ledger.is_kept_by(&new).await;
    receiver.still_runs();
}

#[tokio::test(flavor = "multi_thread")]
async fn server_that_was_promoted_before_the_fence_is_refused() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let early = site.standby(&serve).await;
    early.promote().await;
    ledger.add(&primary, 20).await;

    for command in ["receive", "takeover"] {
        site.command(&[command, "--source", &early.conninfo()]).run().await.exits_with(REFUSED).mentions("--force");
        ledger.add(&primary, 20).await;
        receiver.still_runs();
    }
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn standby_whose_wal_was_trimmed_is_refused_before_the_fence() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary(&[]).await;
    let first = site.backup(&primary).await;
    let mut serve = site.serve(&[]).await;
    let mut behind = site.restore(&["--standby", &serve.conninfo(), "--hold", "0s"]).await;
    behind.start().await;
    behind.streams().await;
    ledger.add(&primary, 20).await;
    behind.catches_up_with(&primary).await;
    behind.stop().await;
    serve.process.kill();
    ledger.add(&primary, 20).await;
    site.backup(&primary).await;
    site.command(&["backup", "delete", &first]).succeeds().await;
    site.command(&["backup", "trim"]).succeeds().await;
    behind.start().await;

    let takeover = site.command(&["takeover", "--source", &behind.conninfo(), "--wait", "500ms"]);
    takeover.run().await.exits_with(REFUSED).mentions("restore --standby");
    ledger.add(&primary, 20).await;
    receiver.still_runs();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn standby_whose_replay_a_query_blocks_is_refused_before_the_fence() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, mut receiver) = site.primary(&["max_standby_streaming_delay = -1"]).await;
    primary.sql("CREATE TABLE report ()").await;
    site.backup(&primary).await;
    let serve = site.serve(&[]).await;
    let standby = site.standby(&serve).await;
    let mut query = standby.connect(Mode::Sql, "").await.expect("a session");
    query.query("BEGIN; SELECT * FROM report").await.expect("a lock");
    primary.sql("DROP TABLE report").await;
    ledger.add(&primary, 20).await;
    standby.shows(&format!("SELECT pg_last_wal_receive_lsn() >= '{}'", primary.flushed().await), "t").await;

    let takeover = site.command(&["takeover", "--source", &standby.conninfo(), "--wait", "500ms"]);
    takeover.run().await.exits_with(4).mentions("end the queries").mentions("fenced nothing");
    ledger.add(&primary, 20).await;
    receiver.still_runs();
    query.close().await.expect("an open connection");
    let _receiver = site.take_over(&standby).await;
    ledger.is_kept_by(&standby).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_switchover_loses_nothing_and_init_finds_the_old_slot() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, _receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let new = site.standby(&serve).await;
    ledger.add(&old, 20).await;
    old.stop().await;
    let _receiver = site.take_over(&new).await;
    old.add_lines("postgresql.auto.conf", &[&format!("primary_conninfo = '{}'", serve.conninfo())]);
    old.add_lines("standby.signal", &[]);
    old.start().await;

    let script = site.command(&["init", "--source", &old.conninfo()]).is_refused().await;
    script.shows("SELECT pg_drop_replication_slot('quipu');");
    site.command(&["status", "--source", &old.conninfo()]).succeeds().await.shows("left over");
    ledger.add(&new, 20).await;
    old.catches_up_with(&new).await;
    ledger.is_kept_by(&old).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn forced_takeover_fences_no_timeline_after_the_named_one() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut first, _receiver) = site.primary_with_backup(&[KEEP_WAL]).await;
    let serve = site.serve(&[]).await;
    let (second, third) = (site.standby(&serve).await, site.standby(&serve).await);
    first.destroy().await;
    let mut receiver = site.take_over(&second).await;
    ledger.add(&second, 20).await;
    third.catches_up_with(&second).await;
    third.promote().await;
    ledger.add(&second, 20).await;

    let source = third.conninfo();
    let takeover = |timeline| {
        site.command(&["takeover", "--source", &source, "--force", "--no-receive", "--from-timeline", timeline])
    };
    takeover("1").run().await.exits_with(REFUSED).mentions("timeline 2");
    ledger.add(&second, 20).await;
    receiver.still_runs();

    takeover("2").succeeds().await.mentions("receive --force");
    receiver.exits_with(FENCED).await;
    let _receiver = site.spawn(&["receive", "--source", &source, "--force"]);
    ledger.add(&third, 20).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn receiver_of_a_standby_waits_for_its_promotion() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (old, mut old_receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let new = site.standby(&serve).await;
    let mut receiver = site.spawn(&["receive", "--source", &new.conninfo(), "--take-over"]);
    receiver.prints("waiting for its promotion").await;
    ledger.add(&old, 20).await;
    old_receiver.still_runs();

    site.command(&["takeover", "--source", &new.conninfo(), "--no-receive"]).succeeds().await;
    old_receiver.exits_with(FENCED).await;
    ledger.add(&new, 20).await;
    receiver.still_runs();
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn loser_of_a_race_is_neither_backed_up_nor_promoted_again() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, _receiver) = site.primary_with_backup(&[KEEP_WAL]).await;
    let serve = site.serve(&[]).await;
    let (winner, mut loser) = (site.standby(&serve).await, site.standby(&serve).await);
    ledger.add(&old, 20).await;
    old.destroy().await;
    for server in [&winner, &loser] {
        site.command(&["takeover", "--source", &server.conninfo(), "--no-receive"]).succeeds().await;
    }
    // Both have the same history, and the log passes every position of the loser.
    let mut receiver = site.receive(&winner).await;
    for _ in 0..4 {
        winner.sql("SELECT pg_switch_wal()").await;
        ledger.add(&winner, 5).await;
    }

    let source = loser.conninfo();
    site.command(&["backup", "--source", &source]).run().await.exits_with(REFUSED).mentions("another history");
    loser.stop().await;
    loser.add_lines("standby.signal", &[]);
    loser.add_lines("postgresql.auto.conf", &["primary_conninfo = ''", "restore_command = 'false'"]);
    loser.start().await;
    let takeover = site.command(&["takeover", "--source", &source, "--no-receive"]);
    takeover.run().await.exits_with(REFUSED).mentions("differs from the log's");

    ledger.add(&winner, 20).await;
    receiver.still_runs();
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn takeover_can_be_repeated_after_a_kill_at_each_step() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, mut old_receiver) = site.primary_with_backup(&[]).await;
    let mut serve = site.serve(&[]).await;
    let mut new = site.standby(&serve).await;
    // The standby lags, so that the first takeover stays between the fence and the promotion.
    serve.process.pause();
    let mut clients = ledger.load(&old);
    clients.acknowledge_more(100).await;

    let (source, log) = (new.conninfo(), site.log().await);
    let mut first = site.spawn(&["takeover", "--source", &source]);
    eventually("the log is fenced", async || match log.end().await {
        Ok(Some(end)) if end.is_fenced => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    old_receiver.exits_with(FENCED).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(new.sql("SELECT pg_is_in_recovery()").await, "t", "it was promoted before it had replayed the log");
    first.kill();
    old.destroy().await;
    clients.are_disconnected().await;
    new.kill().await;
    serve.process.goes_on();
    cluster.kill_all();
    cluster.start_all().await;
    new.start().await;

    for _ in 0..2 {
        site.command(&["takeover", "--source", &source, "--no-receive"]).succeeds().await;
        assert_eq!(new.sql("SELECT pg_is_in_recovery()").await, "f");
    }
    for _ in 0..2 {
        let mut receiver = site.take_over(&new).await;
        ledger.add(&new, 20).await;
        receiver.kill();
    }
    assert_eq!(log.end().await.expect("an answer").expect("records").position.timeline.get(), 2);
    ledger.is_kept_by(&new).await;
    ledger.is_kept_by(&site.restored(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn oldest_backup_restores_through_three_promotions() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut first, _receiver) = site.primary(&[KEEP_WAL]).await;
    let oldest = site.backup(&first).await;
    let serve = site.serve(&[]).await;
    let (mut second, mut third) = (site.standby(&serve).await, site.standby(&serve).await);
    ledger.add(&first, 50).await;
    first.destroy().await;

    let _receiver = site.take_over(&second).await;
    ledger.add(&second, 50).await;
    site.backup(&second).await;
    ledger.add(&second, 50).await;
    third.catches_up_with(&second).await;
    second.destroy().await;

    // No receiver ever connects on timeline 3.
    site.command(&["takeover", "--source", &third.conninfo(), "--no-receive"]).succeeds().await;
    third.sql("CREATE TABLE on_timeline_3 AS SELECT 3 AS n").await;
    third.stop().await;
    third.add_lines("standby.signal", &[]);
    third.start().await;
    third.promote().await;

    let _receiver = site.receive(&third).await;
    ledger.add(&third, 50).await;
    third.destroy().await;
    assert_eq!(site.log().await.end().await.expect("an answer").expect("records").position.timeline.get(), 4);

    let restored = site.restored(&["--backup", &oldest]).await;
    ledger.is_kept_by(&restored).await;
    assert_eq!(restored.sql("SELECT n FROM on_timeline_3").await, "3");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn rewound_primary_joins_again_with_equal_tables() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, mut old_receiver) = site.primary_with_backup(&[KEEP_WAL]).await;
    old.sql("CREATE EXTENSION amcheck").await;
    let serve = site.serve(&[]).await;
    let new = site.standby(&serve).await;
    let mut clients = ledger.load(&old);
    clients.acknowledge_more(100).await;
    let _receiver = site.take_over(&new).await;
    old_receiver.exits_with(FENCED).await;
    old.sql("DELETE FROM ledger WHERE id % 2 = 0").await;
    old.kill().await;
    clients.are_disconnected().await;
    ledger.add(&new, 100).await;

    // pg_rewind reads the new timeline from the control file, which only a checkpoint updates.
    new.sql("CHECKPOINT").await;
    let rewind = site.tool("pg_rewind", &["-D", old.data(), "--source-server", &new.conninfo(), "--no-sync"]);
    rewind.succeeds().await.mentions("servers diverged");
    let primary_conninfo = format!("primary_conninfo = '{}'", serve.conninfo());
    old.add_lines("postgresql.auto.conf", &[&primary_conninfo, &site.restore_command(LOG)]);
    old.add_lines("standby.signal", &[]);
    ledger.add(&new, 10).await;
    old.start().await;
    old.streams().await;
    ledger.add(&new, 100).await;
    old.catches_up_with(&new).await;

    ledger.is_kept_by(&old).await;
    assert_eq!(Commits::rows_of(&old).await, Commits::rows_of(&new).await);
    for server in [&old, &new] {
        server.sql("SELECT bt_index_check('ledger_pkey', heapallindexed => true)").await;
    }
}
