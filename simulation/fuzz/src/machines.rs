//! State machines: snapshots and commands from a peer or a disk.
//!
//! Input: a byte (bit 0: a log or the catalog; bit 1: a snapshot comes first; bit 2: a coordinator
//! of reader groups, whatever bit 0 is), then pieces, each with its length in two bytes. A machine
//! that was installed from another's snapshot behaves like it: same answers, same snapshot.

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored::catalog_command::Command;
use quipu_formats::{peer, stored};
use quipu_protocol::batch::{BatchBuilder, Compression, Producer, Record};
use quipu_protocol::{
    ClusterId, ClusterLevel, Index, LogName, NodeId, ProducerEpoch, ProducerId, QueueName, Sequence, Term, Timestamp,
    UserName, v1,
};
use quipu_raft::{Machine, Stamp};
use quipu_state::LogMachine;
use quipu_state::catalog::{self, Catalog};
use quipu_state::coordinator::{self, GroupCoordinator};
use quipu_storage::journal::EntryId;

use crate::choice;
use crate::image::Input;

/// Installs a snapshot and applies commands.
pub fn run(input: &[u8]) {
    let (how, pieces) = choice(input);
    let with_snapshot = how & 2 != 0;
    match how & 5 {
        4 | 5 => drive::<GroupCoordinator>(pieces, with_snapshot),
        0 => drive::<LogMachine>(pieces, with_snapshot),
        _ => drive::<Catalog>(pieces, with_snapshot),
    }
}

fn drive<M: Machine<Reply: std::fmt::Debug> + Default>(pieces: &[u8], with_snapshot: bool) {
    let mut rest = Input(pieces);
    let mut next = || {
        let length = rest.short();
        (!rest.0.is_empty()).then(|| Bytes::copy_from_slice(rest.bytes(length)))
    };
    let mut machine = M::default();
    if with_snapshot && let Some(snapshot) = next() {
        if machine.install(&snapshot).is_err() {
            return;
        }
        let snapshot = machine.snapshot();
        machine.install(&snapshot).expect("its own snapshot can be installed");
        assert_eq!(machine.snapshot(), snapshot, "a snapshot is the whole state");
    }
    for index in 1.. {
        let Some(command) = next() else { break };
        let mut copy = M::default();
        copy.install(&machine.snapshot()).expect("its own snapshot can be installed");
        let id = EntryId { term: Term::new(1), index: Index::new(index) };
        let (one, other) = (machine.apply(id, &command), copy.apply(id, &command));
        assert_eq!(format!("{one:?}"), format!("{other:?}"), "a copy answers alike");
        if one.is_err() {
            break;
        }
        assert_eq!(machine.snapshot(), copy.snapshot(), "a copy goes on alike");
    }
}

