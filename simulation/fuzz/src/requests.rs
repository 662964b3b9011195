//! Requests of clients: any bytes as the message of any call of `quipu.v1`, sent to a running node.
//!
//! Input: a byte (bit 7: batches are sealed; bits 0–6: the call), then the message; a stream's
//! messages have their length in two bytes each. The node has to answer every call, with typed
//! errors, and to continue.

use std::cell::RefCell;

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::{self, peers_client::PeersClient};
use quipu_formats::stored;
use quipu_protocol::batch::{BatchBuilder, Codecs, Compression, Record};
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, ChunkSize, Level};
use quipu_protocol::{Digest, Timestamp, v1};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use crate::image::Input;
use crate::node::{LOG, Node, RawCodec, is_slow_to_create};
use crate::{batch, choice};

const SEALED: u8 = 0x80;

const UNARY: [&str; 7] = [
    "/quipu.v1.Records/AppendOne",
    "/quipu.v1.Records/Offsets",
    "/quipu.v1.Cluster/CreateLog",
    "/quipu.v1.Cluster/ListLogs",
    "/quipu.v1.Cluster/DescribeLog",
    "/quipu.v1.Cluster/Status",
    "/quipu.v1.Cluster/AllocateProducer",
];
const APPEND_ONE: usize = 0;
const APPEND: &str = "/quipu.v1.Records/Append";
const READ: &str = "/quipu.v1.Records/Read";
/// Later calls, so that the ones above keep their numbers.
const MORE: [&str; 89] = [
    "/quipu.v1.Records/OffsetAt",
    "/quipu.v1.Cluster/AlterLog",
    "/quipu.v1.Cluster/DeleteLog",
    "/quipu.v1.Records/Trim",
    "/quipu.v1.Records/AcquireWriter",
    DESCRIBE_WRITER,
    "/quipu.v1.Records/Resolve",
    "/quipu.v1.Operator/ChangeLogFilter",
    "/quipu.v1.Cursors/CommitCursor",
    "/quipu.v1.Cursors/ClaimCursor",
    "/quipu.v1.Cursors/GetCursor",
    "/quipu.v1.Cursors/ListCursors",
    "/quipu.v1.Cursors/DeleteCursor",
    "/quipu.v1.ReaderGroups/Join",
    HEARTBEAT,
    "/quipu.v1.ReaderGroups/Leave",
    "/quipu.v1.ReaderGroups/Describe",
    "/quipu.v1.ReaderGroups/List",
    "/quipu.v1.Cursors/ReleaseHold",
    "/quipu.v1.Checkpoints/BeginUpload",
    "/quipu.v1.Checkpoints/PutChunks",
    "/quipu.v1.Checkpoints/CommitCheckpoint",
    "/quipu.v1.Checkpoints/ListCheckpoints",
    "/quipu.v1.Checkpoints/ReadChunk",
    "/quipu.v1.Checkpoints/DeleteCheckpoint",
    "/quipu.v1.Resync/CountBytes",
    "/quipu.v1.Resync/ListSessions",
    "/quipu.v1.Checkpoints/AbortUpload",
    "/quipu.v1.WriterSessions/Open",
    "/quipu.v1.WriterSessions/Heartbeat",
    WATCH_SESSION,
    "/quipu.v1.WriterSessions/ReportFence",
    "/quipu.v1.WriterSessions/Close",
    "/quipu.v1.Records/ReleaseWriter",
    "/quipu.v1.Placement/DescribePlacement",
    "/quipu.v1.Placement/ChangeNode",
    "/quipu.v1.Placement/MayStop",
    "/quipu.v1.Placement/MoveLog",
    "/quipu.v1.Placement/CancelMove",
    "/quipu.v1.Placement/LeadLog",
    "/quipu.v1.Placement/ChangePolicy",
    "/quipu.v1.Placement/PlanRebalance",
    "/quipu.v1.Placement/Rebalance",
    CREATE_TOPIC,
    ALTER_TOPIC,
    "/quipu.v1.Topics/ListTopics",
    "/quipu.v1.Topics/DescribeTopic",
    "/quipu.v1.Topics/DeleteTopic",
    "/quipu.v1.ConsumerGroups/SeekConsumerGroup",
    "/quipu.v1.ConsumerGroups/ListConsumerGroups",
    "/quipu.v1.ConsumerGroups/DescribeConsumerGroup",
    "/quipu.v1.ConsumerGroups/DeleteConsumerGroup",
    LOCATE,
    COMPARE,
    "/quipu.v1.Backups/ExportCluster",
    "/quipu.v1.Backups/ImportCluster",
    "/quipu.v1.Backups/ExportLog",
    IMPORT_RECORDS,
    "/quipu.v1.Backups/ImportLog",
    "/quipu.v1.Inspection/InspectLogs",
    "/quipu.v1.Inspection/InspectNode",
    "/quipu.v1.Inspection/ReportBackup",
    "/quipu.v1.Transactions/InitTransactions",
    "/quipu.v1.Transactions/AppendInTransaction",
    "/quipu.v1.Transactions/EndTransaction",
    "/quipu.v1.Transactions/ListTransactions",
    "/quipu.v1.Transactions/DescribeTransaction",
    "/quipu.v1.Transactions/AbortTransaction",
    "/quipu.v1.Backups/CutTransactions",
    "/quipu.v1.Backups/ExportRecords",
    "/quipu.v1.Backups/ExportTimes",
    "/quipu.v1.Tiers/CheckTier",
    "/quipu.v1.Tiers/RekeyTier",
    "/quipu.v1.Tiers/RefillTier",
    "/quipu.v1.Tiers/AcceptLoss",
    "/quipu.v1.Tiers/WriteStoreIdentity",
    "/quipu.v1.Backups/CheckReadable",
    "/quipu.v1.Topics/DescribeTopicDefaults",
    "/quipu.v1.Topics/ChangeTopicDefaults",
    "/quipu.v1.Placement/ConfirmDiskLoss",
    "/quipu.v1.Operator/CreateCluster",
    "/quipu.v1.Cluster/FinalizeUpgrade",
    "/quipu.v1.Queues/CreateQueue",
    "/quipu.v1.Queues/AlterQueue",
    RECEIVE,
    "/quipu.v1.Queues/Acknowledge",
    "/quipu.v1.Queues/ListQueues",
    "/quipu.v1.Queues/SeekQueue",
    "/quipu.v1.Queues/DeleteQueue",
];
const RECEIVE: &str = "/quipu.v1.Queues/Receive";
const IMPORT_RECORDS: &str = "/quipu.v1.Backups/ImportRecords";
const CREATE_TOPIC: &str = "/quipu.v1.Topics/CreateTopic";
const ALTER_TOPIC: &str = "/quipu.v1.Topics/AlterTopic";
/// Calls of peers that Kafka's clients cause.
const LOCATE: &str = "/quipu.peer.v1.Peers/Locate";
const COMPARE: &str = "/quipu.peer.v1.Peers/Compare";
const HEARTBEAT: &str = "/quipu.v1.ReaderGroups/Heartbeat";
const DESCRIBE_WRITER: &str = "/quipu.v1.Records/DescribeWriter";
const WATCH_SESSION: &str = "/quipu.v1.WriterSessions/Watch";
const FIRST_OF_MORE: usize = UNARY.len() + 2;

