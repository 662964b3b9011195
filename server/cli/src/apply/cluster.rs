//! Reads the definitions of a running cluster.

use std::collections::BTreeMap;

use quipu_admin::failure::Failure;
use quipu_sdk::{
    AccessError, Client, LogConfig, LogName, LogSummary, Quotas, TopicConfig, TopicName, TopicSummary, UserName,
};

use super::definitions::{AuditSettings, Definitions, Kind};
use crate::partitions::is_denied;

/// Maximum number of partitions that a message names.
const MAX_NAMED_PARTITIONS: usize = 10;

/// A cluster, as far as the caller may see it.
pub(super) struct Cluster {
    pub(super) definitions: Definitions,
    pub(super) view: View,
    /// The administrator that runs the command; `None` for the built-in one, and for any other [`View`].
    pub(super) caller: Option<UserName>,
    /// The partitions that have fewer replicas than others of their topic, after a reassignment by Kafka's tools. No other
    /// setting can differ within a topic.
    pub(super) partitions_with_fewer_replicas: BTreeMap<TopicName, Vec<u32>>,
}

/// The part of a cluster that the caller sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    /// The caller is an administrator, from whom no denial can hide anything.
    Everything,
    /// The caller sees all logs and topics. The cluster has neither users nor an audit log.
    WithoutTls,
    /// The caller is no administrator. It sees no users, and maybe only some of the logs and topics.
    Limited,
}

/// Extracts a configuration from the summary of a log.
type ConfigOf = fn(&LogSummary) -> LogConfig;

impl Cluster {
    /// Reads the cluster. `config_of` chooses between the present configuration of each log and its definition.
    pub(super) async fn read(client: &Client, config_of: ConfigOf) -> Result<Self, Failure> {
        let mut cluster = Self {
            definitions: Definitions::default(),
            view: View::WithoutTls,
            caller: None,
            partitions_with_fewer_replicas: BTreeMap::new(),
        };
        // The logs are listed first, so that the partitions of a new topic are not taken for logs.
        let listed = client.list_logs().await?;
        let mut logs: BTreeMap<LogName, LogSummary> = listed.into_iter().map(|log| (log.name.clone(), log)).collect();
        let audit_log = logs.remove(&LogName::audit());
        for topic in client.list_topics().await?.into_iter().filter(|topic| !topic.is_plain_log) {
            cluster.add_topic(topic, &mut logs, config_of);
        }
        let definitions = &mut cluster.definitions;
        definitions.logs = logs.into_iter().map(|(name, log)| (name, (log.id, config_of(&log)))).collect();
        definitions.listed.extend([Kind::Logs, Kind::Topics]);

        let set_defaults = client.topic_defaults().await?.into_iter().filter(|default| default.is_set);
        definitions.topic_defaults = Some(set_defaults.map(|default| (default.name, default.value)).collect());
        definitions.node_policy = Some(client.placement().describe(None).await?.policy);

        let has_tls = client.status().await?.nodes.iter().any(|node| node.security.is_some());
        if has_tls {
            cluster.read_access(client, audit_log).await.map_err(Failure::from_access_query)?;
        }
        Ok(cluster)
    }

    /// Adds `topic`. Its partitions are also listed as `logs`, and are removed there.
    fn add_topic(&mut self, topic: TopicSummary, logs: &mut BTreeMap<LogName, LogSummary>, config_of: ConfigOf) {
        let mut partitions = Vec::new();
        for number in 0..topic.partitions {
            if let Some(log) = logs.remove(&topic.name.partition(number)) {
                partitions.push((number, log));
            }
        }
        let most_replicas = partitions.iter().filter_map(|(_, log)| log.config.replicas).max();
        let with_fewer = partitions.iter().filter(|(_, log)| log.config.replicas < most_replicas);
        let with_fewer: Vec<u32> = with_fewer.map(|(number, _)| *number).collect();
        if !with_fewer.is_empty() {
            self.partitions_with_fewer_replicas.insert(topic.name.clone(), with_fewer);
        }

        let replicas = partitions.iter().filter_map(|(_, log)| config_of(log).replicas).max();
        let config = topic.config.replicas(replicas);
        let definition = TopicConfig::new(topic.partitions).config(config).properties(topic.properties);
        self.definitions.topics.insert(topic.name, (topic.id, definition));
    }

    /// Adds the parts that only an administrator may see, or else marks the definitions as partial.
    async fn read_access(&mut self, client: &Client, audit_log: Option<LogSummary>) -> Result<(), AccessError> {
        let access = client.access();
        let definitions = &mut self.definitions;
        let users = match access.users().await {
            Ok(users) => users,
            Err(AccessError::Request(error)) if is_denied(&error) => {
                self.view = View::Limited;
                definitions.is_partial = true;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.view = View::Everything;
        self.caller = access.oneself().await?.map(|user| user.name);

        definitions.listed.insert(Kind::Users);
        definitions.users = users.into_iter().map(|user| (user.name, (user.quotas, user.permissions))).collect();
        let of_everyone = access.permissions_of_everyone().await?;
        if !of_everyone.is_empty() {
            definitions.users.insert(UserName::everyone(), (Quotas::default(), of_everyone));
        }
        definitions.default_quotas = Some(access.default_quotas().await?);
        // The nodes create the audit log for its first record.
        let audit = audit_log.map(|log| AuditSettings { retention_ms: log.config.retention_ms });
        definitions.audit = Some(audit.unwrap_or_default());
        Ok(())
    }
}

/// Names the first of the partitions with these `numbers`: `partitions 1, 4`.
pub(super) fn partitions_text(numbers: &[u32]) -> String {
    let noun = if numbers.len() == 1 { "partition" } else { "partitions" };
    let named: Vec<String> = numbers.iter().take(MAX_NAMED_PARTITIONS).map(ToString::to_string).collect();
    match numbers.len() - named.len() {
        0 => format!("{noun} {}", named.join(", ")),
        others => format!("{noun} {} and {others} more", named.join(", ")),
    }
}
