//! The database hosts of one test: their directory, their ports, and their connection to the cluster.

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quipu_postgres::log::WalLog;
use quipu_postgres::wal::Lsn;
use quipu_sdk::Client;
use rustix::process::Signal;
use tempfile::TempDir;

use super::daemon::Daemon;
use super::installation::Installation;
use super::server::Server;
use super::template;
use crate::{Cluster, Command, Ports, shim};

/// Name of the log with the WAL.
pub const LOG: &str = "wal";

/// Ports that a site takes from one block.
const PORTS_PER_BLOCK: u16 = 12;

/// Runs servers, their tools and `quipu-postgres`. Dropping it removes their files.
///
/// Only `quipu-postgres` gets the variables that name the cluster. A `restore_command` has to do without.
pub struct Site {
    postgres: &'static Installation,
    client: Client,
    binary: PathBuf,
    variables: Vec<(&'static str, String)>,
    /// Variables that slow down the fsync of servers, and of tools in the background.
    fsync_variables: Vec<(String, String)>,
    ports: Ports,
    used_ports: Cell<u16>,
    daemons: Cell<u32>,
    directory: TempDir,
}

/// A running `serve`.
pub struct Serve {
    /// Its process.
    pub process: Daemon,
    /// Its port on 127.0.0.1.
    pub port: u16,
}

impl Serve {
    /// Its connection string.
    pub fn conninfo(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres", self.port)
    }
}

impl Site {
    /// Creates a site without servers.
    pub fn new(postgres: &'static Installation, cluster: &Cluster) -> Self {
        let directory = postgres.directory();
        Self {
            postgres,
            client: cluster.client().clone(),
            binary: postgres.reachable_binary(directory.path()),
            variables: vec![("QUIPU_BOOTSTRAP", cluster.bootstrap()), ("QUIPU_POSTGRES_LOG", LOG.to_owned())],
            fsync_variables: Vec::new(),
            ports: Ports::take(),
            used_ports: Cell::new(0),
            daemons: Cell::new(0),
            directory,
        }
    }

    /// Sets a variable for all later runs of `quipu-postgres`.
    pub fn set_variable(&mut self, name: &'static str, value: &str) {
        self.variables.push((name, value.to_owned()));
    }

    /// Lets each fsync of later servers, and of later tools in the background, last `delay` longer.
    pub fn slow_down_fsync(&mut self, delay: Duration) {
        // The servers' user may be unable to reach the directory of the build.
        let copy = self.write("slow-fsync.so", fs::read(shim::library()).expect("the library was compiled"));
        self.fsync_variables = shim::slow_fsync_variables(copy.as_ref(), delay);
    }

    /// Opens the log.
    pub async fn log(&self) -> WalLog {
        WalLog::open(&self.client, &LOG.parse().expect("a log's name")).await.expect("the log exists")
    }

    /// Path of a file in the site's directory.
    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().expect("a path in UTF-8").to_owned()
    }

