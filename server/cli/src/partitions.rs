//! Topics in the place of a log, for `quipu append`, `read` and `tail`.
//!
//! A name is first tried as a log. The topic is looked up only if that log is unknown or denied. Access to a plain log
//! therefore needs no extra request, no extra permission, and no majority of the catalog.

use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Denial, ReadError, RequestError, TopicDescription};

/// Help text of an argument that names a log or a topic.
pub(crate) const HELP: &str = "Name of a log or a topic. TOPIC/0 is the log of a topic's first partition. NAME@ID means \
                               the log with that id, and no later log of the same name.";

/// Returns the topic `name`. Returns `None` if the user can see no such topic, or if the name belongs to a plain log.
/// Fails only with a retryable error.
pub(crate) async fn find(name: &str, client: &Client) -> Result<Option<TopicDescription>, Failure> {
    let Ok(name) = name.parse() else { return Ok(None) };
    match client.describe_topic(&name).await {
        Err(error) if error.is_retryable() => Err(error.into()),
        found => Ok(found.ok().filter(|found| !found.topic.is_plain_log)),
    }
}

/// Returns the topic `name`, after a read of the log `name` has failed with `error`. Fails with `error` if there is no
/// such topic, or if the log was neither unknown nor denied.
pub(crate) async fn instead_of_log(name: &str, error: ReadError, client: &Client) -> Result<TopicDescription, Failure> {
    let found = match &error {
        ReadError::UnknownLog { .. } => find(name, client).await?,
        ReadError::Request(error) if is_denied(error) => find(name, client).await?,
        _ => None,
    };
    found.ok_or_else(|| error.into())
}

/// Returns true if the user lacks a permission.
pub const fn is_denied(error: &RequestError) -> bool {
    matches!(error, RequestError::Denied { denial: Denial::PermissionDenied { .. }, .. })
}

/// Fails if a flag is given that works only on a single log. `flags` pairs the name of each such flag with whether it
/// is given.
pub(crate) fn refuse_flags(topic: &str, flags: &[(&str, bool)]) -> Result<(), Failure> {
    let Some((flag, _)) = flags.iter().find(|(_, is_given)| *is_given) else { return Ok(()) };
    Err(Failure::Usage(format!("{flag} needs one log, and {topic} is a topic: name a partition, such as {topic}/0")))
}
