//! Reader groups: answers of a node to members, and members of the SDK that share logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_sdk::{
    Client, ClientConfig, Generation, GroupConfig, GroupError, GroupReader, LogConfig, LogId, LogName, Offset,
    OnTrimmed, Position, PositionError, Positions, Producer, ProducerConfig, ReadError,
};

use crate::node::{Node, config, config_with, environment_with_clock, kind, within};

#[path = "../../../sdk/examples/reader_group.rs"]
#[allow(dead_code, reason = "its own `main` is not called")]
mod example;

const GROUP: &str = "billing";

impl Node {
    fn groups(&self) -> ReaderGroupsClient {
        ReaderGroupsClient::new(self.channel())
    }

    fn client(&self) -> Client {
        Client::new(ClientConfig::new(["node:1"]), self.environment.clone()).expect("a good configuration")
    }

    async fn joins(&self, request: v1::JoinReaderGroupRequest) -> Result<v1::JoinReaderGroupResponse, Kind> {
        let joined = within(async {
            loop {
                match self.groups().join(request.clone()).await {
                    // Waits until the coordinators have elected themselves.
                    Err(status) if matches!(kind(&status), Kind::NotLeader(_) | Kind::Unavailable(_)) => {
                        tokio::task::yield_now().await;
                    }
                    joined => return joined,
                }
            }
        });
        joined.await.map(tonic::Response::into_inner).map_err(|status| kind(&status))
    }

    async fn beats(
        &self,
        member: u64,
        generation: u64,
        returned: Vec<v1::ReturnedLog>,
    ) -> Result<v1::ReaderHeartbeatResponse, Kind> {
        let request = v1::ReaderHeartbeatRequest { group: GROUP.to_owned(), member, generation, returned, wait_ms: 0 };
        let beat = within(self.groups().heartbeat(request)).await;
        beat.map(tonic::Response::into_inner).map_err(|status| kind(&status))
    }

    /// The same for a member that returns nothing, and waits for a change.
    async fn waits(&self, member: u64, generation: u64) -> Result<v1::ReaderHeartbeatResponse, Kind> {
        let group = GROUP.to_owned();
        let request = v1::ReaderHeartbeatRequest { group, member, generation, wait_ms: 60_000, ..Default::default() };
        let beat = within(self.groups().heartbeat(request)).await;
        beat.map(tonic::Response::into_inner).map_err(|status| kind(&status))
    }

    async fn with_logs(self, count: u32) -> Self {
        for number in 0..count {
            self.create(&format!("orders/{number}"), v1::LogConfig::default()).await.expect("the log is created");
        }
        self
    }
}

fn joining(request: u8) -> v1::JoinReaderGroupRequest {
    v1::JoinReaderGroupRequest {
        group: GROUP.to_owned(),
        pattern: "orders/*".to_owned(),
        client: format!("worker-{request}"),
        session_ms: 300_000,
        request_id: vec![request; 16].into(),
        wait_for_logs: false,
    }
}

async fn with_logs(count: u32) -> Node {
    Node::start().await.with_logs(count).await
}

fn names(assignments: &[v1::LogAssignment]) -> Vec<&str> {
    assignments.iter().map(|assignment| assignment.log.as_str()).collect()
}

#[tokio::test]
async fn group_without_logs_is_refused_with_the_next_step() {
    let node = Node::start().await;
    let none = Kind::NoMatchingLogs(v1::NoMatchingLogs { pattern: "orders/*".to_owned() });
    assert_eq!(node.joins(joining(1)).await, Err(none));

    let waiting = v1::JoinReaderGroupRequest { wait_for_logs: true, ..joining(1) };
    let v1::JoinReaderGroupResponse { member, generation, .. } = node.joins(waiting).await.expect("it waits");
    assert!(node.beats(member, 0, Vec::new()).await.expect("it is a member").assignments.is_empty());
    node.create("orders/eu", v1::LogConfig::default()).await.expect("the log is created");
    let answer = node.waits(member, generation).await.expect("it is a member");
    assert_eq!(names(&answer.assignments), ["orders/eu"], "the waiting member gets it at once");
}

