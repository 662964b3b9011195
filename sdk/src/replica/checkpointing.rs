//! Writes checkpoints of a replica's state. The log lets one replica write at a time.
//!
//! ```text
//!   image ─┬─▶ upload ──┬─▶ another replica agrees ─▶ commit
//!          └─▶ trial ───┘
//! ```

use std::io::{self, BufWriter, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quipu_protocol::{Checkpoint, Offset};
use tokio::sync::oneshot;

use super::blocking::{self, PipeWriter};
use super::confirmation::try_restore;
use super::hashes::{self, Hash};
use super::{BoxError, Image, Shared, StateMachine};
use crate::options::setters;
use crate::{CheckpointError, CheckpointUpload, ReplicaError};

/// Shortest delay before a checkpoint that was not written is tried again.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Largest factor by which that delay grows after failed trials. A trial restores the new checkpoint into an empty
/// state machine. Each one costs a whole upload, and after one failure the next is likely to fail too.
const MAX_RETRY_STRETCH: u32 = 32;

/// Conditions under which a replica writes a checkpoint by itself. A due checkpoint is skipped if the log
/// has got another one since the last was due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointPolicy {
    /// Number of records after which a checkpoint is due. Default: 100,000, at least 1.
    pub records: u64,
    /// Size of their keys and values after which it is due too, in bytes. Default: 64 MiB, at least 1.
    pub bytes: u64,
    /// Shortest time between two checkpoints of this replica. Default: 30 s.
    pub pause: Duration,
}

setters!(CheckpointPolicy { records: u64, bytes: u64, pause: Duration });

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self { records: 100_000, bytes: 64 << 20, pause: Duration::from_secs(30) }
    }
}

/// The state at one offset, with all that its checkpoint needs.
struct Candidate<M> {
    offset: Offset,
    /// Value of [`Shared::generation`] when the image was taken.
    generation: u64,
    image: Image,
    /// `None` if the replica takes part in no comparison.
    fingerprint: Option<Image>,
    /// An empty state machine, into which the checkpoint is restored as a trial.
    empty: M,
}

/// Writes the checkpoints that are due.
pub(super) async fn run<M: StateMachine>(shared: Arc<Shared<M>>, policy: CheckpointPolicy) {
    let mut stretch = 1;
    loop {
        shared.checkpoint_due.notified().await;
        let needed_from = Offset::new(shared.checkpointed.load(Ordering::Relaxed)).next();
        let Err(error) = shared.checkpoint(Some(needed_from)).await else {
            stretch = 1;
            shared.environment().clock.sleep(policy.pause).await;
            continue;
        };
        if shared.stopped.initialized() {
            return;
        }
        if !matches!(error, ReplicaError::Checkpoint(CheckpointError::OtherUpload { .. }) | ReplicaError::Diverged(_)) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(log = %shared.log, error, "no checkpoint was written; it will be tried again");
        }
        shared.environment().clock.sleep(policy.pause.max(MIN_RETRY_DELAY).saturating_mul(stretch)).await;
        if matches!(error, ReplicaError::Unrestorable { .. }) {
            stretch = (2 * stretch).min(MAX_RETRY_STRETCH);
        }
        shared.checkpoint_due.notify_one();
    }
}

/// Returns false for the failures of a checkpoint that pass by themselves, or are reported in another way.
const fn needs_attention(error: &ReplicaError) -> bool {
    match error {
        ReplicaError::Unconfirmed { .. } => true,
        ReplicaError::Diverged(_) | ReplicaError::Closed => false,
        _ => !error.is_retryable(),
    }
}

impl<M: StateMachine> Shared<M> {
    /// Writes a checkpoint. Returns `None` without writing if the log already has a checkpoint at or after
    /// `needed_from`, which defaults to the state's offset.
    pub(super) async fn checkpoint(
        self: &Arc<Self>,
        needed_from: Option<Offset>,
    ) -> Result<Option<Checkpoint>, ReplicaError> {
        // The upload has its own task, since a cancelled caller would abandon it and block all replicas for minutes.
        let shared = Arc::clone(self);
        let (report, outcome) = oneshot::channel();
        let task = async move {
            let written = shared.upload(needed_from).await;
            match &written {
                Ok(_) => shared.set_unconfirmed(None),
                Err(error) if needs_attention(error) => shared.set_unconfirmed(Some(error)),
                Err(_) => {}
            }
            drop(report.send(written));
        };
        self.environment().tasks.spawn("replica-upload", Box::pin(task)).detach();
        outcome.await.unwrap_or(Err(ReplicaError::Closed))
    }

