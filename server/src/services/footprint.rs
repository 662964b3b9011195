//! The node's footprint: the current use and the limit of each bounded resource. This module adds the resources of the
//! services to the Raft node's.

use quipu_raft::Gauge;

use crate::services::Shared;

/// Maximum number of concurrent requests on a connection.
pub(crate) const MAX_STREAMS_PER_CONNECTION: u32 = 1024;

impl Shared {
    /// Use of all bounded resources, and their limits.
    pub(crate) fn footprint(&self) -> Vec<Gauge> {
        let settings = &self.settings;
        let mut gauges = self.node.footprint();
        gauges.extend(self.windows.footprint(settings));
        let gauge = |name, value: usize, bound| Gauge { name, value: value as u64, bound };
        let requests = settings.max_connections.saturating_mul(u64::from(MAX_STREAMS_PER_CONNECTION));
        gauges.push(gauge("connections", self.connections.open(), settings.max_connections));
        gauges.push(gauge("http-connections", self.http_connections.open(), settings.http_connections));
        gauges.push(gauge("requests", self.active_requests.len(), requests));
        gauges.extend([
            self.read_ahead.footprint("read-ahead-readers"),
            self.fetch_ahead.footprint("read-ahead-partitions"),
            self.read_buffers.footprint(),
        ]);
        if let Some(security) = &self.security {
            let bounded = [
                ("connections-before-login", security.connections.pending()),
                ("audit-records", security.audit.waiting()),
            ];
            gauges.extend(bounded.map(|(name, (value, bound))| Gauge { name, value, bound }));
        }
        gauges
    }
}
