//! The operations of a [`MemoryDisk`], and the effect of its injected faults on each of them.

use std::collections::VecDeque;
use std::io;

use rand::RngExt;

use super::image::{Image, Inode};
use super::{DiskState, MemoryDisk, Open, Waiting, file, position};
use crate::disk::request::{check_file_path, check_path, check_position, check_rename, failed, invalid};
use crate::disk::{Access, AlignedBuffer, Completion, Disk, FileId, Lane, Operation};

impl Disk for MemoryDisk {
    fn open(&self, path: &str, access: Access) -> io::Result<FileId> {
        check_file_path(path)?;
        let mut state = self.state.lock();
        state.check_power()?;
        let inode = state.image.find(path).map_err(|error| failed("open", path, error))?;
        Ok(state.open_file(path, inode, access))
    }

    fn create(&self, path: &str, access: Access) -> io::Result<FileId> {
        check_file_path(path)?;
        let mut state = self.state.lock();
        let inode = state.change(|image| image.create(path)).map_err(|error| failed("create", path, error))?;
        Ok(state.open_file(path, inode, access))
    }

    fn close(&self, file: FileId) {
        let mut state = self.state.lock();
        state.open.remove(&file);
        state.drop_unnamed();
    }

    fn access(&self, file: FileId) -> io::Result<Access> {
        Ok(self.state.lock().handle(file)?.access)
    }

    fn length(&self, file: FileId) -> io::Result<u64> {
        let state = self.state.lock();
        state.check_power()?;
        Ok(state.image.file(state.handle(file)?.inode).bytes().len() as u64)
    }

    fn read_at(&self, file: FileId, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<usize> {
        check_position(offset, buffer.len())?;
        let mut state = self.state.lock();
        state.check_power()?;
        state.reads += 1;
        let open = state.handle(file)?;
        let misread_at = state.faults.misread.as_ref().filter(|(path, _)| *path == open.path).map(|(_, at)| *at);
        let file = state.image.file(open.inode);
        let start = position(offset).min(file.bytes().len());
        let end = (start + buffer.len()).min(file.bytes().len());
        if file.is_unreadable(start..end) {
            return Err(failed("read", &open.path, rustix::io::Errno::IO.into()));
        }
        buffer[..end - start].copy_from_slice(&file.bytes()[start..end]);
        if let Some(at) = misread_at.filter(|at| (start..end).contains(at)) {
            buffer[at - start] ^= 1;
            state.faults.misread = None;
        }
        Ok(end - start)
    }

    fn write_at(&self, file: FileId, offset: u64, buffer: &AlignedBuffer) -> io::Result<()> {
        check_position(offset, buffer.len())?;
        let mut state = self.state.lock();
        let power = state.begin()?;
        let open = state.handle(file)?;
        let inode = open.inode;
        let path = open.path.clone();
        state.check_space(inode, position(offset) + buffer.len()).map_err(|error| failed("write", &path, error))?;
        // The data is written even if the power is cut: the cut then tears it.
        state.image.file_mut(inode).write(position(offset), buffer);
        match power {
            Power::Stays => Ok(()),
            Power::Goes => Err(failed("write", &path, power_is_off())),
        }
    }

    fn allocate(&self, file: FileId, length: u64) -> io::Result<()> {
        check_position(length, 0)?;
        let mut state = self.state.lock();
        let open = state.handle(file)?;
        let inode = open.inode;
        let path = open.path.clone();
        if state.faults.refuse_allocation {
            return Err(failed("allocate", &path, io::ErrorKind::Unsupported.into()));
        }
        let has_space = state.check_space(inode, position(length));
        let allocated = state.change(|image| {
            has_space?;
            image.file_mut(inode).extend(position(length));
            Ok(())
        });
        allocated.map_err(|error| failed("allocate", &path, error))
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        let mut state = self.state.lock();
        let open = state.handle(file)?;
        let inode = open.inode;
        let path = open.path.clone();
        let access = open.access;
        let fails = std::mem::take(&mut state.faults.fail_next_sync);
        let landed = fails && file::landed_without_sync(&mut state.rng);
        let synced = state.change(|image| {
            let file = image.file_mut(inode);
            if fails {
                match access {
                    Access::Direct => file.fail_direct_sync(landed),
                    Access::Buffered => file.fail_sync(),
                }
                return Err(io::Error::other("simulated failure of a sync"));
            }
            file.sync();
            Ok(())
        });
        synced.map_err(|error| failed("sync", &path, error))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        check_path(directory)?;
        let state = self.state.lock();
        state.check_power()?;
        state.image.list(directory).map_err(|error| failed("list", directory, error))
    }

    fn create_directory(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let created = self.state.lock().change(|image| image.create_directory(path));
        created.map_err(|error| failed("create the directory", path, error))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_file_path(path)?;
        let removed = self.state.lock().change(|image| image.remove(path));
        removed.map_err(|error| failed("remove", path, error))
    }

    fn remove_directory(&self, path: &str) -> io::Result<()> {
        check_file_path(path)?;
        let mut state = self.state.lock();
        let removed = state.change(|image| image.remove_directory(path));
        state.drop_unnamed();
        removed.map_err(|error| failed("remove the directory", path, error))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_rename(from, to)?;
        let renamed = self.state.lock().change(|image| image.rename(from, to));
        renamed.map_err(|error| failed("rename", from, error))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.state.lock();
        state.check_power()?;
        let size = state.image.size() as u64;
        Ok(state.faults.limit_bytes.map_or(u64::MAX, |limit| limit.saturating_sub(size)))
    }

    fn total_bytes(&self) -> io::Result<Option<u64>> {
        let state = self.state.lock();
        state.check_power()?;
        Ok(state.faults.limit_bytes)
    }

    fn bytes_below(&self, path: &str) -> io::Result<u64> {
        check_path(path)?;
        let state = self.state.lock();
        state.check_power()?;
        let is_below = |file: &String| path.is_empty() || file == path || file.starts_with(&format!("{path}/"));
        let length = |file: String| Ok(state.image.file(state.image.find(&file)?).bytes().len() as u64);
        state.image.list_files().into_iter().filter(is_below).map(length).sum()
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.state.lock();
        let synced = state.change(|image| image.sync_directory(path));
        state.drop_unnamed();
        synced.map_err(|error| failed("sync the directory", path, error))
    }

    fn submit(&self, lane: Lane, operation: Operation, done: Completion) {
        let mut state = self.state.lock();
        let order = state.submitted;
        let queue = state.waiting.get_mut(&lane).expect("every lane has a queue");
        if queue.len() >= lane.queue_bound() {
            drop(state);
            return done(Err(crate::disk::request::queue_is_full(lane)));
        }
        queue.push_back(Waiting { order, operation, done });
        state.submitted += 1;
        drop(state);
        self.run_all();
    }
}

/// Outcome of starting a change: it happens, or it fails halfway because the power is
/// cut.
enum Power {
    Stays,
    Goes,
}

impl DiskState {
    pub(super) fn check_power(&self) -> io::Result<()> {
        if self.powered { Ok(()) } else { Err(power_is_off()) }
    }

