//! The cluster's defaults for topics. They have the names and the values of Kafka's broker settings.

use std::collections::BTreeMap;

use quipu_protocol::kafka_settings::KafkaSetting;
use quipu_protocol::v1;
use quipu_protocol::v1::topics_client::TopicsClient;

use crate::cluster::{CallError, Target};
use crate::wire::FromMessage;
use crate::{BadSetting, Client, LOG_SETTINGS, LogSetting, RequestError};

/// One default of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDefault {
    /// Name of Kafka's broker setting, such as `log.retention.ms`.
    pub name: String,
    /// Its present value.
    pub value: String,
    /// False if the value is built in, or is a setting of the answering node.
    pub is_set: bool,
}

/// Effect of a change of the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedTopicDefaults {
    /// False if the defaults were as requested already.
    pub changed: bool,
    /// Names of the first 1,000 topics that keep fewer records afterwards.
    pub shortened: Vec<String>,
    /// Number of all such topics.
    pub shortened_count: u64,
}

impl TopicDefault {
    /// Checks that the cluster has a default of this `name`, and that `value` is valid for it.
    ///
    /// # Errors
    /// Names the valid names or values.
    pub fn check(name: &str, value: &str) -> Result<(), BadSetting> {
        KafkaSetting::of_cluster(name)?.check(value)
    }

    /// Returns the setting of a log that this default determines in the topics that follow it.
    pub fn log_setting(&self) -> Option<&'static LogSetting> {
        let name = KafkaSetting::of_cluster(&self.name).ok()?.counterpart()?.name;
        LOG_SETTINGS.iter().find(|setting| setting.name == name)
    }
}

impl Client {
    /// Returns the defaults of topics, by name.
    pub async fn topic_defaults(&self) -> Result<Vec<TopicDefault>, RequestError> {
        let request = v1::DescribeTopicDefaultsRequest {};
        let call = |channel| async move { TopicsClient::new(channel).describe_topic_defaults(request).await };
        let answer = self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?;
        Ok(FromMessage::of(answer.value.defaults))
    }

    /// Sets defaults, and resets those with `None`. Needs `administer` on `*`. May be repeated.
    ///
    /// The change reaches each topic whose [property](crate::TopicSummary::properties) has the value `default`. A lower
    /// retention deletes records there: see [`preview_topic_defaults`](Self::preview_topic_defaults).
    /// The change is refused if it would shorten more topics than `max_shortened`.
    pub async fn change_topic_defaults(
        &self,
        changes: BTreeMap<String, Option<String>>,
        max_shortened: Option<u64>,
    ) -> Result<ChangedTopicDefaults, RequestError> {
        self.send_topic_defaults(v1::ChangeTopicDefaultsRequest { max_shortened, ..request_for(changes) }).await
    }

    /// Returns the effect that [`change_topic_defaults`](Self::change_topic_defaults) would have, and changes nothing.
    pub async fn preview_topic_defaults(
        &self,
        changes: BTreeMap<String, Option<String>>,
    ) -> Result<ChangedTopicDefaults, RequestError> {
        self.send_topic_defaults(v1::ChangeTopicDefaultsRequest { dry_run: true, ..request_for(changes) }).await
    }

    async fn send_topic_defaults(
        &self,
        request: v1::ChangeTopicDefaultsRequest,
    ) -> Result<ChangedTopicDefaults, RequestError> {
        let call = |channel| async { TopicsClient::new(channel).change_topic_defaults(request.clone()).await };
        let answer = self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?;
        Ok(FromMessage::of(answer.value))
    }
}

fn request_for(changes: BTreeMap<String, Option<String>>) -> v1::ChangeTopicDefaultsRequest {
    let settings = changes.into_iter().map(|(name, value)| v1::TopicProperty { name, value }).collect();
    v1::ChangeTopicDefaultsRequest { settings, dry_run: false, max_shortened: None }
}
