//! Opens an ordinary SQLite file as the source of an import.

use std::fs;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use crate::config::ConnectionHook;
use crate::directory::{LocalCopy, private_file};
use crate::error::Error;
use crate::limits::PAGE_BYTES;

/// Returns a connection to a copy of the database at `path`, with this crate's page size.
///
/// The copy is written to `scratch`, which is unlinked once the connection has it open. `hook` prepares the
/// connections, because the schema may need its functions and collations.
pub(crate) fn open(path: &Path, scratch: &Path, hook: Option<&ConnectionHook>) -> Result<Connection, Error> {
    if LocalCopy::of_file(path)?.is_some_and(|copy| !copy.is_intact) {
        return Err(Error::DamagedSource(path.to_owned()));
    }
    private_file().create(true).truncate(true).open(scratch).map_err(|error| Error::of_file(scratch, error))?;
    let copy = copy_to(scratch, path, hook);
    fs::remove_file(scratch).map_err(|error| Error::of_file(scratch, error))?;
    copy.map_err(|error| Error::of_file(path, error))
}

/// Copies the database at `path` to `scratch`, and returns a connection that has the copy open.
fn copy_to(scratch: &Path, path: &Path, hook: Option<&ConnectionHook>) -> rusqlite::Result<Connection> {
    let source = connect(path, hook)?;
    source.execute_batch(&format!("PRAGMA page_size = {PAGE_BYTES}"))?;
    source.execute("VACUUM INTO ?1", [scratch.to_string_lossy()])?;
    let copy = connect(scratch, hook)?;
    // SQLite opens the file with its first statement.
    copy.query_one("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    Ok(copy)
}

fn connect(path: &Path, hook: Option<&ConnectionHook>) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    if let Some(hook) = hook {
        hook.call(&mut connection)?;
    }
    Ok(connection)
}
