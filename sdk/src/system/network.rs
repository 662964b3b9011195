//! TCP.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use quipu_protocol::environment::{BoxFuture, Connection, Listener, Network};
use tokio::net::{TcpListener, TcpStream, lookup_host};

/// Delay after which the next address of a name is tried, beside those before it: RFC 8305, section
/// 5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// TCP without Nagle's algorithm, which would delay a small append until the previous one is
/// acknowledged.
pub(super) struct Tcp;

impl Network for Tcp {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let addresses = look_up(address).await?;
            let delay = || tokio::time::sleep(ATTEMPT_DELAY);
            #[expect(clippy::disallowed_methods, reason = "the environment is where sockets come from")]
            let stream = connect_any(addresses, TcpStream::connect::<SocketAddr>, delay).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(look_up(address).await?.iter().map(ToString::to_string).collect()) })
    }

    #[expect(clippy::disallowed_methods, reason = "the environment is where sockets come from")]
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(Accepting { listener }) as Box<dyn Listener>)
        })
    }
}

async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    match lookup_host(address).await {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot resolve the name in {address:?}: {error}"))),
    }
}

/// Connects to one of `addresses`. Each is tried once the attempt before it has failed, or after a
/// `delay`. All attempts go on until one succeeds.
async fn connect_any<T, C, D>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> C,
    delay: impl Fn() -> D,
) -> io::Result<T>
where
    C: Future<Output = io::Result<T>>,
    D: Future<Output = ()>,
{
    let mut untried = alternated(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        match untried.next() {
            Some(address) => attempts.push(connect(address)),
            None if attempts.is_empty() => return Err(failure),
            None => {}
        }
        let has_next = untried.len() > 0;
        let delay = async {
            if has_next {
                delay().await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        match select(attempts.next(), pin!(delay)).await {
            Either::Left((Some(Ok(connection)), _)) => return Ok(connection),
            Either::Left((Some(Err(error)), _)) => failure = error,
            Either::Left((None, _)) | Either::Right(_) => {}
        }
    }
}

/// Orders the addresses so that IPv4 and IPv6 alternate, beginning with the family of the first address (RFC 8305,
/// section 4). A family that does not work then delays the other by only one attempt.
fn alternated(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.is_ipv6() == first_is_v6);
    let mut first = first.into_iter();
    let mut second = second.into_iter();
    std::iter::from_fn(|| {
        let next = first.next().or_else(|| second.next());
        std::mem::swap(&mut first, &mut second);
        next
    })
    .collect()
}

struct Accepting {
    listener: TcpListener,
}

impl Listener for Accepting {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            // This fails if the connection is closed already. The first read reports that, and the
            // next `accept` must not be affected.
            let _ = stream.set_nodelay(true);
            Ok((Box::new(stream) as Box<dyn Connection>, peer))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{Network, SocketAddr, Tcp, connect_any, io};

    const V4: [&str; 2] = ["192.0.2.1:7001", "192.0.2.2:7001"];
    const V6: [&str; 2] = ["[2001:db8::1]:7001", "[2001:db8::2]:7001"];

    fn addresses(addresses: &[&str]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.parse().expect("an address")).collect()
    }

    /// Returns the addresses that were tried, in order, and the connected one. IPv4 addresses
    /// connect. IPv6 addresses fail with `broken`, or do not answer if it is `None`.
    fn tried(named: &[&str], broken: Option<io::ErrorKind>, delay_ends: bool) -> (Vec<SocketAddr>, Option<SocketAddr>) {
        let tried = RefCell::new(Vec::new());
        let connect = |address: SocketAddr| {
            tried.borrow_mut().push(address);
            async move {
                match broken {
                    _ if address.is_ipv4() => Ok(address),
                    Some(kind) => Err(io::Error::from(kind)),
                    None => pending().await,
                }
            }
        };
        let delay = || if delay_ends { ready(()).left_future() } else { pending().right_future() };
        let connected = connect_any(addresses(named), connect, delay).now_or_never();
        let connected = connected.and_then(Result::ok);
        (tried.into_inner(), connected)
    }

    #[test]
    fn next_address_is_tried_after_a_delay_if_one_does_not_answer() {
        let named = [V6[0], V6[1], V4[0], V4[1]];
        assert_eq!(tried(&named, None, false), (addresses(&[V6[0]]), None), "the delay is waited for");
        let expected = addresses(&[V6[0], V4[0]]);
        assert_eq!(tried(&named, None, true), (expected.clone(), Some(expected[1])));
    }

    #[test]
    fn next_address_is_tried_at_once_if_one_refuses() {
        let expected = addresses(&[V6[0], V4[0]]);
        let refused = Some(io::ErrorKind::ConnectionRefused);
        assert_eq!(tried(&[V6[0], V4[0]], refused, false), (expected.clone(), Some(expected[1])));
        assert_eq!(tried(&V6, refused, false), (addresses(&V6), None), "all have failed");
    }

    #[tokio::test]
    async fn connection_carries_bytes_in_both_directions() {
        let mut listener = Tcp.listen("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_address().expect("an address").to_string();
        let (near, far) = tokio::join!(Tcp.connect(&address), listener.accept());
        let (mut near, (mut far, _)) = (near.expect("connects"), far.expect("accepts"));
        let mut buffer = [0; 4];
        near.write_all(b"ping").await.expect("written");
        far.read_exact(&mut buffer).await.expect("read");
        assert_eq!(&buffer, b"ping");
        far.write_all(b"pong").await.expect("written");
        near.read_exact(&mut buffer).await.expect("read");
        assert_eq!(&buffer, b"pong");
    }
}
