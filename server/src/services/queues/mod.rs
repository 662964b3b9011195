//! The calls about work queues. This file has their administration, `work` the calls of workers, and `lines` their waits.
//!
//! | who may | do |
//! |---|---|
//! | `read` on the log | create a queue, and work on any queue of the log |
//! | also its owner, or `alter` on the log | alter it, move it, delete it, or release its hold |
//! | also `append` on a log | make that the dead-letter log |
//! | also `delete` on the log | let the queue trim |
//!
//! The queue of one of Kafka's share groups has no owner. It needs the permission on that group instead. `shares` has
//! the steps of its members.

mod lines;
mod restore;
mod shares;
mod work;

use std::sync::Arc;

use quipu_formats::stored;
use quipu_protocol::access::Action;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterLevel, CursorName, LogConfig, LogName, QueueName, Writers, v1};
use quipu_raft::QueueRefusal;
use quipu_state::QueueAction;

use super::log::Log;
use super::permit::Permit;
use super::upgrades::require_level;
use super::{Services, error_mapping, parse};
use crate::security::Need;

pub(crate) use lines::WorkerLines;
pub(super) use restore::{omit_cursors, prepare_restore};
pub(crate) use shares::{Offer, ShareQueue, ShareStep};
pub(super) use work::{acknowledge, receive};

/// Bytes by which a new dead-letter log accepts larger batches than the queue's log. A dead letter has further headers.
const DEAD_LETTER_HEADROOM_BYTES: u32 = 16 << 10;

pub(super) async fn create_queue(
    permit: &Permit,
    request: v1::CreateQueueRequest,
) -> Result<v1::QueueChanged, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::Read).await?;
    let requested = request.config.unwrap_or_default();
    let config = v1::QueueConfig::defaults_for(permit.log_name()).changed_by(&requested);
    config.check()?;
    let log = Log::open(permit, request.log_id).await?;
    authorize_trim(permit, &config).await?;
    // A worker may create its queue at each start, without the permissions that the first creation has needed.
    if owner_of(&log, &name).await?.is_none() {
        prepare_dead_letter_log(permit, &log, &config).await?;
    }
    let create = stored::CreateQueue {
        requested: Some(requested),
        config: Some(config),
        start: request.start,
        ..Default::default()
    };
    change(&log, &name, QueueAction::Create(create)).await
}

pub(super) async fn alter_queue(
    permit: &Permit,
    request: v1::AlterQueueRequest,
) -> Result<v1::QueueChanged, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::AlterConfigs).await?;
    let alteration = request.change.unwrap_or_default();
    alteration.check()?;
    check_would_last(&name, &alteration)?;
    let log = Log::open(permit, request.log_id).await?;
    authorize_as_owner(permit, &log, &name).await?.ok_or_else(|| unknown(&name))?;
    authorize_trim(permit, &alteration).await?;
    prepare_dead_letter_log(permit, &log, &alteration).await?;
    let alter = stored::AlterQueue { change: Some(alteration) };
    change(&log, &name, QueueAction::Alter(alter)).await
}

pub(super) async fn seek_queue(permit: &Permit, request: v1::SeekQueueRequest) -> Result<v1::QueueChanged, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::Read).await?;
    let log = Log::open(permit, request.log_id).await?;
    authorize_as_owner(permit, &log, &name).await?.ok_or_else(|| unknown(&name))?;
    let seek = stored::SeekQueue { start: request.start, request_id: request.request_id };
    change(&log, &name, QueueAction::Seek(seek)).await
}

pub(super) async fn delete_queue(
    permit: &Permit,
    request: v1::DeleteQueueRequest,
) -> Result<v1::QueueChanged, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::Delete).await?;
    let log = Log::open(permit, request.log_id).await?;
    match authorize_as_owner(permit, &log, &name).await? {
        Some(()) => change(&log, &name, QueueAction::Delete(stored::Blank {})).await,
        None => Ok(v1::QueueChanged { changed: false, log_id: log.id().get() }),
    }
}

