//! Delivery of a generated secret, of which the cluster keeps no copy.
//!
//! ```text
//!                                              ┌─ done ─────▶ rename to FILE
//!   write and fsync FILE.new ─▶ change cluster ┼─ refused ──▶ remove FILE.new
//!                                              └─ unknown ──▶ keep both files
//! ```
//!
//! Invariant: a secret for a file is on disk before the cluster can accept it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use quipu_admin::failure::Failure;
use quipu_sdk::{Secret, UserName};

use crate::state_file::{sync_parent, unless_missing};

/// A secret that the cluster may not know yet.
pub(super) struct NewSecret<'a> {
    user: &'a UserName,
    secret: &'a Secret,
    /// The files to which the secret is written. `None` if it is printed instead.
    files: Option<Files>,
}

struct Files {
    /// `FILE.new`, which holds the secret until the cluster has accepted it.
    pending: PathBuf,
    /// The file that the user has named.
    target: PathBuf,
}

impl<'a> NewSecret<'a> {
    /// Writes the secret beside `file`, if there is one. Call it before the cluster is changed.
    pub(super) fn prepare(user: &'a UserName, secret: &'a Secret, file: Option<&Path>) -> Result<Self, Failure> {
        let Some(file) = file else { return Ok(Self { user, secret, files: None }) };
        let unwritable = |error: io::Error| Failure::system(format!("write {}", file.display()), &error);
        let files = Files::of(file).map_err(unwritable)?;
        match files.write_pending(secret) {
            Ok(()) => Ok(Self { user, secret, files: Some(files) }),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Failure::Refused(format!(
                "{} remains from an earlier command, and its secret may be valid. {}",
                files.pending.display(),
                files.advice(user)
            ))),
            Err(error) => Err(unwritable(error)),
        }
    }

    /// Delivers or discards the secret, according to the `outcome` of the change. Returns that
    /// outcome, with the next step if there is one.
    pub(super) fn finish(self, outcome: Result<(), Failure>, output: &mut impl Write) -> Result<(), Failure> {
        let Self { user, secret, files } = self;
        let word = user.quoted();
        let mut print = || writeln!(output, "{}", secret.expose()).and_then(|()| output.flush());
        let lost = |error: io::Error| {
            format!("cannot print the new secret of {user}: {error}. Get another one with quipu user rotate {word}")
        };
        match (outcome, files) {
            // A closed pipe is a failure here, because the secret is then lost.
            (Ok(()), None) => print().map_err(|error| Failure::Refused(lost(error))),
            (Ok(()), Some(Files { pending, target })) => {
                fs::rename(&pending, &target).map_err(|error| {
                    let pending = pending.display();
                    let target = target.display();
                    Failure::Refused(format!(
                        "the new secret of {user} is valid, and is in {pending}: cannot rename it to {target}: {error}"
                    ))
                })?;
                sync_parent(&target).map_err(|error| {
                    Failure::system(format!("sync {}, which has the valid new secret", target.display()), &error)
                })
            }
            (Err(Failure::OutcomeUnknown(why)), None) => {
                let advice = print().map_or_else(lost, |()| {
                    format!(
                        "The printed secret may be valid. Keep it if `quipu access list {word} --user {word}` succeeds \
                         with it in QUIPU_SECRET. If the login is refused, repeat this command"
                    )
                });
                Err(Failure::OutcomeUnknown(format!("{why}. {advice}")))
            }
            (Err(Failure::OutcomeUnknown(why)), Some(files)) => Err(Failure::OutcomeUnknown(format!(
                "{why}. The new secret is in {}, and may be valid. {}",
                files.pending.display(),
                files.advice(user)
            ))),
            (Err(failure), files) => {
                if let Some(files) = files {
                    // A failure is ignored: if the file remains, the next command reports it.
                    let _ = fs::remove_file(files.pending);
                }
                Err(failure)
            }
        }
    }
}

impl Files {
    fn of(file: &Path) -> io::Result<Self> {
        let names_directory = file.as_os_str().as_encoded_bytes().ends_with(b"/");
        let target = match unless_missing(fs::metadata(file))? {
            // If the path is a symbolic link, its target is replaced and the link is kept.
            Some(metadata) if metadata.is_file() => fs::canonicalize(file)?,
            None if !names_directory => file.to_owned(),
            _ => return Err(io::Error::other("expected a regular file")),
        };
        let mut pending = target.clone();
        pending.as_mut_os_string().push(".new");
        Ok(Self { pending, target })
    }