    /// Writes a file that is private to the servers' user. Returns its path.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        fs::write(&path, content).expect("the test's directory can be written");
        self.postgres.give(path.as_ref());
        path
    }

    /// Creates a directory of the servers' user. Returns its path.
    pub fn create_directory(&self, name: &str) -> String {
        let path = self.path(name);
        fs::create_dir(&path).expect("the directory is new");
        self.postgres.give(path.as_ref());
        path
    }

    /// Returns a port that the site has not used.
    pub fn port(&self) -> u16 {
        let used = self.used_ports.replace(self.used_ports.get() + 1);
        if used < PORTS_PER_BLOCK { self.ports.get(used) } else { self.ports.http(used - PORTS_PER_BLOCK) }
    }

    /// One of PostgreSQL's programs.
    pub fn tool(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = self.postgres.command(self.postgres.program(name), self.directory.path());
        command.args(arguments);
        Command::of(name, command.into())
    }

    /// A command of `quipu-postgres`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        Command::of("quipu-postgres", self.process(arguments).into())
    }

    /// Starts a command of `quipu-postgres` in the background.
    pub fn spawn(&self, arguments: &[&str]) -> Daemon {
        self.start_daemon(arguments[0], self.process(arguments))
    }

    /// Starts one of PostgreSQL's programs in the background.
    pub fn spawn_tool(&self, name: &str, arguments: &[&str]) -> Daemon {
        let mut command = self.postgres.command(self.postgres.program(name), self.directory.path());
        command.args(arguments).envs(self.fsync_variables.iter().cloned());
        self.start_daemon(name, command)
    }

    /// The setting that fetches WAL from `log`, in a cluster without TLS.
    pub fn restore_command(&self, log: &str) -> String {
        let (binary, bootstrap) = (self.binary.display(), &self.variables[0].1);
        format!("restore_command = '\"{binary}\" fetch --bootstrap {bootstrap} --log {log} %f %p'")
    }

    /// A server whose data directory does not exist yet.
    pub fn empty_server(&self) -> Server {
        let port = self.port();
        Server::new(self.postgres, self.path(&format!("server-{port}")).into(), port, self.fsync_variables.clone())
    }

    /// A copy of a server that does not run.
    pub fn copy_of(&self, original: &Server) -> Server {
        let copy = self.empty_server();
        let status =
            self.postgres.command("cp", self.directory.path()).args(["-a", original.data(), copy.data()]).status();
        assert!(status.expect("`cp` can be started").success(), "cannot copy {}", original.data());
        copy
    }

    /// A new server that has not started. Its backups inherit `settings`.
    pub async fn new_server(&self, settings: &[&str]) -> Server {
        let server = self.empty_server();
        template::create(self.postgres, server.data().as_ref()).await;
        server.add_lines("postgresql.conf", settings);
        server
    }

    /// Starts a new server and its receiver.
    pub async fn primary(&self, settings: &[&str]) -> (Server, Daemon) {
        let mut server = self.new_server(settings).await;
        server.start().await;
        let receiver = self.receive(&server).await;
        (server, receiver)
    }

    /// Starts a new server and its receiver, and stores a base backup.
    pub async fn primary_with_backup(&self, settings: &[&str]) -> (Server, Daemon) {
        let (server, receiver) = self.primary(settings).await;
        self.backup(&server).await;
        (server, receiver)
    }

    /// Starts a receiver, and waits until it is the synchronous standby.
    pub async fn receive(&self, server: &Server) -> Daemon {
        self.becomes_receiver("receive", server).await
    }

    /// Starts a takeover, and waits until it is the synchronous standby of the promoted server.
    pub async fn take_over(&self, standby: &Server) -> Daemon {
        self.becomes_receiver("takeover", standby).await
    }

    /// Stops a primary, and returns the start of its last WAL record.
    pub async fn shut_down(&self, server: &mut Server) -> Lsn {
        server.stop().await;
        let control = self.tool("pg_controldata", &[server.data()]).succeeds().await;
        let location = control.text().lines().find_map(|line| line.strip_prefix("Latest checkpoint location:"));
        location.and_then(|text| text.trim().parse().ok()).unwrap_or_else(|| panic!("no checkpoint in {control}"))
    }

    /// Stores a base backup. Returns its id.
    pub async fn backup(&self, server: &Server) -> String {
        self.command(&["backup", "--source", &server.conninfo()]).succeeds().await.text().trim_end().to_owned()
    }

    /// Starts `serve` with further `flags`, and waits until it listens.
    pub async fn serve(&self, flags: &[&str]) -> Serve {
        let port = self.port();
        let address = format!("127.0.0.1:{port}");
        let mut process = self.spawn(&[&["serve", "--listen", &address], flags].concat());
        process.prints(&format!("listening on {address}")).await;
        Serve { process, port }
    }

    /// Runs `restore` with further `flags`. The server has not started.
    pub async fn restore(&self, flags: &[&str]) -> Server {
        let server = self.empty_server();
        self.command(&[&["restore", "--data-dir", server.data()], flags].concat()).succeeds().await;
        server
    }

    /// Restores a server, starts it, and waits for the end of its recovery.
    pub async fn restored(&self, flags: &[&str]) -> Server {
        let mut server = self.restore(flags).await;
        server.start().await;
        server.is_primary().await;
        server
    }

    /// Restores a standby, starts it, and waits until it streams from `serve`.
    pub async fn standby(&self, serve: &Serve) -> Server {
        let mut server = self.restore(&["--standby", &serve.conninfo()]).await;
        server.start().await;
        server.streams().await;
        server
    }

    async fn becomes_receiver(&self, command: &str, server: &Server) -> Daemon {
        let mut receiver = self.spawn(&[command, "--source", &server.conninfo()]);
        receiver.prints("streaming from").await;
        server.has_synchronous_standby().await;
        receiver
    }

    fn start_daemon(&self, name: &str, command: std::process::Command) -> Daemon {
        let number = self.daemons.replace(self.daemons.get() + 1);
        let output = self.path(&format!("{name}-{number}.log"));
        Daemon::start(command, output.into(), Signal::KILL)
    }

    fn process(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = self.postgres.command(&self.binary, self.directory.path());
        command.args(arguments).envs(self.variables.iter().cloned());
        command
    }
}
