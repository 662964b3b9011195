//! Sends requests to a cluster. Retries hide failing nodes from callers.
//!
//! ```text
//!   Cluster ── Directory      cached nodes and leaders              (pure)
//!      │       Binding        the cluster's id, sent with each call
//!      │       Channels       one connection per address
//!      │       SilenceTimer   time without an answer
//!      │       WriterSession  heartbeats for all leaderships
//!      └─ RetryLoop           retries of one operation
//!           ├─ RetryRound     nodes that were tried in this round   (pure)
//!           └─ Backoff        waits between rounds                  (pure)
//! ```
//!
//! Retries go in rounds. Within a round, each node is tried at most once and without a wait, the
//! known leader first. The waits between rounds grow. [`error_class`] decides what an error means
//! for the next step. Before its first request, a client makes [`contact`] with its cluster.
//!
//! Invariant: A client belongs to the cluster of its first contact. Every call names it, and nodes of other clusters
//! reject the call. A saved position names its cluster too, and is checked before anything is read at it.

mod append_stream;
mod backoff;
mod binding;
mod channels;
mod contact;
mod directory;
pub(crate) mod error_class;
mod new_leader;
mod retry;
mod round;
mod silence;
mod writer_session;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quipu_protocol::access::KeyId;
use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::grpc::Answer;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{ClusterId, NodeId, v1};
use tokio::sync::{Semaphore, watch};
use tonic::{Response, Status};

use crate::{ClientConfig, ClusterMismatch, ConfigError};
use binding::Binding;
use channels::Channels;
use contact::Contact;
use directory::Directory;
use error_class::Failure;
use silence::Unanswered;

pub(crate) use append_stream::{AppendStream, StreamLoad, StreamMember};
pub(crate) use binding::Channel;
pub(crate) use channels::{MAX_MESSAGE_BYTES, ReadingChannel};
pub(crate) use directory::Target;
pub(crate) use retry::RetryLoop;
pub use silence::Silence;
pub(crate) use silence::SilenceTimer;
pub(crate) use writer_session::{SessionState, WriterSession};

pub(crate) use crate::errors::{CallError, Refusal};

/// The message of a response, with its type hidden.
type AnyMessage = Box<dyn Any + Send>;
type AnyAnswer<'a> = Answer<'a, AnyMessage>;

/// Connections to a cluster and its cached metadata, shared by all clones of a client.
pub(crate) struct Cluster {
    pub(crate) environment: Environment,
    pub(crate) config: ClientConfig,
    binding: Binding,
    channels: Channels,
    /// The key of the certificate that the client had when it was created. A different key shows that the certificate
    /// was renewed.
    first_key: Option<KeyId>,
    directory: Mutex<Directory>,
    discovery: watch::Sender<Discovery>,
    discovering: Mutex<Option<Task>>,
    /// Limits the searches for new leaders.
    searches: Semaphore,
    pings: new_leader::Pings,
    pub(crate) silence: Arc<SilenceTimer>,
    writer_session: Mutex<writer_session::SharedSession>,
}

/// State of the search for the cluster's nodes.
#[derive(Default)]
struct Discovery {
    is_under_way: bool,
    /// Outcome of the last first contact. Unknown once the client is bound to a cluster.
    contact: Contact,
}

/// Ends a discovery when it is dropped, even if its task was aborted.
struct DiscoveryEnd {
    discovery: watch::Sender<Discovery>,
    contact: Contact,
}

impl Drop for DiscoveryEnd {
    fn drop(&mut self) {
        let contact = std::mem::take(&mut self.contact);
        self.discovery.send_replace(Discovery { is_under_way: false, contact });
    }
}

fn own_key(environment: &Environment) -> Option<KeyId> {
    Some(environment.tls.as_ref()?.own()?.certificate.key)
}

impl Cluster {
    pub(crate) fn new(config: ClientConfig, environment: Environment) -> Result<Arc<Self>, ConfigError> {
        config.validate()?;
        if config.login.is_some() && environment.tls.is_none() {
            return Err(ConfigError::LoginWithoutTls);
        }
        let binding = Binding::new(&config)?;
        let channels = Channels::new(environment.clone(), &config, binding.clone());
        // Check all bootstrap addresses now, not on first use.
        for address in &config.bootstrap {
            channels.shared(address)?;
        }
        let directory = Mutex::new(Directory::new(config.bootstrap.clone()));
        let discovery = watch::Sender::default();
        let discovering = Mutex::default();
        let searches = Semaphore::new(new_leader::MAX_SEARCHES);
        let silence = Arc::default();
        Ok(Arc::new(Self {
            first_key: own_key(&environment),
            environment,
            config,
            binding,
            channels,
            directory,
            discovery,
            discovering,
            searches,
            pings: new_leader::Pings::default(),
            silence,
            writer_session: Mutex::default(),
        }))
    }

