//! All settings of a node in one table: name, unit, default, range and help. File format,
//! variables, flags, example file and checks follow from it.

use std::time::Duration;

use quipu_node::{ArchiveOptions, NodeConfig};
use quipu_protocol::units::{self, UnitError};
use quipu_raft::GroupOptions;
use quipu_state::LogOptions;
use quipu_storage::journal::JournalConfig;

/// Unit of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Milliseconds.
    Milliseconds,
    /// A number of things.
    Count,
    /// True (1) or false (0).
    Switch,
}

impl Unit {
    /// Name of the unit, for users.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Milliseconds => "ms",
            Self::Count | Self::Switch => "",
        }
    }

    /// Text to append to a number with this unit.
    pub(super) const fn suffix(self) -> &'static str {
        match self {
            Self::Bytes => " bytes",
            Self::Milliseconds => " ms",
            Self::Count | Self::Switch => "",
        }
    }
}

/// Reason why a text is not a value of a setting.
#[derive(Debug, thiserror::Error)]
pub enum InvalidNumber {
    /// The setting is a count or a switch, and the text is no number.
    #[error("expected a number that is not negative")]
    Plain,
    /// The setting is a size or a duration, and the text is none.
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// A setting: one row of the table.
pub struct Setting {
    /// `section.name`, as in the file.
    pub key: &'static str,
    /// Unit of the value.
    pub unit: Unit,
    /// Default value.
    pub default: u64,
    /// Smallest allowed value.
    pub least: u64,
    /// Largest allowed value.
    pub most: u64,
    /// Description of the setting's effect, for operators.
    pub about: &'static str,
    /// Returns the field of [`Settings`] that holds the value.
    slot: fn(&mut Settings) -> &mut u64,
}

pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;
pub(super) const GIB: u64 = 1 << 30;

/// Upper bound of `server.cores`.
pub(super) const MAX_CORES: u64 = 4_096;
const DAY_MS: u64 = 86_400_000;

const GROUP: GroupOptions = GroupOptions::DEFAULT;
const JOURNAL: JournalConfig = JournalConfig::DEFAULT;

/// Converts to whole milliseconds.
const fn ms(duration: Duration) -> u64 {
    duration.as_secs() * 1_000 + duration.subsec_millis() as u64
}

const fn is_within(least: u64, value: u64, most: u64) -> bool {
    least <= value && value <= most
}

/// Declares [`Settings`], [`SETTINGS`] and [`INTERNAL`] from one list, so that each field has a
/// row. Defaults of lower crates are used where they exist.
macro_rules! settings {
    (
        settings { $($field:ident = $key:literal, $unit:ident, $default:expr, $least:expr => $most:expr, $about:literal;)* }
        internal { $($hidden:ident = $name:literal, $of:ident, $at_first:expr, $from:expr => $to:expr, $note:literal;)* }
    ) => {
        /// Values of all settings and internal parameters.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $(#[doc = $about] pub $field: u64,)*
            $(#[doc = $note] pub $hidden: u64,)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($field: $default,)* $($hidden: $at_first,)* }
            }
        }

        /// The table of all settings, in the order of the example file.
        pub const SETTINGS: &[Setting] = &[$(row!($field = $key, $unit, $default, $least => $most, $about),)*];

        /// Parameters that only simulations and tests change. For an operator, they are unknown keys.
        pub(super) const INTERNAL: &[Setting] = &[$(row!($hidden = $name, $of, $at_first, $from => $to, $note),)*];
    };
}

/// A row of the table.
macro_rules! row {
    ($field:ident = $key:literal, $unit:ident, $default:expr, $least:expr => $most:expr, $about:literal) => {{
        assert!(is_within($least, $default, $most), "a default lies in its range");
        Setting {
            key: $key,
            unit: Unit::$unit,
            default: $default,
            least: $least,
            most: $most,
            about: $about,
            slot: |settings| &mut settings.$field,
        }
    }};
}

