//! One PostgreSQL server and its data directory.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_postgres::client::{Connection, ConnectionError, Conninfo, Mode};
use quipu_postgres::wal::Lsn;
use quipu_sdk::system;
use rustix::process::{Pid, Signal, kill_process};

use super::daemon::Daemon;
use super::installation::Installation;
use crate::{eventually, within};

/// A server under test, running or not. Dropping it ends its processes.
pub struct Server {
    postgres: &'static Installation,
    data: PathBuf,
    port: u16,
    /// Environment variables of its processes.
    variables: Vec<(String, String)>,
    process: Option<Daemon>,
}

impl Server {
    pub(super) fn new(
        postgres: &'static Installation,
        data: PathBuf,
        port: u16,
        variables: Vec<(String, String)>,
    ) -> Self {
        Self { postgres, data, port, variables, process: None }
    }

    /// Its data directory.
    pub fn data(&self) -> &str {
        self.data.to_str().expect("a path in UTF-8")
    }

    /// Its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Connection string of the superuser.
    pub fn conninfo(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres", self.port)
    }

    /// Appends lines to a file of the data directory, which is created if it is missing.
    pub fn add_lines(&self, file: &str, lines: &[&str]) {
        let path = self.data.join(file);
        let mut file = File::options().create(true).append(true).open(&path).expect("the file can be written");
        lines.iter().try_for_each(|line| writeln!(file, "{line}")).expect("the file can be written");
        self.postgres.give(&path);
    }

