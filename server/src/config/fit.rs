//! Fits the defaults of a node to its memory, its volume and its cores. A value that an operator has set stays as it is.
//!
//! The defaults of the budgets suit [`AMPLE_MEMORY_BYTES`]. With less, [`BASE_BYTES`] are set aside for everything that
//! has no budget, and all budgets shrink in proportion to the rest:
//!
//! ```text
//!   budget = default × (memory − base) ÷ (ample − base)
//! ```

use super::ConfigError;
use super::draft::Draft;
use super::machine::Machine;
use super::origin::Origin;
use super::settings::{GIB, KIB, MAX_CORES, MIB, Setting, Settings};

/// Memory from which a node uses the full defaults, in bytes.
pub const AMPLE_MEMORY_BYTES: u64 = 2 * GIB;

/// Memory for the program itself, its threads, the metadata store and the allocator's slack, in bytes.
const BASE_BYTES: u64 = 128 * MIB;

/// Smallest memory with which a node starts, in bytes.
const MIN_MEMORY_BYTES: u64 = 192 * MIB;

/// A journal file, and the free space that a node reserves, are at most the volume divided by this.
const VOLUME_SHARE: u64 = 32;

const CORES: &str = "server.cores";
const BACKGROUND_READS: &str = "server.background_read_bytes_per_second";
const MEMORY: &str = "server.memory_bytes";
const SEGMENT: &str = "journal.segment_bytes";
const LOW_SPACE: &str = "storage.low_space_bytes";

/// The budgets, each with the value below which it does not shrink.
const BUDGETS: [(&str, u64); 11] = [
    ("server.append_buffer_bytes", 4 * MIB),
    ("server.read_buffer_bytes", 4 * MIB),
    ("server.connection_window_bytes", MIB),
    ("journal.staged_bytes", 16 * MIB),
    ("journal.tail_cache_bytes", 2 * MIB),
    ("journal.frame_cache_bytes", 2 * MIB),
    // Half of a journal file is in memory while it is sorted.
    (SEGMENT, 16 * MIB),
    ("raft.link_queue_bytes", 8 * MIB),
    ("raft.replication_bytes", 128 * KIB),
    ("archive.cache_bytes", 8 * MIB),
    ("archive.max_keys", 10_000),
];

impl Draft {
    /// Sets the limits to which the defaults are fitted.
    #[must_use]
    pub const fn machine(mut self, machine: Machine) -> Self {
        self.machine = machine;
        self
    }

    /// Changes the defaults that do not fit.
    pub(super) fn fitted(mut self) -> Result<Self, ConfigError> {
        self = self.on_layer(Origin::Fitted);
        if let Some(limit) = self.machine.memory_bytes.filter(|_| self.settings.memory_bytes == 0) {
            self = self.set(MEMORY, limit)?;
        }
        let memory = self.settings.memory_bytes;
        if (1..MIN_MEMORY_BYTES).contains(&memory) {
            let expected = "at least 192 MiB. Raise the limit of the container, or this setting";
            return Err(ConfigError::BadValue { key: MEMORY.to_owned(), found: memory.to_string(), expected });
        }
        if (MIN_MEMORY_BYTES..AMPLE_MEMORY_BYTES).contains(&memory) {
            for (key, least) in BUDGETS {
                let share = row(key).default * (memory - BASE_BYTES) / (AMPLE_MEMORY_BYTES - BASE_BYTES);
                self = self.lower(key, share.max(least))?;
            }
        }
        if let Some(volume) = self.machine.volume_bytes {
            let share = (volume / VOLUME_SHARE).max(MIB);
            self = self.lower(SEGMENT, share)?.lower(LOW_SPACE, share)?;
        }
        Ok(self.fitted_to_cores()?.on_layer(Origin::Flag))
    }

    /// Scales the rate of background reads, which take CPU time from appends.
    fn fitted_to_cores(mut self) -> Result<Self, ConfigError> {
        if let Some(cores) = self.machine.cores {
            self = self.replace_default(CORES, cores.min(MAX_CORES))?;
        }
        let rate = row(BACKGROUND_READS).default / row(CORES).default * self.settings.cores;
        self.replace_default(BACKGROUND_READS, rate)
    }

