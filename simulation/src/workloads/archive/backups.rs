//! Backups of the log, prunes, changes of their key, and a restore. All run at once, and are interrupted at random moments.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_backup::{BackupError, Backups, CreateOptions, RestoreOptions};
use quipu_objects::{Keys, MemoryBucket, Store, StoreError};
use quipu_sdk::ReaderConfig;

use super::Workload;
use crate::environment::clock::now;
use crate::scenario::names::ARCHIVED;

/// Each letter stands for one key of the backups.
const KEYS: &str = "abc";

fn keys_of(letters: &str) -> Keys {
    let lines: String = letters.chars().map(|letter| format!("{letter}{}=\n", "A".repeat(42))).collect();
    lines.parse().expect("32 bytes in Base64")
}

impl Workload<'_> {
    pub(super) async fn back_up(&self) {
        loop {
            self.context.pause(1_000).await;
            let options =
                CreateOptions { pattern: Some(ARCHIVED.parse().expect("a good pattern")), ..CreateOptions::default() };
            if let Some(created) = self.unless_killed(self.backups().create(&self.context.client, &options)).await {
                self.created.lock().insert(created.backup.id);
            }
        }
    }

    /// Gives the backups one key after the other. After each change, they have to be readable with that key alone.
    pub(super) async fn change_keys(&self) {
        for key in KEYS.chars().cycle().skip(1) {
            self.context.pause(4_000).await;
            while self.created.lock().is_empty() {
                self.context.pause(500).await;
            }
            let backups = self.backups_with(&format!("{key}{KEYS}"));
            while self.unless_killed(backups.rekey()).await.is_none() {}
            self.context.shared.recorder.mark(now(), "backup-key-changed");
            // A backup that began under the former key may end meanwhile.
            self.context.pause(2_000).await;
            self.check_readable_with(key).await;
        }
    }

    /// Verifies the successful backups in a copy of the store that has no faults.
    async fn check_readable_with(&self, key: char) {
        let objects = self.context.shared.objects.bucket.0.lock().clone();
        let mut ids = self.created.lock().clone();
        ids.retain(|id| objects.contains_key(&format!("backups/{id}")));
        let environment = self.context.environment.clone();
        let store = Store::new(Arc::new(MemoryBucket(objects.into())), keys_of(&key.to_string()), environment.clone());
        let backups = Backups::new(store, environment);
        for id in ids {
            let problem = match backups.verify(Some(&id)).await {
                Ok(mut entries) => entries.pop().and_then(|entry| entry.problem),
                Err(error) => Some(error),
            };
            if let Some(problem) = problem {
                self.violated("backups-have-one-key", format!("backup {id}: {problem}"));
            }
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
        let client = &self.context.client;
        let backups = self.backups();
        self.context.pause(7_000).await;
        let acknowledged = self.end();
        let options =
            CreateOptions { pattern: Some(ARCHIVED.parse().expect("a good pattern")), ..CreateOptions::default() };
        *self.restored.lock() = Some(String::new());
        let id = loop {
            if let Some(created) = self.unless_killed(backups.create(client, &options)).await {
                self.created.lock().insert(created.backup.id.clone());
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
        self.backups_with(KEYS)
    }

    fn backups_with(&self, keys: &str) -> Backups {
        let environment = &self.context.environment;
        let store = self.context.shared.objects.store_of_client(keys_of(keys), environment.clone());
        Backups::new(store, environment.clone()).with_part_bytes(2_000)
    }

    async fn unless_killed<T>(&self, work: impl Future<Output = Result<T, BackupError>>) -> Option<T> {
        self.context.shared.objects.is_faulty.store(self.context.is_working(), Ordering::Relaxed);
        let life_ms = if self.context.is_working() { self.context.below(3_000) } else { 3_600_000 };
        match self.context.environment.clock.timeout(Duration::from_millis(life_ms), Box::pin(work)).await.ok()? {
            Ok(result) => return Some(result),
            Err(BackupError::Store(StoreError::Missing(name))) => {
                self.violated("backups-keep-their-objects", format!("{name} is missing"));
            }
            Err(
                error @ (BackupError::Exists(_)
                | BackupError::Invalid(_)
                | BackupError::NoMatch(_)
                | BackupError::NotOfThatPoint(_)),
            ) => {
                self.violated("restores-are-complete", error.to_string());
            }
            Err(error) => tracing::debug!(%error, "a backup, a prune or a restore has failed"),
        }
        self.context.pause(100).await;
        None
    }
}