    /// Checks that a file may grow to `length` bytes.
    fn check_space(&self, inode: Inode, length: usize) -> io::Result<()> {
        let growth = self.image.file(inode).growth(length);
        let exceeds = |limit| growth > 0 && (self.image.size() + growth) as u64 > limit;
        if self.faults.limit_bytes.is_some_and(exceeds) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Counts a change, and cuts the power if the cut is due with this change.
    fn begin(&mut self) -> io::Result<Power> {
        self.check_power()?;
        self.changes += 1;
        if self.faults.cut_power_at == Some(self.changes) {
            self.powered = false;
            return Ok(Power::Goes);
        }
        Ok(Power::Stays)
    }

    /// Applies one change. If the power is cut meanwhile, the change may happen, but the
    /// caller gets an error.
    fn change<T>(&mut self, change: impl FnOnce(&mut Image) -> io::Result<T>) -> io::Result<T> {
        match self.begin()? {
            Power::Stays => change(&mut self.image),
            Power::Goes => {
                if self.rng.random() {
                    change(&mut self.image)?;
                }
                Err(power_is_off())
            }
        }
    }

    fn open_file(&mut self, path: &str, inode: Inode, access: Access) -> FileId {
        let id = FileId(self.next_file);
        self.next_file += 1;
        let access = if self.faults.refuse_direct { Access::Buffered } else { access };
        self.open.insert(id, Open { inode, path: path.to_owned(), access });
        id
    }

    fn handle(&self, file: FileId) -> io::Result<&Open> {
        self.open.get(&file).ok_or_else(|| invalid(format!("file {} is not open", file.0)))
    }

    fn drop_unnamed(&mut self) {
        let open = self.open.values().map(|open| open.inode).collect();
        self.image.drop_unnamed(&open);
    }

    /// Removes the waiting operation that was submitted first, whatever its lane.
    pub(super) fn oldest(&mut self) -> Option<Waiting> {
        let lane = self.waiting.values_mut().filter(|lane| !lane.is_empty()).min_by_key(|lane| lane[0].order);
        lane.and_then(VecDeque::pop_front)
    }
}

fn power_is_off() -> io::Error {
    io::Error::other("the power is off")
}
