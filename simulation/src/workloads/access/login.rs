//! A client with one login. It appends, follows and makes single calls, whatever it may do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join3;
use quipu_protocol::environment::Task;
use quipu_sdk::{
    Action, AppendError, Client, Consistency, Denial, LogError, LogName, Login, NodeId, ProducerConfig, ReadError,
    ReadFrom, ReaderConfig, RequestError, Timestamp,
};

use crate::checkers::access::{Answer, Fact, Use};
use crate::environment::Host;
use crate::environment::clock::now;
use crate::environment::tls::{Holder, Identity};
use crate::history::{AppendConditions, Call};
use crate::workloads::{Context, append, client_config, record, value_of};

/// Longest pause between two calls, in milliseconds.
const PAUSE_MS: u64 = 200;
/// The same after a failed login, which may cost the node two derivations of a key.
const PAUSE_AFTER_LOGIN_MS: u64 = 2_000;
/// Time after which a single call is dropped.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval at which a reader checks if it has to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a value, in bytes: several seconds of a low quota.
const MAX_VALUE_BYTES: u64 = 2_000;

/// The credential that a client presents.
pub(super) enum Credential {
    Certificate(Holder),
    Secret(Login),
    /// The client uses no TLS.
    Plaintext,
}

/// A session that runs.
pub(super) struct Running {
    session: Arc<LoggedIn>,
    task: Task,
}

impl Running {
    /// Starts the session of the user and the login with these numbers.
    pub(super) fn start(context: &Context, log: &LogName, user: u64, login: u64, credential: Credential) -> Self {
        let (holder, secret) = match credential {
            Credential::Certificate(holder) => (Some(holder), None),
            Credential::Secret(secret) => (Some(Holder::ANONYMOUS), Some(secret)),
            Credential::Plaintext => (None, None),
        };
        let identity = context.host.identity.clone().zip(holder).map(|(own, holder)| Identity { holder, ..own });
        let environment = Host { identity, ..context.host.clone() }.environment();
        let config = client_config(&context.addresses).login(secret);
        let session = Arc::new(LoggedIn {
            context: context.clone(),
            client: Client::new(config, environment).expect("a good configuration"),
            log: log.clone(),
            user,
            login,
            started: context.tick_began(),
            has_contact: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        });
        let working = Arc::clone(&session);
        let task = context.spawn(async move {
            join3(Box::pin(working.append()), Box::pin(working.follow()), Box::pin(working.probe())).await;
        });
        Self { session, task }
    }

    /// Ends the sessions, once their appends are answered.
    pub(super) async fn end_all(all: Vec<Self>) {
        for running in &all {
            running.session.is_over.store(true, Ordering::Relaxed);
        }
        for running in all {
            running.task.join().await;
        }
    }
}

struct LoggedIn {
    context: Context,
    client: Client,
    log: LogName,
    user: u64,
    login: u64,
    started: Duration,
    /// True once a call has succeeded. Until then, all calls share the answers to first contacts.
    has_contact: AtomicBool,
    is_over: AtomicBool,
}

impl LoggedIn {
    /// Appends through one producer, whose stream stays open.
    async fn append(&self) {
        let context = &self.context;
        let config = ProducerConfig::default().delivery_timeout(Duration::from_secs(3));
        let producer = self.client.producer(&self.log, config).expect("a good configuration");
        let number = context.shared.counters.producer();
        // A denial may be the answer to any attempt to open a stream since the last success.
        let mut last_success = None;
        while self.is_active() {
            let began = context.tick_began();
            let values = context.shared.counters.values(1);
            let bytes = usize::try_from(context.below(MAX_VALUE_BYTES)).unwrap_or(0);
            let records = values.iter().map(|value| record(*value, bytes)).collect();
            let call = Call::Append { producer: number, values, conditions: AppendConditions::default() };
            let operation = context.invoke(self.log.as_str(), call);
            let answer = producer.append(records).await;
            let denial = if let Err(AppendError::Denied(denial)) = &answer { Some(denial.clone()) } else { None };
            if answer.is_ok() {
                self.record("append", Action::Append, began, Answer::Allowed);
                last_success = Some(began);
            } else if denial.is_some() {
                self.record("append", Action::Append, last_success.unwrap_or(self.started), Answer::Denied);
                if last_success.is_some() {
                    context.shared.recorder.mark(now(), "producer-denied-mid-stream");
                }
            }
            context.complete(operation, append::outcome(answer));
            self.pause(denial).await;
        }
    }

