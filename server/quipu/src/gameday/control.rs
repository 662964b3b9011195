//! Restarts the nodes of a game on request, as a service manager would.
//!
//! `quipu gameday restart` sends a node's id as a `u64` to a Unix socket in the game's directory. The reply is `ok`, or
//! the text of an error.

use std::io::{self, Write as _};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use quipu::local_cluster::{LocalCluster, LocalClusterError};
use quipu_admin::failure::Failure;
use quipu_sdk::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

const SOCKET: &str = "game.socket";

/// The game's end of the socket.
pub(super) struct Control(UnixListener);

impl Control {
    pub(super) fn listen(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(SOCKET);
        UnixListener::bind(&path)
            .map(Self)
            .map_err(|error| Failure::system(format!("listen on {}", path.display()), &error))
    }

    /// Restarts nodes on request until `work` is done.
    pub(super) async fn serve_during<T>(
        &self,
        cluster: &mut LocalCluster,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        let clock = cluster.environment().clock.clone();
        loop {
            let (mut caller, _) = tokio::select! {
                done = &mut work => return Ok(done),
                accepted = self.0.accept() => accepted.map_err(|error| Failure::system("accept a request", &error))?,
            };
            if let Ok(Ok(node)) = clock.timeout(Duration::from_secs(5), caller.read_u64()).await {
                let reply = match restart(cluster, NodeId::new(node)).await {
                    Ok(_) => "ok".to_owned(),
                    Err(error) => error.to_string(),
                };
                // A caller that has left needs no reply.
                let _ = caller.write_all(reply.as_bytes()).await;
            }
        }
    }
}

/// Kills `node` if it runs, and starts it. Returns the new process id.
async fn restart(cluster: &mut LocalCluster, node: NodeId) -> Result<u32, LocalClusterError> {
    if cluster.pid(node).is_some() {
        cluster.kill(node).await?;
    }
    cluster.start(node)
}

/// Asks the game that runs in `directory` to restart `node`.
pub(super) async fn request_restart(directory: &Path, node: u64) -> Result<(), Failure> {
    let exchange = async {
        let mut game = UnixStream::connect(directory.join(SOCKET)).await?;
        let mut reply = String::new();
        game.write_u64(node).await?;
        game.take(4_096).read_to_string(&mut reply).await?;
        io::Result::Ok(reply)
    };
    match exchange.await.map_err(|error| Failure::system(format!("reach a game in {}", directory.display()), &error))? {
        reply if reply == "ok" => Ok(writeln!(quipu_output::for_people(), "node {node} is starting")?),
        error => Err(Failure::Refused(error)),
    }
}
