//! The service `quipu.v1.Cluster`: logs, nodes, producer ids.

use quipu_protocol::v1::cluster_server::Cluster;
use quipu_protocol::{LogId, LogName, LogPattern, v1};
use tonic::{Request, Response, Status};

use super::{log_id, log_name, reports, split, status};
use crate::services::log::LogRef;
use crate::services::{SharedNode, logs};

/// Default and maximum number of logs on a page.
const DEFAULT_PAGE: u32 = 1_000;
const MAX_PAGE: u32 = 10_000;

/// Operations on the cluster as a whole. Changes go to the catalog.
pub(crate) struct ClusterService {
    shared: SharedNode,
}

impl ClusterService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn create_log(
        &self,
        request: Request<v1::CreateLogRequest>,
    ) -> Result<Response<v1::CreateLogResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, v1::CreateLogRequest { name, config }) = split(request)?;
        let name = named(&name)?;
        let created = logs::create(&self.shared, &caller, &name, config.unwrap_or_default()).await.map_err(status)?;
        Ok(Response::new(v1::CreateLogResponse { log: Some(reports::summary(created.log)), created: created.created }))
    }

    async fn alter_log(&self, request: Request<v1::AlterLogRequest>) -> Result<Response<v1::AlterLogResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::AlterLogRequest { name, change, id } = request.into_inner();
        let log = LogRef::new(named(&name)?, log_id(id));
        let altered = logs::alter(&self.shared, log, change.unwrap_or_default()).await.map_err(status)?;
        Ok(Response::new(v1::AlterLogResponse { log: Some(reports::summary(altered.log)), changed: altered.changed }))
    }

    async fn delete_log(
        &self,
        request: Request<v1::DeleteLogRequest>,
    ) -> Result<Response<v1::DeleteLogResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::DeleteLogRequest { name, id } = request.into_inner();
        let log = LogRef::new(named(&name)?, log_id(id));
        let (id, deleted) = logs::delete(&self.shared, log).await.map_err(status)?;
        Ok(Response::new(v1::DeleteLogResponse { id: id.get(), deleted }))
    }

    async fn list_logs(&self, request: Request<v1::ListLogsRequest>) -> Result<Response<v1::ListLogsResponse>, Status> {
        let (caller, v1::ListLogsRequest { after, limit, pattern }) = split(request)?;
        let limit = match limit {
            0 => DEFAULT_PAGE,
            limit if limit > MAX_PAGE => {
                return Err(status(v1::Error::too_large("limit", MAX_PAGE.into(), limit.into())));
            }
            limit => limit,
        };
        if !after.is_empty() {
            log_name(&after).map_err(|_| status(v1::Error::invalid_argument("after", "it is not a log name")))?;
        }
        let pattern: Option<LogPattern> = match &*pattern {
            "" => None,
            pattern => {
                let pattern = pattern.parse::<LogPattern>();
                Some(pattern.map_err(|error| status(v1::Error::invalid_argument("pattern", error)))?)
            }
        };
        let page = logs::list(&self.shared, &caller, &after, pattern.as_ref(), limit as usize).await.map_err(status)?;
        let logs = page.logs.into_iter().map(reports::summary).collect();
        Ok(Response::new(v1::ListLogsResponse { logs, more: page.more }))
    }

    async fn describe_log(
        &self,
        request: Request<v1::DescribeLogRequest>,
    ) -> Result<Response<v1::DescribeLogResponse>, Status> {
        let v1::DescribeLogRequest { name, id } = request.into_inner();
        let log = LogRef::new(named(&name)?, log_id(id));
        let described = logs::describe(&self.shared, log).await.map_err(status)?;
        let origins = described.log.as_ref().map(|log| self.shared.node.origins_of(log.id)).unwrap_or_default();
        Ok(Response::new(reports::description(described, origins)))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        let (node, (caller, request)) = (&self.shared.node, split(request)?);
        let mut answer = match request.addresses_only {
            true => reports::addresses(node.cluster(), node.addresses()),
            false => reports::cluster(node.reports().cluster_status().await),
        };
        answer.nodes.iter_mut().for_each(|node| node.largest_logs.retain(|usage| caller.sees(&usage.log)));
        let absent = answer.nodes.iter_mut().flat_map(|node| &mut node.absent_replicas);
        for problems in absent.chain(&mut answer.without_majority).chain(&mut answer.lost) {
            // The names of internal groups are in parentheses.
            problems.first.retain(|problem| problem.name.starts_with('(') || caller.sees(&problem.name));
        }
        Ok(Response::new(answer))
    }

    async fn allocate_producer(
        &self,
        request: Request<v1::AllocateProducerRequest>,
    ) -> Result<Response<v1::AllocateProducerResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let log = request.into_inner().log;
        let log = if log.is_empty() { None } else { Some(log_name(&log).map_err(status)?) };
        let allocated = logs::allocate_producer(&self.shared).await.map_err(status)?;
        let (producer_id, allocated_at) = (allocated.id.get(), allocated.allocated_at.get());
        // The local copy of the catalog is at least as new as the allocation.
        let log_id = log.and_then(|log| self.shared.node.log_id(&log)).map_or(0, LogId::get);
        Ok(Response::new(v1::AllocateProducerResponse { producer_id, allocated_at, log_id }))
    }
}

/// Parses the log name in a request's field `name`.
fn named(name: &str) -> Result<LogName, Status> {
    name.parse().map_err(|error| status(v1::Error::invalid_argument("name", error)))
}
