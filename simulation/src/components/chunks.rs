//! The store of chunks alone: uploads, collections by outdated states, and crashes in the middle of both.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::{Digest, LogId};
use quipu_storage::MemoryDisk;
use quipu_storage::chunks::{ChunkStore, PinId};

use super::{Checked, Script};
use crate::chunk_files;
use crate::violation::require;

const LOG: LogId = LogId::new(1);

/// State of the uploads of one log.
#[derive(Clone, Default)]
struct Uploads {
    last: PinId,
    running: Vec<PinId>,
    kept: Vec<PinId>,
}

struct Run<'a> {
    script: &'a mut Script,
    disk: Arc<MemoryDisk>,
    store: ChunkStore,
    /// Few, so that uploads share them.
    contents: Vec<Bytes>,
    /// All states of the log, and the one that this replica has applied.
    states: Vec<Uploads>,
    applied: usize,
    unsynced: Vec<(PinId, Digest)>,
    confirmed: BTreeMap<PinId, BTreeSet<Digest>>,
}

pub(super) fn run(script: &mut Script) -> Checked {
    let disk = Arc::new(MemoryDisk::new(script.draw()));
    let contents = (0..8).map(|_| script.payload(200)).collect();
    let store = ChunkStore::new(Arc::clone(&disk) as _);
    let states = vec![Uploads::default()];
    let mut run =
        Run { script, disk, store, contents, states, applied: 0, unsynced: Vec::new(), confirmed: BTreeMap::new() };
    while run.script.advance() {
        if run.step().is_err() || run.script.one_in(40) {
            run.restart();
        }
        let Uploads { running, kept, .. } = run.newest();
        for hash in run.chunks_of(&[running, kept].concat()) {
            let is_there = chunk_files::intact(&run.disk, LOG, hash).is_some();
            let is_durable = run.disk.has_durable_name(&chunk_files::path(LOG, hash));
            require("confirmed-chunks-stay", is_there && is_durable, || {
                format!("{hash}: intact {is_there}, durable {is_durable}")
            })?;
        }
    }
    Ok(())
}

impl Run<'_> {
    fn newest(&self) -> Uploads {
        self.states.last().cloned().unwrap_or_default()
    }

    fn chunks_of(&self, uploads: &[PinId]) -> BTreeSet<Digest> {
        uploads.iter().filter_map(|upload| self.confirmed.get(upload)).flatten().copied().collect()
    }

    fn step(&mut self) -> io::Result<()> {
        let running = self.newest().running;
        match self.script.below(12) {
            0 | 1 => self.begin_or_end_upload(),
            2..=5 if !running.is_empty() => {
                let upload = self.script.pick(&running);
                let data = &self.contents[self.script.below(self.contents.len())];
                let hash = Digest::of(data);
                self.script.trace(format!("store {hash} for {upload}"));
                self.store.store(LOG, upload, hash, data)?;
                self.unsynced.push((upload, hash));
            }
            6 | 7 => {
                self.script.trace("sync");
                self.store.sync(LOG)?;
                for (upload, hash) in self.unsynced.drain(..).filter(|(upload, _)| running.contains(upload)) {
                    self.confirmed.entry(upload).or_default().insert(hash);
                }
            }
            8 | 9 => self.collect()?,
            10 if self.script.one_in(4) => self.disk.cut_power_at(1 + self.script.draw() % 10),
            _ => self.applied += self.script.below(self.states.len() - self.applied),
        }
        Ok(())
    }

    fn begin_or_end_upload(&mut self) {
        let mut state = self.newest();
        if state.running.len() <= self.script.below(3) {
            state.last = PinId::new(state.last.get() + 1);
            state.running.push(state.last);
        } else {
            let ended = state.running.remove(self.script.below(state.running.len()));
            state.kept.splice(..0, self.script.one_in(2).then_some(ended));
            state.kept.truncate(2);
        }
        self.script.trace(format!("state {}: running {:?}, kept {:?}", self.states.len(), state.running, state.kept));
        self.states.push(state);
    }

    fn collect(&mut self) -> io::Result<()> {
        self.script.trace(format!("collect as of state {}", self.applied));
        let Uploads { last, running, kept } = &self.states[self.applied];
        let named = self.chunks_of(kept);
        let mut garbage = self.store.list(LOG)?;
        garbage.retain(|hash| !named.contains(hash));
        if self.store.begin_collection(LOG, *last, running, kept.iter().copied().max().unwrap_or_default())? {
            self.store.remove(LOG, &garbage)?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        let is_kill = self.script.one_in(2);
        let seed = self.script.draw();
        self.script.trace(if is_kill { "kill" } else { "power loss" });
        self.disk = Arc::new(if is_kill { self.disk.kill(seed) } else { self.disk.restore(seed) });
        self.store = ChunkStore::new(Arc::clone(&self.disk) as _);
        self.applied = self.applied.saturating_sub(self.script.below(6));
        self.unsynced.clear();
    }
}