/// A log's appends, the catalog's commands, and the snapshots after them.
pub fn seeds() -> Vec<Vec<u8>> {
    const NOW: i64 = 1_700_000_000_000;
    let batch = |producer: Option<Producer>| {
        let mut builder = BatchBuilder::new(Compression::None);
        for n in 0..3 {
            builder.push(&Record::new(Timestamp::new(NOW + n), Bytes::from_static(b"value"))).expect("room");
        }
        builder.finish(producer).expect("records")
    };
    let producer = |sequence| Producer {
        id: ProducerId::new(NOW << 20),
        epoch: ProducerEpoch::new(0),
        sequence: Sequence::new(sequence),
    };
    let append = |stamp, batches: Vec<Bytes>| {
        let command = Some(stored::log_command::Command::Append(stored::AppendBatches {
            batches,
            ..stored::AppendBatches::default()
        }));
        Bytes::from(stored::LogCommand { stamp, command, ..stored::LogCommand::default() }.encode_to_vec())
    };
    let commit = |position| stored::CommitCursor { position, of: 9, request_id: position, ..Default::default() };
    let cursors = {
        use stored::cursor_command::Action;
        let command = |cursor: &str, action| stored::CursorCommand {
            cursor: cursor.to_owned(),
            action: Some(action),
            user: String::new(),
        };
        let carried = stored::CarriedCommit { cursor: "c".to_owned(), commit: Some(commit(3)) };
        let command = stored::AppendBatches {
            batches: vec![batch(None)],
            conditions: vec![stored::AppendConditions {
                cursors: vec![carried],
                resumes_below: Some(NOW << 20),
                ..stored::AppendConditions::default()
            }],
            commands: vec![
                command("a", Action::Commit(commit(1))),
                command("b", Action::Claim(stored::ClaimCursor { generation: 2 })),
                command("a", Action::Delete(stored::DeleteCursor {})),
                command("h", Action::Commit(stored::CommitCursor { hold_ms: 5, ..Default::default() })),
            ],
            cursor_expiry_ms: 1,
        };
        let command = Some(stored::log_command::Command::Append(command));
        Bytes::from(stored::LogCommand { stamp: NOW, command, ..stored::LogCommand::default() }.encode_to_vec())
    };
    let command = Some(stored::log_command::Command::Append(stored::AppendBatches {
        batches: vec![batch(Some(producer(3)))],
        ..stored::AppendBatches::default()
    }));
    let newest = stored::LogCommand { stamp: NOW + 9, steady_ms: 5, command, ..stored::LogCommand::default() };
    let newest = Bytes::from(newest.encode_to_vec());
    let appends = [
        cursors,
        append(NOW, vec![batch(None), batch(Some(producer(0)))]),
        append(NOW + 1, vec![batch(Some(producer(3))), batch(Some(producer(0))), batch(Some(producer(9)))]),
        append(NOW - 5, vec![Bytes::from_static(b"no batch")]),
        newest,
    ];

    let introduction = |node: u64, incarnation| peer::Introduction {
        node,
        incarnation,
        address: format!("n{node}:1"),
        boot_count: 2,
        boot: 5,
        ..peer::Introduction::default()
    };
    let founder = |id| stored::Node {
        id,
        address: format!("n{id}:1"),
        incarnation: 100 + id,
        catalog_replica: id,
        catalog_voter: true,
        ..stored::Node::default()
    };
    let name: LogName = "orders".parse().expect("a name");
    let config = v1::LogConfig { max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
    let commands = [
        catalog::bootstrap(ClusterId::new(0xC1), vec![founder(1), founder(2), founder(3)]),
        catalog::register(&introduction(4, 44)),
        catalog::create_log(&name, config, [NodeId::new(2), NodeId::new(4)]),
        catalog::register(&introduction(2, 222)),
        catalog::allocate_producers(10),
    ]
    .map(|command: Command| catalog::encode(Timestamp::new(NOW), command));

    let voters = catalog::bootstrap(ClusterId::new(0xC1), (1..=7).map(founder).collect());
    let many = [catalog::encode(Timestamp::new(NOW), voters), commands[1].clone()];
    // Last values of counters, and values that would overflow them.
    let log = |end| stored::LogState { end, ..stored::LogState::default() }.encode_to_vec();
    let numbers = |next| {
        let snapshot = stored::Catalog { cluster_id: 0xC1, next_log: next, next_replica: next, ..Default::default() };
        snapshot.encode_to_vec()
    };

    let mut seeds = vec![
        input(1, &many),
        input(2, &[&[Bytes::from(log(i64::MAX.cast_unsigned() - 4))], &appends[..]].concat()),
        input(2, &[&[Bytes::from(log(u64::MAX - 4))], &appends[..]].concat()),
        input(3, &[&[Bytes::from(numbers(1 << 32))], &commands[..]].concat()),
        input(3, &[&[Bytes::from(numbers(u64::MAX))], &commands[..]].concat()),
    ];
    for (how, commands) in [(0, &appends[..]), (1, &commands[..])] {
        seeds.push(input(how, commands));
        let snapshot =
            if how == 0 { snapshot_after::<LogMachine>(commands) } else { snapshot_after::<Catalog>(commands) };
        seeds.push(input(how | 2, &[&[snapshot], commands].concat()));
    }
    let access = [&commands[..1], &access_commands(NOW)[..]].concat();
    seeds.push(input(1, &access));
    seeds.push(input(3, &[&[snapshot_after::<Catalog>(&access[..access.len() - 1])], &access[..]].concat()));
    let topics = [&commands[..1], &topic_commands(NOW)[..]].concat();
    seeds.push(input(1, &topics));
    seeds.push(input(3, &[&[snapshot_after::<Catalog>(&topics)], &topics[..]].concat()));
    let consumers = consumer_commands(NOW);
    seeds.push(input(4, &consumers));
    seeds.push(input(6, &[&[snapshot_after::<GroupCoordinator>(&consumers[..5])], &consumers[..]].concat()));
    let leaders = leader_commands(NOW);
    seeds.push(input(0, &leaders));
    seeds.push(input(2, &[&[snapshot_after::<LogMachine>(&leaders[..3])], &leaders[..]].concat()));
    let passes = archive_commands(NOW);
    seeds.push(input(0, &passes));
    seeds.push(input(2, &[&[snapshot_after::<LogMachine>(&passes)], &appends[..], &passes[..]].concat()));
    let queues = [&appends[1..2], &queue_commands(NOW)[..]].concat();
    seeds.push(input(0, &queues));
    seeds.push(input(2, &[&[snapshot_after::<LogMachine>(&queues[..4])], &queues[4..]].concat()));
    let coordinators = coordinator_commands(NOW);
    seeds.push(input(4, &coordinators));
    seeds.push(input(6, &[&[snapshot_after::<GroupCoordinator>(&coordinators)], &coordinators[..]].concat()));
    seeds
}

/// Commands to the catalog: each change of the access rules, and a log beyond a user's quota. The last
/// one deletes the user.
fn access_commands(now: i64) -> Vec<Bytes> {
    use stored::change_access::{Change, Create, CreateToken, Permissions, RedeemToken, Rotate};
    let bytes = |byte: u8, count: usize| Bytes::from(vec![byte; count]);
    let keys = |byte, length| {
        let key = bytes(byte, length);
        Some(v1::ScramKeys { salt: bytes(byte, 16), iterations: 4_096, stored_key: key.clone(), server_key: key })
    };
    let credentials =
        |byte| v1::ScramCredentials { sha256: keys(byte, 32), sha512: keys(byte, 64), is_generated: true };
    let imported = v1::CredentialsChange { set_sha512: keys(3, 64), removes_sha256: true, ..Default::default() };
    let permission = |action: &str, pattern: &str| v1::Permission {
        action: action.to_owned(),
        pattern: pattern.to_owned(),
        denies: false,
    };
    let change = |request, user: &str, change| {
        let request_id = bytes(request, 16);
        let user = user.to_owned();
        Command::ChangeAccess(stored::ChangeAccess {
            request_id,
            user,
            change: Some(change),
            actor: "admin".to_owned(),
            ..Default::default()
        })
    };
    let create = |log: &str| {
        let (owner, name): (UserName, LogName) = ("ann".parse().expect("a name"), log.parse().expect("a name"));
        let config = v1::LogConfig { max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
        catalog::create_log_of(Some(&owner), &name, config, [NodeId::new(1)])
    };
    let denial = v1::Permission { denies: true, ..permission("all", "topic:payroll*") };
    let granted = vec![permission("read", "orders/*"), permission("create", "ann/?"), denial];
    let token = CreateToken { hash: bytes(7, 32), node: 4, hosts: vec!["n4".to_owned()], valid_ms: 60_000 };
    let commands = [
        change(1, "ann", Change::CreateUser(Create { credentials: Some(credentials(1)), quotas: None })),
        change(2, "ann", Change::RotateSecret(Rotate { credentials: Some(credentials(2)), keep_old_ms: 1_000 })),
        change(30, "bob", Change::ChangeCredentials(imported)),
        change(3, "ann", Change::SetQuotas(v1::Quotas { logs: Some(1), ..v1::Quotas::default() })),
        change(4, "ann", Change::Grant(Permissions { permissions: granted })),
        change(5, "ann", Change::Revoke(Permissions { permissions: vec![permission("read", "orders/*")] })),
        create("ann/1"),
        create("ann/2"),
        change(6, "", Change::RevokeKey(bytes(6, 32))),
        change(7, "", Change::CreateToken(token)),
        change(8, "", Change::RedeemToken(RedeemToken { hash: bytes(7, 32), key_id: bytes(8, 32) })),
        change(9, "ann", Change::DeleteUser(stored::Blank {})),
    ];
    commands.into_iter().map(|command| catalog::encode(Timestamp::new(now), command)).collect()
}

/// Commands to a log: a lease is acquired, contested, fenced and released. Two exclusive uploads begin.
fn leader_commands(now: i64) -> Vec<Bytes> {
    use stored::log_command::Command;
    let session = Some(v1::WriterSessionId { shard: 2, number: 1, fence_key: 5 });
    let acquire = |request: u8, if_epoch, session| {
        let holder = "leader".to_owned();
        let request_id = vec![request; 16].into();
        Command::AcquireWriter(stored::AcquireWriter { holder, request_id, if_epoch, session, user: "ann".to_owned() })
    };
    let upload = |request_id| {
        let begin = stored::BeginUpload { offset: 0, request_id, unless_checkpoint_from: Some(0) };
        Command::Checkpoint(stored::CheckpointCommand {
            action: Some(stored::checkpoint_command::Action::Begin(begin)),
        })
    };
    let commands = [
        acquire(1, Some(0), session),
        acquire(2, Some(0), session),
        acquire(3, None, None),
        Command::ReleaseWriter(stored::ReleaseWriter { request_id: vec![1; 16].into() }),
        upload(1),
        upload(2),
    ];
    let encode = |command| {
        let command = stored::LogCommand { stamp: now, command: Some(command), ..Default::default() };
        Bytes::from(command.encode_to_vec())
    };
    commands.into_iter().map(encode).collect()
}

/// Commands to a log with six records: a queue is created, a worker answers its jobs in each way, and the queue is tended,
/// altered, moved and deleted.
fn queue_commands(now: i64) -> Vec<Bytes> {
    use stored::queue_command::Action;
    use v1::Verdict::{Accept, Reject, Release, Renew, Return};
    let defaults = v1::QueueConfig::defaults_for(&"orders".parse().expect("a name"));
    let config = v1::QueueConfig { lock_ms: Some(100), max_attempts: Some(2), trim: Some(true), ..defaults };
    let answer = |(offset, verdict): (u64, v1::Verdict)| v1::Acknowledgement {
        offset,
        lock: 1,
        verdict: verdict.into(),
        delay_ms: 50,
        ..Default::default()
    };
    let answers = stored::QueueWork {
        worker: 7,
        skipped: vec![stored::OffsetSpan { start: 5, end: 6 }],
        acknowledgements: (0..).zip([Accept, Reject, Release, Renew, Return]).map(answer).collect(),
        ..Default::default()
    };
    let change = v1::QueueConfig { dead_letter_log: Some(String::new()), hold: Some(false), ..Default::default() };
    let actions = [
        Action::Create(stored::CreateQueue { config: Some(config), ..Default::default() }),
        Action::Work(stored::QueueWork { worker: 7, lock: 1, max_jobs: 6, ..Default::default() }),
        Action::Work(answers),
        Action::DeadLettersStored(stored::DeadLettersStored { number: 1, end: 1 }),
        Action::Work(stored::QueueWork { worker: 8, max_jobs: 2, remaining: Release.into(), ..Default::default() }),
        Action::Tend(stored::TendQueue { trims: true }),
        Action::Alter(stored::AlterQueue { change: Some(change) }),
        Action::Seek(stored::SeekQueue { start: None, request_id: 4 }),
        Action::Delete(stored::Blank {}),
    ];
    let encode = |(step, action): (i64, Action)| {
        let action = stored::cursor_command::Action::Queue(stored::QueueCommand {
            action: Some(action),
            max_hold_ms: Some(1_000),
        });
        let cursor = QueueName::default().cursor().as_str().to_owned();
        let commands = vec![stored::CursorCommand { cursor, action: Some(action), user: String::new() }];
        let command = stored::LogCommand {
            stamp: now + 40 * step,
            steady_ms: 1_000,
            level: ClusterLevel::QUEUES.get(),
            command: Some(stored::log_command::Command::Append(stored::AppendBatches {
                commands,
                ..Default::default()
            })),
            ..Default::default()
        };
        Bytes::from(command.encode_to_vec())
    };
    (0..).zip(actions).map(encode).collect()
}

/// Commands to a log: it is restored, compacted and trimmed.
fn archive_commands(now: i64) -> Vec<Bytes> {
    use stored::archive_command::Action;
    use stored::log_command::Command;
    let run = |action| Command::Archive(stored::ArchiveCommand { action: Some(action) });
    let commit = |rewrite, imported_start: Option<u64>| {
        let archive = Some(stored::Archive {
            rewrite,
            root: vec![1; 32].into(),
            end: 9,
            outline: vec![stored::Span { start: 2, end: 9, bytes: 100, ..Default::default() }],
            compaction: Some(v1::KeyCompaction { gaps_end: 8, compacted_end: 7, tombstones_from: 3 }),
            tombstones: vec![stored::TombstoneMark { end: 7, time: now }],
            ..Default::default()
        });
        run(Action::Commit(stored::CommitRewrite { archive, compacts: imported_start.is_none(), imported_start }))
    };
    let state = snapshot_after::<LogMachine>(&leader_commands(now));
    let commands = [
        run(Action::Begin(stored::BeginRewrite { may_write_objects: true })),
        commit(1, Some(2)),
        Command::Import(stored::ImportLog { restored_by: 7, numbered_after: 50, state, ..Default::default() }),
        run(Action::Begin(stored::BeginRewrite { may_write_objects: false })),
        commit(2, None),
        run(Action::Swept(2)),
        Command::Trim(stored::Trim { to: 4, ..Default::default() }),
    ];
    let encode = |command| {
        stored::LogCommand { stamp: now, command: Some(command), ..Default::default() }.encode_to_vec().into()
    };
    commands.into_iter().map(encode).collect()
}

/// Commands for members of a reader group: two join, one leaves. Three writer sessions are opened: one is
/// fenced, one expires, one is closed.
fn coordinator_commands(now: i64) -> Vec<Bytes> {
    use stored::coordinator_command::Command;
    let matched = Some(stored::MatchedLogs { version: 1, logs: vec![1, 2, 5], left_out: 0 });
    let join = |request: u8| {
        Command::Join(stored::JoinReaders {
            owner: owner(),
            group: "billing".to_owned(),
            pattern: "orders/*".to_owned(),
            client: "worker".to_owned(),
            session_ms: 6_000,
            request_id: vec![request; 16].into(),
            matched: matched.clone(),
            may_wait: false,
        })
    };
    let group = || "billing".to_owned();
    let logs = || vec![stored::AssignedLog { log: 5, generation: 1 }];
    let commands = [
        join(1),
        join(2),
        Command::ReturnLogs(stored::ReturnLogs { group: group(), member: 1, logs: logs() }),
        Command::TakeLogs(stored::TakeLogs { group: group(), logs: logs() }),
        Command::MatchLogs(stored::MatchLogs {
            group: group(),
            matched: matched.clone(),
            pattern: "orders/*".to_owned(),
        }),
        Command::DropMembers(stored::DropMembers { group: group(), members: vec![1] }),
        Command::OpenSession(stored::OpenWriterSession { timeout_ms: 400, owner: owner(), fence_key: 5 }),
        Command::OpenSession(stored::OpenWriterSession { timeout_ms: 3_000, owner: owner(), fence_key: 5 }),
        Command::OpenSession(stored::OpenWriterSession { timeout_ms: 0, owner: owner(), fence_key: 5 }),
        Command::ReportFence(stored::ReportFence { number: 1 }),
        Command::DeleteGroups(stored::DeleteGroups { groups: vec!["billing".to_owned()], ..Default::default() }),
        Command::EndSessions(stored::EndWriterSessions { numbers: vec![2], term: 1 }),
        Command::EndSessions(stored::EndWriterSessions { numbers: vec![2, 3], term: 0 }),
    ];
    let stamp = Stamp { at: Timestamp::new(now), steady_ms: 1_000 };
    commands.into_iter().map(|command| coordinator::encode(stamp, command)).collect()
}

/// Commands to the catalog: a topic is created, grown, deleted and created again.
fn topic_commands(now: i64) -> Vec<Bytes> {
    use stored::change_topic::Change;
    let name = || "events".to_owned();
    let config = Some(v1::LogConfig { max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() });
    let properties = vec![v1::TopicProperty { name: "segment.bytes".to_owned(), value: Some("1024".to_owned()) }];
    let placement = vec![v1::PartitionNodes { nodes: vec![3, 1, 2] }];
    let create = Change::Create(stored::CreateTopic { name: name(), partitions: 2, config, ..Default::default() });
    let alter = stored::AlterTopic { name: name(), partitions: 3, properties, placement, ..Default::default() };
    let encode = |change| {
        let command = stored::ChangeTopic { change: Some(change), id: 1, reachable: vec![1, 2], owner: String::new() };
        catalog::encode(Timestamp::new(now), Command::ChangeTopic(command))
    };
    [create.clone(), Change::Alter(alter), Change::Delete(name()), create].map(encode).into()
}

/// Commands for a consumer group: two members join, get assignments, commit and leave. Then it is deleted.
fn consumer_commands(now: i64) -> Vec<Bytes> {
    use stored::consumer_group_command::{Action, Assign, Commit, DeleteOffsets, Join, Leave};
    use stored::coordinator_command::Command;
    let named = |name: &str| vec![stored::NamedBytes { name: name.to_owned(), bytes: Bytes::from_static(b"opaque") }];
    let join = |id: &str, instance| {
        let member = stored::Consumer { id: id.to_owned(), instance, protocols: named("range"), ..Default::default() };
        Action::Join(Join {
            member: Some(member),
            is_new: true,
            protocol_type: "consumer".to_owned(),
            delay_ms: 5,
            owned: Vec::new(),
        })
    };
    let offsets = [1, 2]
        .map(|log| stored::CommittedOffset { log, offset: 7, metadata: "note".to_owned(), ..Default::default() })
        .into();
    let command = |action| {
        let sender = Some(stored::ConsumerId { member: "a".to_owned(), instance: None, generation: 1 });
        let group = "consumers".to_owned();
        Command::ConsumerGroup(stored::ConsumerGroupCommand { group, sender, owner: owner(), action: Some(action) })
    };
    let commands = [
        command(join("a", None)),
        command(join("b", Some("static".to_owned()))),
        command(Action::TimeOut(1)),
        command(Action::Assign(Assign { assignments: named("b") })),
        command(Action::Commit(Commit { offsets, retention_ms: 1_000, transaction: None })),
        command(join("c", Some("static".to_owned()))),
        command(Action::Leave(Leave { members: vec!["a".to_owned(), "c".to_owned()] })),
        command(Action::DeleteOffsets(DeleteOffsets { logs: vec![1] })),
        Command::SweepConsumerGroups(stored::SweepConsumerGroups { deleted_logs: vec![2] }),
        command(Action::Delete(stored::Blank {})),
    ];
    let stamp = Stamp { at: Timestamp::new(now), steady_ms: 1_000 };
    commands.map(|command| coordinator::encode(stamp, command)).into()
}

fn snapshot_after<M: Machine<Reply: std::fmt::Debug> + Default>(commands: &[Bytes]) -> Bytes {
    let mut machine = M::default();
    for (command, index) in commands.iter().zip(1..) {
        machine.apply(EntryId { term: Term::new(1), index: Index::new(index) }, command).expect("our own command");
    }
    machine.snapshot()
}

/// Joins a first byte and pieces, each with its length in two bytes.
pub(crate) fn input(how: u8, pieces: &[Bytes]) -> Vec<u8> {
    let mut input = vec![how];
    for piece in pieces {
        input.extend_from_slice(&u16::try_from(piece.len()).expect("seeds are small").to_le_bytes());
        input.extend_from_slice(piece);
    }
    input
}

#[expect(clippy::unnecessary_wraps, reason = "the type of the field")]
fn owner() -> Option<stored::Owner> {
    Some(stored::Owner {
        user: "ann".to_owned(),
        reader_groups: 2,
        group_members: 4,
        group_logs: 8,
        writer_sessions: 3,
        transactional_ids: 2,
    })
}
