//! Properties of a real disk: its lock, its threads, and different file systems.

use std::path::Path;
use std::sync::{Barrier, mpsc};

use tempfile::TempDir;

use super::super::conformance;
use super::*;
use crate::disk::{Outcome, READS_AT_ONCE};

/// A directory beside the test's own binary: that is on a disk, while `/tmp` may be in
/// memory.
fn on_disk() -> TempDir {
    let binary = std::env::current_exe().unwrap();
    TempDir::new_in(binary.parent().expect("a binary is in a directory")).unwrap()
}

fn open(directory: &TempDir) -> SystemDisk {
    SystemDisk::open(directory.path()).unwrap()
}

#[test]
fn disk_passes_the_conformance_tests() {
    conformance::run_all(|| {
        let directory = on_disk();
        (Arc::new(open(&directory)) as Arc<dyn Disk>, directory)
    });
}

#[test]
fn disk_in_shared_memory_passes_the_conformance_tests() {
    let memory = Path::new("/dev/shm");
    if !memory.is_dir() {
        return;
    }
    conformance::run_all(|| {
        let directory = TempDir::new_in(memory).unwrap();
        (Arc::new(open(&directory)) as Arc<dyn Disk>, directory)
    });
}

#[test]
fn second_owner_is_refused_with_the_first_ones_process_id() {
    let directory = on_disk();
    let first = open(&directory);
    let Err(refused) = SystemDisk::open(directory.path()) else { panic!("two owners of one directory") };
    assert!(matches!(refused, OpenDiskError::InUse { pid: Some(pid), .. } if pid == std::process::id()), "{refused}");
    assert!(refused.to_string().contains(&format!("process {}", std::process::id())));
    fs::write(directory.path().join(LOCK_FILE), "no number").unwrap();
    let Err(refused) = SystemDisk::open(directory.path()) else { panic!("two owners of one directory") };
    assert!(matches!(refused, OpenDiskError::InUse { pid: None, .. }));
    drop(first);
    open(&directory);
}

#[test]
fn root_is_refused_in_the_directory_of_another_user() {
    const OWNER: u32 = 4711;
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let directory = on_disk();
    let lock_file = directory.path().join(LOCK_FILE);
    // An unused directory may belong to anybody.
    std::os::unix::fs::chown(directory.path(), Some(OWNER), None).unwrap();
    drop(open(&directory));

    fs::write(&lock_file, "1\n").unwrap();
    std::os::unix::fs::chown(&lock_file, Some(OWNER), None).unwrap();
    let Err(refused) = SystemDisk::open(directory.path()) else { panic!("root has opened the directory") };
    assert!(matches!(refused, OpenDiskError::OtherOwner { owner: OWNER, .. }), "{refused}");
    assert!(refused.to_string().contains("sudo -u '#4711'"), "{refused}");
    assert_eq!(fs::read_to_string(&lock_file).unwrap(), "1\n");
}

#[test]
fn data_directory_is_created_with_its_parents() {
    let directory = on_disk();
    let root = directory.path().join("a/b/c");
    SystemDisk::open(&root).unwrap().create("f", Access::Direct).unwrap();
    assert!(root.join("f").is_file());
    assert!(matches!(SystemDisk::open(&root.join("f")), Err(OpenDiskError::Io { .. })));
}

#[test]
fn next_owner_reads_the_written_data() {
    let directory = on_disk();
    let disk = open(&directory);
    let file = disk.create("a", Access::Direct).unwrap();
    disk.write_at(file, 0, &AlignedBuffer::padded(b"kept")).unwrap();
    drop(disk);
    let disk = open(&directory);
    let file = disk.open("a", Access::Direct).unwrap();
    let mut read = AlignedBuffer::zeroed(4096);
    disk.read_at(file, 0, &mut read).unwrap();
    assert_eq!(&read[..4], b"kept");
}

#[test]
fn operation_completes_after_its_handle_is_closed() {
    let directory = on_disk();
    let disk = open(&directory);
    let file = disk.create("a", Access::Direct).unwrap();
    let (release, held) = mpsc::channel::<()>();
    disk.submit(Lane::Commit, Operation::Task(Box::new(move || held.recv().unwrap())), Box::new(|_| ()));
    let (sender, completed) = mpsc::channel();
    let write = Operation::Write { file, offset: 0, buffer: AlignedBuffer::zeroed(4096) };
    disk.submit(Lane::Commit, write, Box::new(move |result| sender.send(result).unwrap()));
    disk.close(file);
    release.send(()).unwrap();
    completed.recv().unwrap().unwrap();
}

