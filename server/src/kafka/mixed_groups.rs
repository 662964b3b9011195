//! Translates for the classic members of consumer groups in which the coordinator assigns.
//!
//! A classic member names topics, inside bytes that the coordinator does not read. The coordinator knows topics by their
//! ids.

use std::collections::BTreeSet;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Join, Upgrade, UpgradedMember};
use quipu_formats::stored::{Consumer, Subscription, TopicPartition};
use quipu_kafka::{ErrorCode, consumer};
use quipu_protocol::LogId;
use quipu_protocol::access::Action;
use quipu_state::{ConsumerGroup, Topic};

use super::call::{Call, int};
use super::failure::Failure;
use crate::services::ConsumerGroupHandle;

/// The assignors of Kafka's clients. Data in their assignments means nothing: librdkafka only copies it from the member's
/// subscription.
const STANDARD_ASSIGNORS: [&str; 4] = ["cooperative-sticky", "range", "roundrobin", "sticky"];

/// Describes the members of a classic consumer group, so that the coordinator can take over their assignments. Returns
/// `None` if the group is server-assigned already, or has no members.
///
/// The topics are looked up without the sender's permissions, because they belong to other members. The sender learns
/// nothing about them.
pub(super) async fn upgrade_of(call: &Call, handle: &ConsumerGroupHandle) -> Result<Option<Upgrade>, Failure> {
    let has_classic_rebalances = |group: &&ConsumerGroup| !group.is_server_assigned && !group.members.is_empty();
    let Some(group) = handle.look(|group| group.filter(has_classic_rebalances).cloned()).await? else {
        return Ok(None);
    };
    if group.protocol_type != "consumer" {
        return Err(cannot_upgrade(&format!("its members are no consumers, but of the type {}", group.protocol_type)));
    }
    // A topic that this node does not know yet would look as if nobody were reading it.
    call.directory.refresh().await.map_err(Failure::of_group)?;

    let mut members = Vec::new();
    for member in group.members.values() {
        let owned = owned_partitions(call, member).ok_or_else(|| cannot_upgrade("a subscription is malformed"))?;
        members.push(UpgradedMember {
            id: member.id.clone(),
            subscription: Some(subscription_to(call, &member.topics, |_| true)),
            assigned: assigned_partitions(call, &group.protocol, member)?,
            owned,
        });
    }
    Ok(Some(Upgrade { step: group.step, members }))
}

/// Returns the partitions that the leading member has last assigned to `member`, with this `assignor`.
fn assigned_partitions(call: &Call, assignor: &str, member: &Consumer) -> Result<Vec<TopicPartition>, Failure> {
    if member.assignment.is_empty() {
        return Ok(Vec::new());
    }
    if !STANDARD_ASSIGNORS.contains(&assignor) && consumer::has_user_data(&member.assignment) == Some(true) {
        return Err(cannot_upgrade("its assignor sends data of its own, which the coordinator cannot compute"));
    }
    let named = consumer::assigned_partitions(&member.assignment);
    let named = named.ok_or_else(|| cannot_upgrade("an assignment is malformed"))?;
    Ok(with_ids(call, named))
}

fn cannot_upgrade(reason: &str) -> Failure {
    let message = format!(
        "the group cannot change to group.protocol=consumer while it runs, because {reason}: stop all its members first"
    );
    Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
}

/// Adds to the join of a classic member what a server-assigned group needs: its topics, and the partitions that it reads.
pub(super) async fn complete_join(call: &Call, join: &mut Join) -> Result<(), Failure> {
    let Some(member) = &mut join.member else { return Ok(()) };
    call.refresh_briefly().await;
    let malformed = || Failure::new(ErrorCode::INCONSISTENT_GROUP_PROTOCOL, "the subscription is malformed");
    join.owned = owned_partitions(call, member).ok_or_else(malformed)?;
    member.subscription = Some(own_subscription(call, &member.topics));
    Ok(())
}

/// Returns true if a topic of the sender, a classic `member`, was created, deleted or enlarged since it joined, or if its
/// permission to read one has changed.
pub(super) fn have_topics_changed(call: &Call, member: &Consumer) -> bool {
    member.subscription.as_ref() != Some(&own_subscription(call, &member.topics))
}

/// Returns the subscription of the sender, a classic member, to those of `names` that exist and that it may read.
fn own_subscription(call: &Call, names: &[String]) -> Subscription {
    subscription_to(call, names, |topic| call.directory.may(Action::Read, topic))
}

fn subscription_to(call: &Call, names: &[String], is_included: impl Fn(&Topic) -> bool) -> Subscription {
    let mut last_partitions = BTreeSet::new();
    for name in names {
        if let Some(topic) = call.shared().node.topic(name)
            && is_included(&topic)
        {
            last_partitions.insert(TopicPartition { topic: topic.id().get(), number: topic.count() - 1 });
        }
    }
    Subscription { last_partitions: last_partitions.into_iter().collect(), ..Subscription::default() }
}

/// Returns the partitions that a classic member kept reading when it last joined; `None` if its metadata is malformed.
fn owned_partitions(call: &Call, member: &Consumer) -> Option<Vec<TopicPartition>> {
    let preferred = member.protocols.first()?;
    let named = consumer::owned_partitions(&preferred.bytes)?;
    Some(with_ids(call, named))
}

/// Replaces the names of topics by their ids. Partitions that do not exist are left out.
fn with_ids(call: &Call, named: consumer::Partitions) -> Vec<TopicPartition> {
    let mut partitions = BTreeSet::new();
    for (name, numbers) in named {
        let Some(topic) = call.shared().node.topic(&name) else { continue };
        for number in numbers.into_iter().map(i32::cast_unsigned) {
            if number < topic.count() {
                partitions.insert(TopicPartition { topic: topic.id().get(), number });
            }
        }
    }
    partitions.into_iter().collect()
}

/// Encodes sorted partitions as a leading member would. Those of deleted topics are left out.
pub(super) async fn encode_assignment(call: &Call, sorted: &[TopicPartition]) -> Result<Bytes, Failure> {
    let node = &call.shared().node;
    // The coordinator may have moved here since the join, from a node with a newer copy of the catalog.
    if by_topic(sorted).any(|(log, _)| node.topic_of(log).is_none()) {
        call.directory.refresh().await.map_err(Failure::of_group)?;
    }
    let mut named = Vec::new();
    for (log, numbers) in by_topic(sorted) {
        if let Some((topic, _)) = node.topic_of(log) {
            named.push((topic.name.to_string(), numbers));
        }
    }
    Ok(consumer::encode_assignment(&named))
}

/// Groups sorted partitions by topic. A topic is identified by the id of its first partition's log.
pub(super) fn by_topic(sorted: &[TopicPartition]) -> impl Iterator<Item = (LogId, Vec<i32>)> {
    let topics = sorted.chunk_by(|one, other| one.topic == other.topic);
    topics.map(|topic| (LogId::new(topic[0].topic), topic.iter().map(|partition| int(partition.number)).collect()))
}
