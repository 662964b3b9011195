//! Members of consumer groups. All commit for the same partition, so that late commits meet newer ones.

use bytes::Bytes;
use futures_util::future::join3;
use quipu_kafka::{ErrorCode, heartbeat, join_group, leave_group, offset_commit, offset_fetch, sync_group};

use super::connection::Connection;
use super::{Client, RETRY_MS};
use crate::scenario::names::PARTITIONS;

/// The group that all members share.
pub(super) const GROUP: &str = "consumers";
/// Timeout of a session and of a rebalance.
const TIMEOUT_MS: u16 = 1_000;
/// Most commits of each side during an eviction.
const RACING_COMMITS: usize = 5;

/// A member, or an operator if it has no id.
#[derive(Clone, Default)]
pub(super) struct Member {
    group: String,
    id: String,
    instance: Option<String>,
    generation: i32,
    /// All members of its generation, if it leads them.
    members: Vec<String>,
    has_joined: bool,
    is_assigned: bool,
}

/// Takes part in [`GROUP`]. A member keeps its generation when its coordinator changes.
pub(super) async fn run(client: &Client<'_>) {
    let instance = client.once_in(3).then(|| format!("instance-{}", client.unique()));
    let mut member = Member { instance, ..Member::of(GROUP) };
    loop {
        let mut connection = client.retry(|| Connection::to_coordinator(client, GROUP)).await;
        while member.step(&mut connection).await.is_some() {}
        client.sleep_up_to(RETRY_MS).await;
    }
}

/// Removes the only member of a new group, while it and an operator commit. The operator succeeds only
/// in the empty group, so that its offset has to remain.
pub(super) async fn commit_during_eviction(client: &Client<'_>) -> Option<()> {
    client.sleep_up_to(2 * client.pause_ms).await;
    let mut member = Member::of(&format!("evicting-{}", client.unique()));
    let mut own = Connection::to_coordinator(client, &member.group).await?;
    let mut evicting = Connection::open(client, own.address.clone()).await?;
    let mut seeking = Connection::open(client, own.address.clone()).await?;
    member.enter(&mut own).await?;
    let operator = Member { generation: member.generation + 1, ..Member::of(&member.group) };
    let mut evicted = member.clone();
    let (_, _, sought) = join3(
        evicted.leave(&mut evicting),
        member.commit_until(&mut own, ErrorCode::UNKNOWN_MEMBER_ID),
        operator.commit_until(&mut seeking, ErrorCode::NONE),
    )
    .await;
    sought?;
    client.mark("kafka-offset-set-after-an-eviction");
    operator.read_offset(&mut seeking).await
}

impl Member {
    pub(super) fn of(group: &str) -> Self {
        Self { group: group.to_owned(), ..Self::default() }
    }

    /// Joins and syncs until it has an assignment.
    pub(super) async fn enter(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        while !self.is_assigned {
            if self.has_joined {
                self.sync(connection).await?;
            } else {
                self.join(connection).await?;
            }
        }
        Some(())
    }

    /// Commits a few times, until the answer is `wanted`.
    pub(super) async fn commit_until(&self, connection: &mut Connection<'_>, wanted: ErrorCode) -> Option<()> {
        for _ in 0..RACING_COMMITS {
            if self.commit(connection).await? == wanted {
                return Some(());
            }
        }
        None
    }

    pub(super) async fn read_offset(&self, connection: &mut Connection<'_>) -> Option<()> {
        let client = connection.client;
        let group_id = self.group.clone();
        let (name, number) = PARTITIONS[0];
        let topics = Some(vec![offset_fetch::RequestTopic { name: name.to_owned(), partition_indexes: vec![number] }]);
        let groups = vec![offset_fetch::RequestGroup {
            group_id: group_id.clone(),
            topics: topics.clone(),
            ..Default::default()
        }];
        let bound = client.group(&self.group, |history| history.begin_read());
        let mut response =
            connection.call(&offset_fetch::Request { group_id, topics, groups, require_stable: false }).await?;
        let (code, topics) = response
            .groups
            .pop()
            .map_or((response.error_code, response.topics), |group| (group.error_code, group.topics));
        client.succeeded("OffsetFetch", code)?;
        let answer = &topics[0].partitions[0];
        client.succeeded("OffsetFetch", answer.error_code)?;
        client.group(&self.group, |history| history.on_read(bound, answer.committed_offset));
        Some(())
    }

    pub(super) async fn leave(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let members = vec![leave_group::RequestMember { member_id: self.id.clone(), ..Default::default() }];
        let request = leave_group::Request { group_id: self.group.clone(), member_id: self.id.clone(), members };
        self.restart();
        self.on_answer(connection.client, "LeaveGroup", connection.call(&request).await?.error_code)
    }