/// Maximum number of messages that a client reads before it leaves.
const READ_MESSAGES: usize = 4;
/// Number of times that other tasks run before the client stops waiting for a message.
const MAX_POLLS: usize = 200;
/// Number of inputs after which the node is replaced by a new one: logs may be deleted.
const INPUTS: u32 = 5_000;

thread_local! {
    static NODE: RefCell<Option<(Node, u32)>> = const { RefCell::new(None) };
}

/// Makes the call.
pub fn run(input: &[u8]) {
    NODE.with_borrow_mut(|serving| {
        let worn = |(node, inputs): &mut (Node, u32)| *inputs >= INPUTS || node.is_worn();
        if serving.as_mut().is_some_and(worn) {
            *serving = None;
        }
        let (node, inputs) = serving.get_or_insert_with(|| (Node::start(), 0));
        *inputs += 1;
        call(node, input);
    });
}

fn call(node: &Node, input: &[u8]) {
    let (how, message) = choice(input);
    let sealed = how & SEALED != 0;
    let which = usize::from(how & !SEALED) % (FIRST_OF_MORE + MORE.len());
    let message = Bytes::copy_from_slice(message);
    node.talk(async |channel| {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.expect("the node takes calls");
        let unary = UNARY.get(which).or_else(|| MORE.get(which.checked_sub(FIRST_OF_MORE)?));
        if let Some(path) = unary {
            let message = match *path {
                _ if which == APPEND_ONE && sealed => seal(&message),
                CREATE_TOPIC
                    if v1::CreateTopicRequest::decode(&*message)
                        .is_ok_and(|request| is_slow_to_create(request.partitions)) =>
                {
                    return;
                }
                ALTER_TOPIC
                    if v1::AlterTopicRequest::decode(&*message)
                        .is_ok_and(|request| is_slow_to_create(request.partitions)) =>
                {
                    return;
                }
                IMPORT_RECORDS if sealed => seal_import(&message),
                LOCATE | COMPARE => return call_as_peer(PeersClient::new(channel), path, message).await,
                _ => message,
            };
            let called =
                client.unary::<Bytes, Bytes, _>(Request::new(message), PathAndQuery::from_static(path), RawCodec);
            match *path {
                HEARTBEAT | DESCRIBE_WRITER | RECEIVE | WATCH_SESSION | "/quipu.v1.Checkpoints/ReadChunk" => {
                    if let Some(answer) = poll_briefly(called).await {
                        typed(answer.map(drop));
                    }
                }
                _ => typed(called.await.map(drop)),
            }
        } else if which == UNARY.len() {
            let messages = messages(&message, sealed);
            let path = PathAndQuery::from_static(APPEND);
            match client
                .streaming::<_, Bytes, Bytes, _>(Request::new(tokio_stream::iter(messages)), path, RawCodec)
                .await
            {
                Ok(answers) => {
                    let mut answers = answers.into_inner();
                    while let Some(_answer) = answers.message().await.unwrap_or_else(|status| {
                        typed(Err(status));
                        None
                    }) {}
                }
                Err(status) => typed(Err(status)),
            }
        } else {
            let path = PathAndQuery::from_static(READ);
            // The node may wait for missing records, as long as the message says.
            let opened = tokio::select! {
                biased;
                opened = client.server_streaming::<Bytes, Bytes, _>(Request::new(message), path, RawCodec) => opened,
                () = yields(MAX_POLLS) => return,
            };
            match opened {
                Ok(chunks) => read(chunks.into_inner()).await,
                Err(status) => typed(Err(status)),
            }
        }
    });
}

