//! Timeline history: the ancestors of a timeline, and the LSN at which each of them ends.
//!
//! ```text
//!   timeline 1 ─────────┬╌╌╌╌╌╌ abandoned        00000003.history:
//!   timeline 2          └───────┬╌╌╌               1  0/3000060  reason
//!   timeline 3                  └───────►          2  0/5000148  reason
//! ```
//!
//! PostgreSQL writes a history file as a copy of the parent's, an empty line, and one more entry. The
//! file of each ancestor is therefore a prefix.

use bytes::Bytes;

use super::position::{Lsn, Position, TimelineId};

/// A timeline and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    timeline: TimelineId,
    content: Bytes,
    /// Oldest first. Timelines increase.
    ancestors: Vec<Ancestor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ancestor {
    timeline: TimelineId,
    end: Lsn,
    /// Byte offset of the ancestor's line in the history file.
    line_start: usize,
}

/// A malformed history file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid line {line:?} in the history of timeline {timeline}: expected an increasing timeline and an LSN")]
pub struct HistoryError {
    timeline: TimelineId,
    line: String,
}

impl History {
    /// Returns the history of the first timeline, which has no ancestors.
    pub const fn first() -> Self {
        Self { timeline: TimelineId::FIRST, content: Bytes::new(), ancestors: Vec::new() }
    }

    /// Parses the history file of `timeline`.
    pub fn parse(timeline: TimelineId, content: Bytes) -> Result<Self, HistoryError> {
        let mut ancestors: Vec<Ancestor> = Vec::new();
        let mut next_line = 0;
        for line in content.split_inclusive(|&byte| byte == b'\n') {
            let line_start = next_line;
            next_line += line.len();
            // The reason may be in any encoding.
            let line = String::from_utf8_lossy(line);
            let mut fields = line.split_ascii_whitespace();
            let Some(first) = fields.next().filter(|field| !field.starts_with('#')) else { continue };
            let malformed = || HistoryError { timeline, line: line.trim_end().to_owned() };
            let ancestor: TimelineId = first.parse().map_err(|_| malformed())?;
            let end: Lsn = fields.next().and_then(|end| end.parse().ok()).ok_or_else(malformed)?;
            let is_increasing = ancestors.last().is_none_or(|last| last.timeline < ancestor);
            if !is_increasing || ancestor >= timeline {
                return Err(malformed());
            }
            ancestors.push(Ancestor { timeline: ancestor, end, line_start });
        }
        Ok(Self { timeline, content, ancestors })
    }

    /// The newest timeline.
    pub const fn timeline(&self) -> TimelineId {
        self.timeline
    }

    /// Content of the history file. Empty for the first timeline.
    pub const fn content(&self) -> &Bytes {
        &self.content
    }