    async fn step(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let client = connection.client;
        if !self.is_assigned {
            self.enter(connection).await?;
            if client.once_in(3) {
                // A client repeats SyncGroup when its response is lost.
                self.sync(connection).await?;
            }
            return self.read_offset(connection).await;
        }
        client.sleep_up_to(client.pause_ms).await;
        match client.context.below(40) {
            0 => self.restart(),
            1 => self.leave(connection).await?,
            2 | 3 => {
                client.sleep_up_to(3 * u64::from(TIMEOUT_MS)).await;
                self.commit(connection).await?;
            }
            4..10 => self.read_offset(connection).await?,
            10..26 => _ = self.commit(connection).await?,
            _ => {}
        }
        if self.is_assigned { self.heartbeat(connection).await } else { Some(()) }
    }

    async fn join(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let request = join_group::Request {
            group_id: self.group.clone(),
            session_timeout_ms: TIMEOUT_MS.into(),
            rebalance_timeout_ms: TIMEOUT_MS.into(),
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            protocol_type: "simulated".to_owned(),
            protocols: vec![join_group::Protocol { name: "numbered".to_owned(), metadata: Bytes::new() }],
            reason: None,
        };
        let response = connection.call(&request).await?;
        match response.error_code {
            ErrorCode::NONE => {
                connection.client.group(&self.group, |history| history.on_joined(response.generation_id));
                self.id = response.member_id;
                self.generation = response.generation_id;
                self.has_joined = true;
                self.members = response.members.into_iter().map(|member| member.member_id).collect();
            }
            ErrorCode::MEMBER_ID_REQUIRED => self.id = response.member_id,
            code => self.on_answer(connection.client, "JoinGroup", code)?,
        }
        Some(())
    }

    async fn sync(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let client = connection.client;
        let assignment = Bytes::from(client.unique().to_string());
        let assign = |id: &String| sync_group::Assignment { member_id: id.clone(), assignment: assignment.clone() };
        let request = sync_group::Request {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            assignments: self.members.iter().map(assign).collect(),
            ..Default::default()
        };
        let response = connection.call(&request).await?;
        if response.error_code == ErrorCode::NONE {
            self.is_assigned = true;
            client.check(
                &self.group,
                client.group(&self.group, |history| history.on_assigned(self.generation, &response.assignment)),
            );
            if self.members.len() > 1 {
                client.mark("kafka-members-share-a-generation");
            }
        }
        self.on_answer(client, "SyncGroup", response.error_code)
    }

    async fn heartbeat(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let request = heartbeat::Request {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
        };
        self.on_answer(connection.client, "Heartbeat", connection.call(&request).await?.error_code)
    }

    /// Returns the answer if it is final.
    async fn commit(&self, connection: &mut Connection<'_>) -> Option<ErrorCode> {
        let client = connection.client;
        let (name, partition_index) = PARTITIONS[0];
        let number = client.group(&self.group, |history| history.begin_commit(self.generation));
        let committed_offset = number.try_into().expect("few commits");
        let partitions =
            vec![offset_commit::RequestPartition { partition_index, committed_offset, ..Default::default() }];
        let request = offset_commit::Request {
            group_id: self.group.clone(),
            generation_id_or_member_epoch: if self.id.is_empty() { -1 } else { self.generation },
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            topics: vec![offset_commit::RequestTopic { name: name.to_owned(), partitions }],
            ..Default::default()
        };
        let code = connection.call(&request).await?.topics[0].partitions[0].error_code;
        if !is_refusal(code) {
            client.succeeded("OffsetCommit", code)?;
        }
        client.group(&self.group, |history| {
            if is_refusal(code) { history.on_refused(number) } else { history.on_acknowledged(number) }
        });
        Some(code)
    }

    fn on_answer(&mut self, client: &Client<'_>, request: &str, code: ErrorCode) -> Option<()> {
        match code {
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID => self.restart(),
            code if is_refusal(code) => {
                self.has_joined = false;
                self.is_assigned = false;
            }
            code => client.succeeded(request, code)?,
        }
        Some(())
    }

    /// Forgets its membership, like a new process.
    fn restart(&mut self) {
        *self = Self { instance: self.instance.take(), ..Self::of(&self.group) };
    }
}

/// Returns true if the sender is not a member of the present generation, or has to join the next one.
fn is_refusal(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::FENCED_INSTANCE_ID
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::REBALANCE_IN_PROGRESS
    )
}
