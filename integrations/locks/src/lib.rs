//! A lock and configuration service. It takes a client and an environment, so that the same code runs over an embedded
//! node, in the test kit and in the simulator.
//!
//! Every process serves every request. A lock expires once any process has seen it unchanged for its time to live, by its
//! own monotonic clock. An owner that counts from *before* its request therefore gives up first.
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

/// The state, in a channel that notifies watches.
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

/// Proposes the expiry of each lock whose last renewal this process has seen for its time to live. Never ends.
async fn expire(replica: Replica<Machine>, state: watch::Receiver<State>, clock: Arc<dyn Clock>) {
    let mut deadlines = BTreeMap::new();
    loop {
        let locks = state.borrow().locks.clone();
        let now = clock.monotonic();
        let known = std::mem::take(&mut deadlines);
        for (name, Lock { renewal, ttl_ms, .. }) in locks {
            let deadline = known.get(&renewal).copied().unwrap_or(now + Duration::from_millis(ttl_ms.into()));
            deadlines.insert(renewal, deadline);
            if deadline <= now
                && let Ok(request) = serde_json::to_vec(&Request::Expire(name, renewal))
            {
                // After an error, the next round repeats it.
                let _ = replica.propose(request).await;
            }
        }
        clock.sleep(EXPIRY_INTERVAL).await;
    }
}