    /// Returns all timelines, oldest first.
    pub fn timelines(&self) -> impl DoubleEndedIterator<Item = TimelineId> + '_ {
        self.ancestors.iter().map(|ancestor| ancestor.timeline).chain([self.timeline])
    }

    /// Returns the history of `timeline`; `None` unless that is the newest one or an ancestor.
    pub fn of(&self, timeline: TimelineId) -> Option<Self> {
        if timeline == self.timeline {
            return Some(self.clone());
        }
        let index = self.ancestors.iter().position(|ancestor| ancestor.timeline == timeline)?;
        let mut content = self.content.slice(..self.ancestors[index].line_start);
        if content.ends_with(b"\n\n") {
            content.truncate(content.len() - 1);
        }
        Some(Self { timeline, content, ancestors: self.ancestors[..index].to_vec() })
    }

    /// Returns the start of the child of `timeline`, whose LSN is the end of `timeline`. `None` unless
    /// `timeline` is an ancestor.
    pub fn switch_from(&self, timeline: TimelineId) -> Option<Position> {
        let mut switches = self.ancestors.iter().zip(self.timelines().skip(1));
        let (parent, child) = switches.find(|(parent, _)| parent.timeline == timeline)?;
        Some(Position { timeline: child, lsn: parent.end })
    }

    /// Returns `lsn` with the timeline that has written the byte there.
    pub fn position(&self, lsn: Lsn) -> Position {
        // Search from the newest ancestor backwards, as PostgreSQL does. The ends need not ascend: a timeline may end
        // before the point at which it began.
        let ending_after = self.ancestors.iter().rev().take_while(|ancestor| lsn < ancestor.end);
        Position { timeline: ending_after.last().map_or(self.timeline, |ancestor| ancestor.timeline), lsn }
    }

    /// Returns the first LSN after `lsn` that another timeline has written; `None` on the newest one.
    pub fn next_switch(&self, lsn: Lsn) -> Option<Lsn> {
        self.ancestors.iter().rev().map(|ancestor| ancestor.end).take_while(|&end| lsn < end).min()
    }

    /// Returns the newest timeline that both histories contain with the same ancestors and switch points.
    /// Two promotions can choose the same number, so the number alone does not identify a timeline.
    pub fn common_timeline(&self, other: &Self) -> Option<TimelineId> {
        let mut common = self.timelines().next().filter(|&root| other.timelines().next() == Some(root))?;
        while let Some(switch) = self.switch_from(common).filter(|&switch| other.switch_from(common) == Some(switch)) {
            common = switch.timeline;
        }
        Some(common)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: &str = "1\t0/100\tno recovery target specified\n";
    const FIFTH: &str = "1\t0/100\tno recovery target specified\n\n2\t0/300\tat restore point \"a b\"\n";

    fn id(number: u32) -> TimelineId {
        TimelineId::new(number).expect("not 0")
    }

    fn history(timeline: u32, content: &'static str) -> History {
        History::parse(id(timeline), content.into()).expect("valid")
    }

    #[test]
    fn file_of_an_ancestor_is_derived_byte_for_byte() {
        let fifth = history(5, FIFTH);
        assert_eq!(fifth.of(id(2)), Some(history(2, SECOND)));
        assert_eq!(fifth.of(id(1)), Some(History::first()));
        assert_eq!(fifth.of(id(3)), None);
    }

    #[test]
    fn switch_point_belongs_to_the_child() {
        let fifth = history(5, FIFTH);
        let timelines = [0xFF, 0x100, 0x2FF, 0x300].map(|lsn| fifth.position(Lsn::new(lsn)).timeline.get());
        assert_eq!(timelines, [1, 2, 2, 5]);
        assert_eq!(fifth.switch_from(id(2)), Some(Position { timeline: id(5), lsn: Lsn::new(0x300) }));
        assert_eq!(fifth.switch_from(id(5)), None);
        assert_eq!(fifth.next_switch(Lsn::new(0x100)), Some(Lsn::new(0x300)));
    }

    #[test]
    fn timeline_that_ends_before_its_start_has_no_bytes() {
        let third = history(3, "1\t0/300\tx\n\n2\t0/100\tx\n");
        assert_eq!([0xFF, 0x100].map(|lsn| third.position(Lsn::new(lsn)).timeline.get()), [1, 3]);
        assert_eq!(third.next_switch(Lsn::ZERO), Some(Lsn::new(0x100)));
    }

    #[test]
    fn equal_numbers_with_other_switch_points_are_other_timelines() {
        assert_eq!(history(5, FIFTH).common_timeline(&history(2, SECOND)), Some(id(2)));
        assert_eq!(history(5, FIFTH).common_timeline(&history(2, "1\t0/108\tx\n")), Some(id(1)));
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for content in ["1\n", "x\t0/1\n", "3\t0/1\n", "2\t0/1\n1\t0/2\n"] {
            assert!(History::parse(id(3), content.into()).is_err(), "{content:?}");
        }
        assert_eq!(history(2, "# comment\n \n1\t0/1").timelines().count(), 2);
    }
}
