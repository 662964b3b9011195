//! Starts the replica of a copy, with the database that its directory has.
//!
//! | the directory has | then |
//! |---|---|
//! | nothing | it begins with an empty database |
//! | an intact database of this log | it continues there |
//! | one whose next record was trimmed | its history cannot be checked: it gets another name, and a checkpoint its place |
//! | a damaged one of this log | it is replaced, once the log has shown that it can rebuild it |
//! | one of another log or history, or one that is ahead of the log | the start is refused |
//! | one without a label | it gets another name; if the log is empty, the start is refused |
//!
//! Invariant: No database is erased that may have transactions which the log lacks.

use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::{
    Client, ComparisonPolicy, Consistency, Environment, LogConfig, LogError, Offset, ProducerConfig, ReadError,
    Replica, ReplicaError, ResyncError, ResyncPosition, Writers,
};

use crate::blocking;
use crate::config::Config;
use crate::directory::{Directory, Found};
use crate::error::Error;
use crate::file::DatabaseFile;
use crate::limits::GRACE;
use crate::machine::Machine;

/// Opens the database file, and starts a replica at its position.
pub(crate) async fn start(
    config: &Config,
    name: &str,
    client: &Client,
    environment: &Environment,
) -> Result<(Replica<Machine>, Arc<DatabaseFile>), Error> {
    let (file, position) = open_file(config, client, environment).await?;
    let file = Arc::new(file);
    let mut builder = client
        .replica(&config.log, Machine::new(Arc::clone(&file), position)?)
        .name(name)
        .checkpoints(config.checkpoints)
        // Each page is checked against the log's checksums already. So a checkpoint need not wait until an unresponsive
        // copy has compared its state with this one.
        .comparisons(ComparisonPolicy::default().absence_timeout(Duration::ZERO))
        .stall_timeout(config.time_limit.saturating_add(GRACE))
        .producer(ProducerConfig::default().compression(config.compression));
    if config.creates_log {
        builder = builder.create_log(LogConfig::default().writers(Writers::Exclusive).trim_to_checkpoint(true));
    }
    if file.damage().borrow().is_some() {
        tracing::warn!(path = %file.path().display(), "the database does not match its label, as after a crash, and is rebuilt");
        builder = builder.damaged();
    }

    match builder.start().await {
        Ok(replica) => Ok((replica, file)),
        Err(error) => Err(explain(error, config, &file, position)),
    }
}

/// Converts the `error` of a replica that was to start with `file`, which is at `position` unless it is empty.
fn explain(error: ReplicaError, config: &Config, file: &DatabaseFile, position: Option<ResyncPosition>) -> Error {
    let log = config.log.clone();
    let reason = match error {
        ReplicaError::Resync(ResyncError::Read(ReadError::UnknownLog { .. })) => {
            let Some(position) = position else { return Error::NoLog(log) };
            format!("it is at offset {} of cluster {}, and the log is missing", position.next, position.cluster)
        }
        ReplicaError::Resync(ResyncError::Diverged(divergence)) => divergence.to_string(),
        other => return other.into(),
    };
    Error::OtherDatabase { path: file.path().to_owned(), log, reason }
}

/// Returns the file, and its position unless it is empty.
async fn open_file(
    config: &Config,
    client: &Client,
    environment: &Environment,
) -> Result<(DatabaseFile, Option<ResyncPosition>), Error> {
    let path = config.directory.clone();
    let lock_and_inspect = move || {
        let directory = Directory::lock(&path)?;
        let found = directory.find()?;
        Ok((directory, found))
    };
    let (directory, found) = blocking::run(environment, lock_and_inspect).await?;

    let log = config.log.clone();
    let other_database = |reason: String| Error::OtherDatabase {
        path: directory.database().to_owned(),
        log: config.log.clone(),
        reason,
    };
    match &found {
        Found::Labelled(label, _) if label.log != log => {
            return Err(other_database(format!("it belongs to the log {}", label.log)));
        }
        Found::Unlabelled if !has_records(client, config).await? => {
            return Err(other_database("it has no label, and the log is missing or empty".to_owned()));
        }
        _ => {}
    }

    let random_suffix = environment.random.next();
    let open = move || match found {
        Found::Nothing => Ok((DatabaseFile::create(directory, log)?, None)),
        Found::Labelled(label, hashes) => {
            let position = label.position;
            if hashes.is_none() {
                // After a crash the file may be newer than its label. The log is checked only up to the label's offset,
                // so the file may have transactions that the log lacks. Keep it.
                directory.keep_damaged().map_err(|error| Error::of_file(directory.database(), error))?;
            }
            Ok((DatabaseFile::open(directory, label, hashes)?, Some(position)))
        }
        Found::Unlabelled => {
            let path = directory.set_aside(random_suffix)?;
            tracing::warn!(path = %path.display(), "a database without a label was renamed: delete it unless you need it");
            Ok((DatabaseFile::create(directory, log)?, None))
        }
    };
    blocking::run(environment, open).await
}

async fn has_records(client: &Client, config: &Config) -> Result<bool, Error> {
    match client.offsets(&config.log, Consistency::Linearizable).await {
        Ok(range) => Ok(range.end() > Offset::ZERO),
        Err(LogError::UnknownLog { .. }) => Ok(false),
        Err(error) => Err(ReplicaError::from(error).into()),
    }
}

/// Rebuilds each file that is found damaged from now on.
pub(crate) fn repair(file: &DatabaseFile, replica: Replica<Machine>) -> impl Future<Output = ()> + use<> {
    let mut damage = file.damage();
    async move {
        while damage.changed().await.is_ok() {
            if damage.borrow_and_update().is_some() {
                replica.rebuild();
            }
        }
    }
}
