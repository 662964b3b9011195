//! A node of somebody else's system: it resyncs, is interrupted anywhere, and sometimes loses its state.

use std::io::Cursor;
use std::time::Duration;

use quipu_sdk::{
    CheckpointDownload, CheckpointError, LogName, Offset, ResyncConfig, ResyncError, ResyncEvent, ResyncPosition,
    ResyncSession,
};

use super::Context;
use super::checkpoints::state_at;
use crate::environment::clock::now;
use crate::violation::Violation;

/// Longest duration of a session, in ms.
const LONGEST_SESSION_MS: u64 = 2_500;

struct Replica<'a> {
    context: &'a Context,
    log: LogName,
    /// Offset of the next record that it needs.
    next: Offset,
    /// The position that its session last reported.
    position: Option<ResyncPosition>,
    /// Its last checkpoint, and the part that it has of the next one.
    checkpoint: Vec<u8>,
    partial: Vec<u8>,
    is_live: bool,
}

/// Runs one session after the other.
pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let log = context.log(log);
    let checkpoint = Vec::new();
    let partial = Vec::new();
    let mut replica =
        Replica { context: &context, log, next: Offset::ZERO, position: None, checkpoint, partial, is_live: false };
    while context.is_working() {
        context.pause(pause_ms).await;
        if context.below(3) == 0 {
            replica.next = Offset::ZERO;
            replica.position = None;
        }
        let had_checkpoint = context.newest_checkpoint(&replica.log).is_some();
        let longest = if context.below(2) == 0 { LONGEST_SESSION_MS } else { LONGEST_SESSION_MS / 10 };
        replica.is_live = false;
        match context.environment.clock.timeout(Duration::from_millis(context.below(longest)), replica.resync()).await {
            Err(_) if !replica.is_live => context.shared.recorder.mark(now(), "resync-interrupted"),
            Ok(Err(ResyncError::CannotCatchUp { .. })) if !had_checkpoint => {
                context.shared.recorder.mark(now(), "resync-cannot-catch-up");
            }
            Ok(Err(ResyncError::CheckpointDamaged { .. })) if context.shared.loses_copies => {}
            Err(_) | Ok(Ok(()) | Err(ResyncError::Read(_))) => {}
            Ok(Err(error)) => replica.violated(&error.to_string()),
        }
    }
}

impl Replica<'_> {
    async fn resync(&mut self) -> Result<(), ResyncError> {
        let Context { client, number, shared, .. } = self.context;
        let Ok(before) = client.barrier(&self.log).await else { return Ok(()) };
        let config = ResyncConfig::new(format!("client-{number}").parse().expect("a valid name"));
        let mut session: ResyncSession = client.resync(&self.log, self.position, config).await?;
        while let Some(event) = session.next().await? {
            match event {
                ResyncEvent::Checkpoint(mut download) => match self.restore(&mut download).await {
                    Ok(()) => shared.recorder.mark(now(), "resync-from-a-checkpoint"),
                    Err(CheckpointError::Gone { .. }) => continue,
                    // The state is as it was, so that it needs no older checkpoint.
                    Err(CheckpointError::ChunkMissing { .. }) => session.restart_at(self.position).await?,
                    Err(_) => return Ok(()),
                },
                ResyncEvent::Record(record) if record.offset == self.next => {
                    self.next = self.next.next();
                    if self.is_live {
                        shared.recorder.mark(now(), "resync-followed-live");
                    }
                }
                ResyncEvent::Record(record) => self.violated(&format!("it gets the record {}", record.offset)),
                ResyncEvent::CaughtUp if self.next >= before.end => self.is_live = true,
                ResyncEvent::CaughtUp => {
                    self.violated(&format!("it has caught up, and the log had ended at {}", before.end));
                }
            }
            self.position = session.position();
            if self.position.map_or(Offset::ZERO, |position| position.next) != self.next {
                self.violated(&format!("its session is at {:?}", self.position));
            }
        }
        Ok(())
    }

    async fn restore(&mut self, download: &mut CheckpointDownload) -> Result<(), CheckpointError> {
        let intact = download.resume(&self.partial[..]).await?;
        self.partial.truncate(usize::try_from(intact).expect("it was in memory"));
        download.reuse(Cursor::new(self.checkpoint.clone())).await?;
        download.write_to(&mut self.partial).await?;
        let offset = download.checkpoint().offset;
        if self.partial != state_at(offset) {
            self.context.checkpoint_violated(
                &self.log,
                format!("{:?} has other bytes than were uploaded", download.checkpoint()),
            );
        }
        if offset < self.next {
            self.violated(&format!("it gets a checkpoint at {offset}"));
        }
        self.next = offset;
        self.checkpoint = std::mem::take(&mut self.partial);
        Ok(())
    }

    fn violated(&self, what: &str) {
        let details =
            format!("{}: client {} needs the record {}, but {what}", self.log, self.context.number, self.next);
        self.context.shared.recorder.violated(now(), Violation::new("resync-has-no-gap-and-no-repeat", details), None);
    }
}
