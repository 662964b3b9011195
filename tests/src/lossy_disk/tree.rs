//! Files and directories of a [lossy disk](super), in their current and their synced state.
//!
//! | change | survives a power failure after |
//! |---|---|
//! | of a file's bytes or length | fsync or fdatasync of the file |
//! | of a name: created, renamed, removed | fsync of its directory |
//!
//! Most file systems keep more than that, but POSIX does not promise more. This module does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

/// Number of a file or directory.
pub(super) type Number = u64;

/// Number of the root directory.
pub(super) const ROOT: Number = 1;

/// Reason for a rejected operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    NotFound,
    Exists,
    NotADirectory,
    IsADirectory,
    NotEmpty,
    NoSpace,
}

/// A file or directory.
#[derive(Debug)]
pub(super) enum Node {
    File(File),
    Directory(Directory),
}

/// Content of a file, and the steps that undo its unsynced changes.
#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) bytes: Vec<u8>,
    /// Newest change last.
    unsynced: Vec<Undo>,
}

/// Undoes one change of a file: restores these bytes at `offset`, and then the length.
#[derive(Debug)]
struct Undo {
    length: usize,
    offset: usize,
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    pub(super) names: BTreeMap<OsString, Number>,
    synced: BTreeMap<OsString, Number>,
}

/// Content of a disk.
#[derive(Debug)]
pub(super) struct Tree {
    nodes: BTreeMap<Number, Node>,
    next: Number,
    /// Limit of the total length of all files, in bytes.
    pub(super) capacity: u64,
    /// Bytes that count as used although no file has them.
    pub(super) foreign: u64,
    /// True if the file system reports a size of 0.
    pub(super) hides_size: bool,
}

