//! A network in which the process reaches its own node through memory.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_sdk::environment::{BoxFuture, Connection, Listener, Network};
use quipu_server::config::ServerConfig;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

/// Bytes that a connection buffers in each direction.
const PIPE_BYTES: usize = 256 << 10;
/// Number of connections that wait to be accepted.
const BACKLOG: usize = 16;

/// Wraps the real network. A connection to the node's own advertised address becomes a pipe in memory.
pub(crate) struct Shortcut {
    /// The real network, for all other addresses.
    outer: Arc<dyn Network>,
    advertised: String,
    listen: String,
    /// Passes the node's end of each new pipe to its listener.
    connecting: mpsc::Sender<DuplexStream>,
    /// Receiving end of `connecting`. The listener on the address `listen` takes it.
    arriving: Mutex<Option<mpsc::Receiver<DuplexStream>>>,
}

impl Shortcut {
    pub(crate) fn new(outer: Arc<dyn Network>, config: &ServerConfig) -> Self {
        let (connecting, arriving) = mpsc::channel(BACKLOG);
        let advertised = config.advertised().to_owned();
        let listen = config.listen().to_owned();
        Self { outer, advertised, listen, connecting, arriving: Mutex::new(Some(arriving)) }
    }
}

impl Network for Shortcut {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let (ours, theirs) = duplex(PIPE_BYTES);
            // After a shutdown, another node may have the address.
            if address == self.advertised && self.connecting.send(theirs).await.is_ok() {
                return Ok(Box::new(ours) as _);
            }
            self.outer.connect(address).await
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.outer.resolve(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let outer = self.outer.listen(address).await?;
            Ok(match self.arriving.lock().take_if(|_| address == self.listen) {
                Some(own) => Box::new(Merged { outer, own }),
                None => outer,
            })
        })
    }
}

/// A listener that accepts both pipes from this process and connections from the real network.
struct Merged {
    outer: Box<dyn Listener>,
    own: mpsc::Receiver<DuplexStream>,
}

impl Listener for Merged {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.outer.local_address()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async {
            tokio::select! {
                biased;
                Some(own) = self.own.recv() => Ok((Box::new(own) as _, (Ipv4Addr::LOCALHOST, 0).into())),
                accepted = self.outer.accept() => accepted,
            }
        })
    }
}
