//! Faults of disks, and the operators' reactions.

use std::time::Duration;

use quipu_storage::MemoryDisk;

use super::{CopyStatus, Draw, Kind, Strike, Undo};
use crate::environment::kv::{Access, Failing};
use crate::event::Stop;
use crate::run::Run;
use crate::scenario::FaultPlan;
use crate::{chunk_files, commits, segments};

/// Time after which a replica runs again that stopped because of its key-value store: it is
/// restarted after 1, 2 and 4 s.
pub(super) const RESTART_TIMEOUT: Duration = Duration::from_secs(6);

impl Run<'_> {
    pub(super) fn strike_disks(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        let all: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        let up: Vec<u64> = self.cluster.nodes.values().filter(|node| node.is_up()).map(|node| node.number).collect();
        if plan.kind.spoils() && !self.may_spoil() {
            return None;
        }
        match plan.kind {
            Kind::FsyncError => {
                let node = draw.one(&up)?;
                self.cluster.nodes[&node].disk().fail_next_sync();
                Some(Strike::on([node], "the next one").undone_by(Undo::Start(node)))
            }
            Kind::DiskFull => {
                let node = draw.one(&up)?;
                let disk = self.cluster.nodes[&node].disk();
                // In half of the cases, the reserve of the low-space mark is left.
                let kept = self.low_space_bytes();
                let (left, details) = if draw.below(2) == 0 { (0, "no file grows") } else { (kept, "nearly full") };
                disk.limit_bytes(Some(disk.size() + left));
                Some(Strike::on([node], details).undone_by(Undo::RestoreSpace(node)))
            }
            Kind::LostMetadata => {
                let node = draw.one(&up)?;
                self.stop_node(node, Stop::Killed);
                self.cluster.nodes[&node].lose_metadata();
                self.cluster.start(node);
                Some(Strike::on([node], "all of it"))
            }
            Kind::FailingMetadata => {
                let node = draw.one(&up)?;
                let only = draw.one(&[None, Some(Access::Read), Some(Access::Write)])?;
                let one_in = draw.one(&[1, 2, 10, 100])?;
                self.cluster.nodes[&node].metadata.fail(Some(Failing { only, one_in }));
                let boot = self.cluster.nodes[&node].boots();
                let which = match only {
                    None => "",
                    Some(Access::Read) => " that read",
                    Some(Access::Write) => " that write",
                };
                let details = format!("one in {one_in} of the operations{which}");
                Some(Strike::on([node], details).undone_by(Undo::RestoreMetadata { node, boot }))
            }
            // One exchange at a time, so that every node gets its own disk back.
            Kind::SwappedDisks
                if up.len() > 1 && self.copy_status == CopyStatus::Good && !self.is_active(plan.kind) =>
            {
                let one = draw.one(&up)?;
                let other = draw.one(&up.iter().copied().filter(|node| *node != one).collect::<Vec<_>>())?;
                self.swap_disks(one, other);
                Some(
                    Strike::on([one, other], format!("of nodes {one} and {other}"))
                        .undone_by(Undo::SwapBack(one, other)),
                )
            }
            Kind::Rot => {
                let node = draw.one(&up)?;
                let place = segments::sealed_payload(&self.cluster.nodes[&node].disk(), |bound| draw.below(bound))?;
                let server = self.cluster.nodes[&node].server()?;
                let passes = server.node().journal().counters().scrub_passes;
                let boot = self.cluster.nodes[&node].boots();
                let disk = self.cluster.nodes[&node].disk();
                self.copy_status = CopyStatus::InDoubt(node);
                disk.flip_bit(&place.path, place.byte, place.bit);
                let details = format!("bit {} of byte {} of {}", place.bit, place.byte, place.path);
                self.rotted.push(place);
                Some(Strike::on([node], details).undone_by(Undo::CheckScrubbed { node, boot, passes }))
            }
            Kind::ChunkRot => self.rot_a_chunk(draw),
            Kind::Misread => {
                let node = draw.one(&up)?;
                let disk = self.cluster.nodes[&node].disk();
                let place = segments::sealed_payload(&disk, |bound| draw.below(bound))?;
                disk.misread_once(&place.path, place.byte);
                Some(Strike::on([node], format!("byte {} of {} is read wrong once", place.byte, place.path)))
            }
            Kind::BitFlip | Kind::BadSector | Kind::StaleFile => {
                let node = draw.one(&all)?;
                let details = self.spoil_bytes(plan.kind, node, draw)?;
                self.copy_status = CopyStatus::InDoubt(node);
                // In half of the cases a start finds the damage, otherwise a read.
                if draw.below(2) == 0 {
                    self.restart(node);
                }
                Some(Strike::on([node], details).undone_by(Undo::ReplaceDisk(node)))
            }
            Kind::LostWrite | Kind::MisdirectedWrite => {
                let node = draw.one(&up)?;
                self.copy_status = CopyStatus::InDoubt(node);
                let behaviour = &self.cluster.nodes[&node].behaviour;
                match plan.kind {
                    Kind::LostWrite => behaviour.lose_next_write(),
                    _ => behaviour.misdirect_next_write(),
                }
                let strike = Strike::on([node], "the next one of its journal");
                Some(strike.undone_by(Undo::Disarm(node)).undone_by(Undo::ReplaceDisk(node)))
            }
            Kind::OldDisk | Kind::UnnoticedCopy => self.copy_disk(plan.kind, draw.one(&up)?, draw),
            Kind::EmptyDisk => {
                let node = draw.one(&all)?;
                self.replace_disk(node);
                Some(Strike::on([node], "all of it"))
            }
            _ => None,
        }
    }

    /// Damages one copy of a chunk that is intact on three disks.
    fn rot_a_chunk(&self, draw: &mut Draw) -> Option<Strike> {
        let node = draw.one(&self.cluster.nodes.keys().copied().collect::<Vec<_>>())?;
        let disk = self.cluster.nodes[&node].disk();
        let (log, hash) = draw.one(&chunk_files::all(&disk).into_iter().collect::<Vec<_>>())?;
        let copies = self.cluster.nodes.values().filter_map(|node| chunk_files::intact(&node.disk(), log, hash));
        let length = chunk_files::intact(&disk, log, hash).filter(|_| copies.count() >= 3)?.len();
        let path = chunk_files::path(log, hash);
        let byte = draw.below((chunk_files::HEADER_BYTES + length) as u64);
        disk.flip_bit(&path, byte, 0);
        Some(Strike::on([node], format!("byte {byte} of {path}")))
    }

    /// Returns true if a copy may be lost: all copies are good, and there are enough.
    fn may_spoil(&self) -> bool {
        // While disks are exchanged, a node's number does not identify its copy.
        let in_place = !self.is_active(Kind::SwappedDisks);
        self.copy_status == CopyStatus::Good && in_place && self.cluster.nodes.len() >= 3
    }

    fn spoil_bytes(&mut self, kind: Kind, node: u64, draw: &mut Draw) -> Option<String> {
        let disk = self.cluster.nodes[&node].disk();
        if kind == Kind::StaleFile {
            // Removes commits that existed when the node last started, and at least two of them,
            // since the very last one may have been torn.
            let known = self.cluster.nodes[&node].known_segment()?;
            let at = draw.one(known.commits.get(..known.commits.len().checked_sub(2)?)?)?;
            let written = disk.content(&known.path)?.len() as u64;
            self.cluster.nodes[&node].medium.distrust();
            disk.corrupt(&known.path, at, &vec![0; usize::try_from(written - at).ok()?]);
            return Some(format!("{} as it was when it ended at {at}", known.path));
        }
        let segments = segments::written(&disk);
        // In half of the cases, damage is in the newest segment, which a start reads in any case.
        let newest = segments.last()?;
        let segment = if draw.below(2) == 0 { newest.clone() } else { draw.one(&segments)? };
        // It may be impossible to prove that the last commit was synced. Damage to it counts as a
        // torn write, as the guarantees say. And a loss of power may make the one before it the last.
        let unproven =
            segments.iter().flat_map(|segment| segment.commits.iter().map(|at| (&segment.path, *at))).rev().take(2);
        let last = unproven.filter(|(path, _)| **path == segment.path).map(|(_, at)| at).min().unwrap_or(segment.end);
        let headers: Vec<u64> = segment.commits.iter().copied().filter(|commit| *commit < last).collect();
        // Most bytes of small commits are padding.
        let at = match draw.below(3) {
            0 => draw.one(&headers)? + draw.below(commits::COMMIT_HEADER as u64),
            1 => {
                let frames = segment.frames(&disk).into_iter().filter(|(commit, _)| *commit < last);
                let (commit, bytes) = draw
                    .one(&frames.map(|(commit, frame)| (commit, frame.start..frame.payload.end)).collect::<Vec<_>>())?;
                commit + bytes.start as u64 + draw.below(bytes.len() as u64)
            }
            _ => draw.below(last),
        };
        let path = &segment.path;
        Some(if kind == Kind::BitFlip {
            let bit = u8::try_from(draw.below(8)).ok()?;
            disk.flip_bit(path, at, bit);
            format!("bit {bit} of byte {at} of {path}")
        } else {
            disk.break_reads(path, at, 1);
            format!("the one of byte {at} of {path}")
        })
    }

    /// Checks a disk after bit rot. It is good again if everything sealed was read since, and
    /// nothing on it is damaged any more. Its copy is judged with the others.
    pub(super) fn judge_rot(&mut self, node: u64, boot: u64, passes: u64) {
        let target = &self.cluster.nodes[&node];
        let whole = target.server().filter(|_| target.is_up() && target.boots() == boot).is_some_and(|server| {
            let journal = server.node().journal();
            // The first pass may already have been past the place.
            journal.counters().scrub_passes >= passes + 2 && journal.damaged().is_empty()
        });
        if self.copy_status != CopyStatus::InDoubt(node) {
            return;
        }
        if whole {
            self.copy_status = CopyStatus::Good;
            self.recorder.mark(self.now(), "corruption-repaired");
        } else {
            self.replace_disk(node);
        }
    }

    /// Checks that replicas were restarted that had stopped because of their key-value store,
    /// unless something else has happened.
    pub(super) fn judge_restarted_replicas(&mut self, node: u64, boot: u64) {
        let target = &self.cluster.nodes[&node];
        if !self.active.is_empty() || !target.serves() || target.boots() != boot {
            return;
        }
        let failed = target.server().map(|server| server.node().failed_replicas()).unwrap_or_default();
        if let Some(failed) = failed.iter().find(|failed| !failed.damaged) {
            let details =
                format!("node {node}: {failed:?}, {RESTART_TIMEOUT:?} after its key-value store worked again");
            self.violated("stopped-replicas-start-again", details);
        }
    }

    /// Gives a node an empty disk and starts it.
    pub(crate) fn replace_disk(&mut self, node: u64) {
        if self.cluster.nodes[&node].is_up() {
            self.stop_node(node, Stop::Killed);
        }
        self.remove_ended();
        self.put_empty_disk(node);
        self.cluster.start(node);
    }

    fn put_empty_disk(&mut self, node: u64) {
        if self.on_old_copy == Some(node) {
            self.on_old_copy = None;
        }
        let seed = self.cluster.draw();
        let target = &self.cluster.nodes[&node];
        target.behaviour.disarm();
        target.set_disk(MemoryDisk::new(seed));
        target.lose_metadata();
        let boot = target.boots() + 1;
        self.copy_status = CopyStatus::Resyncing { node, boot, targets: self.always.committed() };
        self.recorder.mark(self.now(), "disk-replaced");
    }

    /// Replaces a disk that lost the journal's last write, instead of starting its node again.
    /// Nothing on the disk distinguishes this from a torn write, so that no node could notice it.
    pub(crate) fn replace_spoiled_tail(&mut self, node: u64) {
        if self.copy_status == CopyStatus::InDoubt(node) && self.cluster.nodes[&node].behaviour.has_spoiled_tail() {
            self.put_empty_disk(node);
        }
    }

    /// Exchanges two nodes' disks and starts both.
    pub(super) fn swap_disks(&mut self, one: u64, other: u64) {
        for node in [one, other] {
            if self.cluster.nodes[&node].is_up() {
                self.stop_node(node, Stop::Killed);
            }
        }
        self.remove_ended();
        let (seed, seed_of_other) = (self.cluster.draw(), self.cluster.draw());
        let (disk, disk_of_other) = (self.cluster.nodes[&one].disk(), self.cluster.nodes[&other].disk());
        self.cluster.nodes[&one].set_disk(disk_of_other.copy(seed));
        self.cluster.nodes[&other].set_disk(disk.copy(seed_of_other));
        for node in [one, other] {
            self.cluster.nodes[&node].lose_metadata();
            self.cluster.start(node);
        }
    }
}
