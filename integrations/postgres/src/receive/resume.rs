//! The decision whether a server continues a log, and at which position. Has no I/O.

use super::error::Refusal;
use crate::client::Identity;
use crate::log::LogEnd;
use crate::wal::{History, Position};

/// The way in which a server continues a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resume {
    /// The server's history contains the whole log. It continues at this position, which has the log's last LSN.
    AtEnd(Position),
    /// The server was promoted at this position, but the log has more WAL of the parent timeline. That is harmless only
    /// if the extra WAL is one unfinished record.
    BeforeEnd(Position),
    /// The server has left an older timeline at this position, and lacks at least one timeline of the log.
    OnBranch(Position),
}

/// Decides how a server with `history` continues a log that ends at `end`. `log_history` is `None` if the log's
/// description was trimmed; the server's history then stands in for it.
pub(super) fn decide(
    end: &LogEnd,
    log_history: Option<&History>,
    server: Identity,
    history: &History,
) -> Result<Resume, Refusal> {
    let log = end.position;
    if server.system != end.system {
        return Err(Refusal::Foreign { server: server.system, log: end.system });
    }
    if server.flushed.timeline < end.min_timeline {
        return Err(Refusal::Superseded { server: server.flushed.timeline, required: end.min_timeline });
    }
    let diverged = Refusal::Diverged { log };
    let log_history = log_history.unwrap_or(history).of(log.timeline).ok_or(diverged.clone())?;
    let common = log_history.common_timeline(history).ok_or(diverged.clone())?;
    let start = history.position(log.lsn);
    // This is the first byte that the server does not have from the common timeline or its ancestors.
    let switch = history
        .timelines()
        .filter(|&timeline| timeline >= common)
        .filter_map(|timeline| history.switch_from(timeline).map(|switch| switch.lsn))
        .min()
        .map(|lsn| history.position(lsn));
    // The first value is `None` if the log ends on the common timeline. Otherwise it is where the log left that
    // timeline. The second value is where the server left it, if it has.
    match (log_history.switch_from(common), switch) {
        (None, Some(switch)) if switch.lsn < log.lsn => Ok(Resume::BeforeEnd(switch)),
        (None, _) if server.flushed.lsn < log.lsn => Err(Refusal::Behind { server: server.flushed.lsn, log }),
        (None, _) if start >= log => Ok(Resume::AtEnd(start)),
        // Positions in the log never decrease, so it cannot get more WAL of an older timeline.
        (Some(log_switch), Some(switch)) if switch.lsn <= log_switch.lsn && switch.timeline > log.timeline => {
            Ok(Resume::OnBranch(switch))
        }
        _ => Err(diverged),
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::{Offset, Timestamp};

    use super::*;
    use crate::wal::{Lsn, SystemId, TimelineId};

    const SYSTEM: SystemId = SystemId::new(7);

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: TimelineId::new(timeline).expect("not 0"), lsn: Lsn::new(lsn) }
    }

    fn end(position: Position) -> LogEnd {
        LogEnd {
            system: SYSTEM,
            position,
            min_timeline: position.timeline,
            is_fenced: false,
            offset: Offset::new(1),
            time: Timestamp::new(0),
            description_distance: 0,
        }
    }

    fn check(log: (LogEnd, &'static str), server: (Position, &'static str)) -> Result<Resume, Refusal> {
        let history = |at: Position, file: &'static str| History::parse(at.timeline, file.into()).expect("valid");
        let identity = Identity { system: SYSTEM, flushed: server.0 };
        decide(&log.0, Some(&history(log.0.position, log.1)), identity, &history(server.0, server.1))
    }

    #[test]
    fn server_on_the_same_timeline_continues_unless_it_is_behind() {
        assert_eq!(check((end(at(1, 5)), ""), (at(1, 5), "")), Ok(Resume::AtEnd(at(1, 5))));
        assert!(matches!(check((end(at(1, 5)), ""), (at(1, 4), "")), Err(Refusal::Behind { .. })));
    }

    #[test]
    fn foreign_and_fenced_servers_are_refused() {
        let foreign = LogEnd { system: SystemId::new(8), ..end(at(1, 5)) };
        assert!(matches!(check((foreign, ""), (at(1, 9), "")), Err(Refusal::Foreign { .. })));
        let fenced = LogEnd { min_timeline: TimelineId::FIRST.next(), ..end(at(1, 5)) };
        assert!(matches!(check((fenced, ""), (at(1, 9), "")), Err(Refusal::Superseded { .. })));
        assert_eq!(check((fenced, ""), (at(2, 9), "1 0/5")), Ok(Resume::AtEnd(at(2, 5))));
    }

    #[test]
    fn log_may_end_before_at_or_beyond_a_switch() {
        let server = (at(3, 9), "1 0/5\n2 0/7");
        assert_eq!(check((end(at(1, 4)), ""), server), Ok(Resume::AtEnd(at(1, 4))));
        assert_eq!(check((end(at(1, 5)), ""), server), Ok(Resume::AtEnd(at(2, 5))));
        assert_eq!(check((end(at(1, 20)), ""), server), Ok(Resume::BeforeEnd(at(2, 5))));
    }

    #[test]
    fn sibling_timeline_never_continues_the_log_unnoticed() {
        let log = (end(at(2, 8)), "1 0/5");
        assert!(matches!(check(log, (at(2, 9), "1 0/4")), Err(Refusal::Diverged { .. })));
        assert!(matches!(check(log, (at(3, 9), "1 0/6")), Err(Refusal::Diverged { .. })));
        assert_eq!(check(log, (at(3, 9), "1 0/4")), Ok(Resume::OnBranch(at(3, 4))));
    }
}
