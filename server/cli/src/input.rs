//! The input of a command: a file, standard input, or the output of another program.
//!
//! An input ends without an error only if it is whole, as far as that can be known. A file must not
//! change while it is read, and a program must exit with 0. A pipe does not show if its writer has failed.

use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quipu_admin::failure::Failure;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::process::Command;

/// Bytes from one source.
pub(crate) struct Input {
    /// The source, for messages.
    pub(crate) name: String,
    bytes: Box<dyn AsyncRead + Unpin + Send>,
    check: Check,
}

/// The way to detect that an input is incomplete.
enum Check {
    /// Nothing can be checked, as for a pipe, or the program's exit was already checked.
    None,
    /// A regular file, and its metadata before the first read.
    Unchanged(std::fs::File, Box<Metadata>),
    /// The exit status of the program that writes the input. It is awaited at the end of the input.
    Succeeds(BoxFuture<'static, io::Result<ExitStatus>>),
}

impl Input {
    /// Starts `command` if it is not empty. Otherwise opens `file`; none or `-` is standard input.
    pub(crate) async fn open(file: Option<&Path>, command: &[OsString]) -> Result<Self, Failure> {
        if let Some((program, arguments)) = command.split_first() {
            let name = format!("the output of {}", program.display());
            let child = Command::new(program).args(arguments).stdout(Stdio::piped()).kill_on_drop(true).spawn();
            let mut child =
                child.map_err(|error| Failure::system(format_args!("run {}", program.display()), &error))?;
            let bytes = Box::new(child.stdout.take().expect("its output is a pipe"));
            return Ok(Self { name, bytes, check: Check::Succeeds(async move { child.wait().await }.boxed()) });
        }
        let file = file.filter(|path| path.as_os_str() != "-");
        let name = file.map_or("standard input".to_owned(), |path| path.display().to_string());
        let opened = Self::open_file(file, name.clone()).await;
        opened.map_err(|error| Failure::system(format_args!("read {name}"), &error))
    }

    /// Opens the file at `path`, or standard input if there is none.
    async fn open_file(path: Option<&Path>, name: String) -> io::Result<Self> {
        let Some(path) = path else {
            let check = Check::of(&io::stdin())?;
            return Ok(Self { name, bytes: Box::new(tokio::io::stdin()), check });
        };
        let file = tokio::fs::File::open(path).await?;
        let check = Check::of(&file)?;
        Ok(Self { name, bytes: Box::new(file), check })
    }

    /// Size in bytes, if it is a regular file.
    pub(crate) fn size(&self) -> Option<u64> {
        if let Check::Unchanged(_, before) = &self.check { Some(before.len()) } else { None }
    }
}

impl Check {
    /// Returns the check for an open `source`. Only a regular file can be checked.
    fn of(source: &impl AsFd) -> io::Result<Self> {
        let file = std::fs::File::from(source.as_fd().try_clone_to_owned()?);
        let before = file.metadata()?;
        Ok(if before.is_file() { Self::Unchanged(file, Box::new(before)) } else { Self::None })
    }

    /// Checks the source after a read.
    fn poll(&mut self, cx: &mut Context<'_>, is_at_end: bool) -> Poll<io::Result<()>> {
        match self {
            Self::Unchanged(file, before) => Poll::Ready(check_is_unchanged(before, &file.metadata()?)),
            Self::Succeeds(exit) if is_at_end => {
                let status = ready!(exit.poll_unpin(cx));
                // A future must not be polled again after its end.
                *self = Self::None;
                Poll::Ready(check_is_success(status?))
            }
            Self::None | Self::Succeeds(_) => Poll::Ready(Ok(())),
        }
    }
}

fn check_is_unchanged(before: &Metadata, now: &Metadata) -> io::Result<()> {
    if now.modified()? == before.modified()? && now.len() == before.len() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the file has changed while it was read ({} bytes at first, {} now): use a copy",
        before.len(),
        now.len()
    )))
}

fn check_is_success(status: ExitStatus) -> io::Result<()> {
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("the command has failed ({status})"))) }
}

impl AsyncRead for Input {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let has_space = buffer.remaining() > 0;
        ready!(Pin::new(&mut self.bytes).poll_read(cx, buffer))?;
        let is_at_end = has_space && buffer.filled().len() == before;
        let checked = ready!(self.check.poll(cx, is_at_end));
        // A read that fails must not deliver any bytes.
        if checked.is_err() {
            buffer.set_filled(before);
        }
        Poll::Ready(checked)
    }
}
