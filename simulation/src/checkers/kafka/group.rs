//! Generations, assignments and commits of a consumer group.
//!
//! Commits are numbered as they begin, and each commits its own number as the offset of one partition.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::violation::Violation;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct GroupHistory {
    /// Highest generation that a member has joined.
    generation: i32,
    assignments: BTreeMap<i32, Bytes>,
    commits: Vec<Commit>,
    /// The acknowledged commit that began last.
    newest: Option<usize>,
    /// Highest generation of an acknowledged commit.
    committed_generation: i32,
    reads: Vec<(ReadBound, i64)>,
}

/// The acknowledged commits at the beginning of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBound {
    newest: Option<usize>,
    generation: i32,
}

#[derive(Debug)]
struct Commit {
    generation: i32,
    /// True if a later generation existed before it began.
    is_fenced: bool,
    is_refused: bool,
    /// Number of the first commit that began after its acknowledgement.
    successor: Option<usize>,
}

impl GroupHistory {
    pub(crate) fn on_joined(&mut self, generation: i32) {
        self.generation = self.generation.max(generation);
    }

    /// Each SyncGroup of a leading member brings new bytes, which are the same for all members.
    pub(crate) fn on_assigned(&mut self, generation: i32, assignment: &Bytes) -> Result<(), Violation> {
        let first = self.assignments.entry(generation).or_insert_with(|| assignment.clone());
        if first != assignment || assignment.is_empty() {
            let details = format!("generation {generation} has the assignments {first:?} and {assignment:?}");
            return Err(Violation::new("kafka-one-assignment-a-generation", details));
        }
        Ok(())
    }

    /// Returns the number of a new commit.
    pub(crate) fn begin_commit(&mut self, generation: i32) -> usize {
        self.commits.push(Commit {
            generation,
            is_fenced: generation < self.generation,
            is_refused: false,
            successor: None,
        });
        self.commits.len() - 1
    }

    pub(crate) fn on_refused(&mut self, commit: usize) {
        self.commits[commit].is_refused = true;
    }

    pub(crate) fn on_acknowledged(&mut self, commit: usize) {
        self.commits[commit].successor = Some(self.commits.len());
        self.newest = self.newest.max(Some(commit));
        self.committed_generation = self.committed_generation.max(self.commits[commit].generation);
    }

    pub(crate) fn begin_read(&self) -> ReadBound {
        ReadBound { newest: self.newest, generation: self.committed_generation }
    }

    pub(crate) fn on_read(&mut self, bound: ReadBound, offset: i64) {
        self.reads.push((bound, offset));
    }

    pub(super) fn judge(&self) -> Result<(), Violation> {
        if let Some(commit) = self.commits.iter().find(|commit| commit.is_fenced && commit.successor.is_some()) {
            return Err(Violation::new("kafka-fenced-commit-has-no-effect", format!("{commit:?} was acknowledged")));
        }
        for (bound, offset) in &self.reads {
            let commit = usize::try_from(*offset).ok().and_then(|number| self.commits.get(number));
            let details = || format!("a read after {bound:?} got the offset {offset}: {commit:?}");
            let is_lost = match commit {
                Some(commit) => commit.successor.is_some_and(|successor| Some(successor) <= bound.newest),
                None => *offset != -1 || bound.newest.is_some(),
            };
            if is_lost {
                return Err(Violation::new("kafka-commits-are-kept", details()));
            }
            if commit
                .is_some_and(|commit| commit.is_fenced || commit.is_refused || commit.generation < bound.generation)
            {
                return Err(Violation::new("kafka-fenced-commit-has-no-effect", details()));
            }
        }
        Ok(())
    }
}
