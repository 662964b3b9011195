//! Brings a replica's state to the end of its log, from a checkpoint if necessary.
//!
//! If the state machine cannot restore a checkpoint, the replica tries an older one, and at last the log's first record.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use quipu_protocol::Offset;

use super::StateMachine;
use super::applier::{Outage, Volume};
use super::follower::{Follower, Records};
use crate::checkpoints::Listed;
use crate::reader::CallerState;
use crate::{
    CheckpointError, Consistency, ReadFrom, ReaderConfig, ReplicaError, ResyncError, ResyncEvent, ResyncPosition,
    ResyncSession,
};

/// Number of times that damaged checkpoints are tried again, if the log has no other one. An upload
/// may restore their chunks.
const MAX_RETRIES_OF_DAMAGED: u32 = 5;

impl<M: StateMachine> Follower<M> {
    /// Counts the records since the last checkpoint, which are those that a new replica would need.
    ///
    /// A state on disk includes records that earlier processes have applied. If they did not count, a program that
    /// restarts often would never write a checkpoint.
    pub(super) async fn count_records_since_checkpoint(&mut self) {
        let shared = &self.shared;
        let Ok(session) = shared.client.resync(shared.log(), None, shared.resync.clone()).await else { return };
        let plan = session.plan();
        self.applier.since_checkpoint = Volume { records: plan.records.count(), bytes: plan.record_bytes };
        shared.checkpointed.store(plan.records.start().get(), Ordering::Relaxed);
    }

    /// Begins a resync session at the state's position, or from nothing if a rebuild was requested.
    pub(super) async fn next_session(&mut self) -> Result<ResyncSession, ReplicaError> {
        // The position is checked even before a rebuild, since a state of another history must not be replaced.
        let mut session = self.resync(self.applier.position).await?;
        self.applier.cluster = session.plan().cluster;
        if self.shared.must_rebuild.swap(false, Ordering::SeqCst) {
            self.begin_again(&mut session).await?;
        }
        Ok(session)
    }

    /// Begins a resync session at `position`. Retries without a time limit.
    async fn resync(&self, position: Option<ResyncPosition>) -> Result<ResyncSession, ResyncError> {
        loop {
            match self.shared.client.resync(self.shared.log(), position, self.shared.resync.clone()).await {
                Err(error) if error.is_retryable() => {}
                begun => return begun,
            }
            self.shared.client.cluster().back_off().await;
        }
    }

    /// Lets `session` build the state from nothing. Empties the state, unless the session begins with a checkpoint.
    async fn begin_again(&mut self, session: &mut ResyncSession) -> Result<(), ReplicaError> {
        while let Err(error) = session.restart_at(None).await {
            if !error.is_retryable() {
                return Err(error.into());
            }
            self.shared.client.cluster().back_off().await;
        }
        if session.plan().checkpoint.is_none() {
            self.applier.reset().await?;
        }
        Ok(())
    }

    /// Continues with an older checkpoint, or with the first record, after the planned checkpoint has failed with `error`.
    async fn fall_back(&mut self, session: &mut ResyncSession, error: ReplicaError) -> Result<(), ReplicaError> {
        self.warn_of_fallback(&error);
        session.avoid_checkpoint();
        self.begin_again(session).await.map_err(|_| error)
    }

    /// Brings an empty state as far as a single node's checkpoints and records allow, without a majority. This is safe
    /// because a node serves only committed data.
    pub(super) async fn catch_up_locally(&mut self, listed: &Listed) -> Result<(), ReplicaError> {
        let shared = Arc::clone(&self.shared);
        self.restore_locally(listed).await?;
        let next = self.applier.next();
        let config =
            ReaderConfig { from: ReadFrom::Offset(next), consistency: Consistency::Local, ..ReaderConfig::default() };
        let mut reader = shared.client.reader(shared.log(), config)?.for_state(CallerState::at(next));
        let mut is_at_end = false;
        while !is_at_end {
            let mut records = Records::default();
            while !is_at_end && !records.is_full() {
                match reader.next().await.map_err(ResyncError::from)? {
                    Some(record) => records.push(record),
                    None => is_at_end = true,
                }
            }
            self.applier.allow_gaps(reader.gaps_end());
            self.applier.apply(records.records).await?;
        }
        shared.report_waiting();
        Ok(())
    }

    /// Restores the newest of the `listed` checkpoints that the state machine can read. If it reads none, the state begins
    /// empty, provided that the log still has its first record.
    async fn restore_locally(&mut self, listed: &Listed) -> Result<(), ReplicaError> {
        let checkpoints = self.shared.client.checkpoints(self.shared.log());
        let usable = listed.checkpoints.iter().rev().filter(|checkpoint| checkpoint.offset >= listed.range.start());
        let mut first_failure = None;
        for checkpoint in usable {
            match self.applier.restore(&mut checkpoints.download(*checkpoint), Outage::Fails, || {}).await {
                Err(error @ ReplicaError::Restore { .. }) => {
                    self.warn_of_fallback(&error);
                    first_failure.get_or_insert(error);
                }
                outcome => return outcome,
            }
        }
        match first_failure {
            None => Ok(()),
            Some(_) if listed.range.start() == Offset::ZERO => self.applier.reset().await,
            Some(error) => Err(error),
        }
    }

    fn warn_of_fallback(&self, error: &ReplicaError) {
        let error = error as &(dyn std::error::Error + Sync + Send);
        tracing::warn!(log = %self.shared.log, error, "a replica tries an older checkpoint, or the records");
    }

    /// Applies the events of `session` until the state has caught up. Records that have arrived together are applied
    /// together, before the event that follows them.
    pub(super) async fn catch_up(&mut self, mut session: ResyncSession) -> Result<(), ReplicaError> {
        let mut retries = 0;
        loop {
            self.shared.report_resync(&mut session);
            let mut records = Records::default();
            let mut event = Some(session.next().await);
            while let Some(Ok(Some(ResyncEvent::Record(record)))) = event {
                records.push(record);
                event = if records.is_full() { None } else { session.next().now_or_never() };
            }
            self.applier.allow_gaps(session.gaps_end());
            self.applier.apply(records.records).await?;
            match event {
                None | Some(Ok(Some(ResyncEvent::Record(_)))) => continue,
                Some(Ok(None | Some(ResyncEvent::CaughtUp))) => {
                    return self.applier.skip_to(session.position().map(|position| position.next)).await;
                }
                Some(Ok(Some(ResyncEvent::Checkpoint(mut download)))) => {
                    let report = || self.shared.report_resync(&mut session);
                    match self.applier.restore(&mut download, Outage::IsAwaited, report).await {
                        Ok(()) => continue,
                        Err(ReplicaError::Checkpoint(CheckpointError::Gone { .. })) => retries = 0,
                        // The session continues with another checkpoint.
                        Err(ReplicaError::Checkpoint(CheckpointError::ChunkMissing { .. })) => {}
                        Err(error @ ReplicaError::Restore { .. }) => {
                            self.fall_back(&mut session, error).await?;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
                Some(Err(ResyncError::CheckpointDamaged { .. })) if retries < MAX_RETRIES_OF_DAMAGED => retries += 1,
                Some(Err(error)) if error.is_retryable() => {}
                Some(Err(error)) => return Err(error.into()),
            }
            self.shared.client.cluster().back_off().await;
        }
    }
}
