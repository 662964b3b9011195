//! Limits the operations that each node makes on its disk, with a cgroup of either version.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quipu_tests::{Cluster, Node};

/// The hierarchy of version 1 that limits disks. It is missing on a system with version 2.
const VERSION_1_ROOT: &str = "/sys/fs/cgroup/blkio";
const VERSION_2_ROOT: &str = "/sys/fs/cgroup";

/// A cgroup for each node of a cluster. Dropping it removes those that have no process any more.
pub(super) struct DiskLimits {
    /// Directory of the disk below `/sys`.
    disk: PathBuf,
    /// Directories of the cgroups, in the order of the nodes.
    groups: Vec<PathBuf>,
}

impl DiskLimits {
    /// Creates cgroups that allow `iops` reads and `iops` writes a second on the disk of `cluster`.
    pub(super) fn create(cluster: &Cluster, iops: u32) -> Self {
        let disk = disk_of(cluster.directory());
        let device = read(&disk.join("dev")).trim().to_owned();
        let is_version_1 = Path::new(VERSION_1_ROOT).exists();
        let root = Path::new(if is_version_1 { VERSION_1_ROOT } else { VERSION_2_ROOT });
        if !is_version_1 {
            write(&root.join("cgroup.subtree_control"), "+io");
        }
        let mut limits = Self { disk, groups: Vec::new() };
        for node in cluster.nodes() {
            let group = root.join(format!("quipu-bench-{}-{}", std::process::id(), node.id()));
            fs::create_dir(&group).unwrap_or_else(|error| cannot_limit(&group, &error));
            limits.groups.push(group.clone());
            if is_version_1 {
                write(&group.join("blkio.throttle.read_iops_device"), &format!("{device} {iops}"));
                write(&group.join("blkio.throttle.write_iops_device"), &format!("{device} {iops}"));
            } else {
                write(&group.join("io.max"), &format!("{device} riops={iops} wiops={iops}"));
            }
        }
        limits
    }

    /// Moves the running process of `node` into its cgroup.
    pub(super) fn apply_to(&self, node: &Node) {
        let position = usize::try_from(node.id().get() - 1).expect("a small number");
        let process = node.pid().expect("the node runs");
        write(&self.groups[position].join("cgroup.procs"), &process.to_string());
    }

    /// Number of reads that the disk has completed, for all processes of the machine.
    pub(super) fn reads_of_disk(&self) -> u64 {
        let statistics = read(&self.disk.join("stat"));
        let reads = statistics.split_whitespace().next().and_then(|field| field.parse().ok());
        reads.expect("a disk's statistics begin with its reads")
    }
}

impl Drop for DiskLimits {
    fn drop(&mut self) {
        for group in &self.groups {
            // A cgroup that stays behind limits nothing.
            let _ = fs::remove_dir(group);
        }
    }
}

/// Returns the directory below `/sys` of the disk that holds `path`. A cgroup cannot limit a single partition.
fn disk_of(path: &Path) -> PathBuf {
    let number = fs::metadata(path).unwrap_or_else(|error| cannot_limit(path, &error)).dev();
    let device = PathBuf::from(format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number)));
    if device.join("partition").exists() { device.join("..") } else { device }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| cannot_limit(path, &error))
}

fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap_or_else(|error| cannot_limit(path, &error));
}

fn cannot_limit(path: &Path, error: &std::io::Error) -> ! {
    panic!("cannot limit the disk: {}: {error}; run as root on a block device, or with --iops 0", path.display())
}
