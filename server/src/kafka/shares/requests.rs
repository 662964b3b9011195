//! ShareFetch and ShareAcknowledge: their checks, their effect on the session, and their responses.
//!
//! Neither request is checked against the group's members, as in Kafka. The permission on the group is enough.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_kafka::share_fetch::{Leader, RequestTopic};
use quipu_kafka::{ErrorCode, Records, Uuid, share_acknowledge as acknowledge, share_fetch as fetch};
use quipu_protocol::access::Action;
use quipu_protocol::v1::Acknowledgement;

use super::acknowledgements::{self, Renewals};
use super::exchange::{Exchange, Limits, Outcome};
use super::session::{ENDS, MemberKey, OPENS, PartitionKey, Sessions};
use crate::kafka::call::{Call, int};
use crate::kafka::failure::Failure;
use crate::kafka::fetch::Memory;
use crate::kafka::groups::MAX_NAME_BYTES;
use crate::services::group_settings::{GroupSettings, ShareGroupId};

/// Longest wait for records.
const MAX_WAIT: Duration = Duration::from_secs(300);

/// The leader that each partition of a response names. Clients then ask for metadata, as they do after a Fetch.
const UNKNOWN_LEADER: Leader = Leader { leader_id: -1, leader_epoch: -1 };

type Outcomes = BTreeMap<PartitionKey, Outcome>;

/// The sender of a request, who may read in its group.
struct Member {
    key: MemberKey,
    group: ShareGroupId,
    settings: GroupSettings,
}

impl Member {
    async fn of(call: &Call, group_id: Option<String>, member_id: Option<String>) -> Result<Self, Failure> {
        let Some(group_id) = group_id else { return Err(invalid("the request names no group")) };
        let group = ShareGroupId::open(&call.directory, Action::Read, &group_id).await.map_err(Failure::of_group)?;
        let Some(member_id) = member_id.filter(|id| (1..=MAX_NAME_BYTES).contains(&id.len())) else {
            return Err(invalid(&format!("a member's id has 1 to {MAX_NAME_BYTES} bytes")));
        };
        let settings = GroupSettings::of(&call.shared().node, &group.id);
        Ok(Self { key: (group_id, member_id), group, settings })
    }

    /// Returns the partitions that `topics` name, each with its acknowledgements.
    fn acknowledgements_in(
        &self,
        topics: Vec<RequestTopic>,
        is_renew_ack: bool,
    ) -> BTreeMap<PartitionKey, Result<Vec<Acknowledgement>, Failure>> {
        let renewals = match (is_renew_ack, self.settings.allows_renewals()) {
            (false, _) => Renewals::Unannounced,
            (true, false) => Renewals::Disabled,
            (true, true) => Renewals::Allowed,
        };
        // A partition may be named twice, and has only one outcome.
        let mut batches = BTreeMap::<PartitionKey, Vec<_>>::new();
        for topic in topics {
            for partition in topic.partitions {
                let key = (topic.topic_id, partition.partition_index);
                batches.entry(key).or_default().extend(partition.acknowledgement_batches);
            }
        }
        batches.into_iter().map(|(key, batches)| (key, acknowledgements::convert(&batches, renewals))).collect()
    }
}

/// Answers ShareFetch. The caller keeps the memory until the response is sent.
pub(in crate::kafka) async fn share_fetch(
    call: &Call,
    sessions: &mut Sessions,
    mut request: fetch::Request,
) -> (fetch::Response, Option<Memory>) {
    let refused = |failure: Failure| fetch::Response {
        error_code: failure.code,
        error_message: failure.message,
        ..Default::default()
    };
    let member = match Member::of(call, request.group_id.take(), request.member_id.take()).await {
        Ok(member) => member,
        Err(failure) => return (refused(failure), None),
    };
    let acquisition_lock_timeout_ms = int(member.settings.lock_ms());
    let (outcomes, memory) = match fetch_in_session(call, sessions, member, request).await {
        Ok(fetched) => fetched,
        Err(failure) => return (refused(failure), None),
    };

    let partition = |partition_index, outcome: Outcome| {
        let fetch_failure = outcome.fetch_failure.unwrap_or_default();
        let acknowledgement_failure = outcome.acknowledgement_failure.unwrap_or_default();
        fetch::ResponsePartition {
            partition_index,
            error_code: fetch_failure.code,
            error_message: fetch_failure.message,
            acknowledge_error_code: acknowledgement_failure.code,
            acknowledge_error_message: acknowledgement_failure.message,
            current_leader: UNKNOWN_LEADER,
            records: Records(outcome.batches),
            acquired_records: outcome.acquired,
        }
    };
    let topics = by_topic(outcomes, partition);
    let responses = topics.map(|(topic_id, partitions)| fetch::ResponseTopic { topic_id, partitions }).collect();
    (fetch::Response { acquisition_lock_timeout_ms, responses, ..Default::default() }, memory)
}

