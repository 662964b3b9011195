//! Traits and types that programs use without another dependency.

use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::environment::{BoxFuture, Clock};
use quipu_sdk::{
    AppendError, Bytes, Client, ClientConfig, ClientError, ConfigError, Environment, PositionError, ProducerConfig,
    Record, Timestamp, system,
};

use crate::scripted::log;

#[test]
fn errors_of_different_operations_share_one_trait() {
    let classify = |error: &dyn ClientError| (error.is_retryable(), error.has_no_side_effects());
    let waited = Duration::ZERO;
    assert_eq!(classify(&AppendError::Unavailable { waited, last: None }), (true, true));
    assert_eq!(classify(&AppendError::OutcomeUnknown { append: None, waited, last: None }), (false, false));
    assert_eq!(classify(&ConfigError::NoBootstrap), (false, true));
    assert_eq!(classify(&PositionError::Unavailable(Arc::new(std::fmt::Error))), (true, false));
    assert_eq!(classify(&PositionError::Fenced), (false, false));
}

/// A clock whose wall time is always 42.
struct FixedWallClock(Arc<dyn Clock>);

impl Clock for FixedWallClock {
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::new(42)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }
}

#[tokio::test]
async fn program_can_provide_its_own_clock() {
    let clock = Arc::new(FixedWallClock(system::environment().clock));
    let environment = Environment { clock, ..system::environment() };
    let client = Client::new(ClientConfig::new(["127.0.0.1:1"]), environment).expect("a good configuration");
    let producer = client.producer(&log(), ProducerConfig::default()).expect("a good configuration");
    assert_eq!(producer.record("a"), Record::new(Timestamp::new(42), Bytes::from_static(b"a")));
}