    /// Starts it, and waits until it accepts connections. It may still be in recovery then.
    pub async fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.data());
        let mut command = self.postgres.command(self.postgres.program("postgres"), self.home());
        command.args(["-D", self.data(), "-p", &self.port.to_string(), "-k", ""]);
        command.envs(self.variables.iter().cloned());
        self.process = Some(Daemon::start(command, self.data.with_extension("log"), Signal::QUIT));
        eventually(&format!("{} accepts connections", self.data()), async || {
            self.process().still_runs();
            let session = self.connect(Mode::Sql, "").await.map_err(|error| format!("{error:?}"))?;
            session.close().await.map_err(|error| format!("{error:?}"))
        })
        .await;
    }

    /// Opens a session of the superuser. `more` is added to the connection string.
    pub async fn connect(&self, mode: Mode, more: &str) -> Result<Connection, ConnectionError> {
        Connection::connect(&self.client_settings(more), mode, &system::environment()).await
    }

    pub(super) fn client_settings(&self, more: &str) -> Conninfo {
        let text = format!("{} application_name=test sslmode=disable connect_timeout=90 {more}", self.conninfo());
        Conninfo::parse(&text, |_| None).expect("a valid connection string")
    }

    /// Runs statements whose commit does not wait for Quipu. Returns the first column of the result, a line
    /// per row.
    pub async fn sql(&self, statements: &str) -> String {
        let run = async {
            let mut session = self.connect(Mode::Sql, "options=-csynchronous_commit=local").await?;
            let rows = session.query(statements).await?;
            session.close().await?;
            rows.iter().map(|row| Ok(row.optional::<String>(0)?.unwrap_or_default())).collect()
        };
        let lines: Result<Vec<String>, ConnectionError> = within(run).await;
        lines.unwrap_or_else(|error| panic!("{}: {statements}: {error:?}", self.data())).join("\n")
    }

    /// Waits until a query returns `expected`.
    pub async fn shows(&self, query: &str, expected: &str) {
        eventually(&format!("{query} returns {expected:?} in {}", self.data()), async || {
            let actual = self.sql(query).await;
            if actual == expected { Ok(()) } else { Err(actual) }
        })
        .await;
    }

    /// Waits until `count` commits wait for a synchronous standby.
    pub async fn has_waiting_commits(&self, count: usize) {
        self.shows("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'", &count.to_string()).await;
    }

    /// Waits until recovery has ended. Before that, queries miss commits that are still to be replayed.
    pub async fn is_primary(&self) {
        self.shows("SELECT pg_is_in_recovery()", "f").await;
    }

    /// Waits until this standby has a stream.
    pub async fn streams(&self) {
        self.shows("SELECT status FROM pg_stat_wal_receiver", "streaming").await;
    }

    /// Waits until Quipu is its synchronous standby.
    pub async fn has_synchronous_standby(&self) {
        let query = "SELECT state || ' ' || sync_state FROM pg_stat_replication WHERE application_name = 'quipu'";
        self.shows(query, "streaming sync").await;
    }

    /// End of the WAL that this primary has flushed.
    pub async fn flushed(&self) -> Lsn {
        self.sql("SELECT pg_current_wal_flush_lsn()").await.parse().expect("an LSN")
    }

    /// Waits until this standby has replayed all that `primary` has flushed by now.
    pub async fn catches_up_with(&self, primary: &Self) {
        self.shows(&format!("SELECT pg_last_wal_replay_lsn() >= '{}'", primary.flushed().await), "t").await;
    }

    /// Content of a file in its `pg_wal`.
    pub fn wal_file(&self, name: &str) -> Vec<u8> {
        fs::read(self.data.join("pg_wal").join(name)).unwrap_or_else(|error| panic!("{}: {name}: {error}", self.data()))
    }

    /// Asserts that `copy` equals a file in its `pg_wal` in the first `length` bytes, and has zeros after
    /// them. The server's file has stale bytes there if it was recycled, or copied at a promotion.
    #[track_caller]
    pub fn has_wal_file(&self, name: &str, copy: &[u8], length: usize) {
        let mut own = self.wal_file(name);
        assert_eq!(copy.len(), own.len(), "the length of {name}");
        own[length.min(copy.len())..].fill(0);
        let differs = || own.iter().zip(copy).position(|(own, copy)| own != copy);
        assert!(own == copy, "{name} differs at byte {:?}; the WAL has {length} bytes", differs());
    }

    /// Promotes it without a fence.
    pub async fn promote(&self) {
        assert_eq!(self.sql("SELECT pg_promote()").await, "t");
    }

    /// Shuts it down in fast mode, which sends the last checkpoint to connected standbys.
    pub async fn stop(&mut self) {
        self.process().signal(Signal::INT);
        self.process().exits_with(0).await;
        self.process = None;
    }

    /// Sends SIGKILL to all its processes.
    pub async fn kill(&mut self) {
        // A stopped postmaster starts no process, and does not reap those that end.
        self.process().signal(Signal::STOP);
        let postmaster = self.process().pid();
        eventually("the server's processes have ended", async || {
            let alive = living_children(postmaster);
            for &child in &alive {
                // It may have ended since.
                let _ = kill_process(child, Signal::KILL);
            }
            if alive.is_empty() { Ok(()) } else { Err(format!("{alive:?} are alive")) }
        })
        .await;
        self.process().kill();
        self.process = None;
        // Its System V segment would stay until the machine restarts. The seventh line has the key and the id.
        let lock = fs::read_to_string(self.data.join("postmaster.pid")).unwrap_or_default();
        if let Some(id) = lock.lines().nth(6).and_then(|line| line.split_whitespace().nth(1)) {
            let _ = Command::new("ipcrm").args(["-m", id]).output();
        }
    }

    /// Kills it, and deletes its data directory.
    pub async fn destroy(&mut self) {
        self.kill().await;
        fs::remove_dir_all(&self.data).expect("the data directory can be removed");
    }

    fn process(&mut self) -> &mut Daemon {
        self.process.as_mut().expect("the server was started")
    }

    fn home(&self) -> &Path {
        self.data.parent().expect("it lies in the site's directory")
    }
}

/// Each child of a postmaster has a process group of its own, so they are found by their parent.
fn living_children(parent: Pid) -> Vec<Pid> {
    let processes = fs::read_dir("/proc").expect("Linux has /proc").flatten();
    let children = processes.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        (fields.next()? != "Z" && Pid::from_raw(fields.next()?.parse().ok()?)? == parent).then_some(pid)
    });
    children.collect()
}