impl Tree {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            nodes: BTreeMap::from([(ROOT, Node::Directory(Directory::default()))]),
            next: ROOT + 1,
            capacity,
            foreign: 0,
            hides_size: false,
        }
    }

    pub(super) fn node(&self, number: Number) -> Result<&Node, Refused> {
        self.nodes.get(&number).ok_or(Refused::NotFound)
    }

    pub(super) fn file(&self, number: Number) -> Result<&File, Refused> {
        match self.node(number)? {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(Refused::IsADirectory),
        }
    }

    pub(super) fn directory(&self, number: Number) -> Result<&Directory, Refused> {
        match self.node(number)? {
            Node::Directory(directory) => Ok(directory),
            Node::File(_) => Err(Refused::NotADirectory),
        }
    }

    /// Total length of all files with a name, in bytes. Removed files do not count, although a
    /// power failure may restore them.
    pub(super) fn used(&self) -> u64 {
        let length = |number: &Number| match self.nodes.get(number) {
            Some(Node::File(file)) => file.bytes.len() as u64,
            Some(Node::Directory(_)) | None => 0,
        };
        self.foreign + self.reachable().iter().map(length).sum::<u64>()
    }

    pub(super) fn lookup(&self, parent: Number, name: &OsStr) -> Result<Number, Refused> {
        self.directory(parent)?.names.get(name).copied().ok_or(Refused::NotFound)
    }

    pub(super) fn make_file(&mut self, parent: Number, name: &OsStr) -> Result<Number, Refused> {
        self.make(parent, name, Node::File(File::default()))
    }

    pub(super) fn make_directory(&mut self, parent: Number, name: &OsStr) -> Result<Number, Refused> {
        self.make(parent, name, Node::Directory(Directory::default()))
    }

    pub(super) fn write(&mut self, number: Number, offset: usize, bytes: &[u8]) -> Result<(), Refused> {
        let end = offset + bytes.len();
        let longer = end.saturating_sub(self.file(number)?.bytes.len());
        if self.used() + longer as u64 > self.capacity {
            return Err(Refused::NoSpace);
        }
        let file = self.file_mut(number)?;
        let length = file.bytes.len();
        let replaced = file.bytes[offset.min(length)..end.min(length)].to_vec();
        file.unsynced.push(Undo { length, offset, bytes: replaced });
        if end > length {
            file.bytes.resize(end, 0);
        }
        file.bytes[offset..end].copy_from_slice(bytes);
        Ok(())
    }

    pub(super) fn set_length(&mut self, number: Number, length: usize) -> Result<(), Refused> {
        let longer = length.saturating_sub(self.file(number)?.bytes.len());
        if self.used() + longer as u64 > self.capacity {
            return Err(Refused::NoSpace);
        }
        let file = self.file_mut(number)?;
        let before = file.bytes.len();
        let cut = file.bytes[length.min(before)..].to_vec();
        file.unsynced.push(Undo { length: before, offset: length.min(before), bytes: cut });
        file.bytes.resize(length, 0);
        Ok(())
    }

    /// Removes a name. The file or directory stays in memory, since a power failure may restore
    /// the name.
    pub(super) fn remove(&mut self, parent: Number, name: &OsStr) -> Result<(), Refused> {
        let number = self.lookup(parent, name)?;
        if let Node::Directory(directory) = self.node(number)?
            && !directory.names.is_empty()
        {
            return Err(Refused::NotEmpty);
        }
        self.directory_mut(parent)?.names.remove(name);
        Ok(())
    }

    /// Moves a file or directory. Replaces the previous one with the new name.
    pub(super) fn rename(
        &mut self,
        parent: Number,
        name: &OsStr,
        to_parent: Number,
        to_name: &OsStr,
    ) -> Result<(), Refused> {
        let number = self.lookup(parent, name)?;
        self.directory(to_parent)?;
        self.directory_mut(parent)?.names.remove(name);
        self.directory_mut(to_parent)?.names.insert(to_name.to_owned(), number);
        Ok(())
    }

    /// Makes the current state of a file or directory survive a power failure.
    pub(super) fn sync(&mut self, number: Number) -> Result<(), Refused> {
        match self.nodes.get_mut(&number).ok_or(Refused::NotFound)? {
            Node::File(file) => file.unsynced.clear(),
            Node::Directory(directory) => directory.synced = directory.names.clone(),
        }
        Ok(())
    }

    /// Drops all unsynced changes and returns their number.
    pub(super) fn lose_power(&mut self) -> usize {
        let mut lost = 0;
        for node in self.nodes.values_mut() {
            match node {
                Node::File(file) => {
                    lost += file.unsynced.len();
                    file.undo_unsynced();
                }
                Node::Directory(directory) => {
                    lost += usize::from(directory.names != directory.synced);
                    directory.names = directory.synced.clone();
                }
            }
        }
        let reachable = self.reachable();
        self.nodes.retain(|number, _| reachable.contains(number));
        lost
    }

    fn reachable(&self) -> BTreeSet<Number> {
        let (mut seen, mut todo) = (BTreeSet::from([ROOT]), vec![ROOT]);
        while let Some(number) = todo.pop() {
            let Ok(directory) = self.directory(number) else { continue };
            todo.extend(directory.names.values().copied().filter(|child| seen.insert(*child)));
        }
        seen
    }

    fn make(&mut self, parent: Number, name: &OsStr, node: Node) -> Result<Number, Refused> {
        let number = self.next;
        let directory = self.directory_mut(parent)?;
        if directory.names.contains_key(name) {
            return Err(Refused::Exists);
        }
        directory.names.insert(name.to_owned(), number);
        self.nodes.insert(number, node);
        self.next += 1;
        Ok(number)
    }

    fn file_mut(&mut self, number: Number) -> Result<&mut File, Refused> {
        match self.nodes.get_mut(&number).ok_or(Refused::NotFound)? {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(Refused::IsADirectory),
        }
    }

    fn directory_mut(&mut self, number: Number) -> Result<&mut Directory, Refused> {
        match self.nodes.get_mut(&number).ok_or(Refused::NotFound)? {
            Node::Directory(directory) => Ok(directory),
            Node::File(_) => Err(Refused::NotADirectory),
        }
    }
}

