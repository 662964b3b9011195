use super::*;
use crate::MemoryDisk;

const LOG: LogId = LogId::new(7);

struct Rig {
    disk: Arc<MemoryDisk>,
    store: ChunkStore,
}

impl Rig {
    fn on(disk: MemoryDisk) -> Self {
        let disk = Arc::new(disk);
        Self { store: ChunkStore::new(Arc::clone(&disk) as Arc<dyn Disk>), disk }
    }

    fn confirm(&mut self, upload: u64, data: &str) -> io::Result<()> {
        self.store.store(LOG, PinId::new(upload), hash(data), data.as_bytes())?;
        self.store.sync(LOG)
    }

    /// Collects for a state without checkpoints. Returns the number of chunks that are left.
    fn collect(&mut self, last: u64, running: &[u64]) -> usize {
        let running: Vec<_> = running.iter().copied().map(PinId::new).collect();
        if self.store.begin_collection(LOG, PinId::new(last), &running, PinId::default()).unwrap() {
            let all = self.store.list(LOG).unwrap();
            self.store.remove(LOG, &all).unwrap();
        }
        self.store.list(LOG).unwrap().len()
    }

    fn has(&mut self, data: &str) -> bool {
        self.store.read(LOG, hash(data)).unwrap().is_some_and(|found| found == data)
    }
}

fn hash(data: &str) -> Digest {
    Digest::of(data.as_bytes())
}

fn path(data: &str) -> String {
    format!("chunks/7/{}", hash(data))
}

#[test]
fn file_of_a_chunk_has_a_stable_form() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(12, "abc").unwrap();
    let content = rig.disk.content(&path("abc")).unwrap();
    assert_eq!((&content[..20], content.len()), (&b"QCHK\x01\0\0\0\x03\0\0\0\0\0\0\0abc\0"[..], 4_096));
    assert_eq!(rig.disk.list_files(), [path("abc"), "chunks/7/LAST-UPLOAD-12".to_owned()]);
}

#[test]
fn reused_chunk_is_kept_until_its_upload_has_ended() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(1, "reused").unwrap();
    rig.confirm(1, "dropped").unwrap();
    assert_eq!(rig.store.pin(LOG, PinId::new(2), hash("reused")).unwrap(), Some(6));
    assert_eq!(rig.collect(1, &[]), 1, "the state does not know upload 2 yet");
    assert_eq!([rig.collect(2, &[2]), usize::from(rig.has("reused")), rig.collect(2, &[])], [1, 1, 0]);
}

#[test]
fn state_that_is_older_than_the_last_collection_removes_nothing() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(3, "a").unwrap();
    let id = PinId::new(3);
    assert!(rig.store.begin_collection(LOG, id, &[], id).unwrap());
    assert_eq!([rig.collect(2, &[]), rig.collect(3, &[3]), rig.collect(3, &[])], [1, 1, 0]);
}

#[test]
fn confirmed_chunks_survive_a_power_cut_at_every_operation_and_the_collection_after_it() {
    let chunks = [(1, "a"), (1, "b"), (2, "a"), (2, "c")];
    for cut in 1.. {
        let mut rig = Rig::on(MemoryDisk::new(cut));
        rig.disk.cut_power_at(cut);
        let confirmed: Vec<_> = chunks.iter().take_while(|(upload, data)| rig.confirm(*upload, data).is_ok()).collect();
        for seed in 0..8 {
            let mut rig = Rig::on(rig.disk.restore(seed));
            rig.collect(0, &[]);
            rig.collect(1, &[1]);
            // The upload continues, with new pins.
            rig.confirm(2, "d").unwrap();
            rig.collect(2, &[1, 2]);
            assert!(confirmed.iter().all(|(_, data)| rig.has(data)), "cut {cut}, seed {seed}");
            assert_eq!(rig.collect(2, &[]), 0);
            assert_eq!(rig.disk.list_files(), ["chunks/7/LAST-UPLOAD-2"]);
        }
        if confirmed.len() == chunks.len() {
            return assert!(cut > 10);
        }
    }
}

#[test]
fn failed_fsync_or_full_disk_leaves_no_chunk() {
    let faults: [fn(&MemoryDisk); 2] = [MemoryDisk::fail_next_sync, |disk| disk.limit_bytes(Some(1))];
    for fault in faults {
        let mut rig = Rig::on(MemoryDisk::new(1));
        fault(&rig.disk);
        rig.confirm(1, "a").unwrap_err();
        assert!(rig.disk.list_files().iter().all(|path| path.ends_with("LAST-UPLOAD-1")));
        rig.disk.disarm();
        rig.confirm(1, "a").unwrap();
        assert!(Rig::on(rig.disk.restore(1)).has("a"));
    }
}

#[test]
fn damaged_chunk_is_neither_returned_nor_reused_and_is_replaced() {
    for case in 0..21 {
        let mut rig = Rig::on(MemoryDisk::new(1));
        rig.confirm(1, "abc").unwrap();
        match case {
            19 => rig.disk.shorten(&path("abc"), 18),
            20 => rig.disk.break_reads(&path("abc"), 0, 1),
            byte => rig.disk.flip_bit(&path("abc"), byte, 0),
        }
        assert_eq!(rig.store.pin(LOG, PinId::new(2), hash("abc")).unwrap(), None);
        assert_eq!((rig.has("abc"), rig.store.damaged(LOG)), (false, [hash("abc")].into()));
        rig.confirm(1, "abc").unwrap();
        assert_eq!((rig.has("abc"), rig.store.damaged(LOG)), (true, [].into()));
    }
}

#[test]
fn removal_of_a_log_leaves_the_equal_chunks_of_others() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    let other = LogId::new(70);
    rig.confirm(1, "a").unwrap();
    rig.store.store(other, PinId::new(1), hash("a"), b"a").unwrap();
    assert!(rig.store.remove_log(other).unwrap() && rig.store.remove_log(other).unwrap());
    assert_eq!((rig.store.logs().unwrap(), rig.has("a")), (vec![LOG], true));
}

#[test]
fn directory_that_was_removed_from_outside_is_created_again_by_the_next_check() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(1, "a").unwrap();
    rig.disk.list_files().iter().for_each(|path| rig.disk.remove(path).unwrap());
    rig.disk.remove_directory("chunks/7").unwrap();
    rig.confirm(1, "b").unwrap_err();
    assert_eq!(rig.store.list(LOG).unwrap(), []);
    rig.confirm(1, "a").unwrap();
    assert_eq!([rig.collect(0, &[]), rig.collect(1, &[1]), rig.collect(1, &[])], [1, 1, 0]);
}

#[test]
fn file_of_a_later_version_is_neither_damaged_nor_replaced() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(1, "abc").unwrap();
    rig.disk.corrupt(&path("abc"), 0, &b"QCHK\x02\0\0\0".repeat(2));
    let before = rig.disk.content(&path("abc"));

    let error = rig.confirm(2, "abc").unwrap_err();

    assert!(error.to_string().contains("a later release"), "{error}");
    assert_eq!(rig.store.damaged_count(), 0);
    assert_eq!(rig.disk.content(&path("abc")), before);
}

#[test]
fn flipped_bit_in_the_version_of_a_file_is_damage() {
    let mut rig = Rig::on(MemoryDisk::new(1));
    rig.confirm(1, "abc").unwrap();
    rig.disk.flip_bit(&path("abc"), 4, 1);

    assert!(!rig.has("abc"));
    assert_eq!(rig.store.damaged_count(), 1);
}
