//! Backups of the log, prunes and a restore. All run at once, and are interrupted at random moments.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_backup::{BackupError, Backups, CreateOptions, RestoreOptions};
use quipu_objects::StoreError;
use quipu_sdk::ReaderConfig;

use super::Workload;
use crate::environment::clock::now;
use crate::scenario::names::ARCHIVED;

impl Workload<'_> {
    pub(super) async fn back_up(&self) {
        loop {
            self.context.pause(1_000).await;
            let options =
                CreateOptions { pattern: Some(ARCHIVED.parse().expect("a good pattern")), ..CreateOptions::default() };
            self.unless_killed(self.backups().create(&self.context.client, &options)).await;
        }
    }

    pub(super) async fn prune(&self) {
        let backups = self.backups();
        loop {
            self.context.pause(500).await;
            for id in backups.ids().await.unwrap_or_default() {
                let verified = backups.verify(Some(&id)).await.unwrap_or_default().pop();
                if let Some(BackupError::Store(StoreError::Missing(name))) = verified.and_then(|entry| entry.problem)
                    && self.context.shared.objects.bucket.0.lock().contains_key(&format!("backups/{id}"))
                {
                    self.violated("backups-keep-their-objects", format!("backup {id} lacks {name}"));
                }
                if self.context.below(2) == 0
                    && self.restored.lock().as_ref().is_none_or(|kept| !kept.is_empty() && *kept != id)
                {
                    let _ = backups.forget(&id).await;
                }
            }
            self.unless_killed(backups.prune(&[])).await;
        }
    }

    /// Makes a backup, and restores it under another name. Repeats both until they succeed.
    pub(super) async fn restore(&self) {
        let (client, backups) = (&self.context.client, self.backups());
        self.context.pause(7_000).await;
        let (acknowledged, options) = (
            self.end(),
            CreateOptions { pattern: Some(ARCHIVED.parse().expect("a good pattern")), ..CreateOptions::default() },
        );
        *self.restored.lock() = Some(String::new());
        let id = loop {
            if let Some(created) = self.unless_killed(backups.create(client, &options)).await {
                break created.backup.id;
            }
        };
        *self.restored.lock() = Some(id.clone());
        let options = RestoreOptions { id: Some(id), prefix: "copy-".to_owned(), ..RestoreOptions::default() };
        while self.unless_killed(backups.restore(client, &options)).await.is_none() {}
        let copy = format!("copy-{ARCHIVED}").parse().expect("a good name");
        let end = loop {
            match self.scan(&copy, ReaderConfig::default(), u64::MAX).await {
                Some(end) => break end,
                None => self.context.pause(100).await,
            }
        };
        if end.max(*self.trimmed.lock()) < acknowledged {
            self.violated(
                "restores-are-complete",
                format!("the copy ends at {end}, and {acknowledged} was acknowledged"),
            );
        }
        self.context.shared.recorder.mark(now(), "backup-restored");
    }

    fn backups(&self) -> Backups {
        let environment = &self.context.environment;
        Backups::new(self.context.shared.objects.store_of(environment.clone()), environment.clone())
            .with_part_bytes(2_000)
    }

    async fn unless_killed<T>(&self, work: impl Future<Output = Result<T, BackupError>>) -> Option<T> {
        self.context.shared.objects.is_faulty.store(self.context.is_working(), Ordering::Relaxed);
        let life_ms = if self.context.is_working() { self.context.below(3_000) } else { 3_600_000 };
        match self.context.environment.clock.timeout(Duration::from_millis(life_ms), Box::pin(work)).await.ok()? {
            Ok(result) => return Some(result),
            Err(BackupError::Store(StoreError::Missing(name))) => {
                self.violated("backups-keep-their-objects", format!("{name} is missing"));
            }
            Err(error @ (BackupError::Exists(_) | BackupError::Invalid(_) | BackupError::NotOfThatPoint(_))) => {
                self.violated("restores-are-complete", error.to_string());
            }
            Err(error) => tracing::debug!(%error, "a backup, a prune or a restore has failed"),
        }
        self.context.pause(100).await;
        None
    }
}