/// Replaces the introduction by one that the node accepts.
async fn call_as_peer(mut client: PeersClient, path: &str, message: Bytes) {
    let own = client.hello(peer::HelloRequest::default()).await.expect("the node introduces itself").into_inner().from;
    let from = own.map(|own| peer::Introduction { node: 2, incarnation: 2, address: String::new(), ..own });
    let refusal = if path == LOCATE {
        let request = peer::LocateRequest { from, to: 1, ..Message::decode(message).unwrap_or_default() };
        client.locate(request).await.expect("an answer").into_inner().refusal
    } else {
        let request = peer::CompareRequest { from, to: 1, ..Message::decode(message).unwrap_or_default() };
        client.compare(request).await.expect("an answer").into_inner().refusal
    };
    assert_eq!(refusal, None);
}

/// Reads the messages that come at once: a follower may wait for ever.
async fn read(mut chunks: tonic::Streaming<Bytes>) {
    for _ in 0..READ_MESSAGES {
        let chunk = tokio::select! {
            biased;
            chunk = chunks.message() => chunk,
            () = yields(MAX_POLLS) => return,
        };
        match chunk {
            Ok(Some(_)) => {}
            Ok(None) => return,
            Err(status) => return typed(Err(status)),
        }
    }
}

/// Awaits an answer only briefly, since the message may ask the node to wait.
async fn poll_briefly<T>(answer: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        answer = answer => Some(answer),
        () = yields(1_000) => None,
    }
}

async fn yields(count: usize) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

/// Checks that an error is typed. Messages that cannot be decoded are refused by tonic.
fn typed(outcome: Result<(), Status>) {
    let Err(status) = outcome else { return };
    let undecodable = status.code() == Code::Internal && status.message().contains("decode");
    assert!(
        undecodable || v1::Error::from_status(&status).is_some_and(|error| error.kind.is_some()),
        "{status:?} carries no typed error"
    );
}

fn messages(input: &[u8], sealed: bool) -> Vec<Bytes> {
    let mut rest = Input(input);
    let mut messages = Vec::new();
    while !rest.0.is_empty() && messages.len() < 16 {
        let length = rest.short();
        let message = Bytes::copy_from_slice(rest.bytes(length));
        messages.push(if sealed { seal(&message) } else { message });
    }
    messages
}

