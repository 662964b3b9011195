//! Ports that neither other tests nor outgoing connections use.

use std::fs::File;

use tokio::net::TcpSocket;

use crate::binary::scratch;

/// First port of the first block. All ports are below those that the kernel assigns to outgoing
/// connections (from 32768 on Linux), so that a restarted node finds its port free.
const FIRST: u16 = 14_000;
/// Number of blocks.
const BLOCKS: u16 = 720;
/// Ports of a block.
const BLOCK: u16 = 12;
/// Distance between a node's port and its HTTP port, as in `quipu up`. A lot of blocks is
/// followed by the HTTP ports of these blocks.
const HTTP_AFTER: u16 = 100;
const BLOCKS_IN_LOT: u16 = HTTP_AFTER / BLOCK;

/// A block of consecutive ports on 127.0.0.1. A lock file reserves it among the tests of all
/// processes until the value is dropped.
pub struct Ports {
    first: u16,
    _lock: File,
}

impl Ports {
    /// Reserves a block with only free ports.
    ///
    /// # Panics
    /// If there is none.
    pub fn take() -> Self {
        let directory = scratch().join("ports");
        std::fs::create_dir_all(&directory).expect("the scratch directory can be written");
        // Processes begin at different blocks, which avoids most conflicts.
        let begin = u16::try_from(std::process::id() % u32::from(BLOCKS)).expect("a remainder below a u16");
        for step in 0..BLOCKS {
            let block = (begin + step) % BLOCKS;
            let first = FIRST + block / BLOCKS_IN_LOT * (2 * HTTP_AFTER) + block % BLOCKS_IN_LOT * BLOCK;
            let mut ports = (first..first + BLOCK).flat_map(|port| [port, port + HTTP_AFTER]);
            let lock = File::create(directory.join(first.to_string())).expect("the scratch directory can be written");
            if lock.try_lock().is_ok() && ports.all(is_free) {
                return Self { first, _lock: lock };
            }
        }
        panic!("all ports from {FIRST} on are taken");
    }

    /// Number of the block, unique among all processes.
    pub(crate) fn number(&self) -> u16 {
        let past = self.first - FIRST;
        past / (2 * HTTP_AFTER) * BLOCKS_IN_LOT + past % (2 * HTTP_AFTER) / BLOCK
    }

    /// First port.
    pub fn first(&self) -> u16 {
        self.first
    }

    /// HTTP port of the `i`-th node, counted from 0.
    pub fn http(&self, i: u16) -> u16 {
        self.get(i) + HTTP_AFTER
    }

    /// The `i`-th port, counted from 0.
    pub fn get(&self, i: u16) -> u16 {
        assert!(i < BLOCK, "port {i} of a block of {BLOCK}");
        self.first + i
    }
}

/// Binds without listening. A process that another test starts meanwhile has the socket until its `exec`, and
/// a listener there would keep the node from its port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().and_then(|socket| socket.set_reuseaddr(true).map(|()| socket));
    socket.is_ok_and(|socket| socket.bind(([127, 0, 0, 1], port).into()).is_ok())
}
