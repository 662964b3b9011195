//! Ports of a local cluster for Kafka's clients.

use std::fs::{File, TryLockError};

use quipu_protocol::NodeId;

use super::{LocalCluster, LocalClusterError};

/// Kafka's usual port. If it is in use, blocks of ports above it are tried.
const USUAL_PORT: u16 = 9092;
const BLOCK_PORTS: u16 = 100;
const BLOCKS: u16 = 48;

/// Consecutive ports, one for each node.
pub(super) struct KafkaPorts {
    first: u16,
    /// True if these ports were chosen because Kafka's usual ones were not free.
    is_fallback: bool,
    /// Keeps other local clusters from choosing these ports while the nodes start or restart.
    _lock: Option<File>,
}

impl LocalCluster {
    /// Makes the nodes listen for Kafka's clients, on the ports from `first` on. Default: the first free
    /// ones from 9092, 9192, … on. Call it before a node starts.
    pub async fn enable_kafka(&mut self, first: Option<u16>) -> Result<(), LocalClusterError> {
        self.kafka = match first {
            Some(first) => self.are_free(first).await.then_some(KafkaPorts { first, is_fallback: false, _lock: None }),
            None => self.reserve_block().await,
        };
        if self.kafka.is_none() {
            let reason = format!("the ports for Kafka's clients from {} on are not free", first.unwrap_or(USUAL_PORT));
            return Err(LocalClusterError::Config { reason });
        }
        Ok(())
    }

    /// Returns a node's address for Kafka's clients, `127.0.0.1:port`, if it has one.
    pub fn kafka_address(&self, node: NodeId) -> Option<String> {
        self.kafka.as_ref().map(|ports| format!("127.0.0.1:{}", u64::from(ports.first) + node.get() - 1))
    }

    /// Returns true if the nodes were to listen from port 9092 on, and had to take other ports.
    pub fn has_missed_usual_kafka_port(&self) -> bool {
        self.kafka.as_ref().is_some_and(|ports| ports.is_fallback)
    }

    /// Finds the first block of free ports that no other local cluster has locked, and locks it.
    async fn reserve_block(&self) -> Option<KafkaPorts> {
        for first in (0..BLOCKS).map(|block| USUAL_PORT + block * BLOCK_PORTS) {
            let path = std::env::temp_dir().join(format!("quipu-kafka-{first}.lock"));
            // The file may belong to another user. Without a file, only the ports are checked.
            let lock = File::create_new(&path).or_else(|_| File::open(&path)).ok();
            let is_reserved = matches!(lock.as_ref().map(File::try_lock), Some(Err(TryLockError::WouldBlock)));
            if !is_reserved && self.are_free(first).await {
                return Some(KafkaPorts { first, is_fallback: first != USUAL_PORT, _lock: lock });
            }
        }
        None
    }

    /// Returns true if neither this cluster nor another process uses the nodes' ports from `first` on.
    async fn are_free(&self, first: u16) -> bool {
        let Some(last) = first.checked_add(self.config.nodes - 1) else { return false };
        for port in first..=last {
            if self.environment.network.listen(&format!("127.0.0.1:{port}")).await.is_err() {
                return false;
            }
        }
        let mut own_base_ports = [self.config.base_port].into_iter().chain(self.config.base_http_port);
        own_base_ports.all(|base_port| base_port.abs_diff(first) >= self.config.nodes)
    }
}