/// Corrects the batch of an append, if the message is one.
fn seal(message: &Bytes) -> Bytes {
    let Ok(mut append) = v1::AppendRequest::decode(message.clone()) else { return message.clone() };
    append.batch = sealed(&append.batch);
    append.encode_to_vec().into()
}

fn seal_import(message: &Bytes) -> Bytes {
    let Ok(mut import) = v1::ImportRecordsRequest::decode(message.clone()) else { return message.clone() };
    import.batches = sealed(&import.batches);
    import.encode_to_vec().into()
}

fn sealed(batch: &[u8]) -> Bytes {
    let mut sealed = batch.to_vec();
    batch::seal(&mut sealed, batch.get(22).map_or(0, |attributes| attributes & 0b111));
    sealed.into()
}

/// One call of every kind.
pub fn seeds() -> Vec<Vec<u8>> {
    use v1::read_request::From;
    let append = |compression| {
        let mut builder = BatchBuilder::new(compression);
        for _ in 0..5 {
            builder.push(&Record::new(Timestamp::new(7), Bytes::from(vec![b'x'; 40]))).expect("room");
        }
        let batch = builder.finish(None).expect("records");
        v1::AppendRequest { request: 9, log: LOG.to_owned(), batch, ..v1::AppendRequest::default() }.encode_to_vec()
    };
    let log = LOG.to_owned();
    let linearizable = v1::Consistency::Linearizable.into();
    let read = |from, follow| {
        let request = v1::ReadRequest {
            log: LOG.to_owned(),
            from: Some(from),
            max_records: 3,
            max_bytes: 1000,
            follow,
            consistency: linearizable,
            log_id: 0,
            at_least: 1,
            wait_ms: 5,
            max_age_ms: None,
            background: false,
            session: Some(session()),
        };
        request.encode_to_vec()
    };
    let config = Some(v1::LogConfig { replicas: Some(1), max_batch_bytes: Some(4096), ..v1::LogConfig::default() });
    let alteration = v1::LogAlteration {
        retention_bytes: Some(Some(1 << 20)),
        codecs: Some(Codecs::ANY),
        max_timestamp_after_ms: Some(Some(1 << 40)),
        ..v1::LogAlteration::default()
    };
    let acquisition = v1::AcquireWriterRequest {
        log: LOG.to_owned(),
        holder: "primary".to_owned(),
        request_id: vec![7; 16].into(),
        log_id: 0,
        ..Default::default()
    };
    let commit =
        v1::CursorCommit { cursor: "billing".to_owned(), position: 2, generation: 1, ..v1::CursorCommit::default() };
    let cursor = || "billing".to_owned();
    let join = v1::JoinReaderGroupRequest {
        group: "billing".to_owned(),
        pattern: "o*".to_owned(),
        client: "one".to_owned(),
        request_id: vec![7; 16].into(),
        ..v1::JoinReaderGroupRequest::default()
    };
    let appends: Vec<u8> = [Compression::None, Compression::Gzip]
        .map(append)
        .iter()
        .flat_map(|append| {
            let length = u16::try_from(append.len()).expect("a small batch");
            [&length.to_le_bytes()[..], append].concat()
        })
        .collect();
    let mut seeds: Vec<(u8, Vec<u8>)> =
        Compression::ALL.into_iter().map(|compression| (SEALED, append(compression))).collect();
    seeds.extend([
        (
            1,
            v1::OffsetsRequest { log: log.clone(), consistency: linearizable, ..v1::OffsetsRequest::default() }
                .encode_to_vec(),
        ),
        (2, v1::CreateLogRequest { name: "another".to_owned(), config }.encode_to_vec()),
        (3, v1::ListLogsRequest { after: "a".to_owned(), limit: 2, ..v1::ListLogsRequest::default() }.encode_to_vec()),
        (4, v1::DescribeLogRequest { name: log, id: 0 }.encode_to_vec()),
        (5, Vec::new()),
        (6, Vec::new()),
        (SEALED | 7, appends),
        (8, read(From::Start(v1::read_request::Start {}), false)),
        (8, read(From::Offset(2), false)),
        (8, read(From::End(v1::read_request::End {}), true)),
        (
            9,
            v1::OffsetAtRequest { log: LOG.to_owned(), timestamp: 1, ..v1::OffsetAtRequest::default() }.encode_to_vec(),
        ),
        (10, v1::AlterLogRequest { name: LOG.to_owned(), change: Some(alteration), id: 1 }.encode_to_vec()),
        (11, v1::DeleteLogRequest { name: "another".to_owned(), id: 0 }.encode_to_vec()),
        (12, v1::TrimRequest { log: LOG.to_owned(), to: 3, ..v1::TrimRequest::default() }.encode_to_vec()),
        (13, acquisition.encode_to_vec()),
        (14, v1::DescribeWriterRequest { log: LOG.to_owned(), log_id: 0, ..Default::default() }.encode_to_vec()),
        (
            15,
            v1::ResolveRequest { log: LOG.to_owned(), producer_id: 1, ..v1::ResolveRequest::default() }.encode_to_vec(),
        ),
        (
            17,
            v1::CommitCursorRequest { log: LOG.to_owned(), commit: Some(commit), request_id: 9, log_id: 0 }
                .encode_to_vec(),
        ),
        (
            18,
            v1::ClaimCursorRequest { log: LOG.to_owned(), cursor: cursor(), generation: 2, log_id: 0 }.encode_to_vec(),
        ),
        (19, v1::GetCursorRequest { log: LOG.to_owned(), cursor: cursor(), log_id: 0 }.encode_to_vec()),
        (
            20,
            v1::ListCursorsRequest { log: LOG.to_owned(), limit: 3, ..v1::ListCursorsRequest::default() }
                .encode_to_vec(),
        ),
        (21, v1::DeleteCursorRequest { log: LOG.to_owned(), cursor: cursor(), log_id: 0 }.encode_to_vec()),
        (22, join.encode_to_vec()),
        (
            23,
            v1::ReaderHeartbeatRequest { group: cursor(), member: 1, ..v1::ReaderHeartbeatRequest::default() }
                .encode_to_vec(),
        ),
        (24, v1::LeaveReaderGroupRequest { group: cursor(), member: 1 }.encode_to_vec()),
        (25, v1::DescribeReaderGroupRequest { group: cursor() }.encode_to_vec()),
        (26, v1::ListReaderGroupsRequest { limit: 3, ..v1::ListReaderGroupsRequest::default() }.encode_to_vec()),
        (27, v1::ReleaseHoldRequest { log: LOG.to_owned(), cursor: cursor(), number: 1, log_id: 0 }.encode_to_vec()),
        (16, v1::ChangeLogFilterRequest { filter: "info,quipu_raft=debug".to_owned() }.encode_to_vec()),
    ]);
    seeds.extend((28..).zip(checkpoint_seeds()));
    seeds.extend(leadership_seeds());
    seeds.extend(backup_seeds());
    seeds.extend(transaction_seeds());
    seeds.extend((52..).zip(topic_seeds()));
    seeds.extend((91..).zip(queue_seeds()));
    seeds.into_iter().map(|(how, message)| [&[how], &message[..]].concat()).collect()
}