    /// Writes a checkpoint in three steps:
    ///
    /// 1. Takes an image of the state, and checks that no divergence is open.
    /// 2. Begins the log's only upload, unless the log has a checkpoint that is recent enough.
    /// 3. Uploads, confirms and commits the image. After a failure, it aborts the upload.
    async fn upload(&self, needed_from: Option<Offset>) -> Result<Option<Checkpoint>, ReplicaError> {
        let _turn = self.unless_stopped(self.upload.acquire()).await?;
        let candidate = self.candidate().await?;
        let offset = candidate.offset;
        self.unless_stopped(self.check_no_divergence()).await??;
        // After a divergence, a checkpoint at the same offset may have the wrong state.
        let may_be_wrong = self.has_seen_divergence.load(Ordering::Relaxed);
        let needed_from = if may_be_wrong { offset.next() } else { needed_from.unwrap_or(offset) };
        let checkpoints = self.client.checkpoints(self.log());
        let Some(upload) = checkpoints.upload_exclusively(offset, needed_from).await? else {
            self.on_checkpoint_at(offset);
            return Ok(None);
        };
        let id = upload.id();
        match self.unless_stopped(self.confirm_and_commit(candidate, upload)).await {
            Ok(Ok(checkpoint)) => {
                self.environment().states.count(|totals| totals.checkpoints += 1);
                self.has_seen_divergence.store(false, Ordering::Relaxed);
                self.on_checkpoint_at(offset);
                Ok(Some(checkpoint))
            }
            Ok(Err(error)) | Err(error) => {
                // If this fails too, the upload expires.
                let _ = checkpoints.abort_upload(id).await;
                Err(error)
            }
        }
    }

    /// Records that no checkpoint at or before `offset` is needed any more.
    pub(super) fn on_checkpoint_at(&self, offset: Offset) {
        self.checkpointed.fetch_max(offset.get(), Ordering::Relaxed);
    }

    /// Takes an image of the present state, with its fingerprint and an empty state machine for the trial.
    async fn candidate(&self) -> Result<Candidate<M>, ReplicaError> {
        let view = self.valid_view().await?;
        let offset = view.next;
        let generation = self.generation.load(Ordering::SeqCst);
        let is_compared = self.is_compared;
        let take = move || {
            let empty = view.machine.empty()?;
            let fingerprint = is_compared.then(|| view.machine.fingerprint());
            Ok(Candidate { offset, generation, image: view.machine.image(), fingerprint, empty })
        };
        let taken = blocking::start(self.environment(), take).await.ok_or(ReplicaError::Panicked { offset })?;
        taken.map_err(|source: BoxError| ReplicaError::Unrestorable { offset, source: source.into() })
    }

    /// Uploads the image, checks it by a trial and by the agreement of another replica, and then commits it.
    async fn confirm_and_commit(
        &self,
        Candidate { offset, generation, image, fingerprint, empty }: Candidate<M>,
        mut upload: CheckpointUpload,
    ) -> Result<Checkpoint, ReplicaError> {
        let unrestorable = |source: BoxError| {
            self.note_fault(format!("the state at offset {offset} cannot be restored from its image: {source}"));
            ReplicaError::Unrestorable { offset, source: source.into() }
        };
        let restored = self.write_and_restore(image, empty, &mut upload).await?.map_err(unrestorable)?;
        self.environment().states.count(|totals| totals.restores += 1);

        if let Some(fingerprint) = fingerprint {
            let hashed = blocking::start(self.environment(), || hashes::hash(fingerprint)).await;
            let hash = hashed.ok_or(ReplicaError::Panicked { offset })?.map_err(CheckpointError::from)?;
            if restored != Some(hash) {
                let reason = "the restored state has another fingerprint: restore misses a part of the state, or equal \
                              states write different fingerprints";
                return Err(unrestorable(reason.into()));
            }
            // The other replica has to agree with the hash of this very image, not with an earlier hash of the same
            // offset.
            self.add_hash(offset, generation, hash);
            self.report_hashes().await?;
            self.await_agreement(offset, generation).await?;
        }
        Ok(upload.finish().await?.checkpoint)
    }

    /// Writes `image` to `upload`, and restores the same bytes into `empty`. Returns the result of that trial.
    async fn write_and_restore(
        &self,
        image: Image,
        empty: M,
        upload: &mut CheckpointUpload,
    ) -> Result<Result<Option<Hash>, BoxError>, CheckpointError> {
        let environment = self.environment();
        let (output, mut chunks) = blocking::pipe(environment);
        let written = blocking::start(environment, move || {
            let mut output = BufWriter::with_capacity(PipeWriter::CHUNK_BYTES, PipeWriter(output));
            image.write_to(&mut output)?;
            output.flush()
        });
        let (to_trial, input) = blocking::pipe(environment);
        let is_compared = self.is_compared;
        let trial = async move { blocking::start(environment, move || try_restore(empty, input, is_compared)).await };

        let feed = async move {
            while let Some(chunk) = chunks.recv().await {
                if !chunk.is_empty() && to_trial.send(chunk.clone()).await.is_err() {
                    // The trial has failed.
                    return Ok(());
                }
                upload.write(&chunk).await?;
            }
            written.await.unwrap_or_else(|| Err(io::Error::other("the image has panicked")))?;
            // An empty chunk marks the end.
            let _ = to_trial.send(Bytes::new()).await;
            Ok::<_, CheckpointError>(())
        };
        let (fed, restored) =
            if environment.tasks.has_threads() { join(feed, trial).await } else { (feed.await, trial.await) };
        fed?;
        Ok(restored.unwrap_or_else(|| Err("restore has panicked".into())))
    }
}
