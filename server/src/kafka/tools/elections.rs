//! Elections that an operator asks for. A preferred election is a transfer of the leadership. An unclean one never
//! takes place.

use std::time::Duration;

use quipu_kafka::{ErrorCode, elect_leaders as elect};
use quipu_node::Election;
use quipu_protocol::access::Action;
use quipu_protocol::{LogId, v1};

use crate::kafka::call::{ByPartition, Call, check_count, respond, successes};
use crate::kafka::failure::{Close, Failure};
use crate::security::Need;
use crate::services::LeaderElection;

/// The values of the request's field `election_type`.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Answers ElectLeaders. A request without a list is for all partitions. Its response omits those that need no
/// election, as in Kafka.
pub(in crate::kafka) async fn elect_leaders(call: &Call, request: elect::Request) -> Result<elect::Response, Close> {
    check_count(request.topic_partitions.as_ref().map_or(0, Vec::len))?;
    let outcomes = match run(call, &request).await {
        Ok(outcomes) => outcomes,
        Err(failure) => return Ok(refusal(request, &failure)),
    };
    let partition = |partition_id, failure: Failure| elect::ResponsePartition {
        partition_id,
        error_code: failure.code,
        error_message: failure.message,
    };
    let mut results = respond(outcomes, partition, |key, partition_result| elect::ResponseTopic {
        topic: key.name,
        partition_result,
    });
    if request.topic_partitions.is_none() {
        for topic in &mut results {
            topic.partition_result.retain(|partition| partition.error_code != ErrorCode::ELECTION_NOT_NEEDED);
        }
        results.retain(|topic| !topic.partition_result.is_empty());
    }
    Ok(elect::Response { replica_election_results: results, ..Default::default() })
}

/// Runs the elections, and returns the outcome for each partition.
async fn run(call: &Call, request: &elect::Request) -> Result<ByPartition<Failure>, Failure> {
    call.require_on_cluster(Need::Cluster(Action::Alter)).await?;
    if ![PREFERRED, UNCLEAN].contains(&request.election_type) {
        let reason =
            format!("the type of the election is {}: expected {PREFERRED} or {UNCLEAN}", request.election_type);
        return Err(Failure::new(ErrorCode::INVALID_REQUEST, reason));
    }
    let logs = find_logs(call, request.topic_partitions.as_deref()).await.map_err(Failure::of_operation)?;
    let existing = logs.iter().filter(|(_, partitions)| partitions.iter().any(|(_, log)| log.is_ok()));
    let election = LeaderElection {
        logs: successes(&logs).into_iter().collect(),
        topics: existing.map(|(key, _)| key.name.clone()).collect(),
        is_preferred: request.election_type == PREFERRED,
        timeout: Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0)),
    };
    let elections = Box::pin(call.services.elect_leaders(call.sender.clone(), &election)).await;
    let elections = elections.map_err(Failure::of_operation)?;

    let outcome = |(number, log): (i32, Result<LogId, Failure>)| match log {
        Ok(log) => (number, describe(elections[&log])),
        Err(failure) => (number, failure),
    };
    Ok(logs.into_iter().map(|(key, partitions)| (key, partitions.into_iter().map(outcome).collect())).collect())
}

/// Looks up the logs of the `requested` partitions, or of all.
async fn find_logs(
    call: &Call,
    requested: Option<&[elect::RequestTopic]>,
) -> Result<ByPartition<Result<LogId, Failure>>, v1::Error> {
    // An outdated copy of the catalog could name another preferred leader.
    call.directory.refresh().await?;
    if let Some(requested) = requested {
        let requested = requested.iter().map(|topic| (topic.topic.clone().into(), topic.partitions.clone())).collect();
        return Ok(call.logs_of(&[Action::ClusterAction], requested).await);
    }
    let mut all = Vec::new();
    for topic in call.directory.topics_for(Action::ClusterAction).await? {
        let partitions = (0..).zip(topic.partitions.iter().copied().map(Ok)).collect();
        all.push((topic.name.to_string().into(), partitions));
    }
    Ok(all)
}

fn describe(election: Election) -> Failure {
    match election {
        Election::Won => Failure::default(),
        Election::NotNeeded => Failure::from_code(ErrorCode::ELECTION_NOT_NEEDED),
        Election::Unfit(node) => Failure::new(
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            format!("node {node} cannot lead the partition now: it does not answer, lags, leaves, or lacks space"),
        ),
        Election::NoMajority => Failure::new(
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "no majority of the replicas answers, and a leader without one could lack records: start their nodes",
        ),
        Election::TimedOut => Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the time was up before the partition's turn"),
    }
}

/// Refuses the whole request. Each partition gets the error too, because version 0 has no other field for it.
fn refusal(request: elect::Request, failure: &Failure) -> elect::Response {
    let partition = |partition_id| elect::ResponsePartition {
        partition_id,
        error_code: failure.code,
        error_message: failure.message.clone(),
    };
    let topics = request.topic_partitions.into_iter().flatten().map(|topic| elect::ResponseTopic {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(partition).collect(),
    });
    elect::Response { error_code: failure.code, replica_election_results: topics.collect(), throttle_time_ms: 0 }
}