/// The calls for a work queue, from its creation to its deletion.
fn queue_seeds() -> [Vec<u8>; 7] {
    let log = || LOG.to_owned();
    let queue = || "mails".to_owned();
    let log_id = 0;
    let config = Some(v1::QueueConfig { lock_ms: Some(100), max_attempts: Some(2), ..Default::default() });
    let change = Some(v1::QueueConfig { max_unfinished: Some(3), hold: Some(false), ..Default::default() });
    let start = Some(v1::QueueStart { at: Some(v1::queue_start::At::Offset(3)) });
    let jobs = |lock| Some(v1::JobRequest { lock, max_jobs: 2, max_bytes: 100 });
    let release = v1::Acknowledgement {
        offset: 3,
        following: 1,
        lock: 1,
        verdict: v1::Verdict::Release.into(),
        delay_ms: 5,
        reason: "busy".to_owned(),
    };
    let acknowledge = v1::AcknowledgeRequest {
        log: log(),
        queue: queue(),
        worker: 7,
        acknowledgements: vec![release],
        leaves: true,
        jobs: jobs(2),
        log_id,
    };
    [
        v1::CreateQueueRequest { log: log(), queue: queue(), config, start: None, log_id }.encode_to_vec(),
        v1::AlterQueueRequest { log: log(), queue: queue(), change, log_id }.encode_to_vec(),
        v1::ReceiveRequest { log: log(), queue: queue(), worker: 7, jobs: jobs(1), wait_ms: 5, log_id }.encode_to_vec(),
        acknowledge.encode_to_vec(),
        v1::ListQueuesRequest { log: log(), log_id }.encode_to_vec(),
        v1::SeekQueueRequest { log: log(), queue: queue(), start, request_id: 4, log_id }.encode_to_vec(),
        v1::DeleteQueueRequest { log: log(), queue: queue(), log_id }.encode_to_vec(),
    ]
}

