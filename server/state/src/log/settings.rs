//! Checks of a batch against the configuration of its log.
//!
//! The leader checks before it proposes. This is no part of apply: batches that were proposed
//! under an earlier configuration stay.

use std::time::Duration;

use quipu_protocol::batch::{BatchHeader, Codecs, Compression};
use quipu_protocol::{LogConfig, Timestamp};

/// Returns true if [`check_batch`] needs the timestamps of the records.
pub fn limits_timestamps(config: &LogConfig) -> bool {
    let has_limit = config.max_timestamp_before_ms.is_some() || config.max_timestamp_after_ms.is_some();
    has_limit && !config.append_time
}

/// Checks a batch by its header and its oldest record. `now` is the leader's clock.
///
/// # Errors
/// Names the setting that forbids the batch.
pub fn check_batch(
    config: &LogConfig,
    header: &BatchHeader,
    oldest: Timestamp,
    now: Timestamp,
) -> Result<(), BatchRefusal> {
    if !config.codecs.contains(header.compression) {
        return Err(BatchRefusal::Codec { codec: header.compression, codecs: config.codecs });
    }
    if !limits_timestamps(config) {
        return Ok(());
    }
    let newest = header.max_timestamp;
    if let Some(bound) = config.max_timestamp_before_ms.map(Duration::from_millis)
        && is_further(now, oldest, bound)
    {
        return Err(BatchRefusal::TooOld { timestamp: oldest, now, bound });
    }
    if let Some(bound) = config.max_timestamp_after_ms.map(Duration::from_millis)
        && is_further(newest, now, bound)
    {
        return Err(BatchRefusal::TooNew { timestamp: newest, now, bound });
    }
    Ok(())
}

/// Returns true if `later` is more than `bound` after `earlier`.
fn is_further(later: Timestamp, earlier: Timestamp, bound: Duration) -> bool {
    let apart = i128::from(later.get()) - i128::from(earlier.get());
    u128::try_from(apart).is_ok_and(|apart| apart > bound.as_millis())
}

/// Reason why a log refuses a batch. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchRefusal {
    /// The log does not accept the batch's codec.
    #[error("the batch's codec is {codec}, but the log accepts {codecs}")]
    Codec {
        /// Codec of the batch.
        codec: Compression,
        /// Codecs that the log accepts.
        codecs: Codecs,
    },
    /// The log is compacted, and a record has no key.
    #[error("a record has no key, and the log keeps the newest record of each key (cleanup_policy): give it one")]
    NoKey,
    /// The log would replace timestamps that the producer has to keep.
    #[error(
        "the log replaces timestamps by the time of the append, and this producer needs its own, as every replica of \
         a state machine does: turn append_time off"
    )]
    ReplacesTimestamps,
    /// A record is too old.
    #[error(
        "a record's timestamp is {} and the leader's clock shows {}: \
         it may lie at most {} ms before (max_timestamp_before_ms)",
        .timestamp.get(), .now.get(), .bound.as_millis()
    )]
    TooOld {
        /// The record's timestamp.
        timestamp: Timestamp,
        /// The leader's clock.
        now: Timestamp,
        /// Largest allowed distance before the leader's clock.
        bound: Duration,
    },
    /// A record is too far in the future.
    #[error(
        "a record's timestamp is {} and the leader's clock shows {}: \
         it may lie at most {} ms after (max_timestamp_after_ms)",
        .timestamp.get(), .now.get(), .bound.as_millis()
    )]
    TooNew {
        /// The record's timestamp.
        timestamp: Timestamp,
        /// The leader's clock.
        now: Timestamp,
        /// Largest allowed distance after the leader's clock.
        bound: Duration,
    },
}

impl BatchRefusal {
    /// Name of the setting that forbids the batch, as in a log's configuration.
    pub const fn setting(&self) -> &'static str {
        match self {
            Self::Codec { .. } => "codecs",
            Self::NoKey => "cleanup_policy",
            Self::ReplacesTimestamps => "append_time",
            Self::TooOld { .. } => "max_timestamp_before_ms",
            Self::TooNew { .. } => "max_timestamp_after_ms",
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_protocol::batch::{BatchBuilder, Record};

    use super::*;

    const NOW: i64 = 1_700_000_000_000;

    /// The header of a batch with records at these times.
    fn header(compression: Compression, times: &[i64]) -> BatchHeader {
        let mut builder = BatchBuilder::new(compression);
        for time in times {
            builder.push(&Record::new(Timestamp::new(*time), Bytes::from(vec![7; 1_000]))).unwrap();
        }
        BatchHeader::parse(&builder.finish(None).unwrap()).unwrap()
    }

    fn setting_against(config: LogConfig, compression: Compression, times: &[i64]) -> Option<&'static str> {
        let oldest = Timestamp::new(*times.iter().min().unwrap());
        let taken = check_batch(&config, &header(compression, times), oldest, Timestamp::new(NOW));
        taken.err().map(|refused| refused.setting())
    }

    #[test]
    fn default_configuration_accepts_every_batch() {
        for codec in Compression::ALL {
            assert_eq!(setting_against(LogConfig::default(), codec, &[i64::MIN, i64::MAX]), None);
        }
    }

    #[test]
    fn codec_that_the_log_does_not_allow_is_refused() {
        let config = LogConfig { codecs: "none,lz4".parse().unwrap(), ..LogConfig::default() };
        for (codec, against) in
            [(Compression::None, None), (Compression::Lz4, None), (Compression::Zstd, Some("codecs"))]
        {
            assert_eq!(setting_against(config, codec, &[NOW]), against, "{codec}");
        }
    }

    #[test]
    fn timestamps_that_are_replaced_have_no_limits() {
        let limits =
            LogConfig { max_timestamp_before_ms: Some(1), max_timestamp_after_ms: Some(1), ..LogConfig::default() };
        let config = LogConfig { append_time: true, ..limits };
        assert_eq!(setting_against(config, Compression::None, &[i64::MIN, i64::MAX]), None);
    }

    #[test]
    fn timestamps_are_compared_with_the_leaders_clock_to_the_millisecond() {
        let (max_timestamp_before_ms, max_timestamp_after_ms) = (Some(1_000), Some(50));
        let config = LogConfig { max_timestamp_before_ms, max_timestamp_after_ms, ..LogConfig::default() };
        let against = |times: &[i64]| setting_against(config, Compression::None, times);
        assert_eq!(against(&[NOW, NOW + 50, NOW - 1_000]), None);
        assert_eq!(against(&[NOW, NOW - 1_001]), Some("max_timestamp_before_ms"));
        assert_eq!(against(&[NOW + 51, NOW]), Some("max_timestamp_after_ms"));
        assert_eq!(against(&[i64::MIN]), Some("max_timestamp_before_ms"));
        assert_eq!(against(&[i64::MAX]), Some("max_timestamp_after_ms"));
    }
}
