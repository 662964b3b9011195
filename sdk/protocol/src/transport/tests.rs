use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::sync::mpsc;
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::Server;

use super::*;
use crate::Timestamp;
use crate::environment::{BoxFuture, Clock, Listener, Network, Random, Spawn, Task};
use crate::v1::StatusRequest;
use crate::v1::cluster_client::ClusterClient;

/// A network with one address, `node:1`, and one listener.
struct OneNode {
    arrivals: mpsc::UnboundedSender<DuplexStream>,
    listener: Mutex<Option<mpsc::UnboundedReceiver<DuplexStream>>>,
}

impl OneNode {
    fn new() -> Self {
        let (arrivals, listener) = mpsc::unbounded_channel();
        Self { arrivals, listener: Mutex::new(Some(listener)) }
    }
}

impl Network for OneNode {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            if address != "node:1" {
                return Err(io::Error::new(io::ErrorKind::ConnectionRefused, format!("nobody is at {address}")));
            }
            let (ours, theirs) = tokio::io::duplex(4096);
            self.arrivals.send(theirs).expect("the listener is there");
            Ok(Box::new(ours) as Box<dyn Connection>)
        })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let listener = self.listener.lock().take().expect("listened to once");
        Box::pin(async move { Ok(Box::new(Arrivals(listener)) as Box<dyn Listener>) })
    }
}

struct Arrivals(mpsc::UnboundedReceiver<DuplexStream>);

impl Listener for Arrivals {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async {
            let arrived = self.0.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok((Box::new(arrived) as Box<dyn Connection>, ([127, 0, 0, 1], 2).into()))
        })
    }
}

/// Parts of an environment that a channel does not use.
struct Unused;

impl Clock for Unused {
    fn monotonic(&self) -> Duration {
        unreachable!("a channel reads no clock")
    }

    fn wall(&self) -> Timestamp {
        unreachable!("a channel reads no clock")
    }

    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        unreachable!("a channel reads no clock")
    }
}

impl Random for Unused {
    fn next(&self) -> u64 {
        unreachable!("a channel draws no number")
    }
}

impl Spawn for Unused {
    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> Task {
        unreachable!("a channel starts no task of ours")
    }
}

fn environment() -> Environment {
    Environment {
        clock: Arc::new(Unused),
        random: Arc::new(Unused),
        tasks: Arc::new(Unused),
        network: Arc::new(OneNode::new()),
        tls: None,
        spans: None,
        states: Arc::default(),
        levels: crate::SupportedLevels::RELEASED,
    }
}

#[tokio::test]
async fn calls_use_only_the_network_of_the_environment() {
    let environment = environment();
    let listener = environment.network.listen("node:1").await.expect("a listener");
    let server = Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming(listener));
    let calls = async {
        let channel = channel(&environment, "node:1", ChannelOptions::default()).expect("an address");
        let answer = ClusterClient::new(channel).status(StatusRequest::default()).await;
        answer.expect_err("the server has no services").code()
    };
    tokio::select! {
        biased;
        code = calls => assert_eq!(code, Code::Unimplemented),
        ended = server => panic!("the server ended: {ended:?}"),
    }
}

#[tokio::test]
async fn connection_lives_until_its_end_and_then_drops_what_it_owns() {
    let (ours, _theirs) = tokio::io::duplex(16);
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let (owned, released) = tokio::sync::oneshot::channel::<()>();
    let until = async move {
        let _owned = owned;
        let _ = ended.await;
    };
    let mut connection = Incoming::new(Box::new(ours), ([127, 0, 0, 1], 2).into()).close_when(Box::pin(until));
    let mut byte = [0];
    let mut read = Box::pin(connection.read(&mut byte));
    assert!(read.as_mut().now_or_never().is_none(), "nothing has arrived");
    end.send(()).expect("it is waited for");
    assert_eq!(read.as_mut().await.expect_err("cut").kind(), io::ErrorKind::ConnectionAborted);
    drop(read);
    let again = connection.read(&mut byte).await;
    assert_eq!(again.expect_err("cut for good").kind(), io::ErrorKind::ConnectionAborted);
    drop(connection);
    assert!(released.await.is_err(), "what the end owned is gone");
}

#[tokio::test]
async fn connection_is_closed_if_nothing_arrives_before_its_deadline() {
    for speaks in [false, true] {
        let (ours, mut theirs) = tokio::io::duplex(16);
        let (deadline, passed) = tokio::sync::oneshot::channel::<()>();
        let deadline_passes = Box::pin(async move { drop(passed.await) });
        let mut connection =
            Incoming::new(Box::new(ours), ([127, 0, 0, 1], 2).into()).close_if_silent_until(deadline_passes);
        if speaks {
            tokio::io::AsyncWriteExt::write_all(&mut theirs, b"P").await.expect("it is open");
            assert_eq!(connection.read_u8().await.expect("a byte"), b'P');
        }
        deadline.send(()).unwrap_or(());
        let read = connection.read_u8().now_or_never();
        assert_eq!(read.is_some_and(|read| read.is_err()), !speaks);
    }
}

#[tokio::test]
async fn missing_node_is_reported_as_unavailable() {
    let channel = channel(&environment(), "elsewhere:1", ChannelOptions::default()).expect("an address");
    let error = ClusterClient::new(channel).status(StatusRequest::default()).await.expect_err("nobody is there");
    assert_eq!(error.code(), Code::Unavailable);
}

#[tokio::test]
async fn invalid_address_is_refused() {
    for address in ["", "host", "host:", ":1", "host:1/", "host:1/path", "http://host:1", "host:99999", "a b:1"] {
        let refused = channel(&environment(), address, ChannelOptions::default()).map(drop);
        assert_eq!(refused, Err(AddressError { address: address.to_owned() }));
    }
    let with_login = channel(&environment(), "ann:secret@host:1", ChannelOptions::default()).map(drop);
    assert_eq!(with_login, Err(AddressError { address: "…@host:1".to_owned() }));
}