#[tokio::test]
async fn returned_log_is_assigned_to_another_member() {
    let node = with_logs(2).await;
    let first = node.joins(joining(1)).await.expect("joined");
    assert_eq!(node.joins(joining(1)).await.expect("joined"), first, "a repeat gets the same answer");
    let all = node.beats(first.member, 0, Vec::new()).await.expect("a member");
    assert_eq!(names(&all.assignments), ["orders/0", "orders/1"]);

    let second = node.joins(joining(2)).await.expect("joined");
    let asked = node.beats(first.member, all.generation, Vec::new()).await.expect("a member");
    let returning: Vec<_> = asked.assignments.iter().filter(|assignment| assignment.returning).cloned().collect();
    assert_eq!(returning.len(), 1);
    assert!(node.beats(second.member, 0, Vec::new()).await.expect("a member").assignments.is_empty());

    let returned = returning
        .iter()
        .map(|assignment| v1::ReturnedLog { log_id: assignment.log_id, generation: assignment.generation });
    let kept = node.beats(first.member, asked.generation, returned.collect()).await.expect("a member");
    assert_eq!(kept.assignments.len(), 1);
    let given = node.beats(second.member, 0, Vec::new()).await.expect("a member");
    assert_eq!(names(&given.assignments), names(&returning));
    assert!(given.assignments[0].generation > returning[0].generation, "which fences the one before");

    let request = v1::DescribeReaderGroupRequest { group: GROUP.to_owned() };
    let group = within(node.groups().describe(request)).await.expect("it is there").into_inner();
    assert_eq!((group.pattern.as_str(), group.logs), ("orders/*", 2));
    let clients: Vec<&str> = group.members.iter().map(|member| member.client.as_str()).collect();
    assert_eq!(clients, ["worker-1", "worker-2"]);
}

#[tokio::test]
async fn member_without_heartbeats_loses_its_logs_and_has_to_join_again() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await.with_logs(2).await;
    let silent = v1::JoinReaderGroupRequest { session_ms: 1_000, ..joining(1) };
    let silent = node.joins(silent).await.expect("joined").member;
    let other = node.joins(joining(2)).await.expect("joined").member;
    let mut known = node.beats(other, 0, Vec::new()).await.expect("a member").generation;
    clock.advance(Duration::from_secs(1));
    within(async {
        loop {
            let answer = node.waits(other, known).await.expect("a member");
            if answer.assignments.len() == 2 {
                return;
            }
            known = answer.generation;
        }
    })
    .await;
    let unknown = v1::UnknownReaderMember { group: GROUP.to_owned(), member: silent };
    assert_eq!(node.beats(silent, 0, Vec::new()).await, Err(Kind::UnknownReaderMember(unknown)));
}