    /// Sends a request to the node that `target` describes. Tries other nodes and retries until
    /// there is an answer or `retry_timeout` has passed.
    pub(crate) async fn call<T, F>(
        self: &Arc<Self>,
        target: Target,
        request: impl Fn(Channel) -> F + Sync,
    ) -> Result<NodeResponse<T>, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.silence.on_request(self.now());
        self.call_within(self.config.request_timeout, target, request).await
    }

    /// Same as [`call`](Self::call), with `limit` as the timeout of each attempt. For long polls,
    /// which a node may leave unanswered for a while: they count as unanswered only after a failed
    /// attempt.
    pub(crate) async fn call_within<T, F>(
        self: &Arc<Self>,
        limit: Duration,
        target: Target,
        request: impl Fn(Channel) -> F + Sync,
    ) -> Result<NodeResponse<T>, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let erased = |channel| -> AnyAnswer<'_> {
            let answer = request(channel);
            Box::pin(async move { Ok(Response::new(Box::new(answer.await?.into_inner()) as AnyMessage)) })
        };
        let NodeResponse { address, value } = self.retry(limit, target, &erased).await?;
        let value = value.downcast().expect("the response has the type that the request returns");
        Ok(NodeResponse { address, value: *value })
    }

    /// The loop of all calls. It is boxed and not generic, so that it is compiled only once.
    fn retry<'a, 'request>(
        self: &'a Arc<Self>,
        limit: Duration,
        target: Target,
        request: &'a (dyn Fn(Channel) -> AnyAnswer<'request> + Sync),
    ) -> BoxFuture<'a, Result<NodeResponse<AnyMessage>, CallError>> {
        Box::pin(async move {
            let mut retry = RetryLoop::new(Arc::clone(self), target, Some(self.config.retry_timeout));
            loop {
                let address = retry.next_address().await?;
                let attempt = tokio::select! {
                    biased;
                    attempt = self.attempt(limit, &address, &request) => attempt,
                    failure = retry.find_successor(&address, limit) => {
                        self.channels.discard(&address);
                        Err(failure)
                    }
                };
                match attempt {
                    Ok(value) => {
                        retry.succeeded(&address);
                        self.silence.on_response(None);
                        return Ok(NodeResponse { address, value });
                    }
                    Err(failure) => {
                        self.silence.on_request(self.now());
                        retry.failed(&address, failure)?;
                    }
                }
            }
        })
    }

    /// Same as [`call_within`](Self::call_within), without a limit for all attempts. For requests that
    /// change nothing.
    pub(crate) async fn call_until_answered<T, F>(
        self: &Arc<Self>,
        limit: Duration,
        target: Target,
        request: impl Fn(Channel) -> F + Sync,
    ) -> Result<NodeResponse<T>, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        loop {
            match self.call_within(limit, target.clone(), &request).await {
                Err(CallError::GivenUp(error)) if error.is_retryable() => self.back_off().await,
                answer => return answer.map_err(|error| error.with_maybe_done(false)),
            }
        }
    }

    /// Returns a request id: 16 random bytes.
    pub(crate) fn request_id(&self) -> bytes::Bytes {
        let random = &*self.environment.random;
        [random.next(), random.next()].iter().flat_map(|half| half.to_be_bytes()).collect()
    }

    /// One attempt at one node, within `limit`.
    async fn attempt<T, F>(&self, limit: Duration, address: &str, request: &impl Fn(Channel) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let channel = self.channel(address)?;
        match self.environment.clock.timeout(limit, request(channel)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let failure = error_class::of_status(address, &status);
                self.discard_if_foreign(address, &failure);
                Err(failure)
            }
            Err(_) => {
                // The connection may be dead: open a new one next time.
                self.channels.discard(address);
                Err(error_class::timed_out(address, limit))
            }
        }
    }

    /// The connection to `address` that requests and appends share.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Failure> {
        self.channels.shared(address).map_err(|error| error_class::bad_address(address, error))
    }

    /// The Append stream to `address`.
    pub(crate) fn append_stream(
        &self,
        address: &str,
        trace: Option<TraceContext>,
    ) -> Result<Arc<AppendStream>, Failure> {
        self.channels.append_stream(address, trace).map_err(|error| error_class::bad_address(address, error))
    }

    /// Returns a reader's place on a connection to `address`.
    pub(crate) fn reading_channel(&self, address: &str) -> Result<ReadingChannel, Failure> {
        self.channels.reading(address).map_err(|error| error_class::bad_address(address, error))
    }

    /// Assigns no further readers to a connection that may be dead.
    pub(crate) fn discard_reading_channel(&self, address: &str, channel: &ReadingChannel) {
        self.channels.discard_reading(address, channel);
    }

    /// Removes the shared connection to `address` from the cache, since it may be dead.
    pub(crate) fn discard_channel(&self, address: &str) {
        self.channels.discard(address);
    }

    /// Discards the connections to `address` if a node of another cluster has answered. They would
    /// keep reaching that node after the address has returned to the client's own cluster.
    fn discard_if_foreign(&self, address: &str, failure: &Failure) {
        if matches!(failure.class, error_class::ErrorClass::OtherCluster(_)) {
            self.channels.discard_all(address);
        }
    }

    /// Reloads the certificates, and returns true if the client's key has changed since the client was created. An open
    /// connection may then have presented the old certificate.
    fn has_renewed_key(&self) -> bool {
        let (Some(tls), Some(_)) = (&self.environment.tls, self.first_key) else { return false };
        // If the files are invalid, the former certificates stay in use.
        let _ = tls.reload();
        own_key(&self.environment) != self.first_key
    }

    /// Returns the time of the monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        self.environment.clock.monotonic()
    }

    /// Waits before an operation that has reached `retry_timeout` starts over. That timeout may be 0, so that the
    /// caller would spin without this pause.
    pub(crate) async fn back_off(&self) {
        let wait = self.environment.random.jittered(self.config.retry_backoff_max);
        self.environment.clock.sleep(wait).await;
    }

    /// Returns the address of `node`, if it is cached.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.directory.lock().address_of(node)
    }

    /// Updates the cache from a status that the node at `address` has returned. The first node that
    /// names a cluster binds the client to it.
    pub(crate) fn on_status(&self, address: &str, status: &v1::StatusResponse) -> Result<(), ClusterMismatch> {
        if status.cluster_id != 0 {
            let found = ClusterId::new(status.cluster_id);
            let expected = self.binding.bind(found);
            if expected != found {
                return Err(ClusterMismatch::Moved { address: address.to_owned(), expected, found });
            }
        }
        self.directory.lock().on_status(status);
        Ok(())
    }

    /// Returns how long the cluster has not answered; `None` if no request is open.
    pub(crate) fn describe_silence(&self) -> Option<Silence> {
        let Unanswered { since, last } = self.silence.unanswered()?;
        let addresses = self.directory.lock().candidates(&Target::Any, 0);
        Some(Silence { waited: self.now().saturating_sub(since), addresses, last })
    }

    /// Returns the id of the client's cluster, after the first contact if there was none yet.
    pub(crate) async fn bind(self: &Arc<Self>) -> Result<ClusterId, CallError> {
        let mut retry = RetryLoop::new(Arc::clone(self), Target::Any, Some(self.config.retry_timeout));
        loop {
            if let Some(id) = self.id() {
                return Ok(id);
            }
            // Asking for an address makes the first contact, which binds the client unless the node has no cluster yet.
            retry.next_address().await?;
        }
    }

    /// Id of the client's cluster; `None` before the first contact.
    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.binding.cluster()
    }

    /// True once the client is bound to a cluster.
    fn is_bound(&self) -> bool {
        self.binding.cluster().is_some()
    }

    /// Makes first contact, or waits for an attempt that is under way.
    async fn contact(self: &Arc<Self>) -> Contact {
        let mut discovery = self.discovery.subscribe();
        self.discover();
        let ended = discovery.wait_for(|discovery| !discovery.is_under_way).await;
        ended.map(|discovery| discovery.contact.clone()).unwrap_or_default()
    }

    /// Updates the list of nodes in the background, unless that is under way.
    pub(crate) fn discover(self: &Arc<Self>) {
        let mut discovering = self.discovering.lock();
        if self.discovery.borrow().is_under_way {
            return;
        }
        self.discovery.send_replace(Discovery { is_under_way: true, contact: Contact::Unknown });
        let end = DiscoveryEnd { discovery: self.discovery.clone(), contact: Contact::Unknown };
        // Weak, so that the task does not keep an unused cluster alive.
        let weak = Arc::downgrade(self);
        let discover = async move {
            let mut end = end;
            let Some(cluster) = weak.upgrade() else { return };
            if !cluster.is_bound() {
                end.contact = contact::make(&cluster).await;
                return;
            }
            let addresses = cluster.directory.lock().candidates(&Target::Any, 0);
            drop(cluster);
            for address in addresses {
                let Some(cluster) = weak.upgrade() else { return };
                let request = |channel| async { ClusterClient::new(channel).status(contact::addresses_only()).await };
                let answer = cluster.attempt(cluster.config.request_timeout, &address, &request).await;
                if answer.is_ok_and(|status| cluster.on_status(&address, &status).is_ok()) {
                    return;
                }
            }
        };
        *discovering = Some(self.environment.tasks.spawn("sdk-discovery", Box::pin(discover)));
    }
}

/// A response, and the address of the node that sent it.
pub(crate) struct NodeResponse<T> {
    pub(crate) address: String,
    pub(crate) value: T,
}
