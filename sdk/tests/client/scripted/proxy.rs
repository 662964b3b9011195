//! A gRPC proxy for one node. It refuses, holds back and damages messages as a [`Script`] says.
//!
//! It stores no logs: every successful answer comes from the node.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::environment::{Environment, Listener};
use quipu_protocol::transport::incoming;
use quipu_protocol::v1;
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_sdk::{Client, LogName, NodeId};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::Grpc;
use tonic::transport::{self, Channel, Server};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::{ServiceExt as _, service_fn};

/// Action for the next append.
#[derive(Clone, Debug)]
pub(crate) enum OnAppend {
    /// Append it and answer.
    Land,
    /// Append it, and hold the answer back until another append is answered.
    LandAndAnswerLate,
    /// Append it, then break the stream without an answer.
    LandAndBreak,
    /// Append it, and answer with an outcome that the client does not know.
    LandWithLaterOutcome,
    /// Break the stream without appending it.
    Break,
    /// Store it for later, without an answer: it becomes a straggler.
    Hold,
    /// Refuse it.
    Refuse(v1::Error),
    /// Make this node the leader, and answer accordingly.
    MoveLeader(u64),
}

/// Action for the next read, after it has sent a number of batches.
#[derive(Clone, Debug)]
pub(crate) enum OnRead {
    /// Break the stream.
    BreakAfter(usize),
    /// End the stream as if all records were read.
    EndAfter(usize),
    /// Send nothing more.
    StallAfter(usize),
    /// Leave a batch out.
    SkipAfter(usize),
    /// Flip a bit in a batch.
    CorruptAfter(usize),
    /// Refuse it.
    Refuse(v1::Error),
}

/// The next faults of all proxies, and the requests that they have received.
#[derive(Default)]
pub(super) struct Script {
    pub(super) on_append: VecDeque<OnAppend>,
    pub(super) on_read: VecDeque<OnRead>,
    pub(super) on_change: VecDeque<v1::Error>,
    pub(super) on_lookup: VecDeque<v1::Error>,
    pub(super) on_heartbeat: VecDeque<v1::Error>,
    pub(super) behind: Vec<u64>,
    pub(super) stragglers: Vec<v1::AppendRequest>,
    pub(super) changes: usize,
    pub(super) appends: usize,
    pub(super) most_in_flight: usize,
    pub(super) reads: Vec<(u64, v1::ReadRequest)>,
    pub(super) heartbeats: Vec<Duration>,
    /// Id of the log of each append that was resolved.
    pub(super) resolutions: Vec<u64>,
}

#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) node: u64,
    pub(super) channel: Channel,
    pub(super) script: watch::Sender<Script>,
    /// Bypasses the proxies.
    pub(super) direct: Client,
    pub(super) environment: Environment,
}

type Answer<T> = Result<Response<T>, Status>;
type Messages<T> = BoxStream<'static, Result<T, Status>>;

impl Proxy {
    pub(super) async fn serve(self, listener: Box<dyn Listener>) {
        let service = service_fn(move |call| self.clone().route(call));
        Server::builder().serve_with_incoming(service, incoming(listener)).await.expect("serves");
    }

    /// Passes an append to the node, and returns its outcome.
    pub(super) async fn land(&self, request: v1::AppendRequest) -> Outcome {
        if self.script.borrow().behind.contains(&self.node) {
            return Outcome::Error(v1::Error::unknown_log(&request.log));
        }
        let mut answers = self.records().append(stream::iter([request])).await.expect("a stream").into_inner();
        answers.message().await.expect("answered").and_then(|answer| answer.outcome).expect("an outcome")
    }

    pub(super) fn records(&self) -> RecordsClient {
        RecordsClient::new(self.channel.clone())
    }

    async fn route(self, call: http::Request<Body>) -> Result<http::Response<Body>, transport::Error> {
        let method = call.uri().path().rsplit('/').next().expect("a method").to_owned();
        if let Some(error) = self.refusal(&method) {
            return Ok(Status::from(error).into_http());
        }
        Ok(match method.as_str() {
            "Append" => grpc().streaming(service_fn(|request| self.clone().append(request)), call).await,
            "Read" => grpc().server_streaming(service_fn(|request| self.clone().read(request)), call).await,
            "Resolve" => grpc().unary(service_fn(|request| self.clone().resolve(request)), call).await,
            "ListLogs" => grpc().unary(service_fn(|request| self.clone().list_logs(request)), call).await,
            "Heartbeat" => grpc().unary(service_fn(|request| self.clone().heartbeat(request)), call).await,
            _ => self.channel.oneshot(call).await?,
        })
    }

    fn refusal(&self, method: &str) -> Option<v1::Error> {
        self.update(|script| match method {
            "Offsets" | "OffsetAt" => script.on_lookup.pop_front(),
            "CreateLog" | "AlterLog" | "DeleteLog" | "Trim" | "AcquireWriter" | "Resolve" | "CommitCursor"
            | "ClaimCursor" | "DeleteCursor" | "ReleaseHold" => {
                script.changes += 1;
                script.on_change.pop_front()
            }
            _ => None,
        })
    }

    async fn append(self, requests: Request<Streaming<v1::AppendRequest>>) -> Answer<Messages<v1::AppendResponse>> {
        let (answers, answered) = mpsc::unbounded_channel();
        let relay = self.clone().relay_appends(requests.into_inner(), answers);
        self.environment.tasks.spawn("proxy-append", Box::pin(relay)).detach();
        let answered = UnboundedReceiverStream::new(answered).map(Ok);
        Ok(Response::new(answered.chain(broken()).boxed()))
    }

