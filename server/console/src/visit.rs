//! One request of a session, and its fields.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use quipu_admin::Since;
use quipu_admin::doctor::Site;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, LogContent, LogName, LogQuery, LogSummary, NodeId, Offset, ReadFrom, Timestamp};

use crate::html::url;
use crate::sessions::Session;

/// One request of a session, with everything that a page or a change needs to answer it.
pub(crate) struct Visit<'a> {
    pub(crate) session: &'a Session,
    /// The session's client, which has the user's permissions.
    pub(crate) client: &'a Client,
    /// The node that serves the console.
    pub(crate) node: NodeId,
    pub(crate) site: &'a Site,
    pub(crate) fields: Fields,
    /// Monotonic time at which the request has begun.
    pub(crate) began: Duration,
}

/// The fields of a URL's query, or of a posted form. An empty field counts as missing.
#[derive(Clone, Default)]
pub(crate) struct Fields(BTreeMap<String, String>);

impl Visit<'_> {
    pub(crate) fn now(&self) -> Timestamp {
        self.session.environment.clock.wall()
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.session.environment.clock.monotonic().saturating_sub(self.began)
    }

    /// Returns the seconds until the next update of the page: 100 times the time that this request has taken so far,
    /// from 2 to 15. Updates of a costly page then keep the node busy for about 1 % of the time.
    pub(crate) fn interval(&self) -> u64 {
        (self.elapsed() * 100).as_secs().clamp(2, 15)
    }

    /// Records `value` under `name` in the session, and returns its change per second once that is known.
    pub(crate) fn rate(&self, name: &str, value: u64) -> Option<f64> {
        self.session.trends.lock().rate(name, value, self.began)
    }

    /// Waits up to `timeout_ms` for `part`, and returns `None` if it takes longer.
    pub(crate) async fn within<T>(&self, timeout_ms: u64, part: impl Future<Output = T>) -> Option<T> {
        self.session.environment.clock.timeout(Duration::from_millis(timeout_ms), Box::pin(part)).await.ok()
    }

    /// Waits for `part` until the request has taken `limit`, and returns `None` if it takes longer.
    pub(crate) async fn until<T>(&self, limit: Duration, part: impl Future<Output = T>) -> Option<T> {
        self.session.environment.clock.timeout(limit.saturating_sub(self.elapsed()), Box::pin(part)).await.ok()
    }

    /// Finds the log that the field `log` names, and checks it against the field `id`. The content is `None` if no
    /// replica has answered.
    pub(crate) async fn log(&self) -> Result<(LogSummary, Option<LogContent>), Failure> {
        let found = self.find(&self.fields.required("log")?).await?;
        let Some((log, content)) = found else {
            return Err(Failure::Refused("there is no such log, or you may not see it".to_owned()));
        };
        self.check_id(log.id.get())?;
        Ok((log, content))
    }

    /// Finds the log `name`. A plain log is also found as `NAME/0`, which is its name in a consumer group.
    pub(crate) async fn find(&self, name: &LogName) -> Result<Option<(LogSummary, Option<LogContent>)>, Failure> {
        let plain = name.as_str().strip_suffix("/0").filter(|topic| !topic.is_empty() && !topic.contains('/'));
        for name in [name.as_str()].into_iter().chain(plain) {
            let query = LogQuery::default().pattern(Some(name.parse()?)).limit(1);
            if let Some(found) = self.client.inspect_logs(query).await?.logs.pop() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Finds the log like [`log`](Self::log), but fails if no replica has answered.
    pub(crate) async fn log_with_content(&self) -> Result<(LogSummary, LogContent), Failure> {
        let (log, content) = self.log().await?;
        let content = content.ok_or_else(|| Failure::Unavailable(format!("no replica of {} answers", log.name)))?;
        Ok((log, content))
    }

    /// Fails if the field `id` names another log or topic than the one with this `id`.
    pub(crate) fn check_id(&self, id: u64) -> Result<(), Failure> {
        match self.fields.optional::<u64>("id")? {
            Some(expected_id) if expected_id != id => {
                Err(Failure::Refused("it was deleted, and its name is used again: open it from the list".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Parses `field` as a position in a log: `start`, `end`, an offset or a time. Returns `None` if it is empty.
    pub(crate) fn position(&self, field: &str) -> Result<Option<ReadFrom>, Failure> {
        let text = self.fields.text(field).trim();
        if text.is_empty() {
            return Ok(None);
        }
        let position = if text == "start" {
            ReadFrom::Start
        } else if text == "end" {
            ReadFrom::End
        } else if let Ok(offset) = text.replace(',', "").parse() {
            ReadFrom::Offset(Offset::new(offset))
        } else if let Ok(since) = text.parse::<Since>() {
            ReadFrom::Time(since.timestamp(self.now()))
        } else {
            return Err(Failure::Usage(format!(
                "{text:?}: expected start, end, an offset, or a time such as -5m or 2026-11-25T12:00:00Z"
            )));
        };
        Ok(Some(position))
    }
}

impl Fields {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// Returns the value of the field `name`, or an empty text if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.text(name).is_empty()
    }

    pub(crate) fn required<T: FromStr<Err: Display>>(&self, name: &str) -> Result<T, Failure> {
        let text = self.text(name);
        text.parse().map_err(|error| Failure::Usage(format!("invalid {name} {text:?}: {error}")))
    }

    pub(crate) fn optional<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Failure> {
        if !self.has(name) {
            return Ok(None);
        }
        self.required(name).map(Some)
    }

    /// Returns a copy in which the fields in `changes` are set. An empty value removes its field.
    pub(crate) fn with(&self, changes: &[(&str, &dyn Display)]) -> Self {
        let mut fields = self.clone();
        fields.0.extend(changes.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())));
        fields
    }

    /// Returns the fields to pass on in a link or a form. The field `done` is left out, so that the notice after a
    /// change appears only once.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .filter(|(name, value)| !value.is_empty() && *name != "done")
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the URL of `path` with these fields as its query.
    pub(crate) fn url(&self, path: &str) -> String {
        url(path, &self.pairs().collect::<Vec<_>>())
    }
}
