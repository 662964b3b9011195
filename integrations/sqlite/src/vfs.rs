//! Gives SQLite an [`Overlay`] as its database file, through a [virtual file system](https://sqlite.org/vfs.html).
//!
//! The VFS copies SQLite's `unix` VFS, and replaces its `xOpen`. Temporary files stay ordinary files. An overlay needs
//! no locks, since it has one connection, and no syncs, since it writes to memory.
//!
//! Safety contract of all callbacks of a file: SQLite passes the file that `xOpen` has initialized, uses it on one
//! thread at a time, and no longer after `xClose`. No callback panics.
#![allow(unsafe_code, reason = "SQLite's file systems are tables of C functions")]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::sync::{Arc, OnceLock};
use std::{ptr, slice};

use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags, ffi};

use crate::error::Failure;
use crate::limits::PAGE_BYTES;
use crate::overlay::Overlay;

const NAME: &CStr = c"quipu";

/// Placeholder path, which is never opened. SQLite only looks for a journal beside it, and finds none.
const PATH: &str = "file:/quipu-sqlite";

pub(crate) type SharedOverlay = Arc<Mutex<Overlay>>;

/// The use that a connection makes of its database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// The connection only reads, and assumes that the database never changes.
    Read,
    Write,
}

thread_local! {
    /// The overlay of the connection that this thread is opening. `xOpen` has no argument for user data, but runs on
    /// the thread that opens the connection, so it takes the overlay from here.
    static OPENING: Cell<Option<SharedOverlay>> = const { Cell::new(None) };
}

/// An open database file. SQLite allocates its memory.
#[repr(C)]
struct OpenFile {
    base: ffi::sqlite3_file,
    overlay: SharedOverlay,
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(do_nothing),
    xFileSize: Some(file_size),
    xLock: Some(do_nothing),
    xUnlock: Some(do_nothing),
    xCheckReservedLock: Some(is_reserved),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

/// Opens a connection to `overlay`.
pub(crate) fn connect(overlay: SharedOverlay, access: Access) -> rusqlite::Result<Connection> {
    static REGISTERED: OnceLock<c_int> = OnceLock::new();
    let code = *REGISTERED.get_or_init(register);
    if code != ffi::SQLITE_OK {
        return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
    }
    let (parameter, mode) = match access {
        Access::Write => ("mode=rw", OpenFlags::SQLITE_OPEN_READ_WRITE),
        Access::Read => ("immutable=1", OpenFlags::SQLITE_OPEN_READ_ONLY),
    };
    let flags = mode | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    OPENING.set(Some(overlay));
    let connection = Connection::open_with_flags_and_vfs(format!("{PATH}?{parameter}"), flags, NAME);
    // If opening has failed before `xOpen` was called, the overlay is still there.
    OPENING.take();
    connection
}

fn register() -> c_int {
    // SAFETY: The call has no precondition. It returns null, or a file system that lives as long as the process.
    let default = unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()) };
    if default.is_null() {
        return ffi::SQLITE_ERROR;
    }
    // SAFETY: The pointer is not null, and its file system lives as long as the process.
    let mut vfs = unsafe { default.read() };
    vfs.zName = NAME.as_ptr();
    vfs.pNext = ptr::null_mut();
    // The memory of a file must fit both an `OpenFile` and a temporary file of the default VFS.
    let own_size = c_int::try_from(size_of::<OpenFile>()).expect("is two pointers");
    vfs.szOsFile = vfs.szOsFile.max(own_size);
    vfs.xOpen = Some(open);
    // SAFETY: The table is complete, and is never freed.
    unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0) }
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    granted_flags: *mut c_int,
) -> c_int {
    let is_database = flags & ffi::SQLITE_OPEN_MAIN_DB != 0;
    let overlay = if is_database { OPENING.take() } else { None };
    let Some(overlay) = overlay else {
        // The default VFS opens all other files: temporary ones, and any database that `connect` is not opening.
        // SAFETY: `register` has found this file system, and has made `file` large enough for it.
        unsafe {
            let default = ffi::sqlite3_vfs_find(c"unix".as_ptr());
            return (*default)
                .xOpen
                .map_or(ffi::SQLITE_CANTOPEN, |open| open(default, name, file, flags, granted_flags));
        }
    };
    let opened = OpenFile { base: ffi::sqlite3_file { pMethods: &raw const METHODS }, overlay };
    // SAFETY: `file` has `szOsFile` bytes, aligned to 8. `granted_flags` is null or valid.
    unsafe {
        file.cast::<OpenFile>().write(opened);
        if let Some(granted) = granted_flags.as_mut() {
            *granted = flags;
        }
    }
    ffi::SQLITE_OK
}

