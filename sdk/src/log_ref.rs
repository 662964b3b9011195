//! References to logs: by name, or by name and id.

use std::fmt;
use std::sync::Arc;

use quipu_protocol::{LogId, LogName};

use crate::Consistency;
use crate::cluster::{CallError, Cluster, Target};
use crate::requests::offsets;

/// Reference to a log. By name, it means the log that has the name at the time of the call. By name
/// and id, it means only the log with this id. A `&LogName` converts to a reference by name.
///
/// ```
/// # use quipu_sdk::{LogId, LogName, LogRef};
/// # fn refer(name: &LogName, id: LogId) -> [LogRef<'_>; 2] {
/// [name.into(), LogRef::new(name, id)]
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRef<'a> {
    name: &'a LogName,
    id: Option<LogId>,
}

impl<'a> LogRef<'a> {
    /// Refers to the log with this name and id, and to no later log of the same name.
    pub const fn new(name: &'a LogName, id: LogId) -> Self {
        Self { name, id: Some(id) }
    }

    /// Its name.
    pub const fn name(&self) -> &'a LogName {
        self.name
    }

    /// Its id, if the reference has one.
    pub const fn id(&self) -> Option<LogId> {
        self.id
    }

    /// Its id in a request: 0 if the reference has none.
    pub(crate) fn id_on_wire(&self) -> u64 {
        self.id.map_or(0, LogId::get)
    }

    /// Returns the log's id, and asks the log's leader for it if the reference has none. Every request that changes a
    /// log names this id, so that neither a retry nor a delayed attempt can reach a later log of the same name.
    pub(crate) async fn settled(self, cluster: &Arc<Cluster>) -> Result<LogId, CallError> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let leader = Target::Leader(self.name.clone());
        let found = offsets(cluster, leader, self.name, 0, Consistency::Linearizable).await?;
        Ok(LogId::new(found.log_id))
    }
}

/// `NAME`, or `NAME@ID`.
impl fmt::Display for LogRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)?;
        self.id.map_or(Ok(()), |id| write!(f, "@{id}"))
    }
}

impl<'a> From<&'a LogName> for LogRef<'a> {
    fn from(name: &'a LogName) -> Self {
        Self { name, id: None }
    }
}
