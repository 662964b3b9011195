//! The synchronous standby: streams a server's WAL into the log, and reports it once a majority has it.
//!
//! One attempt streams one timeline:
//!
//! 1. Read the log's writer epoch and end, and then identify the server. Refuse a server that does not
//!    continue the log.
//! 2. Start replication a little before the end, and compare that WAL with the log's. The server admits
//!    one connection per slot, so a second receiver waits here, and a restarted one does not.
//! 3. Acquire the next writer epoch. If the log's end has moved since step 1, start again.
//! 4. Append, and report each acknowledgement.
//!
//! Every retryable failure leads back to step 1. No other recovery is needed: once a new epoch is acquired, the log
//! rejects all appends of older ones.

mod config;
mod error;
mod plan;
mod resume;
mod stream;

use std::convert::Infallible;
use std::time::Duration;

use quipu_sdk::{Client, Environment, WriterDescription, WriterEpoch};
use tokio::sync::watch;

pub use config::{Phase, Progress, ReceiveConfig};
pub use error::{ReceiveError, Refusal};

use crate::client::{Connection, ConnectionError, Conninfo, Identity, Mode, Slot, major_version};
use crate::log::{Description, LogEnd, Overlap, WalLog, WalWriter};
use crate::report::with_sources;
use crate::wal::{Lsn, Position, TimelineId};
use plan::Plan;
use stream::{Source, Stream};

/// First pause between two attempts. It doubles after each attempt that has not reached the streaming phase.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Separator in the name under which a receiver holds the writer epoch: `NAME slot=SLOT`.
const SLOT_MARK: &str = " slot=";
const MAX_NAME_BYTES: usize = 128;
/// Bytes of the overlap that are compared at a time.
const COMPARED_BYTES: usize = 256 << 10;

