//! The settings of a node, as the options of its components.

use std::time::Duration;

use quipu_node::{ArchiveOptions, BootstrapOptions, NodeConfig, SleepOptions, StorageOptions};
use quipu_raft::GroupOptions;
use quipu_state::{JobPages, LogOptions};
use quipu_storage::journal::JournalConfig;

use crate::config::{ServerConfig, Settings};

pub(super) fn node_config(config: &ServerConfig) -> NodeConfig {
    let settings = config.settings();
    let defaults = NodeConfig::new(config.node(), config.advertised());
    // The upper bounds of these settings are far below `u32::MAX`.
    let count = |setting: u64| usize::try_from(setting).unwrap_or(usize::MAX);
    NodeConfig {
        bootstrap: BootstrapOptions {
            peers: config.peers().clone(),
            join: config.join().map(ToOwned::to_owned),
            cluster_name: config.cluster_name().unwrap_or_default().to_owned(),
            zone: config.zone().unwrap_or_default().to_owned(),
            kafka_endpoints: Vec::new(),
            founding_delay: Duration::from_millis(settings.founding_delay_ms),
            needs_permit: settings.explicit_founding == 1,
            relays_connections: settings.relay_connections == 1,
            link_queue_bytes: settings.link_queue_bytes,
            cores: settings.cores,
        },
        group: group_options(settings),
        log: log_options(settings),
        sleep: SleepOptions {
            after: Some(Duration::from_millis(settings.sleep_after_ms)).filter(|after| !after.is_zero()),
            background_wake_ups: count(settings.background_wake_ups),
            concurrent_wake_ups: count(settings.concurrent_wake_ups),
            max_awake_logs: count(settings.max_awake_logs),
        },
        storage: StorageOptions {
            journal: JournalConfig {
                segment_bytes: settings.segment_bytes,
                tail_cache_bytes: settings.tail_cache_bytes,
                frame_cache_bytes: settings.frame_cache_bytes,
                low_space_bytes: settings.low_space_bytes,
                allocates_reserve: true,
                ..JournalConfig::default()
            },
            scrub_bytes_per_second: settings.scrub_bytes_per_second,
            scrub_interval: Duration::from_millis(settings.scrub_interval_ms),
            ..defaults.storage
        },
        archive: ArchiveOptions {
            store: None,
            cache_bytes: settings.archive_cache_bytes,
            step_bytes: settings.archive_step_bytes,
            max_keys: count(settings.archive_max_keys),
            busy_bytes_per_second: settings.archive_bytes_per_second,
        },
        max_clock_skew: Duration::from_millis(settings.max_clock_skew_ms),
        default_batch_bytes: u32::try_from(settings.max_batch_bytes).unwrap_or(u32::MAX),
        ..defaults
    }
}

fn group_options(settings: &Settings) -> GroupOptions {
    GroupOptions {
        heartbeat: Duration::from_millis(settings.heartbeat_ms),
        heartbeat_followers: usize::try_from(settings.heartbeat_followers).unwrap_or(usize::MAX),
        election_min: Duration::from_millis(settings.election_timeout_min_ms),
        election_max: Duration::from_millis(settings.election_timeout_max_ms),
        save_state_bytes: settings.save_state_bytes,
        replication_bytes: settings.replication_bytes,
        floor_step_bytes: settings.floor_step_bytes,
    }
}

fn log_options(settings: &Settings) -> LogOptions {
    /// The decoded records of queues may take this fraction of the memory for readers, in addition to it.
    const READ_BUFFERS_PER_JOB_PAGES: u64 = 8;
    let in_memory = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    LogOptions {
        append_queue_bytes: settings.append_queue_bytes,
        staged_bytes: settings.staged_bytes,
        max_batch_bytes: settings.largest_max_batch_bytes,
        cursor_commit_interval: Duration::from_millis(settings.cursor_commit_interval_ms),
        job_pages: JobPages::new(
            in_memory(settings.read_buffer_bytes / READ_BUFFERS_PER_JOB_PAGES),
            in_memory(settings.max_decompressed_bytes),
        ),
        ..LogOptions::default()
    }
}
