//! The log may end at any byte of a WAL record. These tests write such logs from a server's own files.
//!
//! ```text
//!   … base backup │ page header │ insert │ commit ░│ insert │ commit ░│      ░ padding to 8 bytes
//!                 └ segment                        └ ends[0]          └ ends[1]
//! ```

use bytes::BytesMut;
use quipu_postgres::client::{Connection, Conninfo, Mode, Response};
use quipu_postgres::fetch::{Fetched, fetch};
use quipu_postgres::log::{Description, WalLog, WalWriter};
use quipu_postgres::wal::{History, Lsn, Position, TimelineId};
use quipu_postgres::wire::{SenderMessage, StandbyStatus};
use quipu_sdk::system;
use quipu_tests::postgres::{Commits, Installation, LOG, Server, Site};
use quipu_tests::{Cluster, eventually, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn log_that_is_cut_at_any_byte_yields_exactly_that_wal() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let wal = Wal::write(&site).await;
    let segment = wal.description.segment_size.start_of(wal.ends[0]);
    let (log, mut writer) = wal.new_log(&cluster, "cut", segment).await;
    for cut in (segment.get() + 1..=wal.ends[1].get()).map(Lsn::new) {
        wal.extend(&mut writer, cut).await;
        assert_eq!(end_of(&log).await, on_first(cut));
        wal.assert_ends_at(&log, &wal.server, on_first(cut)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn recovery_ends_at_the_last_whole_record_and_receivers_continue_a_cut_log() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let wal = Wal::write(&site).await;
    let [first, second] = wal.ends.map(Lsn::get);
    let cuts = [
        ("between-records", first, "1"),
        ("in-a-length", first + 1, "1"),
        ("in-an-insert", first + 30, "1"),
        ("in-a-commit", second - 16, "1"),
        ("in-the-padding", second - 3, "2"),
    ];
    for (name, cut, rows) in cuts {
        // The server that wrote the WAL continues at the very byte.
        let continued = format!("{name}-continued");
        let (log, mut writer) = wal.new_log(&cluster, &continued, wal.start).await;
        wal.extend(&mut writer, Lsn::new(cut)).await;
        let receiver = site.spawn(&["receive", "--log", &continued, "--source", &wal.server.conninfo()]);
        eventually("the log has the rest", async || match log.end().await {
            Ok(Some(end)) if end.position.lsn >= wal.ends[1] => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        drop(receiver);
        wal.assert_ends_at(&log, &wal.server, end_of(&log).await).await;

        // A server that was recovered from the log continues on a new timeline.
        let (log, mut writer) = wal.new_log(&cluster, name, wal.start).await;
        wal.extend(&mut writer, Lsn::new(cut)).await;
        let mut recovered = wal.recover(&site, name).await;
        assert_eq!(recovered.sql("SELECT count(*) FROM cut WHERE n = -1").await, rows, "{name}");
        let mut receiver = site.spawn(&["takeover", "--log", name, "--source", &recovered.conninfo()]);
        receiver.prints("streaming from").await;
        Commits::default().add(&recovered, 1).await;
        let checkpoint = site.shut_down(&mut recovered).await;
        let end = end_of(&log).await;
        assert!(end.timeline > TimelineId::FIRST && end.lsn > checkpoint, "{name}: {end} is before {checkpoint}");
        wal.assert_ends_at(&log, &recovered, end).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_sends_whole_records_and_ends_a_timeline_once_the_client_has_it() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let wal = Wal::write(&site).await;
    let (segment, switch) = (wal.description.segment_size.start_of(wal.ends[0]), wal.ends[0]);
    let (_, mut writer) = wal.new_log(&cluster, LOG, wal.start).await;
    wal.extend(&mut writer, switch.advance(30)).await;

    let serve = site.serve(&[]).await;
    let address = Conninfo::parse(&serve.conninfo(), |_| None).expect("a valid connection string");
    let mut client = Connection::connect(&address, Mode::Replication, &system::environment()).await.expect("a session");
    assert!(client.start_replication(None, on_first(segment)).await.expect("a stream"));
    let sent = next_message(&mut client).await;
    let is_whole = matches!(&sent, SenderMessage::Wal { bytes, .. } if segment.advance(bytes.len()) == switch);
    assert!(is_whole, "expected the WAL from {segment} to {switch}: {sent:?}");

    let recovered = wal.recover(&site, LOG).await;
    let _receiver = site.take_over(&recovered).await;
    // Neither the unfinished record nor the end of the copy arrives before the client's status.
    let sent = next_message(&mut client).await;
    assert!(matches!(sent, SenderMessage::Keepalive { wants_reply: true, .. }), "{sent:?}");
    let status = StandbyStatus { written: switch, flushed: switch, applied: switch, time: 0, wants_reply: false };
    client.send_copy_data(|body| status.encode(body)).await.expect("an open connection");
    assert_eq!(within(client.next()).await.expect("a message"), Response::CopyDone);
    let next = client.finish_copy().await.expect("the next timeline");
    assert_eq!((next[0].get(0).ok(), next[0].get(1).ok()), (Some(TimelineId::FIRST.next()), Some(switch)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn standby_that_fetches_follows_a_timeline_that_abandons_a_record_at_a_segments_end() {
    let Some(postgres) = Installation::find() else { return };
    let cluster = Cluster::start(1).await;
    let site = Site::new(postgres, &cluster);
    let wal = Wal::write(&site).await;
    // One record of 3.2 MB, and a commit that flushes it.
    wal.server.sql("SELECT pg_logical_emit_message(true, 'long', repeat(md5('a'), 100000))").await;
    let size = wal.description.segment_size;
    let (_, mut writer) = wal.new_log(&cluster, LOG, wal.start).await;
    wal.extend(&mut writer, size.end_of(size.end_of(wal.ends[1]))).await;
    let mut standby = site.copy_of(&wal.backup);
    standby.add_lines("postgresql.conf", &[&site.restore_command(LOG)]);
    standby.add_lines("standby.signal", &[]);
    standby.start().await;
    standby.shows("SELECT count(*) FROM cut WHERE n = -1", "2").await;

    let recovered = wal.recover(&site, LOG).await;
    let _receiver = site.take_over(&recovered).await;
    let ledger = Commits::default();
    ledger.add(&recovered, 1).await;
    standby.catches_up_with(&recovered).await;
    ledger.is_kept_by(&standby).await;
}

/// Returns the next message of a stream, apart from keepalives that request nothing.
async fn next_message(client: &mut Connection) -> SenderMessage {
    loop {
        let response = within(client.next()).await.expect("a message");
        let Response::CopyData(body) = response else { panic!("the stream has ended with {response:?}") };
        match SenderMessage::decode(body).expect("a valid message") {
            SenderMessage::Keepalive { wants_reply: false, .. } => {}
            message => return message,
        }
    }
}

/// A server without a receiver, a backup of it, and two later commits.
struct Wal {
    server: Server,
    backup: Server,
    description: Description,
    /// Start of a segment before the backup.
    start: Lsn,
    /// Ends of the commits, both in the first page of a segment.
    ends: [Lsn; 2],
}

impl Wal {
    async fn write(site: &Site) -> Self {
        let mut server = site.new_server(&["wal_keep_size = 64MB"]).await;
        server.start().await;
        server.sql("CREATE TABLE cut (n int)").await;
        let mut session = server.connect(Mode::Replication, "").await.expect("a session");
        let identity = session.identify_system().await.expect("an answer");
        let description = Description {
            system: identity.system,
            segment_size: session.segment_size().await.expect("an answer"),
            server_version: session.server_version().to_owned(),
            history: History::first(),
        };
        let backup = site.empty_server();
        let flags = ["-d", &server.conninfo(), "-D", backup.data(), "-X", "none", "-c", "fast", "--no-sync"];
        site.tool("pg_basebackup", &flags).succeeds().await;
        // The first statements after a checkpoint log images of catalog pages.
        server.sql("INSERT INTO cut VALUES (0)").await;
        server.flushed().await;
        server.sql("SELECT pg_switch_wal()").await;
        let mut ends = [Lsn::ZERO; 2];
        for end in &mut ends {
            server.sql("INSERT INTO cut VALUES (-1)").await;
            *end = server.flushed().await;
        }
        let length = ends[1].since(description.segment_size.start_of(ends[0]));
        assert!(length < 1_000, "two small commits have {length} bytes");
        Self { server, backup, start: description.segment_size.start_of(identity.flushed.lsn), description, ends }
    }

    async fn new_log(&self, cluster: &Cluster, name: &str, start: Lsn) -> (WalLog, WalWriter) {
        let log = WalLog::open_or_create(cluster.client(), &name.parse().expect("a name")).await.expect("a log");
        let epoch = cluster.client().acquire_writer(log.reference(), "test").await.expect("an epoch").epoch;
        let writer = WalWriter::new(&log, epoch, self.description.clone(), on_first(start)).expect("a writer");
        (log, writer)
    }

    /// Recovers a copy of the backup from `log`, and waits for its promotion.
    async fn recover(&self, site: &Site, log: &str) -> Server {
        let mut recovered = site.copy_of(&self.backup);
        recovered.add_lines("postgresql.conf", &[&site.restore_command(log)]);
        recovered.add_lines("recovery.signal", &[]);
        recovered.start().await;
        recovered.is_primary().await;
        recovered
    }

    /// Appends the server's WAL up to `end`.
    async fn extend(&self, writer: &mut WalWriter, end: Lsn) {
        while writer.position().lsn < end {
            let next = writer.position().lsn;
            let size = self.description.segment_size;
            let (start, segment) = (size.start_of(next), self.server.wal_file(&size.file_name(on_first(next))));
            let range = next.since_at_most(start, segment.len())..end.since_at_most(start, segment.len());
            let pending = writer.append(&mut BytesMut::from(&segment[range])).await.expect("room");
            pending.await.expect("an acknowledgement");
        }
    }

    /// Asserts that the log's last segment has the WAL of `server` before `end`, and zeros after it.
    async fn assert_ends_at(&self, log: &WalLog, server: &Server, end: Position) {
        let size = self.description.segment_size;
        let (name, mut content) = (size.file_name(end), Vec::new());
        assert_eq!(fetch(log, &name, &mut content).await.expect("a readable log"), Fetched::Written, "{name}");
        server.has_wal_file(&name, &content, end.lsn.since_at_most(size.start_of(end.lsn), usize::MAX));
    }
}

async fn end_of(log: &WalLog) -> Position {
    log.end().await.expect("an answer").expect("records").position
}

fn on_first(lsn: Lsn) -> Position {
    Position { timeline: TimelineId::FIRST, lsn }
}
