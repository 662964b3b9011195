//! A lock and configuration service. It takes a client and an environment, so that the same code runs over an embedded
//! node, in the test kit and in the simulator.
//!
//! Every process serves every request. A lock expires once any process has seen it unrenewed for its time to live, by
//! that process's monotonic clock. An owner should count the time to live from *before* it sends its request. It then
//! stops using the lock before any process lets it expire.
#![forbid(unsafe_code)]

mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_embedded::sdk::environment::{Clock, Task};
use quipu_embedded::sdk::{
    BoxError, Client, Environment, Image, LogConfig, LogName, ReadRecord, Replica, ReplicaError, StateMachine,
};
use tokio::sync::watch;

pub use state::{Answer, Lock, Request, State};

/// Interval at which expired locks are released.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// One process of the service.
pub struct Service {
    replica: Replica<Machine>,
    state: watch::Receiver<State>,
    _expiring: Task,
}

/// The replicated state. It lives in a watch channel, so that [`Service::watch`] can wait for changes.
struct Machine(watch::Sender<State>);

impl StateMachine for Machine {
    type Command = Request;
    type Output = Answer;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self(watch::Sender::default()))
    }

    fn decode(record: &ReadRecord) -> Result<Request, BoxError> {
        Ok(serde_json::from_slice(record.value.as_deref().unwrap_or_default())?)
    }

    fn apply(&mut self, request: Request) -> Answer {
        let mut answer = Answer::default();
        self.0.send_modify(|state| answer = state.execute(request));
        answer
    }

    fn image(&self) -> Image {
        Image::new(self.0.borrow().clone(), |state, output| serde_json::to_writer(output, &state))
    }

    fn restore(&mut self, input: &mut dyn std::io::Read) -> Result<(), BoxError> {
        self.0.send_replace(serde_json::from_reader(input)?);
        Ok(())
    }
}

impl Service {
    /// Starts the process, and returns once it has caught up.
    pub async fn start(client: &Client, environment: &Environment) -> Result<Self, ReplicaError> {
        let (sender, state) = watch::channel(State::default());
        let log = "locks".parse::<LogName>().expect("a valid name");
        let config = LogConfig::default().trim_to_checkpoint(true);
        let replica = client.replica(&log, Machine(sender)).create_log(config).start().await?;
        replica.caught_up().await?;
        let expiring = expire(replica.clone(), state.clone(), Arc::clone(&environment.clock));
        Ok(Self { replica, state, _expiring: environment.tasks.spawn("expire", Box::pin(expiring)) })
    }

    /// Executes a request, linearizably. After an error, a change may still take effect.
    pub async fn execute(&self, request: Request) -> Result<Answer, BoxError> {
        match request {
            Request::Get(key) => Ok(self.replica.read(|machine| machine.0.borrow().get(&key)).await?),
            change => Ok(self.replica.propose(serde_json::to_vec(&change)?).await?),
        }
    }

    /// Waits until `key` has a token above `after`. Values in between may be skipped.
    pub async fn watch(&self, key: &str, after: u64) -> Result<Answer, BoxError> {
        let mut states = self.state.clone();
        let state = states.wait_for(|state| state.get(key).token > after).await?;
        Ok(state.get(key))
    }

    /// A copy of this process's state, which may lack recent changes.
    pub fn local_state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Waits until this process cannot continue.
    pub async fn failed(&self) -> BoxError {
        self.replica.stopped().await.into()
    }
}

/// Proposes the expiry of each lock that has not been renewed for its time to live. That time counts from the moment at
/// which this process first saw the last renewal. Never returns.
async fn expire(replica: Replica<Machine>, state: watch::Receiver<State>, clock: Arc<dyn Clock>) {
    let mut deadlines = BTreeMap::new();
    loop {
        let locks = state.borrow().locks.clone();
        let now = clock.monotonic();
        let earlier_deadlines = std::mem::take(&mut deadlines);
        for (name, Lock { renewal, ttl_ms, .. }) in locks {
            let deadline =
                earlier_deadlines.get(&renewal).copied().unwrap_or(now + Duration::from_millis(ttl_ms.into()));
            deadlines.insert(renewal, deadline);
            if deadline <= now
                && let Ok(request) = serde_json::to_vec(&Request::Expire(name, renewal))
            {
                // If the proposal fails, the next round makes it again.
                let _ = replica.propose(request).await;
            }
        }
        clock.sleep(EXPIRY_INTERVAL).await;
    }
}