async fn fetch_in_session(
    call: &Call,
    sessions: &mut Sessions,
    member: Member,
    request: fetch::Request,
) -> Result<(Outcomes, Option<Memory>), Failure> {
    check_fetch(&request)?;
    let limits = limits_of(call, &request);
    let epoch = request.share_session_epoch;
    let named = member.acknowledgements_in(request.topics, request.is_renew_ack);
    let session = if epoch == OPENS {
        sessions.open(call, member.key.clone(), member.group)?
    } else {
        sessions.resume(&member.key, epoch)?
    };
    let keys: Vec<PartitionKey> = named.keys().copied().collect();
    session.add(&keys)?;
    session.set_fetched(keys, true);
    for topic in request.forgotten_topics_data {
        session.set_fetched(topic.partitions.into_iter().map(|number| (topic.topic_id, number)), false);
    }

    let exchange = Exchange::new(call, session, named);
    if epoch != ENDS && limits.max_records > 0 {
        return Ok(exchange.fetch(limits).await);
    }
    let outcomes = exchange.acknowledge(epoch == ENDS).await;
    if epoch == ENDS {
        sessions.remove(&member.key);
    }
    Ok((outcomes, None))
}

fn check_fetch(request: &fetch::Request) -> Result<(), Failure> {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let acknowledges = partitions.any(|partition| !partition.acknowledgement_batches.is_empty());
    if acknowledges && request.share_session_epoch == OPENS {
        return Err(invalid("the first request of a session cannot acknowledge records"));
    }
    // A wait for records could outlast the renewed locks.
    let limits = [request.max_wait_ms, request.min_bytes, request.max_bytes, request.max_records];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(invalid("a request that renews locks cannot fetch records: its limits have to be 0"));
    }
    Ok(())
}

/// Returns the limits of a request. A negative one counts as 0.
///
/// Both of Kafka's acquire modes get at most `max_records`, because records are sent in batches of their own. The first
/// record ends the wait, whatever `min_bytes` asks for.
fn limits_of(call: &Call, request: &fetch::Request) -> Limits {
    let unsigned = |limit: i32| u32::try_from(limit).unwrap_or(0);
    let node_limit = call.settings().read_response_bytes.min(call.directory.answer_limit());
    Limits {
        max_wait: Duration::from_millis(unsigned(request.max_wait_ms).into()).min(MAX_WAIT),
        max_records: unsigned(request.max_records),
        max_bytes: node_limit.min(unsigned(request.max_bytes).into()),
    }
}

/// Answers ShareAcknowledge.
pub(in crate::kafka) async fn share_acknowledge(
    call: &Call,
    sessions: &mut Sessions,
    request: acknowledge::Request,
) -> acknowledge::Response {
    acknowledge_in_session(call, sessions, request).await.unwrap_or_else(|failure| acknowledge::Response {
        error_code: failure.code,
        error_message: failure.message,
        ..Default::default()
    })
}

async fn acknowledge_in_session(
    call: &Call,
    sessions: &mut Sessions,
    request: acknowledge::Request,
) -> Result<acknowledge::Response, Failure> {
    let member = Member::of(call, request.group_id, request.member_id).await?;
    let epoch = request.share_session_epoch;
    if epoch == OPENS {
        return Err(Failure::new(ErrorCode::INVALID_SHARE_SESSION_EPOCH, "only ShareFetch can open a session"));
    }
    let named = member.acknowledgements_in(request.topics, request.is_renew_ack);
    let session = sessions.resume(&member.key, epoch)?;
    let keys: Vec<PartitionKey> = named.keys().copied().collect();
    session.add(&keys)?;
    let mut outcomes = Exchange::new(call, session, named).acknowledge(epoch == ENDS).await;
    if epoch == ENDS {
        sessions.remove(&member.key);
    }

    // Clients expect exactly the partitions that they have named.
    outcomes.retain(|key, _| keys.binary_search(key).is_ok());
    let partition = |partition_index, outcome: Outcome| {
        let Failure { code: error_code, message: error_message } = outcome.acknowledgement_failure.unwrap_or_default();
        acknowledge::ResponsePartition { partition_index, error_code, error_message, current_leader: UNKNOWN_LEADER }
    };
    let topics = by_topic(outcomes, partition);
    Ok(acknowledge::Response {
        acquisition_lock_timeout_ms: int(member.settings.lock_ms()),
        responses: topics.map(|(topic_id, partitions)| acknowledge::ResponseTopic { topic_id, partitions }).collect(),
        ..Default::default()
    })
}

/// Converts each outcome with `partition`, and groups the results by topic.
fn by_topic<P>(outcomes: Outcomes, partition: impl Fn(i32, Outcome) -> P) -> impl Iterator<Item = (Uuid, Vec<P>)> {
    let mut topics = BTreeMap::<Uuid, Vec<P>>::new();
    for ((topic, number), outcome) in outcomes {
        topics.entry(topic).or_default().push(partition(number, outcome));
    }
    topics.into_iter()
}

fn invalid(reason: &str) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, reason)
}
