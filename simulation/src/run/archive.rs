//! Checks the chunks of an archive on the disks.

use super::Run;
use crate::chunk_files;
use crate::scenario::names::ARCHIVED;

impl Run<'_> {
    pub(super) fn check_archive(&mut self) {
        let name = ARCHIVED.parse().expect("a good name");
        let Some(log) = self.cluster.nodes.values().find_map(|node| node.server()?.node().log_id(&name)) else {
            return;
        };
        if self.recreated.lock().gone().contains(&log) {
            return;
        }
        let disks = self.disks();
        let stored: Vec<_> = disks.iter().map(|disk| chunk_files::durable(disk)).collect();
        // The last observation of the commit index may be older than the nodes' states.
        let applied =
            self.cluster.nodes.values().filter_map(|node| Some(node.server()?.node().applied_archive(log)?.0.get()));
        let committed = applied.max().max(self.always.committed().get(&log).copied());
        for (node, here) in self.cluster.nodes.values().zip(&stored) {
            let Some((applied, archive, purges_before)) =
                node.server().and_then(|server| server.node().applied_archive(log))
            else {
                continue;
            };
            let is_first = *self.archives.entry(archive.offset).or_insert(archive) == archive;
            // The chunks of an older archive may be gone.
            if Some(applied.get()) < committed {
                continue;
            }
            let named = chunk_files::named_by(&disks, log, &archive).unwrap_or_default();
            let fewest =
                named.iter().map(|hash| stored.iter().filter(|chunks| chunks.contains(&(log, *hash))).count()).min();
            if fewest.unwrap_or(0) < 2 - usize::from(self.copy_status.node().is_some()) {
                self.violated("archives-are-on-a-majority", format!("a chunk of {archive:?} is on {fewest:?} disks"));
            }
            if is_first
                && purges_before == archive.offset.get()
                && named.iter().any(|hash| !here.contains(&(log, *hash)))
            {
                self.violated(
                    "purges-follow-the-archive",
                    format!("node {} lacks a chunk of {archive:?}", node.number),
                );
            }
        }
    }
}
