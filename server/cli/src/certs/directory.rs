//! A directory of certificates and keys, whose files are replaced atomically and durably.
//!
//! ```text
//!   content ─▶ FILE.partial ─▶ fsync ─▶ rename to FILE ─▶ fsync of the directory
//! ```
//!
//! Keys have mode 0600 from their creation, and a new directory has 0700. An existing directory keeps
//! its mode. A lock on the directory excludes other commands; readers do not take it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quipu_admin::failure::Failure;
use quipu_sdk::system::tls::{AUTHORITIES_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, CertificateInfo, KEY_FILE};

use super::read_certificate;
use crate::state_file::{partial_path, sync_parent, unless_missing};

/// A directory that is locked until this value is dropped.
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
}

impl Directory {
    /// Locks the directory at `path`. Creates it if it is missing.
    pub(super) fn create(path: &Path) -> Result<Self, Failure> {
        let missing: Vec<&Path> =
            path.ancestors().take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists()).collect();
        let failed = |error: io::Error| Failure::system(format_args!("create {}", path.display()), &error);
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
        for created in missing {
            sync_parent(created).map_err(failed)?;
        }
        Self::open(path)
    }

    /// Locks the existing directory at `path`.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::system(format_args!("open {}", path.display()), &error);
        let handle = File::open(path).map_err(failed)?;
        handle.lock().map_err(failed)?;
        Ok(Self { path: path.to_owned(), handle })
    }

    /// Locks or creates the directory of a node or a client. Refuses the directory of a CA.
    pub(super) fn of_holder(path: &Path) -> Result<Self, Failure> {
        let directory = Self::create(path)?;
        if directory.has(AUTHORITY_KEY_FILE) && !directory.has(CERTIFICATE_FILE) {
            let message = format!("{} is the directory of a CA: choose another one with --out", path.display());
            return Err(Failure::Refused(message));
        }
        Ok(directory)
    }

    /// Returns true if the directory has an entry `name`, even if that is a dangling link.
    pub(super) fn has(&self, name: &str) -> bool {
        self.path.join(name).symlink_metadata().is_ok()
    }

    /// Returns the certificate of the node or client that owns the directory; `None` if it is missing or invalid.
    pub(super) fn certificate(&self) -> Option<CertificateInfo> {
        read_certificate(&self.path.join(CERTIFICATE_FILE)).ok()
    }

    /// Replaces files, given by name and content. Changes none unless all are written.
    ///
    /// A crash or a reader may see only some of the new files. Separate calls take effect in their order.
    pub(super) fn replace(&self, files: &[(&str, &str)]) -> Result<(), Failure> {
        for (name, content) in files {
            self.stage(name, content)?;
        }
        self.commit(files.iter().map(|(name, _)| *name))
    }

    /// Fails unless `ca.crt` can be written with this content. Changes nothing.
    pub(super) fn check_writable(&self, authorities: &str) -> Result<(), Failure> {
        self.stage(AUTHORITIES_FILE, authorities)?;
        fs::remove_file(self.partial(AUTHORITIES_FILE)).map_err(|error| self.failure(AUTHORITIES_FILE, &error))
    }

    /// Writes the next content of the file `name` durably to `NAME.partial`. [`commit`](Self::commit) puts it in place.
    pub(super) fn stage(&self, name: &str, content: &str) -> Result<(), Failure> {
        let write = || -> io::Result<()> {
            // An interrupted command may have left a staged file, which may have another mode or be a link.
            unless_missing(fs::remove_file(self.partial(name)))?;
            let mode = if [KEY_FILE, AUTHORITY_KEY_FILE].contains(&name) { 0o600 } else { 0o644 };
            let mut file = File::options().write(true).create_new(true).mode(mode).open(self.partial(name))?;
            self.keep_owner(name, &file)?;
            file.write_all(content.as_bytes())?;
            file.sync_all()?;
            self.handle.sync_all()
        };
        write().map_err(|error| self.failure(name, &error))
    }

    /// Returns the content that is staged and not committed.
    pub(super) fn staged(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.partial(name)).ok()
    }

    /// Replaces files by their staged contents.
    pub(super) fn commit<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<(), Failure> {
        for name in names {
            fs::rename(self.partial(name), self.path.join(name)).map_err(|error| self.failure(name, &error))?;
        }
        self.handle.sync_all().map_err(|error| Failure::system(format_args!("sync {}", self.path.display()), &error))
    }

    /// Gives `file` the owner of the file that it replaces, or else the owner of the directory. Without this, a node
    /// could not read its key after root has renewed it.
    fn keep_owner(&self, name: &str, file: &File) -> io::Result<()> {
        let former = fs::metadata(self.path.join(name)).or_else(|_| self.handle.metadata())?;
        if former.uid() == file.metadata()?.uid() {
            return Ok(());
        }
        match fchown(file, Some(former.uid()), Some(former.gid())) {
            // Only root may change owners, and only to users of its namespace.
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
            changed => changed,
        }
    }

    fn partial(&self, name: &str) -> PathBuf {
        partial_path(&self.path.join(name))
    }

    fn failure(&self, name: &str, error: &io::Error) -> Failure {
        Failure::system(format_args!("write {}", self.path.join(name).display()), error)
    }
}