#[test]
fn closing_a_disk_fails_waiting_operations_and_completes_running_ones() {
    let directory = on_disk();
    let disk = open(&directory);
    let (started, starting) = mpsc::channel();
    let (release, held) = mpsc::channel::<()>();
    let (sender, completed) = mpsc::channel();
    let task = Operation::Task(Box::new(move || {
        started.send(()).unwrap();
        held.recv().unwrap();
    }));
    let first = sender.clone();
    disk.submit(Lane::Background, task, Box::new(move |result| first.send(("ran", result)).unwrap()));
    starting.recv().unwrap();
    let waits = Box::new(move |result: io::Result<Outcome>| {
        sender.send(("waited", result)).unwrap();
        // The first task is still running. It may end only now.
        release.send(()).unwrap();
    });
    disk.submit(Lane::Background, Operation::Task(Box::new(|| panic!("the disk is closed"))), waits);
    drop(disk);
    let (name, result) = completed.recv().unwrap();
    assert_eq!((name, result.unwrap_err().kind()), ("waited", ErrorKind::BrokenPipe));
    let (name, result) = completed.recv().unwrap();
    assert!(name == "ran" && result.is_ok());
    assert!(completed.recv().is_err(), "something was completed twice");
}

#[test]
fn completion_may_drop_the_last_reference_to_a_disk() {
    let directory = on_disk();
    let disk = Arc::new(open(&directory));
    let (sender, completed) = mpsc::channel();
    let (release, held) = mpsc::channel::<()>();
    let owner = Arc::clone(&disk);
    let done = Box::new(move |_| {
        held.recv().unwrap();
        drop(owner);
        sender.send(()).unwrap();
    });
    disk.submit(Lane::Commit, Operation::Task(Box::new(|| ())), done);
    drop(disk);
    release.send(()).unwrap();
    completed.recv().unwrap();
}

#[test]
fn full_queue_refuses_operations_at_once() {
    let directory = on_disk();
    let disk = open(&directory);
    let (started, starting) = mpsc::channel();
    let (release, held) = mpsc::channel::<()>();
    let task = Operation::Task(Box::new(move || {
        started.send(()).unwrap();
        held.recv().unwrap();
    }));
    disk.submit(Lane::Commit, task, Box::new(|_| ()));
    starting.recv().unwrap();
    for _ in 0..Lane::Commit.queue_bound() {
        disk.submit(Lane::Commit, Operation::Task(Box::new(|| ())), Box::new(|result| drop(result.unwrap())));
    }
    let (sender, refused) = mpsc::channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    disk.submit(Lane::Commit, Operation::Task(Box::new(|| ())), done);
    let refused = refused.try_recv().expect("refused before submit returned").unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::WouldBlock);
    assert!(refused.to_string().contains(&Lane::Commit.queue_bound().to_string()), "{refused} names no bound");
    release.send(()).unwrap();
}

#[test]
fn panicking_task_fails_alone_but_a_panicking_completion_ends_its_lane() {
    let directory = on_disk();
    let disk = open(&directory);
    let run = |lane, task: Box<dyn FnOnce() + Send>| {
        let (sender, completed) = mpsc::channel();
        disk.submit(lane, Operation::Task(task), Box::new(move |result| sender.send(result).unwrap()));
        completed.recv().expect("an operation was never completed")
    };
    assert!(run(Lane::Background, Box::new(|| panic!("on purpose"))).is_err());
    assert!(run(Lane::Background, Box::new(|| ())).is_ok());

    let (sender, broken) = mpsc::channel::<()>();
    let done = Box::new(move |_| {
        let _sender = sender;
        panic!("on purpose");
    });
    disk.submit(Lane::Background, Operation::Task(Box::new(|| ())), done);
    assert!(broken.recv().is_err());
    // It fails in the queue, or because the lane is broken already.
    assert!(run(Lane::Background, Box::new(|| ())).is_err());
    assert!(run(Lane::Commit, Box::new(|| ())).is_ok(), "another lane broke");
}

#[test]
fn gradual_removal_shrinks_only_files_that_are_not_open() {
    let directory = on_disk();
    let (removals, waiting) = Removals::without_thread();
    let mut disk = open(&directory);
    disk.removals = removals;
    let [kept, closed] = ["kept", "closed"].map(|path| {
        let file = disk.create(path, Access::Buffered).unwrap();
        disk.write_at(file, 0, &AlignedBuffer::zeroed(4096)).unwrap();
        file
    });
    disk.close(closed);
    let observer = File::open(directory.path().join("closed")).unwrap();
    for path in ["kept", "closed"] {
        disk.remove_gradually(path).unwrap();
    }
    assert_eq!(disk.list("").unwrap(), [LOCK_FILE]);
    Removals::free_all(waiting.try_iter());
    assert_eq!([disk.length(kept).unwrap(), observer.metadata().unwrap().len()], [4096, 0]);
}

#[test]
fn reads_that_block_leave_a_thread_for_the_last_slot() {
    let directory = on_disk();
    let disk = open(&directory);
    // Each task ends only once all of them run.
    let all_run = Arc::new(Barrier::new(READS_AT_ONCE));
    let (done, outcomes) = mpsc::channel();
    for _ in 0..READS_AT_ONCE {
        let all_run = Arc::clone(&all_run);
        let done = done.clone();
        let task = Operation::Task(Box::new(move || _ = all_run.wait()));
        disk.submit(Lane::Read, task, Box::new(move |outcome| done.send(outcome.is_ok()).unwrap()));
    }
    drop(done);
    assert!(outcomes.iter().all(|is_ok| is_ok));
}
