//! The nodes and the leaders of partitions, and the catalog's group, as Kafka's tools read and change them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quipu_node::{Election, PartitionTarget, Quorum, ReassignError};
use quipu_protocol::{LogId, TopicName, v1};
use quipu_state::Relocation;

use super::directory::Directory;
use super::permit::Permit;
use super::placement::of_placement_error;

/// Largest number of partitions or topics that an audit record names.
const MAX_AUDITED: usize = 200;

/// The reason for each partition whose request was left out.
pub(super) type InvalidTargets = BTreeMap<LogId, ReassignError>;
/// The partitions that are being reassigned or moved, by their topics and numbers.
pub(super) type ByTopic = BTreeMap<TopicName, BTreeMap<u32, Relocation>>;
pub(super) type Elections = BTreeMap<LogId, Election>;

/// New nodes for some partitions of a topic.
pub(crate) struct TopicReassignment {
    pub(crate) topic: TopicName,
    /// The request for each partition, by its number.
    pub(crate) partitions: BTreeMap<u32, PartitionTarget>,
    /// False if each partition has to keep its number of replicas.
    pub(crate) may_change_replicas: bool,
}

/// An election of the leaders of some partitions.
pub(crate) struct LeaderElection {
    pub(crate) logs: BTreeSet<LogId>,
    /// Names of their topics, for the audit record.
    pub(crate) topics: Vec<String>,
    /// True to return each partition to its preferred leader. Otherwise the request is for partitions without a leader.
    pub(crate) is_preferred: bool,
    /// Time after which no further election begins.
    pub(crate) timeout: Duration,
}

/// Describes the request for its audit record.
impl fmt::Display for TopicReassignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(number, target): (&u32, &PartitionTarget)| match &target.nodes {
            Some(nodes) => format!("{number} to nodes {}", listed(nodes.iter(), " ")),
            None => format!("{number} cancelled"),
        };
        write!(f, "{}: {}", self.topic, listed(self.partitions.iter().map(describe), ", "))
    }
}

/// Describes the request for its audit record.
impl fmt::Display for LeaderElection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_preferred { "preferred" } else { "unclean" };
        write!(f, "{kind}, {} partitions of {}", self.logs.len(), listed(self.topics.iter(), ", "))
    }
}

/// Joins the first [`MAX_AUDITED`] items, and counts the others.
fn listed(items: impl ExactSizeIterator<Item: ToString>, separator: &str) -> String {
    let omitted = items.len().saturating_sub(MAX_AUDITED);
    let mut parts: Vec<String> = items.take(MAX_AUDITED).map(|item| item.to_string()).collect();
    if omitted > 0 {
        parts.push(format!("and {omitted} more"));
    }
    parts.join(separator)
}

pub(super) async fn reassign(permit: &Permit, change: &TopicReassignment) -> Result<InvalidTargets, v1::Error> {
    let targets: Vec<PartitionTarget> = change.partitions.values().cloned().collect();
    let reassigned = Box::pin(permit.node().placement().reassign(&targets, change.may_change_replicas)).await;
    reassigned.map_err(of_placement_error)
}

pub(super) async fn list_relocations(permit: &Permit) -> Result<ByTopic, v1::Error> {
    let relocations = Box::pin(permit.node().placement().relocations()).await.map_err(of_placement_error)?;
    let directory = Directory::of(permit).await?;
    let mut topics = ByTopic::new();
    for (log, relocation) in relocations {
        if let Some((topic, number)) = permit.node().topic_of(log)
            && directory.sees_replicas_of(&topic)
        {
            topics.entry(topic.name.clone()).or_default().insert(number, relocation);
        }
    }
    Ok(topics)
}

/// Returns partitions to their preferred leaders.
///
/// An unclean election changes nothing. A partition with a majority elects its leader itself, and a leader without a
/// majority could lack acknowledged records.
pub(super) async fn elect_leaders(permit: &Permit, request: &LeaderElection) -> Result<Elections, v1::Error> {
    if request.is_preferred {
        return Ok(Box::pin(permit.node().placement().elect_preferred(&request.logs, request.timeout)).await);
    }
    let locations = Box::pin(permit.node().leaders().locate_leaders(&request.logs)).await;
    let mut elections = Elections::new();
    for log in &request.logs {
        let has_leader = locations.logs.get(log).is_some_and(|location| location.leader.is_some());
        elections.insert(*log, if has_leader { Election::NotNeeded } else { Election::NoMajority });
    }
    Ok(elections)
}

pub(super) async fn describe_quorum(permit: &Permit) -> Result<Quorum, v1::Error> {
    let quorum = Box::pin(permit.node().reports().quorum()).await;
    quorum.ok_or_else(|| v1::Error::unavailable("the catalog has no leader that answers"))
}