impl File {
    fn undo_unsynced(&mut self) {
        while let Some(Undo { length, offset, bytes }) = self.unsynced.pop() {
            self.bytes.resize(length.max(offset + bytes.len()), 0);
            self.bytes[offset..offset + bytes.len()].copy_from_slice(&bytes);
            self.bytes.truncate(length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    #[test]
    fn power_loss_keeps_synced_bytes_only() {
        let mut tree = Tree::new(100);
        let file = tree.make_file(ROOT, name("a")).unwrap();
        tree.write(file, 0, b"kept").unwrap();
        tree.sync(file).unwrap();
        tree.sync(ROOT).unwrap();
        tree.write(file, 2, b"changed").unwrap();
        tree.set_length(file, 1).unwrap();
        tree.write(file, 5, b"more").unwrap();
        assert_eq!(tree.lose_power(), 3);
        assert_eq!(tree.file(file).unwrap().bytes, b"kept");
        assert_eq!(tree.lose_power(), 0);
    }

    #[test]
    fn removed_file_frees_its_space_until_a_power_loss_restores_it() {
        let mut tree = Tree::new(10);
        let file = tree.make_file(ROOT, name("a")).unwrap();
        tree.write(file, 0, b"12345678").unwrap();
        tree.sync(file).unwrap();
        tree.sync(ROOT).unwrap();
        tree.remove(ROOT, name("a")).unwrap();
        assert_eq!(tree.used(), 0);
        tree.lose_power();
        assert_eq!(tree.used(), 8);
    }

    #[test]
    fn power_loss_removes_a_file_whose_directory_was_not_synced() {
        let mut tree = Tree::new(100);
        let file = tree.make_file(ROOT, name("a")).unwrap();
        tree.write(file, 0, b"synced").unwrap();
        tree.sync(file).unwrap();
        tree.lose_power();
        assert_eq!(tree.lookup(ROOT, name("a")), Err(Refused::NotFound));
        assert!(tree.node(file).is_err());
    }

    #[test]
    fn power_loss_restores_the_synced_names_of_a_directory() {
        let mut tree = Tree::new(100);
        let below = tree.make_directory(ROOT, name("below")).unwrap();
        let [old, new] = ["old", "new"].map(|file| tree.make_file(below, name(file)).unwrap());
        tree.sync(ROOT).unwrap();
        tree.sync(below).unwrap();
        tree.rename(below, name("new"), below, name("old")).unwrap();
        assert_eq!(tree.lookup(below, name("old")), Ok(new));
        tree.lose_power();
        assert_eq!(tree.lookup(below, name("old")), Ok(old));
        assert_eq!(tree.lookup(below, name("new")), Ok(new));
        tree.remove(below, name("old")).unwrap();
        tree.sync(below).unwrap();
        tree.lose_power();
        assert_eq!(tree.lookup(below, name("old")), Err(Refused::NotFound));
        assert!(tree.node(old).is_err(), "no power failure can restore it");
    }

    #[test]
    fn write_beyond_the_capacity_is_refused_and_changes_nothing() {
        let mut tree = Tree::new(4);
        let file = tree.make_file(ROOT, name("a")).unwrap();
        tree.write(file, 0, b"full").unwrap();
        assert_eq!(tree.write(file, 3, b"er"), Err(Refused::NoSpace));
        assert_eq!(tree.set_length(file, 5), Err(Refused::NoSpace));
        assert_eq!(tree.file(file).unwrap().bytes, b"full");
        tree.write(file, 0, b"over").unwrap();
        assert_eq!(tree.remove(ROOT, name("b")), Err(Refused::NotFound));
        assert_eq!(tree.make_file(ROOT, name("a")), Err(Refused::Exists));
    }
}
