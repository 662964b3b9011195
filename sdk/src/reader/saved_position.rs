//! Checks a saved position against the client's cluster.
//!
//! A position from the client's own cluster is valid without a request. A position from an earlier cluster, from which
//! this one was recovered, is valid only within the records that survived the recovery: later offsets now belong to
//! other records.

use std::sync::Arc;

use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{ClusterId, LogId, LogName, Offset, Position, v1};

use super::read_error;
use crate::cluster::{CallError, Cluster, Target};
use crate::{Divergence, ReadError};

/// Result of the check of a position.
pub(crate) enum Validity {
    /// The records before it are those of the client's cluster.
    Valid,
    /// The records before the position survived a recovery, but were not known to be committed. Only their content can
    /// tell whether they are the same.
    Unconfirmed(Divergence),
    /// The records before the position are not those of this log.
    Invalid(Divergence),
}

/// Checks `position`, which was saved for the log with the name `log`.
pub(crate) async fn check(cluster: &Arc<Cluster>, log: &LogName, position: Position) -> Result<Validity, ReadError> {
    let failed = |error: CallError| read_error(log, error.with_maybe_done(false), None);
    let present = cluster.bind().await.map_err(failed)?;
    if position.cluster == present {
        return Ok(Validity::Valid);
    }
    let request = || v1::DescribeLogRequest { name: log.to_string(), id: 0 };
    let call = |channel| async { ClusterClient::new(channel).describe_log(request()).await };
    let described = cluster.call(Target::Any, call).await.map_err(failed)?.value;
    let id = described.log.ok_or_else(|| ReadError::UnknownLog { log: log.clone() })?.id;
    Ok(compare(position, present, LogId::new(id), &described.origins))
}

fn compare(position: Position, present: ClusterId, log: LogId, origins: &[v1::LogOrigin]) -> Validity {
    let Position { cluster: saved, next, .. } = position;
    let Some(origin) = origins.iter().find(|origin| origin.cluster_id == saved.get()) else {
        return Validity::Invalid(Divergence::OtherCluster { saved, present });
    };
    let lost_from = |end| Divergence::LostInRecovery { saved, next, end: Offset::new(end) };
    if position.log != log {
        Validity::Invalid(Divergence::OtherLog { saved: position.log, present: log })
    } else if next.get() > origin.end {
        Validity::Invalid(lost_from(origin.end))
    } else if next.get() > origin.committed_end {
        Validity::Unconfirmed(lost_from(origin.committed_end))
    } else {
        Validity::Valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_of_a_former_cluster_is_valid_only_among_its_committed_records() {
        let origins = [v1::LogOrigin { cluster_id: 7, committed_end: 10, end: 12 }];
        let check = |cluster, log, next| {
            let position = Position { cluster: ClusterId::new(cluster), log: LogId::new(log), next: Offset::new(next) };
            compare(position, ClusterId::new(8), LogId::new(1), &origins)
        };
        assert!(matches!(check(7, 1, 10), Validity::Valid));
        assert!(matches!([check(7, 1, 11), check(7, 1, 12)], [Validity::Unconfirmed(_), Validity::Unconfirmed(_)]));
        assert!(matches!(check(7, 1, 13), Validity::Invalid(Divergence::LostInRecovery { .. })));
        assert!(matches!(check(7, 2, 0), Validity::Invalid(Divergence::OtherLog { .. })));
        assert!(matches!(check(6, 1, 0), Validity::Invalid(Divergence::OtherCluster { .. })));
    }
}