    /// Returns when the stream is to break.
    async fn relay_appends(
        self,
        requests: Streaming<v1::AppendRequest>,
        answers: mpsc::UnboundedSender<v1::AppendResponse>,
    ) {
        let (mut requests, mut late, mut in_flight) = (requests.ready_chunks(64), Vec::new(), 0);
        while let Some(arrived) = requests.next().await {
            in_flight += arrived.len();
            for asked in arrived {
                let Ok(asked) = asked else { return };
                let action = self.update(|script| {
                    script.appends += 1;
                    script.most_in_flight = script.most_in_flight.max(in_flight);
                    script.on_append.pop_front().unwrap_or(OnAppend::Land)
                });
                let request = asked.request;
                let outcome = match action {
                    OnAppend::Land => self.land(asked).await,
                    OnAppend::LandAndAnswerLate => {
                        late.push((request, self.land(asked).await));
                        continue;
                    }
                    OnAppend::LandAndBreak => return drop(self.land(asked).await),
                    OnAppend::LandWithLaterOutcome => {
                        self.land(asked).await;
                        in_flight -= 1;
                        let _ = answers.send(v1::AppendResponse { request, outcome: None });
                        continue;
                    }
                    OnAppend::Break => return,
                    OnAppend::Hold => {
                        self.update(|script| script.stragglers.push(asked));
                        continue;
                    }
                    OnAppend::Refuse(error) => Outcome::Error(error),
                    OnAppend::MoveLeader(node) => {
                        let log: LogName = asked.log.parse().expect("a name");
                        self.direct.placement().lead(&log, NodeId::new(node)).await.expect("elected");
                        self.land(asked).await
                    }
                };
                for (request, outcome) in std::iter::once((request, outcome)).chain(late.drain(..)) {
                    in_flight -= 1;
                    let _ = answers.send(v1::AppendResponse { request, outcome: Some(outcome) });
                }
            }
        }
    }

    async fn read(self, request: Request<v1::ReadRequest>) -> Answer<Messages<v1::ReadResponse>> {
        let opened = self.records().read(request.get_ref().clone()).await;
        self.update(|script| script.reads.push((self.node, request.into_inner())));
        // A read that the node refuses uses up no action.
        let answers = opened?.into_inner();
        let Some(action) = self.update(|script| script.on_read.pop_front()) else {
            return Ok(Response::new(answers.boxed()));
        };
        let answers = answers.map_ok(|answer| stream::iter(one_per_batch(answer)).map(Ok)).try_flatten().boxed();
        Ok(Response::new(match action {
            OnRead::BreakAfter(sent) => answers.take(sent).chain(broken()).boxed(),
            OnRead::EndAfter(sent) => answers.take(sent).boxed(),
            OnRead::StallAfter(sent) => answers.take(sent).chain(stream::pending()).boxed(),
            OnRead::SkipAfter(sent) => damage(answers, sent, |answer| answer.batches.clear()),
            OnRead::CorruptAfter(sent) => damage(answers, sent, |answer| {
                let mut bytes = answer.batches[0].shared().to_vec();
                *bytes.last_mut().expect("not empty") ^= 1;
                answer.batches[0] = bytes::Bytes::from(bytes).into();
            }),
            OnRead::Refuse(error) => return Err(error.into()),
        }))
    }

    async fn resolve(self, request: Request<v1::ResolveRequest>) -> Answer<v1::ResolveResponse> {
        let answer = self.records().resolve(request).await?.into_inner();
        self.update(|script| script.resolutions.push(answer.log_id));
        Ok(Response::new(answer))
    }

    /// Returns small pages, regardless of the request.
    async fn list_logs(self, mut request: Request<v1::ListLogsRequest>) -> Answer<v1::ListLogsResponse> {
        request.get_mut().limit = 2;
        Ok(Response::new(ClusterClient::new(self.channel).list_logs(request).await?.into_inner()))
    }

    async fn heartbeat(self, request: Request<v1::ReaderHeartbeatRequest>) -> Answer<v1::ReaderHeartbeatResponse> {
        self.update(|script| script.heartbeats.push(Duration::from_millis(request.get_ref().wait_ms)));
        if let Some(error) = self.update(|script| script.on_heartbeat.pop_front()) {
            return Err(error.into());
        }
        Ok(Response::new(ReaderGroupsClient::new(self.channel).heartbeat(request).await?.into_inner()))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        let mut result = None;
        self.script.send_modify(|script| result = Some(change(script)));
        result.expect("it was called")
    }
}

fn grpc<A: prost::Message + 'static, R: prost::Message + Default + 'static>() -> Grpc<ProstCodec<A, R>> {
    Grpc::new(ProstCodec::default())
}

fn broken<T: Send + 'static>() -> Messages<T> {
    stream::iter([Err(Status::unavailable("broken by the script"))]).boxed()
}

fn one_per_batch(answer: v1::ReadResponse) -> Vec<v1::ReadResponse> {
    let parts = answer.batches.iter().map(|batch| {
        let header = BatchHeader::parse(batch.shared()).expect("sound");
        let next = header.base_offset.get() + u64::from(header.count);
        v1::ReadResponse { batches: vec![batch.clone()], next, ..answer.clone() }
    });
    parts.collect()
}

/// Changes the answer that follows `intact` others.
fn damage(
    answers: Messages<v1::ReadResponse>,
    intact: usize,
    change: fn(&mut v1::ReadResponse),
) -> Messages<v1::ReadResponse> {
    let damaged = answers.enumerate().map(move |(sent, mut answer)| {
        answer.iter_mut().filter(|_| sent == intact).for_each(change);
        answer
    });
    damaged.boxed()
}
