//! Environment of a simulated host: time, random numbers, tasks, network and disk.
//!
//! ```text
//!   Clock    turmoil's time, and suspensions; the wall clock with the host's own skew
//!   Random   from the run's seed and the host's number
//!   Tasks    on the host's runtime, which has one thread; a pause holds them, and polls may take time
//!   Network  turmoil's, through connections that can be reset
//!   Tls      identities from the run's registry of certificates, in secured runs
//!   Disk     a MemoryDisk whose operations take drawn times and may go wrong
//!   Kv       a MemoryKv whose operations may fail
//! ```
//!
//! A node or a client gets these and nothing else, through the same interface by which a real one
//! gets the operating system's.

pub(crate) mod bucket;
pub(crate) mod clock;
pub(crate) mod cpu;
pub(crate) mod disk;
pub(crate) mod kv;
pub(crate) mod medium;
pub(crate) mod network;
pub(crate) mod pause;
pub(crate) mod random;
pub(crate) mod relay;
mod tasks;
pub(crate) mod tls;

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::{Clock, Environment, Tls};
use quipu_protocol::{SupportedLevels, WITH_TEST_LEVEL};

use crate::environment::relay::{MessageFaults, Relays};
use clock::{SimulatedClock, Suspensions, WallClock};
use cpu::Cpu;
use network::{ClosedPorts, PassedAddresses, Resets, SimulatedNetwork};
use pause::Pause;
use random::SeededRandom;
use tasks::{HostTasks, RunningTasks};
use tls::{Identity, SimulatedTls};

/// State of a host that outlives its processes.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) wall: Arc<WallClock>,
    pub(crate) random: Arc<SeededRandom>,
    pub(crate) resets: Arc<Resets>,
    /// Addresses that lead elsewhere for this host.
    pub(crate) passed: Arc<PassedAddresses>,
    /// Addresses that refuse connections of this host.
    pub(crate) closed: Arc<ClosedPorts>,
    /// Faults of messages from a node's peers, if these pass through relays.
    pub(crate) message_faults: Option<Arc<MessageFaults>>,
    pub(crate) pause: Arc<Pause>,
    pub(crate) cpu: Arc<Cpu>,
    pub(crate) running_tasks: Arc<RunningTasks>,
    /// Suspensions of the whole run.
    pub(crate) suspensions: Arc<Suspensions>,
    /// `None` if its processes use no TLS.
    pub(crate) identity: Option<Identity>,
    /// The levels of the build that its next process runs.
    pub(crate) levels: Arc<Mutex<SupportedLevels>>,
}

impl Host {
    /// Like [`new`](Self::new), for a host whose programs have to work with a cluster of either level.
    pub(crate) fn of_next_release(seed: u64, number: u64) -> Self {
        Self { levels: Arc::new(Mutex::new(WITH_TEST_LEVEL)), ..Self::new(seed, number) }
    }

    /// Creates the host of this number under `seed`.
    pub(crate) fn new(seed: u64, number: u64) -> Self {
        Self {
            levels: Arc::default(),
            wall: Arc::default(),
            random: Arc::new(SeededRandom::new(seed, number)),
            resets: Arc::default(),
            passed: Arc::default(),
            closed: Arc::default(),
            message_faults: None,
            pause: Arc::default(),
            cpu: Arc::default(),
            running_tasks: Arc::default(),
            suspensions: Arc::default(),
            identity: None,
        }
    }

    /// Environment of a process on this host.
    pub(crate) fn environment(&self) -> Environment {
        let network =
            || SimulatedNetwork::new(Arc::clone(&self.resets), Arc::clone(&self.passed), Arc::clone(&self.closed));
        let clock: Arc<dyn Clock> =
            Arc::new(SimulatedClock::new(Arc::clone(&self.wall), Arc::clone(&self.suspensions)));
        let tls = self.identity.clone().map(|identity| {
            Arc::new(SimulatedTls { identity, clock: Arc::clone(&clock), passed: Arc::clone(&self.passed) })
                as Arc<dyn Tls>
        });
        let environment = Environment {
            clock,
            random: Arc::clone(&self.random) as _,
            tasks: Arc::new(HostTasks::new(
                Arc::clone(&self.pause),
                Arc::clone(&self.cpu),
                Arc::clone(&self.running_tasks),
            )),
            network: Arc::new(network()),
            tls,
            spans: None,
            states: Arc::default(),
            levels: *self.levels.lock(),
        };
        let relays = |message_faults: &Arc<MessageFaults>| Relays {
            environment: environment.clone(),
            message_faults: Arc::clone(message_faults),
        };
        let relays = self.message_faults.as_ref().map(relays);
        Environment { network: Arc::new(network().with_relays(relays)), ..environment }
    }
}
