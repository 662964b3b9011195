//! Changes of the cluster's features. Each feature has one level, so that only a request for that level succeeds.

use quipu_kafka::{ErrorCode, update_features as update};
use quipu_protocol::access::Action;

use crate::kafka::call::{Call, check_count};
use crate::kafka::failure::{Close, Failure};
use crate::kafka::metadata::FEATURES;
use crate::security::Need;

/// The level of a feature that is switched off. It is that of each feature that ApiVersions does not report.
const DISABLED: i16 = 0;

/// Answers UpdateFeatures. The first invalid update fails the whole request, as in Kafka 4.
pub(in crate::kafka) async fn update_features(
    call: &Call,
    request: update::Request,
) -> Result<update::Response, Close> {
    check_count(request.feature_updates.len())?;
    let outcome = match call.require_on_cluster(Need::Cluster(Action::Alter)).await {
        Ok(()) => request.feature_updates.iter().try_for_each(check),
        denial => denial,
    };
    let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
    let results = request.feature_updates.into_iter().map(|update| update::ResponseFeature {
        feature: update.feature,
        error_code,
        error_message: error_message.clone(),
    });
    let results = results.collect();
    Ok(update::Response { error_code, error_message, results, throttle_time_ms: 0 })
}

/// Checks that `update` asks for the level that its feature has.
fn check(update: &update::RequestFeature) -> Result<(), Failure> {
    let update::RequestFeature { feature, max_version_level: requested, .. } = update;
    let present = FEATURES.iter().find(|(name, _)| name == feature).map_or(DISABLED, |(_, level)| *level);
    if *requested == present {
        return Ok(());
    }
    let reason = format!("{feature:.64} cannot have the level {requested}: this version of Quipu has only {present}");
    Err(Failure::new(ErrorCode::INVALID_UPDATE_VERSION, reason))
}
