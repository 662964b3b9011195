//! The ledger: rows whose `COMMIT` has returned without a warning, and the clients that insert them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use quipu_postgres::client::{Connection, ConnectionError, Conninfo, Mode};
use quipu_sdk::system;
use tokio::sync::{oneshot, watch};

use super::server::Server;
use crate::{TIMEOUT, within};

/// All commits of one database cluster, across its servers. Each inserts one row into the table `ledger`.
#[derive(Clone, Default)]
pub struct Commits {
    next: Arc<AtomicU64>,
    acknowledged: watch::Sender<BTreeSet<u64>>,
}

/// Clients that commit in the background. Each ends at its first error, and all end when this is dropped.
pub struct Clients {
    commits: Commits,
    running: watch::Sender<bool>,
    ended: oneshot::Receiver<Vec<Result<(), ConnectionError>>>,
}

impl Commits {
    /// Starts clients on `server`.
    pub fn load(&self, server: &Server) -> Clients {
        let (running, is_running) = watch::channel(true);
        let (finished, ended) = oneshot::channel();
        let (commits, settings) = (self.clone(), server.client_settings(""));
        let run = async move {
            let clients = (0..Clients::COUNT).map(|_| commits.client(&settings, &is_running));
            let _ = finished.send(join_all(clients).await);
        };
        system::environment().tasks.spawn("clients", Box::pin(run)).detach();
        Clients { commits: self.clone(), running, ended }
    }

    /// Commits at least `count` rows, and leaves no commit under way.
    pub async fn add(&self, server: &Server, count: usize) {
        let mut clients = self.load(server);
        clients.acknowledge_more(count).await;
        clients.stop().await;
    }

    /// Commits one row. Returns false if the commit ended with a warning.
    pub async fn commit(&self, server: &Server) -> bool {
        let mut session = server.connect(Mode::Sql, "").await.expect("a session");
        self.insert(&mut session).await.expect("a commit")
    }

    /// Ids of the rows that are acknowledged by now.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.borrow().clone()
    }

    /// Ids of the intact rows in `server`.
    pub async fn rows_of(server: &Server) -> BTreeSet<u64> {
        let ids = server.sql(&format!("SELECT id FROM ledger WHERE padding = {}", padding("id"))).await;
        ids.lines().map(|id| id.parse().expect("a number")).collect()
    }

    /// Asserts that `server` has every acknowledged row.
    pub async fn is_kept_by(&self, server: &Server) {
        let acknowledged = self.acknowledged();
        assert!(!acknowledged.is_empty(), "no commit was acknowledged");
        let rows = Self::rows_of(server).await;
        let lost: Vec<&u64> = acknowledged.difference(&rows).collect();
        assert!(lost.is_empty(), "{} lacks {} of {} commits: {lost:?}", server.data(), lost.len(), acknowledged.len());
    }

    async fn client(&self, settings: &Conninfo, is_running: &watch::Receiver<bool>) -> Result<(), ConnectionError> {
        let mut session = Connection::connect(settings, Mode::Sql, &system::environment()).await?;
        while *is_running.borrow() && is_running.has_changed().is_ok() {
            self.insert(&mut session).await?;
        }
        session.close().await
    }

    /// Commits one row in `session`. Returns false if the commit ended with a warning.
    pub async fn insert(&self, session: &mut Connection) -> Result<bool, ConnectionError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        session.query(&format!("INSERT INTO ledger VALUES ({id}, {})", padding(&id.to_string()))).await?;
        let is_acknowledged = session.warning().is_none();
        self.acknowledged.send_if_modified(|ids| is_acknowledged && ids.insert(id));
        Ok(is_acknowledged)
    }
}

impl Clients {
    /// Number of concurrent clients.
    pub const COUNT: usize = 4;

    /// Waits until `count` more commits are acknowledged than now.
    pub async fn acknowledge_more(&mut self, count: usize) {
        let mut acknowledged = self.commits.acknowledged.subscribe();
        let wanted = acknowledged.borrow().len() + count;
        let reaching = async { acknowledged.wait_for(|ids| ids.len() >= wanted).await.map(drop) };
        tokio::select! {
            reached = tokio::time::timeout(TIMEOUT, reaching) => {
                assert!(reached.is_ok(), "fewer than {count} commits were acknowledged in {TIMEOUT:?}");
            }
            outcomes = &mut self.ended => panic!("all clients have ended: {outcomes:?}"),
        }
    }

    /// Waits for the commits under way, and asserts that no client has had an error.
    pub async fn stop(self) {
        self.running.send_replace(false);
        let outcomes = within(self.ended).await.expect("no client panicked");
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }

    /// Waits until all clients have lost their server. The ledger has their last commits only then.
    pub async fn are_disconnected(self) {
        within(self.ended).await.expect("no client panicked");
    }
}

/// SQL for the padding of a row. It is not compressed, and about 550 rows fill a segment.
fn padding(id: &str) -> String {
    format!("repeat(md5({id}::text), 56)")
}
