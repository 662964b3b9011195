//! The decision whether a standby is on the log's history. Has no I/O.

use crate::receive::Refusal;
use crate::wal::{History, Lsn, Position};

/// Place of a standby relative to the timeline of the log's last byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lineage {
    /// The standby is still on an ancestor of that timeline.
    Earlier,
    /// The standby is on that timeline, and has replayed up to this LSN.
    Same(Lsn),
    /// The standby has left that timeline, at this position.
    Later(Position),
}

/// Locates a standby relative to the log. The standby has `history`, and has replayed up to `replayed`. The log has
/// `log_history`, and ends at `end`. Fails unless one of the two histories continues the other.
pub(super) fn place(
    log_history: &History,
    end: Position,
    history: &History,
    replayed: Lsn,
) -> Result<Lineage, Refusal> {
    let common = log_history.common_timeline(history);
    if common != Some(history.timeline().min(log_history.timeline())) {
        return Err(Refusal::Diverged { log: end });
    }
    let last_timeline = log_history.position(Lsn::new(end.lsn.get().saturating_sub(1))).timeline;
    if history.timeline() < last_timeline {
        return Ok(Lineage::Earlier);
    }
    let switches = history
        .timelines()
        .filter(|&timeline| timeline >= last_timeline)
        .filter_map(|timeline| history.switch_from(timeline));
    Ok(switches.min_by_key(|switch| switch.lsn).map_or(Lineage::Same(replayed), Lineage::Later))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::TimelineId;

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: TimelineId::new(timeline).expect("not 0"), lsn: Lsn::new(lsn) }
    }

    fn check(log: (Position, &'static str), standby: (Position, &'static str)) -> Option<Lineage> {
        let history = |(at, file): (Position, &'static str)| History::parse(at.timeline, file.into()).expect("valid");
        place(&history(log), log.0, &history(standby), standby.0.lsn).ok()
    }

    #[test]
    fn lsn_counts_only_on_the_timeline_of_the_last_byte() {
        assert_eq!(check((at(1, 5), ""), (at(1, 9), "")), Some(Lineage::Same(Lsn::new(9))));
        assert_eq!(check((at(2, 8), "1 0/5"), (at(1, 9), "")), Some(Lineage::Earlier));
        assert_eq!(check((at(2, 5), "1 0/5"), (at(1, 5), "")), Some(Lineage::Same(Lsn::new(5))));
        assert_eq!(check((at(1, 8), ""), (at(2, 9), "1 0/5")), Some(Lineage::Later(at(2, 5))));
    }

    #[test]
    fn standby_of_a_sibling_timeline_is_refused() {
        assert_eq!(check((at(2, 8), "1 0/5"), (at(2, 9), "1 0/4")), None);
        assert_eq!(check((at(2, 8), "1 0/5"), (at(3, 9), "1 0/5")), None);
    }
}
