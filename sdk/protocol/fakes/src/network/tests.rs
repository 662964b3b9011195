//! Each fault of the network has the effect that its documentation names.

use std::time::Duration;

use quipu_protocol::environment::Clock as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;
use crate::TestClock;

/// A network in which the machine "server" listens on "server:1".
struct Site {
    network: MemoryNetwork,
    listener: Box<dyn Listener>,
}

impl Site {
    async fn new() -> Self {
        let network = MemoryNetwork::default();
        let listener = network.on("server").listen("server:1").await.unwrap();
        Self { network, listener }
    }

    /// Returns the client's and the server's end of a new connection from `machine`.
    async fn connect(&mut self, machine: &str) -> (Box<dyn Connection>, Box<dyn Connection>) {
        let client = self.network.on(machine).connect("server:1").await.unwrap();
        let (server, _) = self.listener.accept().await.unwrap();
        (client, server)
    }

    async fn refuses(&self, machine: &str) -> bool {
        let outcome = self.network.on(machine).connect("server:1").await;
        outcome.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Returns true if `future` still waits when all tasks are idle. The test must have paused the clock.
async fn hangs(future: impl Future) -> bool {
    timeout(Duration::from_secs(3600), future).await.is_err()
}

#[tokio::test]
async fn address_is_in_use_until_it_is_closed_or_its_listener_is_dropped() {
    let site = Site::new().await;
    assert_eq!(site.network.listen("server:1").await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
    site.network.close("server:1");
    assert!(site.refuses("client").await);
    drop(site.network.listen("server:1").await.unwrap());
    assert!(site.refuses("client").await);
    assert!(site.network.listen("server:1").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn cut_breaks_and_refuses_only_the_connections_that_it_names() {
    let mut site = Site::new().await;
    let (mut first, _server_of_first) = site.connect("first").await;
    let (mut second, _server_of_second) = site.connect("second").await;

    site.network.cut_between("server", "first");
    first.read_u8().await.unwrap_err();
    assert!(site.refuses("first").await);
    assert!(hangs(second.read_u8()).await);
    site.network.mend_between("first", "server");

    site.network.cut("second");
    second.read_u8().await.unwrap_err();
    assert!(site.refuses("second").await);
    assert!(!site.refuses("first").await);
    site.network.mend("second");
    assert!(!site.refuses("second").await);
}

#[tokio::test(start_paused = true)]
async fn isolation_delays_bytes_ends_and_new_connections_of_other_machines() {
    let mut site = Site::new().await;
    let (mut writing, mut written_to) = site.connect("client").await;
    let (closing, mut closed) = site.connect("client").await;
    site.network.isolate("server");
    writing.write_u8(7).await.unwrap();
    drop(closing);
    assert!(hangs(written_to.read_u8()).await);
    assert!(hangs(closed.read_u8()).await);
    assert!(hangs(site.connect("client")).await);
    assert!(!hangs(site.connect("server")).await);

    site.network.reconnect("server");
    assert_eq!(written_to.read_u8().await.unwrap(), 7);
    closed.read_u8().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn hold_lets_small_chunks_pass_and_keeps_large_ones_until_the_release() {
    let mut site = Site::new().await;
    site.network.hold_large_chunks_between("client", "server", 1);
    let (mut client, mut server) = site.connect("client").await;
    client.write_u8(1).await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), 1);
    client.write_u16(2).await.unwrap();
    assert!(hangs(server.read_u16()).await);
    site.network.release();
    assert_eq!(server.read_u16().await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn connections_between_two_machines_share_the_limited_speed() {
    let mut site = Site::new().await;
    site.network.limit(1_000);
    let clock = TestClock::running();
    let mut connections = [site.connect("client").await, site.connect("client").await];
    for (client, _) in &mut connections {
        client.write_all(&[0; 1_000]).await.unwrap();
    }
    for (_, server) in &mut connections {
        server.read_exact(&mut [0; 1_000]).await.unwrap();
    }
    assert_eq!(clock.monotonic(), Duration::from_secs(2));
}
