//! Trims of a log, which respect the holds of its cursors.

use quipu_protocol::{LogId, Offset, v1};
use quipu_raft::{Hold, HoldPolicy, TrimError, Trimmed};

use super::SharedNode;
use super::log::{Log, LogRef};

/// Moves a log's start forward.
pub(crate) async fn trim(
    shared: &SharedNode,
    log: LogRef,
    to: Offset,
    holds: HoldPolicy,
) -> Result<(LogId, Trimmed), v1::Error> {
    let log = Log::find(shared, log).await?;
    let trimmed = log.replica()?.trim(to, holds).await.map_err(|error| match error {
        TrimError::Held(holds) => v1::Error::records_held(holds.into_iter().map(message).collect()),
        TrimError::Propose(error) => log.refused(error),
    })?;
    Ok((log.id(), trimmed))
}

/// Converts a hold to a message, for refusals and for gRPC.
pub(crate) fn message(hold: Hold) -> v1::Hold {
    v1::Hold { cursor: hold.cursor, offset: hold.offset.get(), until: hold.until.get() }
}
