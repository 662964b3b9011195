//! A reader group with one member and no logs.

use std::time::Duration;

use quipu_protocol::v1;
use quipu_protocol::v1::reader_groups_server::ReaderGroups;
use tonic::{Request, Response, Status};

use super::Node;

#[tonic::async_trait]
impl ReaderGroups for Node {
    async fn join(
        &self,
        request: Request<v1::JoinReaderGroupRequest>,
    ) -> Result<Response<v1::JoinReaderGroupResponse>, Status> {
        let session_ms = request.into_inner().session_ms;
        Ok(Response::new(v1::JoinReaderGroupResponse { member: 1, generation: 1, session_ms }))
    }

    /// Fails the first heartbeat. Answers later ones after the time for which they may wait.
    async fn heartbeat(
        &self,
        request: Request<v1::ReaderHeartbeatRequest>,
    ) -> Result<Response<v1::ReaderHeartbeatResponse>, Status> {
        let wait = Duration::from_millis(request.into_inner().wait_ms);
        if self.world.on_heartbeat(wait) == 1 {
            return Err(v1::Error::unavailable("there is no leader").into());
        }
        self.environment.clock.sleep(wait).await;
        Ok(Response::new(v1::ReaderHeartbeatResponse { generation: 1, assignments: Vec::new() }))
    }

    async fn leave(
        &self,
        _: Request<v1::LeaveReaderGroupRequest>,
    ) -> Result<Response<v1::LeaveReaderGroupResponse>, Status> {
        Ok(Response::new(v1::LeaveReaderGroupResponse { left: true }))
    }

    async fn describe(
        &self,
        _: Request<v1::DescribeReaderGroupRequest>,
    ) -> Result<Response<v1::DescribeReaderGroupResponse>, Status> {
        Err(Status::unimplemented("no test describes a group"))
    }

    async fn list(
        &self,
        _: Request<v1::ListReaderGroupsRequest>,
    ) -> Result<Response<v1::ListReaderGroupsResponse>, Status> {
        Err(Status::unimplemented("no test lists the groups"))
    }

    async fn delete(
        &self,
        _: Request<v1::DeleteReaderGroupRequest>,
    ) -> Result<Response<v1::DeleteReaderGroupResponse>, Status> {
        Err(Status::unimplemented("no test deletes a group"))
    }
}