    /// Writes `secret` durably to the pending file, which only its owner can read. Fails if that file exists.
    fn write_pending(&self, secret: &Secret) -> io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&self.pending)?;
        let written = writeln!(file, "{}", secret.expose()).and_then(|()| file.sync_all());
        let outcome = written.and_then(|()| sync_parent(&self.pending));
        if outcome.is_err() {
            let _ = fs::remove_file(&self.pending);
        }
        outcome
    }

    /// Next step for a pending secret that may be valid.
    fn advice(&self, user: &UserName) -> String {
        let pending = self.pending.display();
        let target = self.target.display();
        let word = user.quoted();
        format!(
            "Rename it to {target} if `quipu access list {word} --user {word} --secret-file {pending}` succeeds. If \
             the login is refused, remove it and repeat this command"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const LINE: &str = "quipu_secret_marked\n";

    fn login() -> (UserName, Secret) {
        ("ann".parse().expect("a name"), LINE.trim().parse().expect("a secret"))
    }

    /// Delivers a secret to `file`. Returns the result and the printed text.
    fn deliver(file: Option<&Path>, outcome: Result<(), Failure>) -> (Result<(), Failure>, String) {
        let ((user, secret), mut printed) = (login(), Vec::new());
        let result = NewSecret::prepare(&user, &secret, file).and_then(|new| new.finish(outcome, &mut printed));
        (result, String::from_utf8(printed).expect("text"))
    }

    fn unknown() -> Result<(), Failure> {
        Err(Failure::OutcomeUnknown("no response".to_owned()))
    }

    fn refused() -> Result<(), Failure> {
        Err(Failure::Refused("no".to_owned()))
    }

    fn content(path: &Path) -> Option<String> {
        fs::read_to_string(path).ok()
    }

    #[test]
    fn file_is_replaced_only_after_the_cluster_has_accepted_the_secret() {
        let directory = tempfile::tempdir().expect("a directory");
        let (file, pending) = (directory.path().join("secret"), directory.path().join("secret.new"));
        fs::write(&file, "old").expect("is written");

        deliver(Some(&file), refused()).0.expect_err("is refused");
        assert_eq!((content(&file).as_deref(), content(&pending)), (Some("old"), None));

        let ((user, secret), mut printed) = (login(), Vec::new());
        let new = NewSecret::prepare(&user, &secret, Some(&file)).expect("is writable");
        assert_eq!((content(&file).as_deref(), content(&pending).as_deref()), (Some("old"), Some(LINE)));
        new.finish(Ok(()), &mut printed).expect("is renamed");
        assert_eq!((content(&file).as_deref(), content(&pending)), (Some(LINE), None));
        assert_eq!(fs::metadata(&file).expect("exists").permissions().mode() & 0o777, 0o600);
        assert!(printed.is_empty());
    }

    #[test]
    fn unknown_outcome_keeps_both_secrets_and_blocks_a_repetition() {
        let directory = tempfile::tempdir().expect("a directory");
        let (file, pending) = (directory.path().join("secret"), directory.path().join("secret.new"));
        fs::write(&file, "old").expect("is written");
        for (outcome, code) in [(unknown(), 3), (Ok(()), 1)] {
            let failure = deliver(Some(&file), outcome).0.expect_err("needs a decision");
            let message = failure.message().expect("a message");
            assert!(message.contains("secret.new") && !message.contains("marked"), "{message}");
            assert_eq!(failure.exit_code(), code);
            assert_eq!((content(&file).as_deref(), content(&pending).as_deref()), (Some("old"), Some(LINE)));
        }
    }

    #[test]
    fn unwritable_file_is_reported_before_the_change() {
        let (directory, (user, secret)) = (tempfile::tempdir().expect("a directory"), login());
        for file in [directory.path().to_owned(), directory.path().join("missing/secret"), "/dev/null".into()] {
            assert!(NewSecret::prepare(&user, &secret, Some(&file)).is_err(), "{}", file.display());
        }
    }

    #[test]
    fn secret_is_printed_unless_it_is_certainly_invalid() {
        assert_eq!([Ok(()), unknown(), refused()].map(|outcome| deliver(None, outcome).1), [LINE, LINE, ""]);
    }

    #[test]
    fn secret_that_cannot_be_printed_is_a_failure() {
        let ((user, secret), (reader, mut writer)) = (login(), io::pipe().expect("a pipe"));
        drop(reader);
        let new = NewSecret::prepare(&user, &secret, None).expect("needs no file");
        let failure = new.finish(Ok(()), &mut writer).expect_err("the secret is lost");
        assert!(failure.message().is_some_and(|message| message.ends_with("quipu user rotate ann")), "{failure:?}");
    }
}
