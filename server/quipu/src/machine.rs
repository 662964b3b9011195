//! Finds the limits of the machine or the container in which this process runs.

use std::fs;
use std::path::Path;

use quipu_server::config::Machine;

/// cgroup v1 shows a missing limit as a number above this.
const NO_LIMIT: u64 = 1 << 60;

/// Returns the limits of this process, for a node with this data directory.
pub(crate) fn limits(data_directory: Option<&Path>) -> Machine {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let memory_bytes = memory_limit(Path::new("/sys/fs/cgroup"), &memberships);
    // This takes the CPU limit of the cgroup into account. The runtime has as many worker threads.
    let cores = std::thread::available_parallelism().ok().map(|cores| cores.get() as u64);
    Machine { cores, memory_bytes, volume_bytes: data_directory.and_then(volume_bytes) }
}

/// Returns the lowest memory limit of the process's cgroups and of their ancestors. `memberships` is the content of
/// `/proc/self/cgroup`, and `root` the directory in which the hierarchies are mounted.
///
/// In a container, the named cgroup may not exist below `root`, because it is mounted there itself. The walk up to `root`
/// finds its limit then too.
fn memory_limit(root: &Path, memberships: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for line in memberships.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let Some((controllers, group)) = fields.next().zip(fields.next()) else { continue };
        let (hierarchy, files) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"][..])
            }
            _ => continue,
        };
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                // cgroup v2 shows a missing limit as `max`, which is no number.
                let text = fs::read_to_string(hierarchy.join(ancestor).join(file)).unwrap_or_default();
                limits.extend(text.trim().parse::<u64>());
            }
        }
    }
    limits.into_iter().filter(|limit| *limit < NO_LIMIT).min()
}

/// Returns the size of the file system on which `directory` is, or will be once it is created.
fn volume_bytes(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let space = directory.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok())?;
    Some(space.f_blocks.saturating_mul(space.f_frsize)).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)], memberships: &str) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        for (name, content) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("is created");
            fs::write(path, content).expect("is written");
        }
        memory_limit(root.path(), memberships)
    }

    #[test]
    fn lowest_limit_of_the_ancestors_counts() {
        let files = [("pods/memory.max", "900\n"), ("pods/a/memory.max", "max\n"), ("pods/b/memory.max", "5\n")];
        assert_eq!(limit(&files, "0::/pods/a\n"), Some(900));
        assert_eq!(limit(&files, "0::/\n"), None);
    }

    #[test]
    fn container_with_cgroup_v1_finds_its_limit_at_the_root() {
        let memberships = "5:cpu,cpuacct:/pods/a\n4:memory:/pods/a\n";
        assert_eq!(limit(&[("memory/memory.limit_in_bytes", "700\n")], memberships), Some(700));
        assert_eq!(limit(&[("memory/memory.limit_in_bytes", "9223372036854771712\n")], memberships), None);
    }
}