/// The calls for topics and consumer groups, and those of peers.
fn topic_seeds() -> [Vec<u8>; 11] {
    let name = || "events".to_owned();
    let group = || "consumers".to_owned();
    let properties = vec![v1::TopicProperty { name: "segment.bytes".to_owned(), value: Some("1024".to_owned()) }];
    let placement = vec![v1::PartitionNodes { nodes: vec![1] }];
    let offsets = vec![v1::PartitionOffset { topic: LOG.to_owned(), partition: 0, offset: 3, metadata: String::new() }];
    let replicas = vec![peer::LastEntry { group: 1, last: Some(peer::EntryId { term: 1, index: 2 }) }];
    [
        v1::CreateTopicRequest { name: name(), partitions: 2, properties, ..Default::default() }.encode_to_vec(),
        v1::AlterTopicRequest { name: name(), partitions: 3, placement, ..Default::default() }.encode_to_vec(),
        v1::ListTopicsRequest { after: "a".to_owned(), limit: 2 }.encode_to_vec(),
        v1::DescribeTopicRequest { name: name() }.encode_to_vec(),
        v1::DeleteTopicRequest { name: name(), id: 0 }.encode_to_vec(),
        v1::SeekConsumerGroupRequest { group: group(), offsets }.encode_to_vec(),
        v1::ListConsumerGroupsRequest { coordinator: 1, after: "a".to_owned(), limit: 2 }.encode_to_vec(),
        v1::DescribeConsumerGroupRequest { group: group() }.encode_to_vec(),
        v1::DeleteConsumerGroupRequest { group: group() }.encode_to_vec(),
        peer::LocateRequest { groups: vec![0, 1, 2, 99], with_ranges: true, ..Default::default() }.encode_to_vec(),
        peer::CompareRequest { replicas, ..Default::default() }.encode_to_vec(),
    ]
}

/// The calls of a transaction.
fn transaction_seeds() -> [(u8, Vec<u8>); 6] {
    let id = || "teller".to_owned();
    let producer = v1::TransactionalProducer { id: 1, epoch: 0 };
    let batch =
        quipu_protocol::batch::Marker { producer: (1, 0), commits: true, timestamp: Timestamp::new(7) }.encode();
    [
        (71, v1::InitTransactionsRequest { transactional_id: id(), timeout_ms: 100, request_id: 1 }.encode_to_vec()),
        (
            72,
            v1::AppendInTransactionRequest { transactional_id: id(), log: LOG.to_owned(), log_id: 0, batch }
                .encode_to_vec(),
        ),
        (
            73,
            v1::EndTransactionRequest { transactional_id: id(), producer: Some(producer), commit: true }
                .encode_to_vec(),
        ),
        (74, v1::ListTransactionsRequest { coordinator: 1, after: "a".to_owned(), all: true }.encode_to_vec()),
        (75, v1::DescribeTransactionRequest { transactional_id: id() }.encode_to_vec()),
        (76, v1::AbortTransactionRequest { transactional_id: id(), number: 1 }.encode_to_vec()),
    ]
}

/// The calls of a backup and of a restore.
fn backup_seeds() -> [(u8, Vec<u8>); 9] {
    let log = || "restored".to_owned();
    let log_id = 0;
    let config = Some(v1::LogConfig { restoring: Some(7), ..v1::LogConfig::default() });
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::new(Timestamp::new(7), Bytes::from("value"))).expect("room");
    let batches = builder.finish(None).expect("a record");
    let cluster = stored::ImportCluster { numbered_after: 5, ..Default::default() }.encode_to_vec().into();
    let state = stored::LogState { end: 1, ..Default::default() }.encode_to_vec().into();
    let cursor_logs = vec![v1::RestoredLog { original_id: 3, id: 1, end: 2 }];
    [
        (63, Vec::new()),
        (64, v1::ImportClusterRequest { state: cluster, created_at: 7 }.encode_to_vec()),
        (65, v1::ExportLogRequest { log: LOG.to_owned(), log_id, ..Default::default() }.encode_to_vec()),
        (2, v1::CreateLogRequest { name: log(), config }.encode_to_vec()),
        (
            SEALED | 0x42,
            v1::ImportRecordsRequest { log: log(), gaps_end: 1, batches, ..Default::default() }.encode_to_vec(),
        ),
        (67, v1::ImportLogRequest { log: log(), log_id, state, cursor_logs, ..Default::default() }.encode_to_vec()),
        (68, v1::InspectLogsRequest { selection: 1, limit: 9, ..Default::default() }.encode_to_vec()),
        (69, Vec::new()),
        (70, v1::BackupReport { store: log(), ..Default::default() }.encode_to_vec()),
    ]
}