settings! {
    settings {
        heartbeat_ms = "raft.heartbeat_ms", Milliseconds, ms(GROUP.heartbeat), 10 => 10_000,
            "Interval between the heartbeats of a leader.";
        heartbeat_followers = "raft.heartbeat_followers", Count, GROUP.heartbeat_followers as u64, 1 => 10_000_000,
            "A node whose logs have more followers awake sends only every second or third heartbeat, unless one of them is read or late. That saves CPU time, and raises the age of the first local reads. A follower of a busy log counts five times.";
        election_timeout_min_ms = "raft.election_timeout_min_ms", Milliseconds, ms(GROUP.election_min), 50 => 60_000,
            "Lower limit of the election timeout. A follower that receives no heartbeat for a random time between the two limits starts an election. At least twice raft.heartbeat_ms.";
        election_timeout_max_ms = "raft.election_timeout_max_ms", Milliseconds, ms(GROUP.election_max), 100 => 120_000,
            "Upper limit of the election timeout. Greater than raft.election_timeout_min_ms.";
        relay_connections = "raft.relay_connections", Switch, 1, 0 => 1,
            "If the link between two nodes is cut, a third one carries their traffic. Without that, transactions and changes of topics can wait until the link is back.";
        sleep_after_ms = "raft.sleep_after_ms", Milliseconds, ms(NodeConfig::SLEEP_AFTER), 0 => 86_400_000,
            "A log without appends and linearizable reads for this long sleeps, and uses no CPU time. The next such request waits for an election. While more than 1,024 replicas are awake on the node, the time is at most 1 s, except for logs that are appended to often. 0 keeps all logs awake.";
        max_awake_logs = "raft.max_awake_logs", Count, NodeConfig::MAX_AWAKE_LOGS as u64, 8 => 100_000,
            "With so many replicas awake on the node, each log sleeps that was unused for raft.heartbeat_ms, and a wake-up waits as long for a free place. Raise it if more logs are in use all the time, and the node has the CPU time for their heartbeats.";
        concurrent_wake_ups = "raft.concurrent_wake_ups", Count, NodeConfig::CONCURRENT_WAKE_UPS as u64, 1 => 4_096,
            "Number of sleeping logs that the node wakes at a time for clients. Connections take turns. A request that has waited for 2 s is rejected, and the SDK retries it.";
        background_wake_ups = "raft.background_wake_ups", Count, NodeConfig::BACKGROUND_WAKE_UPS as u64, 1 => 4_096,
            "Number of sleeping logs that the node wakes at a time, to resync or to trim them. As many new replicas copy their logs beside these. While clients append, all but a sixteenth of them are woken with pauses.";
        save_state_bytes = "raft.save_state_bytes", Bytes, GROUP.save_state_bytes, KIB => 16 * GIB,
            "A replica saves its state after it has applied this many bytes of entries. After a crash, it applies at most as many again.";
        explicit_founding = "raft.explicit_founding", Switch, 0, 0 => 1,
            "Lets a node with an empty data directory create a cluster only after `quipu init`. Without it, a sole founder that has lost its disk can create a second cluster. Set it in production.";
        rejoin_after_removal = "raft.rejoin_after_removal", Switch, 0, 0 => 1,
            "After its removal from the cluster, the node DELETES its data at its next start, and waits until `quipu node resume` lets it join again. For orchestrators, which restart a removed node and keep its volume. Needs join.";
        max_batch_bytes = "log.max_batch_bytes", Bytes, NodeConfig::DEFAULT_BATCH_BYTES as u64, KIB => 64 * MIB,
            "Largest batch that an append may carry, for logs that are created without max_batch_bytes.";
        max_decompressed_bytes = "log.max_decompressed_bytes", Bytes, 128 * MIB, KIB => GIB,
            "Maximum size of a batch's decompressed records. At least log.max_batch_bytes.";
        check_records = "log.check_records", Switch, 1, 0 => 1,
            "Check every record of an append before accepting it. Without this, a batch with a wrong record count leaves offsets without records.";
        append_queue_bytes = "log.append_queue_bytes", Bytes, LogOptions::APPEND_QUEUE_BYTES, MIB => 4 * GIB,
            "Maximum size of the appends that wait on one log. Further ones are rejected as overloaded. A single batch is always accepted.";
        cursor_commit_interval_ms = "log.cursor_commit_interval_ms", Milliseconds, ms(LogOptions::CURSOR_COMMIT_INTERVAL), 0 => 60_000,
            "Minimum interval between entries that contain only cursor commits. Those that arrive in between are written together, or with the next append.";
        max_transaction_timeout_ms = "log.max_transaction_timeout_ms", Milliseconds, 3_600_000, 1_000 => DAY_MS,
            "Longest timeout of a transaction. An open one holds up the readers of its logs. Flink asks for an hour by default.";
        max_clock_skew_ms = "retention.max_clock_skew_ms", Milliseconds, ms(NodeConfig::MAX_CLOCK_SKEW), 1_000 => 86_400_000,
            "Maximum difference between this node's clock and the median of its peers' clocks. While it may be larger, or no peer was reachable for a minute, the node trims no log by age. Logs that it leads then use the median for their timestamps.";
        segment_bytes = "journal.segment_bytes", Bytes, JOURNAL.segment_bytes, MIB => 4 * GIB,
            "Size of a journal file, which is written once before its use. A multiple of 1 MiB. A larger batch gets a larger file. The default is at most 1/32 of the volume.";
        tail_cache_bytes = "journal.tail_cache_bytes", Bytes, JOURNAL.tail_cache_bytes, KIB => 64 * GIB,
            "Memory for the newest entries, for followers and for readers at the end of logs.";
        staged_bytes = "journal.staged_bytes", Bytes, LogOptions::STAGED_BYTES, 64 * KIB => 64 * GIB,
            "Maximum amount of data that waits for this node's disk. Beyond it, the node's logs reject appends as overloaded: a majority of other nodes may be faster than this disk.";
        rocksdb = "storage.rocksdb", Switch, 1, 0 => 1,
            "Keep the metadata in RocksDB, if the program was built with it. Otherwise a store in Rust is used. After a change, the next start reads the whole journal.";
        low_space_bytes = "storage.low_space_bytes", Bytes, JOURNAL.low_space_bytes, 0 => 1024 * GIB,
            "Free disk space to reserve, in addition to one journal file. While there is less, the node hands over its leaderships, and logs that need it for a majority reject appends. Reads, trims and deletions continue. Checkpoints need a quarter more, and a second journal file. The default is at most 1/32 of the volume.";
        scrub_bytes_per_second = "storage.scrub_bytes_per_second", Bytes, NodeConfig::SCRUB_BYTES_PER_SECOND, 0 => 16 * GIB,
            "Amount of stored data to read per second in search of damage; 0 disables the search. Each read counts as at least 16 KiB.";
        scrub_interval_ms = "storage.scrub_interval_ms", Milliseconds, ms(NodeConfig::SCRUB_INTERVAL), 1_000 => 31_536_000_000_u64,
            "Minimum time between the starts of two searches through all stored data.";
        archive_cache_bytes = "archive.cache_bytes", Bytes, ArchiveOptions::CACHE_BYTES, KIB => 1024 * GIB,
            "Memory for records that were read from compacted logs and from the object store. Allow 32 MiB for each reader of the store.";
        archive_max_keys = "archive.max_keys", Count, ArchiveOptions::MAX_KEYS as u64, 1 => 1_000_000_000,
            "Number of new keys that one run of key compaction handles. The default needs 75 MiB. More keys take further runs.";
        archive_bytes_per_second = "archive.bytes_per_second", Bytes, ArchiveOptions::BUSY_BYTES_PER_SECOND, MIB => 1024 * GIB,
            "Amount of data per second that key compaction, uploads and backups read while the node replicates appends. A log that grows gets four times its growth in addition. An idle node has no limit.";
        memory_bytes = "server.memory_bytes", Bytes, 0, 0 => 1024 * 1024 * GIB,
            "Memory of the node, at least 192 MiB. Below 2 GiB, the defaults of all caches and buffers shrink to fit. With 0, `quipu serve` takes the limit of its cgroup, if there is one.";
        cores = "server.cores", Count, NodeConfig::DEFAULT_CORES, 1 => MAX_CORES,
            "Number of cores that the node may use. The rates of background reads and of copies beside appends follow it. By default, `quipu serve` takes the cores of the machine, or the CPU limit of its cgroup.";
        append_buffer_bytes = "server.append_buffer_bytes", Bytes, 256 * MIB, MIB => 1024 * GIB,
            "Memory for the unanswered appends of all clients. While it is used up, further appends wait, or are refused as overloaded. The appends of one user wait once they have half of it. It also limits the size of a request, to between 8 and 64 MiB.";
        max_connections = "server.max_connections", Count, 4_096, 8 => 1_000_000,
            "Maximum number of open connections. Further ones are closed at once.";
        background_read_bytes_per_second = "server.background_read_bytes_per_second", Bytes, 32 * MIB, MIB => 1024 * GIB,
            "Amount of data per second that the node sends to all resync sessions and downloads of checkpoints together, while it replicates appends. Each batch counts as 1 KiB more than its size. An idle node has no limit. The default is 8 MiB for each of server.cores.";
        read_buffer_bytes = "server.read_buffer_bytes", Bytes, 256 * MIB, MIB => 1024 * GIB,
            "Memory for the unsent answers to all readers. While more than half is used, readers that have received nothing for 1 s may keep a quarter: the connections of further ones are closed.";
        metrics_logs = "server.metrics_logs", Count, 100, 0 => 10_000,
            "Number of logs with their own series in /metrics, the oldest ones first. quipu_logs_not_shown is the number of the others.";
        metrics_cursors = "server.metrics_cursors", Count, 1_000, 0 => 100_000,
            "Number of cursors with their own series in /metrics, of logs that this node leads. quipu_cursors_not_shown is the number of the others. Also limits the series of consumer groups.";
        console = "server.console", Switch, 1, 0 => 1,
            "Serves the web console on the HTTP address.";
        console_proxy_ends_tls = "server.console_proxy_ends_tls", Switch, 0, 0 => 1,
            "Lets a node with TLS serve the console in plaintext to a proxy that ends TLS, and that sends X-Forwarded-Proto: https. Passwords and records then cross the network behind the proxy without encryption. A proxy that connects with TLS does not need it.";
        reflection = "server.reflection", Switch, 1, 0 => 1,
            "Support gRPC reflection (grpc.reflection.v1), for tools such as grpcurl.";
        shutdown_grace_ms = "server.shutdown_grace_ms", Milliseconds, 10_000, 0 => 600_000,
            "Maximum time for a shutdown to finish requests and to hand leaderships over.";
        kafka_auto_create_topics = "kafka.auto_create_topics", Switch, 0, 0 => 1,
            "Create an unknown topic when one of Kafka's clients asks for it, and allows its creation.";
        kafka_default_partitions = "kafka.default_partitions", Count, 1, 1 => 10_000,
            "Number of partitions of a topic that Kafka's clients create without naming one.";
        kafka_offsets_retention_ms = "kafka.offsets_retention_ms", Milliseconds, 7 * DAY_MS, 60_000 => 3_650 * DAY_MS,
            "A consumer group that has had neither members nor commits for this long is deleted, with its offsets.";
        kafka_initial_rebalance_delay_ms = "kafka.initial_rebalance_delay_ms", Milliseconds, 3_000, 0 => 300_000,
            "Time for which an empty consumer group waits for further members, before its first rebalance.";
        kafka_min_session_timeout_ms = "kafka.min_session_timeout_ms", Milliseconds, 1_000, 200 => 300_000,
            "Smallest session.timeout.ms that a member of a consumer group may request.";
        kafka_consumer_session_timeout_ms = "kafka.consumer_session_timeout_ms", Milliseconds, 45_000, 1_000 => 1_800_000,
            "A member with group.protocol=consumer is removed after this time without a heartbeat. It sends 15 in that time.";
        kafka_idle_timeout_ms = "kafka.idle_timeout_ms", Milliseconds, 600_000, 1_000 => DAY_MS,
            "A connection of Kafka's clients is closed after this time without a request.";
        insecure = "security.insecure", Switch, 0, 0 => 1,
            "Allow a node without certificates to listen on other addresses than loopback. Anybody who reaches it can then read, change and delete all logs.";
        allow_plaintext = "security.allow_plaintext", Switch, 0, 0 => 1,
            "With certificates, also accept connections without TLS and without a login, and open such ones to nodes without TLS. Only for the time in which a running cluster is secured.";
        allow_downgrade = "security.allow_downgrade", Switch, 0, 0 => 1,
            "Allow a node without certificates to start on a data directory that was last served with them. Users and permissions then no longer apply.";
        max_rules_age_ms = "security.max_rules_age_ms", Milliseconds, 4_000, 0 => 86_400_000,
            "Maximum age of the node's copy of users and permissions. A node that has not reached the catalog's leader for longer refuses users, since it might miss a revocation. 0 serves them by the last known rules without a limit.";
        login_timeout_ms = "security.login_timeout_ms", Milliseconds, 10_000, 100 => 600_000,
            "Time for a new connection to complete its handshake and its login.";
        logins_per_address = "security.logins_per_address", Count, 256, 1 => 1_024,
            "Maximum number of connections from one IP address that have not logged in yet. A further one closes the oldest.";
        oauth_clock_skew_ms = "oauth.clock_skew_ms", Milliseconds, 30_000, 0 => 600_000,
            "Tolerated difference between the clocks of the OpenID provider and of the node. A token is accepted for this long before its beginning, and after its expiry.";
        oauth_refresh_ms = "oauth.refresh_ms", Milliseconds, 300_000, 5_000 => DAY_MS,
            "Interval at which the provider's keys are loaded again, so that a withdrawn key ends. A token of an unknown key causes an earlier load, at most every 5 s.";
        oauth_max_keys_age_ms = "oauth.max_keys_age_ms", Milliseconds, DAY_MS, 0 => 30 * DAY_MS,
            "Maximum age of the provider's keys while they cannot be loaded again. Beyond it, the node accepts no token, since it might miss the withdrawal of a key. 0 uses the last keys without a limit.";
        sample_per_million = "telemetry.sample_per_million", Count, 10_000, 0 => 1_000_000,
            "Number of appends to trace, of a million without a trace context of their client. Those with one are traced if it says so. Needs telemetry.otlp_endpoint.";
    }
    internal {
        founding_delay_ms = "raft.founding_delay_ms", Milliseconds, 1_500, 0 => 60_000,
            "Time for which a new node without peers waits for calls of an existing cluster, before it creates one.";
        replication_bytes = "raft.replication_bytes", Bytes, GROUP.replication_bytes, KIB => 64 * MIB,
            "Maximum size of the entries in one message to a follower. A single entry always fits.";
        link_queue_bytes = "raft.link_queue_bytes", Bytes, NodeConfig::LINK_QUEUE_BYTES, MIB => NodeConfig::LINK_QUEUE_BYTES,
            "Maximum size of the messages that wait for one peer. A single message always fits.";
        frame_cache_bytes = "journal.frame_cache_bytes", Bytes, JOURNAL.frame_cache_bytes, MIB => 64 * GIB,
            "Memory for old entries that are read ahead, or kept for further readers.";
        connection_window_bytes = "server.connection_window_bytes", Bytes, 16 * MIB, 256 * KIB => GIB,
            "HTTP/2 flow-control window of a connection, of which one stream may use a quarter. The default is enough for a few batches in flight on a fast network.";
        largest_max_batch_bytes = "log.largest_max_batch_bytes", Bytes, LogOptions::MAX_BATCH_BYTES, KIB => 64 * MIB,
            "Largest max_batch_bytes of a log. At least log.max_batch_bytes.";
        floor_step_bytes = "log.floor_step_bytes", Bytes, GROUP.floor_step_bytes, 1 => GIB,
            "Amount of trimmed records of a log after which their entries are purged. Each purge writes the log's state once more.";
        archive_step_bytes = "archive.step_bytes", Bytes, ArchiveOptions::STEP_BYTES, 1 => 64 * MIB,
            "Size of an object, and of new records that are worth a rewrite.";
        capacity_bytes = "storage.capacity_bytes", Bytes, 0, 0 => 1024 * GIB,
            "Size that the node assumes for its disk, to rehearse a full one. 0 for that of the file system.";
        http_connections = "server.http_connections", Count, 64, 1 => 4_096,
            "Maximum number of HTTP requests in progress, apart from probes. As many further connections may wait for their requests.";
        http_connection_ms = "server.http_connection_ms", Milliseconds, 10_000, 100 => 60_000,
            "Maximum duration of an HTTP connection, from its start to the last byte of its only answer.";
        append_stream_appends = "server.append_stream_appends", Count, 4_096, 1 => 65_536,
            "Maximum number of appends in flight on one Append stream. Further ones are not read from the stream.";
        append_stream_bytes = "server.append_stream_bytes", Bytes, 64 * MIB, KIB => 4 * GIB,
            "Maximum size of the batches in flight on one Append stream. A single batch always fits.";
        read_response_bytes = "server.read_response_bytes", Bytes, MIB, KIB => 64 * MIB,
            "Default and maximum size of the batches in one answer of a Read stream. A single batch always fits.";
    }
}

