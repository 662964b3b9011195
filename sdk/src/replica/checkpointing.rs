//! Writes checkpoints of a replica's state. The log lets one replica write at a time.

use std::io::{self, BufWriter, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::{Checkpoint, Offset};
use tokio::sync::oneshot;

use super::blocking::{self, PipeWriter};
use super::{Image, Shared, StateMachine};
use crate::{CheckpointError, CheckpointUpload, ReplicaError};

/// Shortest delay before a checkpoint that was not written is tried again.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Conditions under which a replica writes a checkpoint by itself. A due checkpoint is skipped if the log
/// has got another one since the last was due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Number of records after which a checkpoint is due. Default: 100,000, at least 1.
    pub records: u64,
    /// Size of their keys and values after which it is due too, in bytes. Default: 64 MiB, at least 1.
    pub bytes: u64,
    /// Shortest time between two checkpoints of this replica. Default: 30 s.
    pub pause: Duration,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self { records: 100_000, bytes: 64 << 20, pause: Duration::from_secs(30) }
    }
}

/// Writes the checkpoints that are due.
pub(super) async fn run<M: StateMachine>(shared: Arc<Shared<M>>, policy: CheckpointPolicy) {
    loop {
        shared.checkpoint_due.notified().await;
        let needed_from = Offset::new(shared.checkpointed.load(Ordering::Relaxed)).next();
        let Err(error) = shared.checkpoint(Some(needed_from)).await else {
            shared.environment().clock.sleep(policy.pause).await;
            continue;
        };
        if shared.stopped.initialized() {
            return;
        }
        if !matches!(error, ReplicaError::Checkpoint(CheckpointError::OtherUpload { .. })) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(log = %shared.log, error, "no checkpoint was written; it will be tried again");
        }
        shared.environment().clock.sleep(policy.pause.max(MIN_RETRY_DELAY)).await;
        shared.checkpoint_due.notify_one();
    }
}

impl<M: StateMachine> Shared<M> {
    /// Writes a checkpoint. Returns `None` if the log has one at or after `needed_from`, by default the
    /// state's offset.
    pub(super) async fn checkpoint(
        self: &Arc<Self>,
        needed_from: Option<Offset>,
    ) -> Result<Option<Checkpoint>, ReplicaError> {
        // In a task of its own: an upload that is left behind would block all replicas for minutes.
        let (shared, (report, outcome)) = (Arc::clone(self), oneshot::channel());
        let task = async move { drop(report.send(shared.upload(needed_from).await)) };
        self.environment().tasks.spawn("replica-upload", Box::pin(task)).detach();
        outcome.await.unwrap_or(Err(ReplicaError::Closed))
    }

    async fn upload(&self, needed_from: Option<Offset>) -> Result<Option<Checkpoint>, ReplicaError> {
        let _turn = self.unless_stopped(self.upload.acquire()).await?;
        let view = self.valid_view().await?;
        let offset = view.next;
        let image = blocking::start(self.environment(), move || view.machine.image()).await;
        let image = image.ok_or(ReplicaError::Panicked { offset })?;
        let checkpoints = self.client.checkpoints(self.log());
        let Some(upload) = checkpoints.upload_exclusively(offset, needed_from.unwrap_or(offset)).await? else {
            self.on_checkpoint_at(offset);
            return Ok(None);
        };
        let id = upload.id();
        let error = match self.unless_stopped(self.write(image, upload)).await {
            Ok(Ok(checkpoint)) => {
                self.on_checkpoint_at(offset);
                return Ok(Some(checkpoint));
            }
            Ok(Err(error)) => error.into(),
            Err(stopped) => stopped,
        };
        // If this fails too, the upload expires.
        let _ = checkpoints.abort_upload(id).await;
        Err(error)
    }

    /// Records that no checkpoint at or before `offset` is needed any more.
    pub(super) fn on_checkpoint_at(&self, offset: Offset) {
        self.checkpointed.fetch_max(offset.get(), Ordering::Relaxed);
    }

    async fn write(&self, image: Image, mut upload: CheckpointUpload) -> Result<Checkpoint, CheckpointError> {
        let (output, mut chunks) = blocking::pipe(self.environment());
        let written = blocking::start(self.environment(), move || {
            let mut output = BufWriter::with_capacity(PipeWriter::CHUNK_BYTES, PipeWriter(output));
            image.write_to(&mut output)?;
            output.flush()
        });
        while let Some(chunk) = chunks.recv().await {
            upload.write(&chunk).await?;
        }
        written.await.unwrap_or_else(|| Err(io::Error::other("the image has panicked")))?;
        Ok(upload.finish().await?.checkpoint)
    }
}