pub(super) async fn list_queues(
    permit: &Permit,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, v1::Error> {
    let log = Log::open(permit, request.log_id).await?;
    let queues = log.replica()?.queues().await.map_err(|error| log.unanswered(error))?;
    Ok(v1::ListQueuesResponse { queues, log_id: log.id().get() })
}

/// If `cursor` is the position of a queue, checks that the caller may alter that queue. Without its hold, it can lose jobs.
pub(super) async fn authorize_release(permit: &Permit, log: &Log, cursor: &CursorName) -> Result<(), v1::Error> {
    let Some(name) = queue_after(CursorName::QUEUES, cursor.as_str()) else { return Ok(()) };
    let exists = authorize_as_owner(permit, log, &name).await?.is_some();
    if exists && let Some(group) = name.share_group() {
        permit.for_need(Need::ConsumerGroup(Action::AlterConfigs, group)).await?;
    }
    Ok(())
}

/// Returns the name of a queue, if the name of `cursor` consists of `kind` and such a name.
fn queue_after(kind: &str, cursor: &str) -> Option<QueueName> {
    cursor.strip_prefix(kind)?.parse().ok()
}

/// Parses the name of a queue, and checks that the cluster's level has queues. The queue of a share group needs `action`
/// on that group.
async fn checked_name(permit: &Permit, name: &str, action: Action) -> Result<QueueName, v1::Error> {
    let name: QueueName = parse("queue", name)?;
    require_level(permit, "queues", ClusterLevel::QUEUES).await?;
    if let Some(group) = name.share_group() {
        permit.for_need(Need::ConsumerGroup(action, group)).await?;
    }
    Ok(name)
}

/// Refuses an `alteration` that the settings of a share group would undo at its next fetch. Two alterations have a lasting
/// effect even then: that a released hold begins again, and that the unstored dead letters are discarded.
fn check_would_last(name: &QueueName, alteration: &v1::QueueConfig) -> Result<(), v1::Error> {
    let Some(group) = name.share_group() else { return Ok(()) };
    let lasting = v1::QueueConfig {
        hold: alteration.hold.filter(|holds| *holds),
        dead_letter_log: alteration.dead_letter_log.clone().filter(String::is_empty),
        ..v1::QueueConfig::default()
    };
    if *alteration == lasting {
        return Ok(());
    }
    let remedy = format!("kafka-configs.sh --alter --entity-type groups --entity-name {group}");
    Err(v1::Error::invalid_argument("queue", format!("{name} has the settings of its share group: run `{remedy}`")))
}

/// Checks that the caller may change the queue `name`. Returns `None` if there is no such queue.
async fn authorize_as_owner(permit: &Permit, log: &Log, name: &QueueName) -> Result<Option<()>, v1::Error> {
    let Some(owner) = owner_of(log, name).await? else { return Ok(None) };
    let is_owner = permit.caller().user().is_some_and(|user| user.as_str() == owner);
    if !is_owner && name.share_group().is_none() {
        permit.for_log(&[Action::Alter], permit.log_name().clone()).await?;
    }
    Ok(Some(()))
}

/// Returns the user that has created the queue `name`, as a majority confirms; `None` if there is no such queue.
async fn owner_of(log: &Log, name: &QueueName) -> Result<Option<String>, v1::Error> {
    let cursor = name.cursor();
    let read = log.replica()?.cursors(|cursors| {
        cursors.queue(cursor.as_str())?;
        Some(cursors.get(cursor.as_str())?.owner.clone())
    });
    let (owner, _) = read.await.map_err(|error| log.unanswered(error))?;
    Ok(owner)
}

async fn authorize_trim(permit: &Permit, config: &v1::QueueConfig) -> Result<(), v1::Error> {
    if config.trim() {
        permit.for_log(&[Action::Delete], permit.log_name().clone()).await?;
    }
    Ok(())
}

/// If `config` names a dead-letter log, checks that the caller may append to it, and creates it unless it exists.
async fn prepare_dead_letter_log(permit: &Permit, log: &Log, config: &v1::QueueConfig) -> Result<(), v1::Error> {
    let Some(target) = config.dead_letters_go_to()? else { return Ok(()) };
    if target == *permit.log_name() || target.is_audit() {
        return Err(v1::Error::invalid_argument(
            "dead_letter_log",
            format!("{target} cannot get the dead letters: name another log"),
        ));
    }
    permit.for_log(&[Action::Append], target.clone()).await?;
    if let Some(existing) = config_of(permit, &target).await? {
        return check_keeps_dead_letters(&target, &existing);
    }
    let largest = u32::try_from(permit.shared().settings.largest_max_batch_bytes).unwrap_or(u32::MAX);
    let max_batch_bytes = log.replica()?.settings().max_batch_bytes;
    let max_batch_bytes = max_batch_bytes.map(|bytes| bytes.saturating_add(DEAD_LETTER_HEADROOM_BYTES).min(largest));
    let config = LogConfig { max_batch_bytes, ..LogConfig::default() };
    let request = v1::CreateLogRequest { name: target.to_string(), config: Some(config) };
    let services = Services(Arc::clone(permit.shared()));
    match Box::pin(services.create_log(permit.sender(), request)).await {
        Ok(_) | Err(v1::Error { kind: Some(Kind::LogExists(_)), .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the settings of `log`; `None` if the cluster has no such log.
async fn config_of(permit: &Permit, log: &LogName) -> Result<Option<LogConfig>, v1::Error> {
    if permit.node().log_id(log).is_none() {
        Box::pin(permit.node().refresh_catalog()).await.map_err(error_mapping::of_catalog)?;
    }
    Ok(permit.node().config_of(log))
}

/// Fails if the log `name` with this `config` would delete dead letters, or refuse all of them.
fn check_keeps_dead_letters(name: &LogName, config: &LogConfig) -> Result<(), v1::Error> {
    let reason = if config.is_compacted() {
        "compacts its keys, which would delete dead letters"
    } else if config.writers == Writers::Exclusive {
        "has an exclusive writer, and so takes no dead letters"
    } else {
        return Ok(());
    };
    Err(v1::Error::invalid_argument("dead_letter_log", format!("{name} {reason}: name another log")))
}

async fn change(log: &Log, name: &QueueName, action: QueueAction) -> Result<v1::QueueChanged, v1::Error> {
    let changed = log.replica()?.change_queue(name, action, &log.user_name()).await;
    let changed = changed.map_err(|error| log.refused_by_queue(name, error))?;
    Ok(v1::QueueChanged { changed, log_id: log.id().get() })
}

fn unknown(name: &QueueName) -> v1::Error {
    QueueRefusal::Unknown.for_client(name.as_str())
}
