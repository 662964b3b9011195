//! A directory as a bucket.
//!
//! An object is written as `NAME~RANDOM`, and then renamed. If a write is interrupted, that file remains. It is
//! listed like any unused object, and is deleted with the unused objects.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::environment::Environment;
use tokio::sync::Semaphore;

use crate::bucket::{Bucket, MAX_OBJECT_BYTES, Pending};

/// Maximum number of threads that wait for the file system, which may hang.
const MAX_THREADS: usize = 16;

/// Number of bytes of an object that are synced at a time. The directory may share its disk with a journal, whose commits
/// wait for all that is being synced.
const SYNC_STEP_BYTES: usize = 512 << 10;

pub(crate) struct Directory {
    root: PathBuf,
    environment: Environment,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(crate) fn new(root: PathBuf, environment: Environment) -> Self {
        Self { root, environment, threads: Arc::new(Semaphore::new(MAX_THREADS)) }
    }

    /// Runs `job` on a blocking thread, with the root and the path of `name`. Refuses a name that could leave the
    /// root.
    fn run<T: Send + 'static>(
        &self,
        name: String,
        job: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Pending<'_, T> {
        Box::pin(async move {
            if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
                return Err(ErrorKind::InvalidFilename.into());
            }
            let root = self.root.clone();
            let thread = Arc::clone(&self.threads).acquire_owned().await;
            let done = self.environment.tasks.compute("object-file", move || {
                let _thread = thread;
                // A missing root is an error. The store may just not be mounted, so it must neither count as empty
                // nor be created again.
                fs::metadata(&root).map_err(|error| io::Error::other(format!("{}: {error}", root.display())))?;
                job(&root, &root.join(name)).map_err(with_advice)
            });
            done.await.unwrap_or_else(|| Err(ErrorKind::Interrupted.into()))
        })
    }
}

impl Bucket for Directory {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
        let unfinished = self.root.join(format!("{name}~{:016x}", self.environment.random.next()));
        self.run(name, move |root, path| {
            fs::create_dir_all(path.parent().unwrap_or(root))?;
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o640).open(&unfinished)?;
            if let Err(error) = write_and_rename(&mut file, &data, &unfinished, path) {
                let _ = fs::remove_file(&unfinished);
                return Err(error);
            }
            // Any directory between the root and the object may be new.
            for directory in path.ancestors().skip(1).take_while(|ancestor| ancestor.starts_with(root)) {
                sync(directory)?;
            }
            Ok(())
        })
    }

    fn get(&self, name: String) -> Pending<'_, Option<Bytes>> {
        self.run(name, |_, path| match unless_missing(fs::metadata(path))? {
            Some(file) if file.len() > MAX_OBJECT_BYTES => Err(ErrorKind::FileTooLarge.into()),
            _ => unless_missing(fs::read(path).map(Bytes::from)),
        })
    }

    fn has(&self, name: String) -> Pending<'_, bool> {
        self.run(name, |_, path| path.try_exists())
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        self.run(name, |root, path| {
            let removed = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
            if unless_missing(removed)?.is_some() {
                unless_missing(sync(path.parent().unwrap_or(root)))?;
            }
            Ok(())
        })
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        self.run(directory, |_, path| {
            let entries = unless_missing(fs::read_dir(path))?.into_iter().flatten();
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        })
    }
}

/// Gives `file` its content, and then moves it from `unfinished` to `path`.
fn write_and_rename(file: &mut File, data: &[u8], unfinished: &Path, path: &Path) -> io::Result<()> {
    for (number, step) in data.chunks(SYNC_STEP_BYTES).enumerate() {
        if number > 0 {
            file.sync_data()?;
        }
        file.write_all(step)?;
    }
    file.sync_all()?;
    fs::rename(unfinished, path)
}

/// Explains the error of a read-only file system, whose usual cause is the protection by systemd.
fn with_advice(error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::ReadOnlyFilesystem {
        return error;
    }
    let advice = "Under systemd, add the store to ReadWritePaths in the unit (docs/operate/service.md)";
    io::Error::new(error.kind(), format!("{error}. {advice}"))
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Turns the error for a missing file into `None`.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_only_file_system_gets_advice() {
        let message = |kind: ErrorKind| with_advice(kind.into()).to_string();
        assert!(message(ErrorKind::ReadOnlyFilesystem).contains("ReadWritePaths"));
        assert!(!message(ErrorKind::StorageFull).contains("ReadWritePaths"));
    }

    #[test]
    fn object_of_several_steps_is_written_whole() {
        let directory = tempfile::tempdir().unwrap();
        let unfinished = directory.path().join("object~1");
        let path = directory.path().join("object");
        let data: Vec<u8> = (0..=250).cycle().take(2 * SYNC_STEP_BYTES + 1).collect();
        write_and_rename(&mut File::create(&unfinished).unwrap(), &data, &unfinished, &path).unwrap();
        assert!(fs::read(path).unwrap() == data);
    }
}
