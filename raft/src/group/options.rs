//! Timing and limits of a group.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

/// Options of a group. [`Default`] suits four processes on two cores: a silent leader is replaced
/// within two seconds.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Interval between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// Number of followers to which a node sends heartbeats in one interval. A node with more followers sends each
    /// of them only every second or third heartbeat, unless the follower has readers or is late.
    pub heartbeat_followers: usize,
    /// Shortest election timeout: time without a leader after which a follower campaigns.
    pub election_min: Duration,
    /// Longest election timeout. Each campaign draws one between the two.
    pub election_max: Duration,
    /// Bytes of applied commands after which the machine's state is written to the key-value
    /// store. Bounds the number of entries that a restart applies again.
    pub save_state_bytes: u64,
    /// Largest size of the entries in one message to a follower, in bytes. A single larger
    /// entry is sent by itself.
    pub replication_bytes: u64,
    /// Bytes of unneeded entries after which a new snapshot is written and the entries are purged. If the last
    /// snapshot is larger than both this value and 1 MiB, its size is the threshold instead.
    pub floor_step_bytes: u64,
}

impl GroupOptions {
    /// Default options. They are also the defaults of a node's settings.
    pub const DEFAULT: Self = Self {
        heartbeat: Duration::from_millis(150),
        heartbeat_followers: 192,
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(1000),
        save_state_bytes: 64 << 20,
        replication_bytes: 1 << 20,
        floor_step_bytes: 4 << 20,
    };
}

impl Default for GroupOptions {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Options that contradict each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group options: {reason}")]
pub struct OptionsError {
    /// Name of the option and its bound.
    pub reason: String,
}

impl GroupOptions {
    /// Longest wait for the answer to a heartbeat or to a request for a vote. It is shorter than an
    /// election timeout, so that a lost request can be repeated.
    pub fn control_deadline(&self) -> Duration {
        self.election_min * 4 / 5
    }

    /// Converts the options to openraft's configuration.
    pub fn config(&self) -> Result<Config, OptionsError> {
        let refuse = |reason: &str| Err(OptionsError { reason: reason.to_owned() });
        if self.heartbeat.is_zero() {
            return refuse("heartbeat must be more than 0");
        }
        // One lost heartbeat must not depose a leader.
        if self.election_min < self.heartbeat * 2 {
            return refuse("election_min must be at least twice heartbeat");
        }
        if self.election_max <= self.election_min {
            return refuse("election_max must be more than election_min");
        }
        if self.save_state_bytes == 0 || self.replication_bytes == 0 || self.floor_step_bytes == 0 {
            return refuse("save_state_bytes, replication_bytes and floor_step_bytes must be more than 0");
        }
        let election_max = millis(self.election_max);
        let config = Config {
            cluster_name: "quipu".to_owned(),
            // A node sends the heartbeats itself. This is the time for which openraft waits for their
            // answers: a leader that ignored late ones would lose its lease on a slow node.
            heartbeat_interval: millis(self.control_deadline()),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: election_max,
            // A replica that was disconnected must not depose a live leader.
            enable_pre_vote: Some(true),
            // A leader that restarts is a follower until it is elected.
            enable_leader_restore: Some(false),
            // Never allowed: a replica that lost its disk comes back under another id.
            allow_log_reversion: Some(false),
            // This probe would mistake an idle group for one without a majority, because openraft does not see
            // claims. The module `lease` does the check instead.
            quorum_loss_probe_interval: None,
            // Snapshots are built on demand and purge nothing by themselves. Entries are purged
            // by explicit calls, up to the snapshot in the journal.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            removed_leader_step_down: StepDownPolicy::After(election_max),
            max_payload_entries: 1024,
            ..Config::default()
        };
        config.validate().map_err(|error| OptionsError { reason: error.to_string() })
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
