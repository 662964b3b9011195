//! Clock, random numbers, tasks and network, as values that are passed in.
//!
//! `quipu serve` passes those of the operating system, and the simulator its own. Code that uses an
//! environment reads no clock, draws no random numbers, starts no tasks or threads and opens no
//! sockets in any other way. Simulated runs are therefore repeatable from their seed. (The
//! [`Clock`] does the waiting. tokio's own timers, channels and locks are allowed, because they run
//! on the runtime that the environment drives.)
//!
//! The disk is another such value. The crate quipu-storage defines it.

mod clock;
mod network;
mod point;
mod random;
mod spans;
mod states;
mod tasks;
mod tls;
pub mod trace_context;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub use clock::{Clock, Elapsed};
pub use network::{Connection, Listener, Network};
pub use point::{POINT_TARGET, trace};
pub use random::Random;
pub use spans::{Span, Spans};
pub use states::{HasStateStatus, StateProblem, StateStatus, StateTotals, States};
pub use tasks::{Spawn, Task};
pub use tls::{Handshake, HttpVersion, OwnCertificate, PeerIdentity, Tls};

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// External resources of a node or a client, except for its disk.
#[derive(Clone, derive_more::Debug)]
#[debug("Environment {{ .. }}")]
pub struct Environment {
    /// Time and waiting.
    pub clock: Arc<dyn Clock>,
    /// Random numbers.
    pub random: Arc<dyn Random>,
    /// Starts tasks.
    pub tasks: Arc<dyn Spawn>,
    /// Listens and connects.
    pub network: Arc<dyn Network>,
    /// Encrypts connections, and identifies their peers. `None`: connections are plaintext.
    pub tls: Option<Arc<dyn Tls>>,
    /// Receiver of the spans of traced requests. `None` disables traces.
    pub spans: Option<Arc<dyn Spans>>,
    /// The replicated states that run with this environment.
    pub states: Arc<States>,
    /// The levels that the build supports. Tests change them, to play the builds of two releases.
    pub levels: crate::SupportedLevels,
}