    /// Follows the log on one node, until an error.
    async fn follow(&self) {
        while self.is_active() {
            let config = self.on_any_node().from(ReadFrom::End).follow(true);
            let mut reader = self.client.reader(&self.log, config).expect("a good configuration");
            let began = self.context.tick_began();
            let earliest = self.earliest_request();
            let mut has_delivered = false;
            let denial = loop {
                match self.context.environment.clock.timeout(CHECK_INTERVAL, reader.next()).await {
                    _ if !self.is_active() => return,
                    Ok(Ok(Some(found))) => {
                        let answer = value_of(found.value.as_ref()).map_or(Answer::Allowed, Answer::Delivered);
                        self.record("follow", Action::Read, began, answer);
                        has_delivered = true;
                    }
                    Ok(Err(ReadError::Request(RequestError::Denied { denial, .. }))) => break Some(denial),
                    Ok(Ok(None) | Err(_)) => break None,
                    Err(_) => {}
                }
            };
            if denial.is_some() {
                self.record("follow", Action::Read, earliest, Answer::Denied);
                if has_delivered {
                    self.context.shared.recorder.mark(now(), "reader-denied-mid-stream");
                }
            }
            drop(reader);
            self.pause(denial).await;
        }
    }

    /// Makes short calls that a node answers alone, also if it is cut off from the others.
    async fn probe(&self) {
        while self.is_active() {
            let began = self.context.tick_began();
            let earliest = self.earliest_request();
            let denial = match self.context.environment.clock.timeout(PROBE_TIMEOUT, self.read_once()).await {
                Ok(Ok(())) => {
                    self.record("read", Action::Read, began, Answer::Allowed);
                    None
                }
                Ok(Err(Some(RequestError::Denied { denial, .. }))) => {
                    self.record("read", Action::Read, earliest, Answer::Denied);
                    Some(denial)
                }
                Ok(Err(_)) | Err(_) => None,
            };
            self.pause(denial).await;
        }
    }

    /// Reads a record, or searches for a time. The error is `None` if it concerns the log.
    async fn read_once(&self) -> Result<(), Option<RequestError>> {
        if self.context.below(4) == 0 {
            let found = self.client.offset_at(&self.log, Timestamp::new(0), Consistency::Local).await;
            return found
                .map(drop)
                .map_err(|error| if let LogError::Request(cause) = error { Some(cause) } else { None });
        }
        let config = self.on_any_node().max_records(1);
        let mut reader = self.client.reader(&self.log, config).expect("a good configuration");
        let found = reader.next().await;
        found.map(drop).map_err(|error| if let ReadError::Request(cause) = error { Some(cause) } else { None })
    }

    fn on_any_node(&self) -> ReaderConfig {
        let node = NodeId::new(1 + self.context.below(self.context.addresses.len() as u64));
        ReaderConfig::default().consistency(Consistency::Local).node(node)
    }

    /// Earliest time of a request whose denial a call can return that begins now.
    fn earliest_request(&self) -> Duration {
        if self.has_contact.load(Ordering::Relaxed) { self.context.tick_began() } else { self.started }
    }

    fn record(&self, call: &'static str, action: Action, began: Duration, answer: Answer) {
        self.has_contact.fetch_or(answer != Answer::Denied, Ordering::Relaxed);
        let needs = [Fact::User(self.user), Fact::Login(self.login), Fact::Permission(self.user, action)];
        let ended = self.context.tick_ends();
        self.context.access(|history| history.used(Use { call, needs, began, ended, answer }));
    }

    async fn pause(&self, denial: Option<Denial>) {
        let has_no_login = matches!(denial, Some(Denial::Unauthenticated { .. }));
        self.context.pause(if has_no_login { PAUSE_AFTER_LOGIN_MS } else { PAUSE_MS }).await;
    }

    fn is_active(&self) -> bool {
        self.context.is_working() && !self.is_over.load(Ordering::Relaxed)
    }
}