#[tokio::test]
async fn invalid_requests_of_members_are_refused_with_the_field_or_limit() {
    let node = with_logs(1).await;
    let unknown = Kind::UnknownReaderGroup(v1::UnknownReaderGroup { name: GROUP.to_owned() });
    assert_eq!(node.beats(1, 0, Vec::new()).await, Err(unknown), "before there was any");
    let request = v1::ListReaderGroupsRequest::default();
    let none = within(node.groups().list(request)).await.expect("listed").into_inner();
    assert_eq!(none, v1::ListReaderGroupsResponse::default());

    node.joins(joining(1)).await.expect("joined");
    let other = v1::JoinReaderGroupRequest { pattern: "*".to_owned(), ..joining(2) };
    let pattern = "orders/*".to_owned();
    assert_eq!(node.joins(other).await, Err(Kind::OtherPattern(v1::OtherPattern { pattern })));
    for (field, bad) in [
        ("group", v1::JoinReaderGroupRequest { group: "g*".to_owned(), ..joining(2) }),
        ("group", v1::JoinReaderGroupRequest { group: "g".repeat(201), ..joining(2) }),
        ("pattern", v1::JoinReaderGroupRequest { pattern: String::new(), ..joining(2) }),
        ("client", v1::JoinReaderGroupRequest { client: String::new(), ..joining(2) }),
        ("client", v1::JoinReaderGroupRequest { client: "c".repeat(257), ..joining(2) }),
        ("session_ms", v1::JoinReaderGroupRequest { session_ms: 199, ..joining(2) }),
        ("session_ms", v1::JoinReaderGroupRequest { session_ms: 300_001, ..joining(2) }),
        ("request_id", v1::JoinReaderGroupRequest { request_id: vec![1; 15].into(), ..joining(2) }),
    ] {
        match node.joins(bad).await {
            Err(Kind::InvalidArgument(invalid)) => assert_eq!(invalid.field, field),
            other => panic!("{field}: {other:?}"),
        }
    }
    let returned = vec![v1::ReturnedLog::default(); 10_001];
    match node.beats(1, 0, returned).await {
        Err(Kind::TooLarge(bound)) => assert_eq!((bound.bound.as_str(), bound.limit), ("reader_group_logs", 10_000)),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn example_workers_process_every_order_and_continue_after_each_other() {
    let node = with_logs(2).await;
    let client = node.client();
    let mut producers = Vec::new();
    for number in 0..2 {
        let log: LogName = format!("orders/{number}").parse().expect("a name");
        producers.push(client.producer(&log, ProducerConfig::default()).expect("a good configuration"));
    }
    let mut billed = BTreeSet::new();
    for (worker, order) in [("worker-1", "tea"), ("worker-2", "coffee")] {
        for producer in &producers {
            within(producer.append(vec![producer.record(order)])).await.expect("appended");
        }
        let mut reader = within(example::join(&client, worker)).await.expect("joined");
        let before = billed.len();
        while billed.len() < before + 2 {
            let mut bill = |log: &str, records: &quipu_sdk::GroupRecords| {
                for record in &records.records {
                    assert!(billed.insert((log.to_owned(), record.offset.get())), "what was committed comes once");
                }
            };
            within(example::work(&mut reader, &mut bill)).await.expect("works");
        }
        within(reader.leave()).await.expect("left");
    }
    assert_eq!(billed.len(), 4);
}

/// Highest generation of a log, and the position of its readers.
type Claimed = (Generation, Option<Position>);

/// Positions in memory, which reject commits under old generations.
#[derive(Clone, Default)]
struct Kept(Arc<Mutex<BTreeMap<LogId, Claimed>>>);

impl Positions for Kept {
    fn claim(
        &self,
        _: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
        let mut kept = self.0.lock();
        let (highest, position) = kept.entry(id).or_default();
        let claimed = if generation < *highest { Err(PositionError::Fenced) } else { Ok(*position) };
        *highest = generation.max(*highest);
        Box::pin(std::future::ready(claimed))
    }

    fn commit(
        &self,
        _: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>> {
        let mut kept = self.0.lock();
        let (highest, committed) = kept.entry(position.log).or_default();
        let answer = if generation < *highest { Err(PositionError::Fenced) } else { Ok(()) };
        if answer.is_ok() {
            (*highest, *committed) = (generation, Some(position));
        }
        Box::pin(std::future::ready(answer))
    }
}

async fn member(client: &Client, positions: &Kept, session: Duration) -> Result<GroupReader, GroupError> {
    member_with(client, positions, GroupConfig::default().session(session)).await
}

async fn member_with(client: &Client, positions: &Kept, config: GroupConfig) -> Result<GroupReader, GroupError> {
    let (group, pattern) = (GROUP.parse().expect("a name"), "orders/*".parse().expect("a pattern"));
    client.reader_group(&group, &pattern).positions(Arc::new(positions.clone())).config(config).join().await
}

/// Reads and commits until it has delivered `count` records.
async fn reads(reader: &mut GroupReader, count: usize, seen: &mut BTreeSet<(String, u64)>) {
    while seen.len() < count {
        let records = within(reader.next()).await.expect("it reads");
        for record in records.records {
            seen.insert((records.log.to_string(), record.offset.get()));
        }
        assert_eq!(reader.commit().await.expect("it commits").lost, []);
    }
}

#[tokio::test]
async fn member_does_not_read_at_a_stored_position_of_another_cluster() {
    let (positions, log) = (Kept::default(), "orders/1".parse::<LogName>().expect("a name"));
    for is_first in [true, false] {
        let node = Node::start().await;
        let client = node.client();
        within(client.create_log(&log, LogConfig::default())).await.expect("created");
        let producer = client.producer(&log, ProducerConfig::default()).expect("a good configuration");
        within(producer.append(vec![producer.record("a")])).await.expect("appended");
        let mut reader = within(member(&client, &positions, Duration::from_secs(2))).await.expect("joined");
        if is_first {
            reads(&mut reader, 1, &mut BTreeSet::new()).await;
        } else {
            within(producer.append(vec![producer.record("b")])).await.expect("appended");
            let refused = within(reader.next()).await.err();
            assert!(matches!(refused, Some(GroupError::Read { error: ReadError::Diverged(_), .. })), "{refused:?}");
        }
    }
}

#[tokio::test]
async fn two_members_share_logs_and_the_remaining_one_continues_at_the_last_commit() {
    let node = Node::start().await;
    let (client, positions) = (node.client(), Kept::default());
    let mut producers = Vec::new();
    for number in 0..4 {
        let log: LogName = format!("orders/{number}").parse().expect("a name");
        within(client.create_log(&log, LogConfig::default())).await.expect("created");
        producers.push(client.producer(&log, ProducerConfig::default()).expect("a good configuration"));
    }
    let append = async |value: &'static str| {
        for producer in &producers {
            within(producer.append(vec![producer.record(value)])).await.expect("appended");
        }
    };
    append("before").await;
    let mut first = within(member(&client, &positions, Duration::from_secs(2))).await.expect("joined");
    let mut seen = BTreeSet::new();
    reads(&mut first, 4, &mut seen).await;

    let mut second = within(member(&client, &positions, Duration::from_secs(2))).await.expect("joined");
    // The first one releases two logs while it waits for records.
    within(async {
        while second.logs().len() < 2 {
            let _ = tokio::time::timeout(Duration::from_millis(20), first.next()).await;
        }
    })
    .await;
    append("while both read").await;
    let mut of_second = BTreeSet::new();
    reads(&mut second, 2, &mut of_second).await;
    reads(&mut first, 6, &mut seen).await;
    seen.extend(of_second);
    assert_eq!(seen.len(), 8, "each log is read by one of them, from where it was committed: {seen:?}");

    // Its process ends without leaving the group.
    drop(first);
    append("after").await;
    reads(&mut second, 4, &mut BTreeSet::new()).await;
    assert_eq!(second.logs().len(), 4);
    let group = GROUP.parse().expect("a name");
    let described = within(client.describe_reader_group(&group)).await.expect("described");
    assert_eq!(described.members.iter().map(|member| member.assignments.len()).collect::<Vec<_>>(), [4]);
    within(second.leave()).await.expect("left");
    let groups = within(client.reader_groups()).await.expect("listed");
    assert_eq!(groups.iter().map(|group| (group.name.as_str(), group.members)).collect::<Vec<_>>(), [(GROUP, 0)]);
    let ends = positions.0.lock().values().map(|(_, end)| end.map(|position| position.next)).collect::<Vec<_>>();
    assert_eq!(ends, vec![Some(Offset::new(3)); 4], "nothing was skipped");
}

/// Appends `a`, `b` and `c` to two logs. The group has read `a` of the first one, which is
/// then trimmed to `start`.
async fn trimmed_past(client: &Client, positions: &Kept, start: u64) -> [Producer; 2] {
    let logs = ["orders/0", "orders/1"].map(|log| log.parse::<LogName>().expect("a name"));
    let producers = logs.each_ref().map(|log| client.producer(log, ProducerConfig::default()).expect("configured"));
    for (log, producer) in logs.iter().zip(&producers) {
        within(client.create_log(log, LogConfig::default())).await.expect("created");
        let records = ["a", "b", "c"].into_iter().map(|value| producer.record(value)).collect();
        within(producer.append(records)).await.expect("appended");
    }
    let id = within(client.describe_log(&logs[0])).await.expect("described").log.id;
    let cluster = within(client.status()).await.expect("a status").cluster;
    let position = Position { cluster, log: id, next: Offset::new(1) };
    positions.0.lock().insert(id, (Generation::default(), Some(position)));
    within(client.trim(&logs[0], Offset::new(start))).await.expect("trimmed");
    producers
}

#[tokio::test]
async fn log_trimmed_beyond_the_groups_position_stops_no_other_log() {
    let node = Node::start().await;
    let (client, positions) = (node.client(), Kept::default());
    let [_, other] = trimmed_past(&client, &positions, 2).await;
    let mut reader = within(member_with(&client, &positions, GroupConfig::default())).await.expect("joined");
    let (mut read, mut errors) = (0, Vec::new());
    while read < 3 || errors.is_empty() {
        match within(reader.next()).await {
            Ok(records) => {
                assert_eq!(records.log.as_str(), "orders/1");
                read += records.records.len();
            }
            Err(error) => errors.push(error),
        }
    }
    let names_the_start = |error: &GroupError| {
        matches!(error, GroupError::Read { log, error: ReadError::BelowStart { offset, start } }
            if log.as_str() == "orders/0" && (offset.get(), start.get()) == (1, 2))
    };
    assert!(errors.len() == 1 && names_the_start(&errors[0]), "{errors:?}");
    assert_eq!(errors[0].log().map(LogName::as_str), Some("orders/0"));
    within(other.append(vec![other.record("d")])).await.expect("appended");
    let records = within(reader.next()).await.expect("the membership goes on");
    assert_eq!((records.log.as_str(), records.next), ("orders/1", Offset::new(4)));
}

#[tokio::test]
async fn trimmed_records_are_skipped_and_counted_even_if_none_remains() {
    for on_trimmed in [OnTrimmed::Start, OnTrimmed::End] {
        let node = Node::start().await;
        let (client, positions) = (node.client(), Kept::default());
        let [trimmed, _] = trimmed_past(&client, &positions, 3).await;
        let config = GroupConfig::default().on_trimmed(on_trimmed);
        let mut reader = within(member_with(&client, &positions, config)).await.expect("joined");
        let next = async |reader: &mut GroupReader| loop {
            let records = within(reader.next()).await.expect("it reads");
            if records.log.as_str() == "orders/0" {
                break (records.records.len(), records.skipped, records.next.get());
            }
        };
        assert_eq!(next(&mut reader).await, (0, 2, 3), "{on_trimmed:?}");
        assert_eq!(within(reader.commit()).await.expect("committed").lost, []);
        let position = positions.0.lock().values().next().and_then(|(_, position)| *position);
        assert_eq!(position.map(|position| position.next), Some(Offset::new(3)), "nothing is skipped twice");
        within(trimmed.append(vec![trimmed.record("d")])).await.expect("appended");
        assert_eq!(next(&mut reader).await, (1, 0, 4), "{on_trimmed:?}");
    }
}

#[tokio::test]
async fn late_commit_does_not_move_back_the_position_of_another_member() {
    let node = with_logs(1).await;
    let (client, positions) = (node.client(), Kept::default());
    let log: LogName = "orders/0".parse().expect("a name");
    let producer = client.producer(&log, ProducerConfig::default()).expect("a good configuration");
    within(producer.append(["a", "b", "c"].map(|value| producer.record(value)).into())).await.expect("appended");
    let id = within(client.describe_log(&log)).await.expect("described").log.id;
    let cluster = within(client.status()).await.expect("a status").cluster;
    let position = Position { cluster, log: id, next: Offset::new(2) };
    positions.0.lock().insert(id, (Generation::default(), Some(position)));
    let mut reader = within(member_with(&client, &positions, GroupConfig::default())).await.expect("joined");
    assert_eq!(within(reader.next()).await.expect("it reads").next, Offset::new(3));
    let position = || positions.0.lock()[&id].1.map(|position| position.next);

    // Commit of a record that this member received before the other one had the log.
    assert_eq!(reader.commit_in_background(id, Offset::new(1)).lost, []);
    assert_eq!(within(reader.flush()).await.expect("committed").lost, []);
    assert_eq!(position(), Some(Offset::new(2)));
    assert_eq!(within(reader.commit()).await.expect("committed").lost, []);
    assert_eq!(position(), Some(Offset::new(3)));
}

#[tokio::test]
async fn member_continues_to_read_while_its_commits_wait() {
    const RECORDS: u64 = 3_000;
    // Without appends, the log writes commits once a minute.
    let node = Node::start_as(config_with(1, &[("log.cursor_commit_interval_ms", 60_000)])).await.with_logs(1).await;
    let client = node.client();
    let log: LogName = "orders/0".parse().expect("a name");
    let producer = client.producer(&log, ProducerConfig::default()).expect("a good configuration");
    within(producer.append((0..RECORDS).map(|n| producer.record(n.to_string())).collect())).await.expect("appended");
    let mut reader = within(example::join(&client, "worker")).await.expect("joined");
    let mut billed = 0;
    while billed < RECORDS {
        let bill = |_: &str, records: &quipu_sdk::GroupRecords| billed = records.next.get();
        within(example::work(&mut reader, bill)).await.expect("works");
    }

    // Appends include the waiting commits.
    let mut flushed = Box::pin(reader.flush());
    let lost = within(async {
        loop {
            tokio::select! {
                biased;
                flushed = &mut flushed => break flushed.expect("committed").lost,
                appended = producer.append(vec![producer.record("more")]) => drop(appended.expect("appended")),
            }
        }
    });
    assert_eq!(lost.await, []);
    let cursor = client.cursor(&log, &format!("group:{GROUP}").parse().expect("a name"));
    let position = within(cursor.get()).await.expect("found").and_then(|cursor| cursor.position);
    assert_eq!(position, Some(Offset::new(RECORDS)));
}
