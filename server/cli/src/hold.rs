//! Holds of cursors, as text and as JSON.

use quipu_admin::until_text;
use quipu_sdk::{CursorDescription, HoldState, HoldUsage, Timestamp};
use serde_json::{Value, json};

/// Describes the present or last hold of a cursor, if it has one.
pub(crate) fn describe(cursor: &CursorDescription) -> Option<String> {
    let (_, sentence) = words(cursor.hold?.state);
    match until(cursor) {
        Some(end) => Some(format!("{sentence} {}", until_text(end))),
        None => Some(sentence.to_owned()),
    }
}

/// Returns the time at which the cursor's hold expires without a further commit, or `None` if it has no active hold.
fn until(cursor: &CursorDescription) -> Option<Timestamp> {
    let hold = cursor.hold.filter(|hold| hold.state == HoldState::Active)?;
    let ms = i64::try_from(hold.duration.as_millis()).unwrap_or(i64::MAX);
    Some(Timestamp::new(cursor.committed_at.get().saturating_add(ms)))
}

/// Returns the name of `state`, and a sentence that explains it.
const fn words(state: HoldState) -> (&'static str, &'static str) {
    match state {
        HoldState::Active => ("active", "it holds the records from there on"),
        HoldState::Released => ("released", "its hold was released"),
        HoldState::Expired => ("expired", "its hold has expired: it was not committed in time"),
        HoldState::TooManyBytes => ("too-many-bytes", "its hold has ended: it kept more than max_hold_bytes"),
        HoldState::Trimmed => ("trimmed", "its hold has ended: a trim deleted its records"),
        _ => ("unknown", "its hold has ended"),
    }
}

/// Returns the state of a cursor's hold as one word.
pub(crate) fn state_name(cursor: &CursorDescription) -> Option<&'static str> {
    let (name, _sentence) = words(cursor.hold?.state);
    Some(name)
}

/// Returns the hold of a cursor. `until_ms` is null unless it is active.
pub(crate) fn to_json(cursor: &CursorDescription) -> Option<Value> {
    let until = until(cursor).map(Timestamp::get);
    Some(json!({ "state": state_name(cursor), "duration_ms": cursor.hold?.duration.as_millis(), "until_ms": until }))
}

pub(crate) fn usage_to_json(HoldUsage { hold, bytes, .. }: &HoldUsage) -> Value {
    let json = json!({
        "cursor": hold.cursor,
        "owner": hold.owner.as_ref().map(ToString::to_string),
        "offset": hold.offset.get(),
        "bytes": bytes,
        "until_ms": hold.until.get(),
    });
    quipu_output::without_nulls(json, &["owner"])
}
