//! The real environment of a node: the operating system's clock, randomness,
//! network and disk, and a metadata store.

use std::path::Path;
use std::sync::Arc;

use quipu_storage::disk::OpenDiskError;
use quipu_storage::{LsmKv, OpenKv, SystemDisk};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::NodeEnvironment;
use crate::config::Settings;

/// Directory of the metadata store inside a data directory.
const METADATA: &str = "metadata";

/// Opens `data_directory` for this process only. Creates it if it does not exist.
///
/// `rocksdb` opens the metadata store, if the program has that engine and the settings choose it. Otherwise the
/// engine in Rust does.
///
/// # Errors
/// [`OpenDiskError::InUse`] while another process uses it.
pub fn environment(
    data_directory: &Path,
    settings: &Settings,
    rocksdb: Option<OpenKv>,
) -> Result<NodeEnvironment, OpenDiskError> {
    let disk =
        SystemDisk::open(data_directory)?.with_capacity(Some(settings.capacity_bytes).filter(|bytes| *bytes > 0));
    let metadata = data_directory.join(METADATA);
    let open_metadata = match rocksdb {
        Some(rocksdb) if settings.rocksdb == 1 => rocksdb,
        _ => LsmKv::open_shared,
    };
    Ok(NodeEnvironment {
        environment: quipu_sdk::system::environment(),
        disk: Arc::new(disk),
        cpu_micros: Arc::new(cpu_micros),
        log_filter: None,
        kv: Arc::new(move || open_metadata(&metadata)),
        max_descriptors: getrlimit(Resource::Nofile).current,
        version: None,
        store: None,
    })
}

/// Raises the limit of open files as far as the process may, and returns it.
pub fn raise_descriptor_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok() { maximum } else { current }
}

/// CPU time of this process, microseconds.
fn cpu_micros() -> u64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let seconds = used.tv_sec.unsigned_abs();
    let nanos = used.tv_nsec.unsigned_abs();
    seconds * 1_000_000 + nanos / 1_000
}

#[cfg(test)]
mod tests {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::raise_descriptor_limit;

    #[test]
    fn limit_of_open_files_is_raised_as_far_as_possible() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        // Lowered by one only: other tests of this process open files as well.
        let lowered = Rlimit { current: maximum.map(|maximum| maximum - 1), maximum };
        setrlimit(Resource::Nofile, lowered).expect("a limit may be lowered");
        assert_eq!(raise_descriptor_limit(), maximum);
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
