//! The files that `fetch` and `pg_receivewal` make of the log equal the server's own.

use std::fs;

use quipu_postgres::wal::{Lsn, Position, SegmentSize, TimelineId};
use quipu_tests::Cluster;
use quipu_tests::postgres::{Commits, Installation, Site};

/// Keeps each segment.
const SETTINGS: [&str; 1] = ["wal_keep_size = 64MB"];

#[tokio::test(flavor = "multi_thread")]
async fn fetched_files_equal_those_of_the_servers() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (mut old, _receiver) = site.primary_with_backup(&SETTINGS).await;
    let serve = site.serve(&[]).await;
    let mut new = site.standby(&serve).await;
    ledger.add(&old, 700).await;
    let old_checkpoint = site.shut_down(&mut old).await;
    let log = site.log().await;
    let start = log.start().await.expect("an answer").expect("records");
    let (switch, description) = log.describe().await.expect("records");
    let size = description.segment_size;

    let _receiver = site.take_over(&new).await;
    ledger.add(&new, 700).await;
    let new_checkpoint = site.shut_down(&mut new).await;
    let (end, _) = log.describe().await.expect("records");
    assert!(switch.position.lsn > old_checkpoint && end.position.lsn > new_checkpoint, "{switch:?} {end:?}");

    let first = segments(size, start, switch.position.lsn);
    let second = segments(size, Position { timeline: end.position.timeline, ..switch.position }, end.position.lsn);
    assert!(first.len() >= 4 && second.len() >= 2, "{first:?} {second:?}");
    let history = "00000002.history".to_owned();
    let fetched = site.path("fetched");
    for (server, name) in
        first.iter().map(|name| (&old, name)).chain(second.iter().chain([&history]).map(|name| (&new, name)))
    {
        site.command(&["fetch", name, &fetched]).succeeds().await;
        let length = size.parse_file_name(name).map_or(usize::MAX, |segment| {
            let last = if segment.timeline == TimelineId::FIRST { &switch } else { &end };
            last.position.lsn.since_at_most(segment.lsn, usize::MAX)
        });
        server.has_wal_file(name, &fs::read(&fetched).expect("it was fetched"), length);
    }
    let next = size.file_name(Position { lsn: size.end_of(end.position.lsn), ..end.position });
    for absent in [&next, "00000003.history"] {
        site.command(&["fetch", absent, &fetched]).is_refused().await;
    }
    // A wrong name must not look like the end of the WAL.
    site.command(&["fetch", "--log", "another", &next, &fetched]).run().await.exits_with(200).mentions("another");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn pg_receivewal_follows_serve_across_a_promotion() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (old, _receiver) = site.primary_with_backup(&SETTINGS).await;
    let serve = site.serve(&[]).await;
    let new = site.standby(&serve).await;
    ledger.add(&old, 10).await;
    let whole = old.sql("SELECT pg_walfile_name(pg_switch_wal())").await;
    ledger.add(&old, 700).await;
    let _receiver = site.take_over(&new).await;
    ledger.add(&new, 700).await;
    let end = new.flushed().await;
    // pg_receivewal stops only at WAL beyond its end position.
    ledger.add(&new, 10).await;

    // It continues after the last whole segment in its directory.
    let archive = site.create_directory("archive");
    site.command(&["fetch", &whole, &format!("{archive}/{whole}")]).succeeds().await;
    let flags = ["-d", &serve.conninfo(), "-D", &archive, "-E", &end.to_string(), "--no-loop", "--no-sync"];
    site.tool("pg_receivewal", &flags).succeeds().await;

    let (_, description) = site.log().await.describe().await.expect("records");
    let size = description.segment_size;
    let switch = description.history.switch_from(TimelineId::FIRST).expect("a promotion");
    let first = segments(size, size.parse_file_name(&whole).expect("a segment"), size.start_of(switch.lsn));
    let second = segments(size, description.history.position(switch.lsn), size.start_of(end));
    assert!(first.len() >= 2 && !second.is_empty(), "{first:?} {second:?}");
    let history = "00000002.history".to_owned();
    for (server, name) in
        first.iter().map(|name| (&old, name)).chain(second.iter().chain([&history]).map(|name| (&new, name)))
    {
        server.has_wal_file(name, &fs::read(format!("{archive}/{name}")).expect("it was received"), usize::MAX);
    }
}

/// Names of the segments from that of `start` to that of the last byte before `end`.
fn segments(size: SegmentSize, start: Position, end: Lsn) -> Vec<String> {
    let starts = std::iter::successors(Some(size.start_of(start.lsn)), |&lsn| Some(size.end_of(lsn)));
    starts.take_while(|&lsn| lsn < end).map(|lsn| size.file_name(Position { lsn, ..start })).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_receives_a_record_that_serve_cannot_keep_in_memory() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let (site, ledger) = (Site::new(postgres, &cluster), Commits::default());
    let (primary, _receiver) = site.primary_with_backup(&[]).await;
    let serve = site.serve(&[]).await;
    let mut standby = site.restore(&["--standby", &serve.conninfo()]).await;
    // The standby would fetch what it cannot stream.
    standby.add_lines("postgresql.auto.conf", &["restore_command = ''"]);
    standby.start().await;
    standby.streams().await;
    let stream = standby.sql("SELECT pid FROM pg_stat_wal_receiver").await;

    // One record of 9.6 MB.
    primary.sql("SELECT pg_logical_emit_message(true, 'long', repeat(md5('a'), 300000))").await;
    ledger.add(&primary, 20).await;
    standby.catches_up_with(&primary).await;
    ledger.is_kept_by(&standby).await;
    assert_eq!(standby.sql("SELECT pid FROM pg_stat_wal_receiver").await, stream, "the stream was interrupted");
}