    /// Changes the setting `key` to `value`, unless an operator has set it.
    fn replace_default(self, key: &str, value: u64) -> Result<Self, ConfigError> {
        let is_default = matches!(self.origin(key), Origin::Default | Origin::Fitted);
        if is_default && value != value_of(key, &self.settings) { self.set(key, value) } else { Ok(self) }
    }

    /// Lowers the setting `key` to `limit`, unless an operator has set it. A limit above 1 Mi is rounded down to a
    /// multiple of that.
    fn lower(self, key: &str, limit: u64) -> Result<Self, ConfigError> {
        let limit = if limit > MIB { limit - limit % MIB } else { limit };
        let lowered = limit.min(value_of(key, &self.settings));
        self.replace_default(key, lowered)
    }
}

fn row(key: &str) -> &'static Setting {
    Setting::find(key).or_else(|| Setting::find_internal(key)).expect("each budget is a row of the table")
}

fn value_of(key: &str, settings: &Settings) -> u64 {
    row(key).get(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(machine: Machine, file: &str) -> Result<Settings, String> {
        let draft = Draft::new().node(1).advertise("a:1").machine(machine).toml(file);
        draft.and_then(Draft::validate).map(|config| config.settings().clone()).map_err(|error| error.to_string())
    }

    const fn with_memory(bytes: u64) -> Machine {
        Machine { cores: None, memory_bytes: Some(bytes), volume_bytes: None }
    }

    #[test]
    fn budgets_of_every_memory_fit_beside_the_base() {
        for memory in (MIN_MEMORY_BYTES..=AMPLE_MEMORY_BYTES).step_by(32 << 20) {
            let fitted = settings(with_memory(memory), "").expect("is valid");
            let caches = fitted.tail_cache_bytes + fitted.frame_cache_bytes + fitted.archive_cache_bytes;
            let buffers = fitted.append_buffer_bytes + fitted.read_buffer_bytes + fitted.staged_bytes;
            let sum = caches + buffers + 2 * fitted.link_queue_bytes + fitted.segment_bytes / 2;
            assert!(sum <= memory - BASE_BYTES + 8 * MIB, "{sum} of {memory}");
        }
    }

    #[test]
    fn large_machine_keeps_the_defaults() {
        let machine = Machine { cores: None, memory_bytes: Some(2 * GIB), volume_bytes: Some(8 * GIB) };
        assert_eq!(settings(machine, ""), Ok(Settings { memory_bytes: 2 * GIB, ..Settings::default() }));
    }

    #[test]
    fn values_of_the_operator_stay() {
        let fitted = settings(with_memory(256 * MIB), "journal.tail_cache_bytes = '64MiB'").expect("is valid");
        assert_eq!((fitted.tail_cache_bytes, fitted.read_buffer_bytes), (64 * MIB, 17 * MIB));
        let overridden = settings(with_memory(256 * MIB), "server.memory_bytes = '4GiB'").expect("is valid");
        assert_eq!(overridden.read_buffer_bytes, 256 * MIB);
    }

    #[test]
    fn fitted_keys_leave_out_those_of_the_operator() {
        let machine = Machine { volume_bytes: Some(500_000_000), ..Machine::default() };
        let draft = Draft::new().node(1).advertise("a:1").machine(machine).toml("journal.segment_bytes = '8MiB'");
        assert_eq!(draft.and_then(Draft::validate).expect("is valid").fitted_keys(), [LOW_SPACE]);
    }

    #[test]
    fn files_follow_a_small_volume() {
        let fitted = settings(Machine { cores: None, memory_bytes: None, volume_bytes: Some(500_000_000) }, "")
            .expect("is valid");
        assert_eq!((fitted.segment_bytes, fitted.low_space_bytes), (14 * MIB, 14 * MIB));
    }

    #[test]
    fn background_reads_follow_the_cores() {
        let rate = |cores, file| {
            let fitted = settings(Machine { cores: Some(cores), ..Machine::default() }, file).expect("is valid");
            fitted.background_read_bytes_per_second / MIB
        };
        assert_eq!([rate(1, ""), rate(32, "")], [8, 256]);
        assert_eq!(rate(32, "server.cores = 2"), 16);
        assert_eq!(rate(32, "server.background_read_bytes_per_second = '5MiB'"), 5);
    }

    #[test]
    fn too_little_memory_is_refused_at_the_start() {
        let error = settings(with_memory(64 * MIB), "").expect_err("is too little");
        assert!(error.contains("67108864") && error.contains("192 MiB"), "{error}");
    }
}
