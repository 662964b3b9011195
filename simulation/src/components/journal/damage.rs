//! Damage to the files of a journal that runs alone, and its repair.

use std::sync::Arc;

use quipu_protocol::Index;
use quipu_storage::MemoryKv;
use quipu_storage::journal::{CorruptRange, DamagedPart, JournalError, ReplicaKey};

use super::model::{Replica, at_once};
use super::{Checked, Run, open};
use crate::commits::Change;
use crate::segments;
use crate::violation::{Violation, require};

fn not_repaired(error: impl std::fmt::Debug) -> Violation {
    Violation::new("damage-is-repaired", format!("{error:?}"))
}

impl Run<'_> {
    /// Flips a bit of an entry. A scrub has to find it in a sealed segment, and a recovery in the open one.
    pub(super) fn rot(&mut self) -> Checked {
        self.settle()?;
        let written = segments::written(&self.disk);
        let age = self.script.below(written.len().max(1));
        let Some(segment) = written.iter().nth_back(age) else { return Ok(()) };
        let mut frames = segment.frames(&self.disk);
        // In a recovery, the record of a repair also clears newer rot in front of it. Only a read finds that.
        let repaired = frames.iter().rposition(|(_, frame)| age == 0 && matches!(frame.change, Change::Other));
        frames.drain(..repaired.unwrap_or(0));
        frames.retain(|(_, frame)| matches!(frame.change, Change::Entries(_) | Change::Relocated(_)));
        let Some((commit, frame)) = frames.get(self.script.below(frames.len().max(1))) else { return Ok(()) };
        let byte = commit + (frame.payload.start + self.script.below(frame.payload.len())) as u64;
        self.script.trace(format!("{}: byte {byte} of {} rots", frame.key, segment.path));
        self.disk.flip_bit(&segment.path, byte, 0);
        self.rotted.insert(frame.key);

        let mut from = None;
        while let Some(next) = at_once(|done| self.journal.scrub(from, 8_192, done)).map_err(not_repaired)?.next {
            from = Some(next);
        }
        if age == 0 {
            return self.restart();
        }
        // A scrub leaves out frames that the open segment has truncated or moved.
        let is_missed = self.journal.damage(frame.key).is_none() && !self.survey(frame.key)?.is_empty();
        let mut newest = written.last().into_iter().flat_map(|segment| segment.frames(&self.disk));
        let has_changed = newest.any(|(_, newer)| {
            newer.key == frame.key && matches!(newer.change, Change::Truncate(_) | Change::Relocated(_))
        });
        require("damage-is-repaired", !is_missed || has_changed, || format!("{}: a scrub misses the rot", frame.key))?;
        if is_missed {
            self.repair_replica(frame.key)?.ok();
        }
        if self.script.one_in(2) { self.restart() } else { self.adopt_content() }
    }

    /// Repairs all damaged replicas, with the model in place of a peer.
    pub(super) fn repair(&self) -> Checked {
        for (key, damage) in self.journal.damaged() {
            require("no-damage-without-a-cause", self.rotted.contains(&key), || format!("{key}: {damage}"))?;
            // Garbage collection may meet the damage during the first attempt.
            self.repair_replica(key)?.or_else(|_| self.repair_replica(key)?.map_err(not_repaired))?;
        }
        Ok(())
    }

    fn survey(&self, key: ReplicaKey) -> Checked<Vec<CorruptRange>> {
        let mut ranges = Vec::new();
        let mut next = self.journal.replica(key).map(|_| Index::new(0));
        while let Some(from) = next {
            let survey = at_once(|done| self.journal.survey(key, from, done)).map_err(not_repaired)?;
            ranges.extend(survey.corrupt_ranges);
            next = survey.next;
        }
        Ok(ranges)
    }

    /// Returns whether the journal has cleared the damage.
    fn repair_replica(&self, key: ReplicaKey) -> Checked<Result<(), JournalError>> {
        let findings = self.journal.findings(key);
        for range in self.survey(key)? {
            self.script.trace(format!("{key}: repair {}", range.damage));
            let replica =
                self.acknowledged.get(&key).filter(|_| range.repairable).ok_or_else(|| not_repaired(&range))?;
            let copies = replica.between(range.first, range.end).to_vec();
            let mut others = copies.clone();
            for entry in &mut others {
                entry.id.term = quipu_protocol::Term::default();
            }
            let refused = at_once(|done| self.journal.repair(key, others, done)).is_err();
            require("damage-is-repaired", refused, || format!("{key}: entries of another term count as copies"))?;
            at_once(|done| self.journal.repair(key, copies, done)).map_err(not_repaired)?;
        }

        Ok(at_once(|done| self.journal.clear_damage(key, findings, done)))
    }

    /// Damages a part of any commit on a copy of the disk, and recovers that twice.
    pub(super) fn damage_copy(&mut self) -> Checked {
        self.settle()?;
        let written = segments::written(&self.disk);
        let age = if self.script.one_in(2) { 0 } else { self.script.below(written.len().max(1)) };
        let Some(segment) = written.iter().nth_back(age) else { return Ok(()) };
        let commit = self.script.pick(&segment.commits);
        let mut disk = Arc::new(self.disk.copy(0));
        let byte = commit + self.script.draw() % self.script.pick(&[64, 256, 4_096]);
        let kind = self.script.below(5);
        self.script.trace(format!("damage of kind {kind} at byte {byte} of a copy of {}", segment.path));
        match kind {
            0 => disk.corrupt(&segment.path, commit, &[0; 4_096]),
            1 => disk.break_reads(&segment.path, byte, 1),
            _ => disk.flip_bit(&segment.path, byte, 0),
        }
        let mut kv = Arc::new(if self.script.one_in(2) { MemoryKv::new() } else { self.kv.copy(byte) });
        for start in 1..=2 {
            let Ok(journal) = open(&disk, &kv, self.config, self.script.draw()) else { break };
            // Damage without an owner condemns all replicas, and also stands for those of which nothing is left.
            let is_condemned = |key| journal.damage(key).is_some_and(|damage| damage.part != DamagedPart::Payload);
            let is_general = journal.replicas().into_iter().all(is_condemned);
            let is_reported = |key| journal.damage(key).is_some() || (is_general && journal.replica(key).is_none());
            for (key, expected) in self.acknowledged.iter().filter(|(key, _)| !is_reported(**key)) {
                let found = Replica::read(&journal, *key);
                require(
                    "damage-is-noticed",
                    found.as_ref().map_or(true, |replica| expected.explains(replica)),
                    || format!("{key}: start {start} finds {found:?} and no damage; acknowledged was {expected:?}"),
                )?;
            }
            disk = Arc::new(disk.kill(byte));
            kv = Arc::new(kv.lose_unflushed(byte));
        }
        Ok(())
    }
}