/// # Safety
/// `file` has to be open, and the result must not outlive the current callback.
unsafe fn overlay_of<'a>(file: *mut ffi::sqlite3_file) -> &'a Mutex<Overlay> {
    // SAFETY: Only `open` gives a file these methods, and it has written an `OpenFile`.
    unsafe { &(*file.cast::<OpenFile>()).overlay }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once, and does not use it afterwards.
    unsafe { ptr::drop_in_place(&raw mut (*file.cast::<OpenFile>()).overlay) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, buffer: *mut c_void, len: c_int, offset: i64) -> c_int {
    let (Ok(len), Ok(offset)) = (usize::try_from(len), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_READ;
    };
    // SAFETY: The file is open, and `buffer` is valid for `len` bytes. They are initialized before a slice refers to
    // them.
    let (overlay, buffer) = unsafe {
        buffer.cast::<u8>().write_bytes(0, len);
        (overlay_of(file), slice::from_raw_parts_mut(buffer.cast(), len))
    };
    match overlay.lock().read(offset, buffer) {
        Ok(true) => ffi::SQLITE_OK,
        // The offset is beyond the end. SQLite requires that a short read leaves zeros in the buffer, as this one has.
        Ok(false) => ffi::SQLITE_IOERR_SHORT_READ,
        // The overlay keeps the cause, and `Sandbox::check` reports it.
        Err(_) => ffi::SQLITE_IOERR_READ,
    }
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, page: *const c_void, len: c_int, offset: i64) -> c_int {
    let (Ok(len), Ok(offset)) = (usize::try_from(len), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_WRITE;
    };
    // SAFETY: The file is open, and `page` is valid for `len` bytes.
    let (overlay, page) = unsafe { (overlay_of(file), slice::from_raw_parts(page.cast(), len)) };
    match overlay.lock().write(offset, page) {
        Ok(()) => ffi::SQLITE_OK,
        Err(Failure::TooLarge) => ffi::SQLITE_FULL,
        Err(_) => ffi::SQLITE_IOERR_WRITE,
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, bytes: i64) -> c_int {
    let Ok(bytes) = u64::try_from(bytes) else { return ffi::SQLITE_IOERR_TRUNCATE };
    // SAFETY: The file is open.
    unsafe { overlay_of(file) }.lock().truncate(bytes);
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: The file is open.
    let overlay = unsafe { overlay_of(file) };
    let size = overlay.lock().bytes().cast_signed();
    // SAFETY: `bytes` is valid for a write.
    unsafe { bytes.write(size) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn is_reserved(_: *mut ffi::sqlite3_file, is_reserved: *mut c_int) -> c_int {
    // SAFETY: `is_reserved` is valid.
    unsafe { is_reserved.write(0) };
    ffi::SQLITE_OK
}

const extern "C" fn do_nothing(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

const extern "C" fn file_control(_: *mut ffi::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn sector_size(_: *mut ffi::sqlite3_file) -> c_int {
    c_int::try_from(PAGE_BYTES).unwrap_or(c_int::MAX)
}

/// Declares that a write never damages the bytes around it, so that SQLite need not journal neighbouring pages.
const extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
