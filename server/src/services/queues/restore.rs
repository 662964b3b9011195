//! Adapts the queues of a log in a backup to the cluster into which they are restored.

use std::collections::BTreeSet;

use quipu_formats::stored;
use quipu_protocol::{CursorName, LogName, QueueName, v1};

use super::queue_after;
use crate::services::group_settings::adopt_settings_of_queue;
use crate::services::parse;
use crate::services::permit::Permit;

/// An id that no log has.
const UNKNOWN_LOG: u64 = 1 << 52;

/// Prepares the `saved` state of a log for its import. The restore puts `prefix` before the names of logs and groups.
///
/// 1. The counts of dead letters are left out. They are named after ids of the former cluster. If a new log got such an
///    id, its first dead letters would pass for stored ones.
/// 2. Dead-letter logs and share groups get the prefix, so that the copy of a queue shares nothing with its original.
/// 3. If the restore `lacks_group_settings`, a share group gets those that its queue implies.
pub(in crate::services) async fn prepare_restore(
    permit: &Permit,
    saved: &mut stored::LogState,
    prefix: &str,
    lacks_group_settings: bool,
) -> Result<(), v1::Error> {
    saved.cursors.retain(|cursor| !CursorName::counts_dead_letters(&cursor.name));
    if saved.cursors.iter().all(|cursor| cursor.queue.is_none()) {
        return Ok(());
    }
    for cursor in &mut saved.cursors {
        rename_share_group(cursor, prefix)?;
        let Some(config) = cursor.queue.as_mut().and_then(|queue| queue.config.as_mut()) else { continue };
        if let Some(original) = config.dead_letters_go_to()? {
            let renamed: LogName = parse("prefix", &format!("{prefix}{original}"))?;
            config.dead_letter_log = Some(renamed.to_string());
        }
        let queue = queue_after(CursorName::QUEUES, &cursor.name);
        if lacks_group_settings && let Some(group) = queue.and_then(|queue| queue.share_group()) {
            adopt_settings_of_queue(permit, &group, config).await?;
        }
    }
    saved.cursors.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(())
}

/// Removes the `omitted` cursors from `saved`, but none that says which dead letters were sent back. Without it, all would be
/// offered again.
///
/// Such a cursor is moved into an unknown log if it is omitted, or if its dead-letter log is not among the `restored` ones.
/// The next retry then asks where to begin. With its former id, the cursor could pass for a position in a new log. An omitted
/// one also loses its position: the restore may have cut off the jobs of the letters before it.
pub(in crate::services) fn omit_cursors(saved: &mut stored::LogState, omitted: &[String], restored: &BTreeSet<u64>) {
    let omitted: BTreeSet<&String> = omitted.iter().collect();
    let queues: BTreeSet<QueueName> = saved
        .cursors
        .iter()
        .filter(|cursor| cursor.queue.is_some())
        .filter_map(|cursor| queue_after(CursorName::QUEUES, &cursor.name))
        .collect();
    saved.cursors.retain_mut(|cursor| {
        let is_omitted = omitted.contains(&cursor.name);
        let counts_retries =
            queue_after(CursorName::RETRIED, &cursor.name).is_some_and(|queue| queues.contains(&queue));
        if counts_retries && (is_omitted || !restored.contains(&cursor.of)) {
            cursor.of = UNKNOWN_LOG;
        }
        if is_omitted {
            cursor.position = None;
            cursor.metadata.clear();
        }
        counts_retries || !is_omitted
    });
}

/// Puts `prefix` before the id of the group, if `cursor` belongs to the queue of a share group.
fn rename_share_group(cursor: &mut stored::Cursor, prefix: &str) -> Result<(), v1::Error> {
    for kind in [CursorName::QUEUES, CursorName::RETRIED] {
        if let Some(group) = queue_after(kind, &cursor.name).and_then(|queue| queue.share_group()) {
            let renamed: QueueName = parse("prefix", &format!("{}{prefix}{group}", QueueName::SHARE_GROUPS))?;
            cursor.name = format!("{kind}{renamed}");
        }
    }
    Ok(())
}