/// The calls of a leader and of a candidate.
fn leadership_seeds() -> [(u8, Vec<u8>); 9] {
    let log = || LOG.to_owned();
    let log_id = 0;
    let session = Some(v1::WriterSessionId { shard: 2, number: 1, fence_key: 0 });
    let request_id = Bytes::from(vec![8; 16]);
    let acquisition = v1::AcquireWriterRequest {
        log: log(),
        holder: "leader".to_owned(),
        request_id: request_id.clone(),
        log_id,
        if_epoch: Some(1),
        session,
    };
    let poll = v1::DescribeWriterRequest { log: log(), log_id, wait_ms: 5, known_epoch: 2, known_has_lease: true };
    let upload = v1::BeginUploadRequest {
        log: log(),
        log_id,
        offset: 3,
        request_id: 8,
        unless_checkpoint_from: Some(3),
        writer_epoch: None,
    };
    [
        (37, v1::OpenWriterSessionRequest { shard: 2, timeout_ms: 400 }.encode_to_vec()),
        (13, acquisition.encode_to_vec()),
        (14, poll.encode_to_vec()),
        (28, upload.encode_to_vec()),
        (38, v1::WriterHeartbeatRequest { session }.encode_to_vec()),
        (39, v1::WatchWriterSessionRequest { session, wait_ms: 5 }.encode_to_vec()),
        (40, v1::ReportFenceRequest { session }.encode_to_vec()),
        (41, v1::CloseWriterSessionRequest { session }.encode_to_vec()),
        (42, v1::ReleaseWriterRequest { log: log(), log_id, request_id }.encode_to_vec()),
    ]
}

fn session() -> v1::SessionReport {
    v1::SessionReport { id: 1, name: "cache".to_owned(), done_bytes: 1, total_bytes: 9, yields: true }
}

/// The calls that store, read and delete a checkpoint, and those of resync sessions.
fn checkpoint_seeds() -> [Vec<u8>; 9] {
    let list = |level, chunk: &Bytes| {
        let entries = vec![ChunkRef { hash: Digest::of(chunk), bytes: 5 }];
        ChunkList { entries, ..ChunkList::new(level, ChunkSize::default()) }.encode()
    };
    let data = Bytes::from("state");
    let (list, root) = (list(Level::List, &data), list(Level::Root, &list(Level::List, &data)));
    let hash = Digest::of(&root).to_bytes();
    let chunks = [data, list, root].map(|data| v1::Chunk { hash: Digest::of(&data).to_bytes(), data }).into();
    let log = || LOG.to_owned();
    let log_id = 0;
    [
        v1::BeginUploadRequest { log: log(), log_id, offset: 3, request_id: 9, ..Default::default() }.encode_to_vec(),
        v1::PutChunksRequest { log: log(), log_id, upload: 1, chunks, writer_epoch: None }.encode_to_vec(),
        v1::CommitCheckpointRequest { log: log(), log_id, upload: 1, bytes: 5, root: hash.clone(), writer_epoch: None }
            .encode_to_vec(),
        v1::ListCheckpointsRequest { log: log(), log_id, is_local: false }.encode_to_vec(),
        v1::ReadChunkRequest { log: log(), log_id, checkpoint: 1, hash, session: Some(session()) }.encode_to_vec(),
        v1::DeleteCheckpointRequest { log: log(), log_id, id: 1, writer_epoch: Some(1) }.encode_to_vec(),
        v1::CountBytesRequest { log: log(), log_id, from: 3, to: 4 }.encode_to_vec(),
        Vec::new(),
        v1::AbortUploadRequest { log: log(), log_id, upload: 1, writer_epoch: None }.encode_to_vec(),
    ]
}