/// Runs a receiver until an error that is not [retryable](ReceiveError::is_retryable). Outages of the
/// server and of Quipu are retried without a time limit. The future may be dropped at any time.
pub async fn receive(
    client: &Client,
    environment: &Environment,
    config: ReceiveConfig,
    progress: &watch::Sender<Progress>,
) -> Result<Infallible, ReceiveError> {
    let mut receiver = Receiver { client, environment, config, progress, log: None, served_timeline: None };
    let mut backoff = MIN_BACKOFF;
    let mut last_message = String::new();
    loop {
        let outcome = receiver.attempt().await;
        if progress.borrow().phase == Phase::Streaming {
            backoff = MIN_BACKOFF;
            receiver.config.force = false;
            last_message.clear();
        }
        let is_waiting = outcome.as_ref().is_err_and(ReceiveError::is_waiting);
        progress.send_modify(|progress| {
            progress.phase = if is_waiting { Phase::Waiting } else { Phase::Connecting };
            progress.failures += u64::from(outcome.is_err() && !is_waiting);
        });
        match outcome {
            Ok(()) => {}
            Err(error) if error.is_retryable() => {
                let message = with_sources(&error);
                if message != last_message {
                    tracing::warn!("not streaming, will retry: {message}");
                    last_message = message;
                }
            }
            Err(error) => return Err(error),
        }
        environment.clock.sleep(environment.random.jittered(backoff)).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

struct Receiver<'a> {
    client: &'a Client,
    environment: &'a Environment,
    config: ReceiveConfig,
    progress: &'a watch::Sender<Progress>,
    /// Opened once, so that a deleted log is not created again.
    log: Option<WalLog>,
    /// The server's timeline when this receiver last acquired the log.
    served_timeline: Option<TimelineId>,
}

impl Receiver<'_> {
    /// Makes one attempt, with the steps of the module's documentation.
    ///
    /// Returns `Ok` if it has ended without a failure, and the next attempt has to plan again: the timeline has ended,
    /// the log's end has moved, or another receiver was just displaced.
    async fn attempt(&mut self) -> Result<(), ReceiveError> {
        let log = self.open_log().await?;
        // Read the log before the server. In the other order, an active receiver could move the log past the server's
        // LSN that was read, and the server would seem to be behind.
        let last_writer = self.client.describe_writer(log.reference()).await?;
        let end = log.end_of(last_writer.range).await?;
        if let (Some(end), Some(served_timeline)) = (end, self.served_timeline)
            && served_timeline < end.min_timeline
        {
            return Err(ReceiveError::Fenced { holder: last_writer.holder });
        }
        let standby = Conninfo { application_name: self.config.slot.to_string(), ..self.config.source.clone() };
        let mut connection = Connection::connect(&standby, Mode::Replication, self.environment).await?;
        if self.is_in_recovery(&mut connection).await? {
            return Err(ReceiveError::InRecovery);
        }
        let (identity, server) = self.with_timeout(identify(&mut connection)).await?;
        let plan = match &end {
            Some(end) => Some(Plan::after(&log, end, identity, &server, self.config.force).await?),
            None => None,
        };
        self.check_is_fenced(end.as_ref(), identity)?;
        self.check_slot_of_writer(&last_writer, end.as_ref(), identity)?;
        let slot = self.with_timeout(connection.ensure_slot(&self.config.slot)).await?;
        // An empty log must not start with a slot that may belong to another log's receiver. Whenever that receiver
        // restarted, this one would get the slot and acknowledge commits in its place. A slot that this receiver has
        // created is its own, in later attempts too.
        self.config.adopt_slot |= slot.is_new;
        let may_use_slot = self.config.adopt_slot || self.has_own_slot(&last_writer) == Some(true);
        if end.is_none() && !may_use_slot {
            return Err(ReceiveError::SlotExists(self.config.slot.clone()));
        }
        let plan = plan.unwrap_or_else(|| Plan::first(&server, slot.restart.unwrap_or(identity.flushed.lsn)));

        let source = match self.start(connection, &plan, &server, slot).await {
            Err(ReceiveError::SlotInUse(_)) if self.config.take_over => {
                // The active receiver notices the new epoch, ends, and thereby releases the slot.
                self.acquire(&log, &last_writer).await?;
                return Ok(());
            }
            source => source?,
        };
        let Some(source) = source else { return Ok(()) };
        let Some(epoch) = self.acquire(&log, &last_writer).await? else { return Ok(()) };
        self.served_timeline = Some(identity.flushed.timeline);
        self.progress.send_modify(|progress| progress.epoch = Some(epoch));
        tracing::info!(
            "streaming from {} as standby {} into log {} under epoch {epoch}, from {}",
            self.config.source,
            self.config.slot,
            log.name(),
            plan.start
        );

        let writer = WalWriter::new(&log, epoch, server, plan.start)?;
        tokio::select! {
            biased;
            ended = Stream::new(source, writer, &self.config, self.environment, self.progress).run() => ended,
            holder = self.wait_for_successor(&log, epoch) => Err(ReceiveError::Fenced { holder }),
        }
    }

    async fn open_log(&mut self) -> Result<WalLog, ReceiveError> {
        if let Some(log) = &self.log {
            return Ok(log.clone());
        }
        let log = WalLog::open_or_create(self.client, &self.config.log).await?;
        self.log = Some(log.clone());
        Ok(log)
    }

    /// Fails if the server was promoted to a later timeline than the log's last writer had, and the old timeline was
    /// not fenced. `force` overrides that.
    fn check_is_fenced(&self, end: Option<&LogEnd>, server: Identity) -> Result<(), Refusal> {
        let Some(end) = end else { return Ok(()) };
        let is_promoted = end.min_timeline < server.flushed.timeline;
        if is_promoted && !end.is_fenced && !self.config.force {
            return Err(Refusal::NotFenced { server: server.flushed.timeline, log: end.min_timeline });
        }
        Ok(())
    }

    /// Returns true if the server is a standby. PostgreSQL 13 reports that on an SQL connection only.
    async fn is_in_recovery(&self, connection: &mut Connection) -> Result<bool, ConnectionError> {
        if major_version(connection.server_version()) >= 14 {
            return Ok(connection.in_hot_standby() == Some(true));
        }
        let query = async {
            let mut connection = Connection::connect(&self.config.source, Mode::SenderSql, self.environment).await?;
            let is_in_recovery = connection.query_row("SELECT pg_catalog.pg_is_in_recovery()").await?.flag(0)?;
            connection.close().await?;
            Ok::<_, ConnectionError>(is_in_recovery)
        };
        match self.with_timeout(query).await {
            Err(error) if !error.is_retryable() => {
                tracing::warn!("cannot check with SQL that the server is no standby: {}", with_sources(&error));
                Ok(false)
            }
            answer => answer,
        }
    }

    /// Acquires the epoch that follows the one of `last_writer`.
    ///
    /// Returns `None` if the log has grown since `last_writer` was read, by an append of that writer or by a fence. The
    /// plan is then based on an outdated end. Only the end at the moment of the acquisition is final.
    async fn acquire(
        &mut self,
        log: &WalLog,
        last_writer: &WriterDescription,
    ) -> Result<Option<WriterEpoch>, ReceiveError> {
        let acquired = self.client.acquire_writer(log.reference(), &self.holder()).if_epoch(last_writer.epoch).await?;
        self.config.take_over = false;
        Ok((acquired.end == last_writer.range.end()).then_some(acquired.epoch))
    }

    /// Starts replication, and checks that the server sends the same [`Overlap`] as the log has. Returns `None` if the
    /// server's timeline ends before there is anything to append.
    async fn start(
        &self,
        mut connection: Connection,
        plan: &Plan,
        server: &Description,
        slot: Slot,
    ) -> Result<Option<Source>, ReceiveError> {
        if !self.request_stream(&mut connection, plan.request()).await? {
            return Ok(None);
        }
        let mut source = Source::new(connection, plan.request().lsn);
        match self.compare_overlap(&mut source, &plan.overlap, plan.start).await {
            // The overlap lies in the segment before the one that the slot keeps, so the server may rightly have
            // removed it.
            Err(ReceiveError::WalRemoved(_)) if plan.request().lsn < server.segment_size.start_of(plan.start.lsn) => {
                self.start_by_slot(source.into_session(), plan.start, slot).await
            }
            Ok(true) => Ok(Some(source)),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts replication without an overlap, if the slot shows that this server has written the log's end.
    async fn start_by_slot(
        &self,
        mut connection: Connection,
        start: Position,
        mut slot: Slot,
    ) -> Result<Option<Source>, ReceiveError> {
        if !slot.is_new && major_version(connection.server_version()) < 15 {
            match self.with_timeout(self.query_restart()).await {
                Ok(restart) => slot.restart = restart,
                Err(error) if error.is_retryable() => return Err(error.into()),
                Err(error) => tracing::warn!("cannot read the slot with SQL: {}", with_sources(&error)),
            }
        }
        if !self.request_stream(&mut connection, start).await? {
            return Ok(None);
        }
        let mut source = Source::new(connection, start.lsn);
        if slot.has_kept(start.lsn) {
            return Ok(Some(source));
        }
        // The server may have removed the WAL after the log's end too, which is the more useful error.
        self.with_timeout(source.take(1)).await?;
        Err(Refusal::Unverified { log: start, slot: self.config.slot.clone() }.into())
    }

    /// Returns the slot's `restart_lsn`, which needs an SQL connection before PostgreSQL 15.
    async fn query_restart(&self) -> Result<Option<Lsn>, ConnectionError> {
        let mut connection = Connection::connect(&self.config.source, Mode::SenderSql, self.environment).await?;
        let slot = &self.config.slot;
        let query = format!("SELECT restart_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = '{slot}'");
        let restart = connection.query_row(&query).await?.optional(0)?;
        connection.close().await?;
        Ok(restart)
    }

    /// Asks the server to stream from `from` on. Returns false if its timeline ends exactly there.
    async fn request_stream(&self, connection: &mut Connection, from: Position) -> Result<bool, ReceiveError> {
        let slot = &self.config.slot;
        let started = self.with_timeout(connection.start_replication(Some(slot), from)).await;
        started.map_err(|error| ReceiveError::of_start(error, slot))
    }

    /// Removes the overlap from `source`, and fails if it differs. Returns false if the timeline ends in it.
    async fn compare_overlap(
        &self,
        source: &mut Source,
        overlap: &Overlap,
        end: Position,
    ) -> Result<bool, ReceiveError> {
        for at in (0..overlap.len()).step_by(COMPARED_BYTES) {
            let count = COMPARED_BYTES.min(overlap.len() - at);
            let sent = self.with_timeout(source.take(count)).await?;
            if !overlap.has(at, &sent) {
                return Err(Refusal::Diverged { log: end }.into());
            }
            if sent.len() < count {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails if the last receiver of this timeline has used another slot, unless `take_over` is set. Getting our own
    /// slot does not prove that such a receiver has ended.
    fn check_slot_of_writer(
        &self,
        last_writer: &WriterDescription,
        end: Option<&LogEnd>,
        server: Identity,
    ) -> Result<(), ReceiveError> {
        let is_same_timeline = end.is_some_and(|end| !end.is_fenced && end.min_timeline == server.flushed.timeline);
        if is_same_timeline && self.has_own_slot(last_writer) == Some(false) && !self.config.take_over {
            return Err(ReceiveError::OtherSlot(last_writer.holder.clone()));
        }
        Ok(())
    }

    /// Returns true if the log's writer is a receiver with this one's slot; `None` if it is no receiver.
    fn has_own_slot(&self, writer: &WriterDescription) -> Option<bool> {
        writer.holder.rsplit_once(SLOT_MARK).map(|(_, slot)| slot == self.config.slot.to_string())
    }

    /// Waits until another writer has acquired the log, and returns its name. A rejected append shows that sooner, but
    /// there are no appends while the server is idle.
    async fn wait_for_successor(&self, log: &WalLog, epoch: WriterEpoch) -> String {
        loop {
            self.environment.clock.sleep(self.config.status_interval).await;
            match self.client.describe_writer(log.reference()).await {
                Ok(writer) if writer.epoch != epoch => return writer.holder,
                Ok(_) => {}
                Err(error) => tracing::warn!("commits may be waiting for Quipu: {}", with_sources(&error)),
            }
        }
    }

    /// Returns the name under which this receiver holds the writer epoch. It includes the slot, for `has_own_slot`.
    fn holder(&self) -> String {
        let characters = self.config.name.char_indices().take_while(|(index, _)| *index < MAX_NAME_BYTES);
        let name: String = characters.map(|(_, character)| character).collect();
        format!("{name}{SLOT_MARK}{}", self.config.slot)
    }

    async fn with_timeout<T, E: From<ConnectionError>>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let limit = self.config.server_timeout;
        self.environment.clock.timeout(limit, step).await.map_err(|_| ConnectionError::Timeout(limit))?
    }
}

/// Fails if a receiver would refuse the server because of its history. `end` was read before `identity`.
pub(crate) async fn check_continuation(
    log: &WalLog,
    end: &LogEnd,
    identity: Identity,
    server: &Description,
    force: bool,
) -> Result<(), ReceiveError> {
    Plan::after(log, end, identity, server, force).await.map(drop)
}

/// Asks a server for its identity, its segment size and its history.
pub(crate) async fn identify(connection: &mut Connection) -> Result<(Identity, Description), ConnectionError> {
    let identity = connection.identify_system().await?;
    let description = Description {
        system: identity.system,
        segment_size: connection.segment_size().await?,
        server_version: connection.server_version().to_owned(),
        history: connection.history(identity.flushed.timeline).await?,
    };
    Ok((identity, description))
}