impl Setting {
    /// Returns the setting's value in `settings`.
    pub fn get(&self, settings: &Settings) -> u64 {
        // `slot` needs a mutable reference.
        *(self.slot)(&mut settings.clone())
    }

    /// Parses a value: digits, also in groups (`1_000`). A size or a duration may have a unit, and a switch can be
    /// `true` or `false`.
    pub(super) fn parse(&self, text: &str) -> Result<u64, InvalidNumber> {
        match (self.unit, text) {
            (Unit::Bytes, _) => Ok(units::parse_size(text)?),
            (Unit::Milliseconds, _) => Ok(units::parse_milliseconds(text)?),
            (Unit::Switch, "true") => Ok(1),
            (Unit::Switch, "false") => Ok(0),
            _ => text.replace('_', "").parse().map_err(|_| InvalidNumber::Plain),
        }
    }

    /// Formats the value in `settings` for users.
    pub(super) fn text(&self, settings: &Settings) -> String {
        match self.unit {
            Unit::Switch => (self.get(settings) == 1).to_string(),
            _ => self.get(settings).to_string(),
        }
    }

    pub(super) fn set(&self, settings: &mut Settings, value: u64) {
        *(self.slot)(settings) = value;
    }

    /// Finds a setting by its name.
    pub fn find(key: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    /// Finds an internal parameter by its name.
    pub(super) fn find_internal(key: &str) -> Option<&'static Self> {
        INTERNAL.iter().find(|parameter| parameter.key == key)
    }
}
