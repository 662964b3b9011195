//! Constructors of a coordinator's commands.

use bytes::Bytes;
use quipu_formats::stored;
use quipu_formats::stored::consumer_group_command::Action;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::{ClusterLevel, Generation, LogId, LogPattern, MemberId, ReaderGroupName};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::encode_command;
use quipu_raft::types;

use super::Owner;

/// A client that joins a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// Name of the reader group.
    pub group: ReaderGroupName,
    /// Pattern of the logs that the reader group shares.
    pub pattern: LogPattern,
    /// Name of the client.
    pub client: String,
    /// Session timeout in ms.
    pub session_ms: u64,
    /// Unique id of the request, by which a retry is recognized.
    pub request_id: Bytes,
    /// True if the client joins even if no log matches the pattern yet.
    pub may_wait: bool,
    /// The user that joins.
    pub owner: Owner,
}

/// The logs that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Matched {
    /// Version of the catalog to which the logs belong.
    pub version: u64,
    /// The logs, by id.
    pub logs: Vec<LogId>,
    /// Number of further matches, which exceed the limit.
    pub left_out: u64,
}

impl Matched {
    fn to_stored(&self) -> stored::MatchedLogs {
        let logs = self.logs.iter().map(|log| log.get()).collect();
        stored::MatchedLogs { version: self.version, logs, left_out: self.left_out }
    }

    pub(super) fn from_stored(matched: stored::MatchedLogs) -> Self {
        let logs = matched.logs.into_iter().map(LogId::new).collect();
        Self { version: matched.version, logs, left_out: matched.left_out }
    }
}

/// Adds a member to a reader group.
pub(super) fn join(joining: NewMember, matched: &Matched) -> Command {
    Command::Join(stored::JoinReaders {
        group: joining.group.as_str().to_owned(),
        pattern: joining.pattern.as_str().to_owned(),
        client: joining.client,
        session_ms: joining.session_ms,
        request_id: joining.request_id,
        matched: Some(matched.to_stored()),
        may_wait: joining.may_wait,
        owner: joining.owner.to_stored(),
    })
}

/// Removes members that have left or miss heartbeats.
pub(super) fn drop_members(group: &ReaderGroupName, members: &[MemberId]) -> Command {
    let members = members.iter().map(|member| member.get()).collect();
    Command::DropMembers(stored::DropMembers { group: group.as_str().to_owned(), members })
}

/// Deletes a reader group with its members, if it still has this pattern.
pub(super) fn delete_group(group: &ReaderGroupName, pattern: &LogPattern) -> Command {
    let groups = vec![group.to_string()];
    let pattern = Some(pattern.to_string());
    Command::DeleteGroups(stored::DeleteGroups { groups, pattern, if_empty: false })
}

/// Deletes each reader group in `groups` that has no members.
pub(super) fn delete_empty_groups(groups: Vec<String>) -> Command {
    Command::DeleteGroups(stored::DeleteGroups { groups, pattern: None, if_empty: true })
}

/// Frees logs that `member` has returned.
pub(super) fn return_logs(group: &ReaderGroupName, member: MemberId, logs: &[(LogId, Generation)]) -> Command {
    let group = group.as_str().to_owned();
    let member = member.get();
    Command::ReturnLogs(stored::ReturnLogs { group, member, logs: assigned(logs) })
}

/// Takes back logs that members have not returned in time.
pub(super) fn take_logs(group: &ReaderGroupName, logs: &[(LogId, Generation)]) -> Command {
    Command::TakeLogs(stored::TakeLogs { group: group.as_str().to_owned(), logs: assigned(logs) })
}

/// Replaces the logs of a reader group, if it still has this `pattern`.
pub(super) fn match_logs(group: &ReaderGroupName, pattern: &LogPattern, matched: &Matched) -> Command {
    let matched = Some(matched.to_stored());
    let pattern = pattern.as_str().to_owned();
    Command::MatchLogs(stored::MatchLogs { group: group.as_str().to_owned(), matched, pattern })
}

/// Applies `action` to a consumer group, for its member `sender` or for a client that is no member.
pub(super) fn change_consumer_group(
    id: &str,
    owner: &Owner,
    sender: Option<stored::ConsumerId>,
    action: Action,
) -> Command {
    Command::ConsumerGroup(stored::ConsumerGroupCommand {
        group: id.to_owned(),
        sender,
        owner: owner.to_stored(),
        action: Some(action),
    })
}

fn assigned(logs: &[(LogId, Generation)]) -> Vec<stored::AssignedLog> {
    let assigned =
        |(log, generation): &(LogId, Generation)| stored::AssignedLog { log: log.get(), generation: generation.get() };
    logs.iter().map(assigned).collect()
}

/// Encodes a command of the first level, with the time of the proposing leader's clock.
pub fn encode(stamp: Stamp, command: Command) -> Bytes {
    encode_after(0, ClusterLevel::FIRST, stamp, command).body()
}

/// Encodes a command of `level`. It also tells the coordinator to issue only ids and generations above
/// `numbered_after`. A restored cluster needs that to avoid the numbers of its original.
pub(super) fn encode_after(numbered_after: u64, level: ClusterLevel, stamp: Stamp, command: Command) -> types::Command {
    let Stamp { at, steady_ms } = stamp;
    let command = Some(command);
    encode_command(&stored::CoordinatorCommand {
        stamp: at.get(),
        level: level.get(),
        steady_ms,
        numbered_after,
        command,
    })
}
