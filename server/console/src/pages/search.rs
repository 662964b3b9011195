//! One step of a search.
//!
//! The node keeps no state between steps: all of it is in the link to the next step. A search therefore ends as soon as
//! the browser stops following these links.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use memchr::memmem::Finder;
use quipu_admin::failure::Failure;
use quipu_sdk::{Consistency, LogContent, LogRef, LogSummary, Offset, OnTrimmed, ReadFrom, ReadRecord, ReaderConfig};

use crate::json;
use crate::visit::{Fields, Visit};

/// Time after which a step stops reading, and returns what it has found.
const STEP: Duration = Duration::from_millis(700);
/// Number of records that are read between two checks of the time.
const STRIDE: u32 = 64;

/// Conditions that a record must all meet.
#[derive(Default)]
pub(super) struct Filter<'a> {
    /// The record's key must equal these bytes.
    key: Option<&'a [u8]>,
    /// The key, the value or the value of a header must contain this text.
    text: Option<Finder<'a>>,
    field: Option<FieldCondition<'a>>,
}

/// The condition that a record's value is JSON, and has a field with a certain value.
struct FieldCondition<'a> {
    path: &'a str,
    wanted: Finder<'a>,
}

impl<'a> FieldCondition<'a> {
    fn parse(condition: &'a str) -> Result<Self, Failure> {
        let Some((path, value)) = condition.split_once('=') else {
            return Err(Failure::Usage(format!("{condition:?}: expected a JSON field such as customer.id=42")));
        };
        Ok(Self { path: path.trim(), wanted: Finder::new(value.trim()) })
    }

    /// Returns true if a record's `value` meets the condition. The cheapest check comes first, and the JSON is
    /// validated last.
    fn holds_for(&self, value: &[u8]) -> bool {
        // A matching record contains the wanted bytes literally, unless its JSON writes them with a backslash escape.
        let may_have_it = self.wanted.find(value).is_some() || memchr::memchr(b'\\', value).is_some();
        if !may_have_it {
            return false;
        }
        let Ok(text) = str::from_utf8(value) else { return false };
        let Some(found) = json::field(text.trim_ascii(), self.path) else { return false };
        found.as_bytes() == self.wanted.needle() && json::checked(value).is_some()
    }
}

impl<'a> Filter<'a> {
    pub(super) fn of(fields: &'a Fields) -> Result<Self, Failure> {
        let given = |name| Some(fields.text(name)).filter(|text| !text.is_empty());
        let field = given("field").map(FieldCondition::parse).transpose()?;
        Ok(Self { key: given("key").map(str::as_bytes), text: given("text").map(Finder::new), field })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.key.is_none() && self.text.is_none() && self.field.is_none()
    }

    pub(super) fn matches(&self, record: &ReadRecord) -> bool {
        if let Some(key) = self.key
            && record.key.as_deref() != Some(key)
        {
            return false;
        }
        if let Some(text) = &self.text {
            let header_values = record.headers.iter().map(|header| &header.value);
            let mut parts = [&record.value, &record.key].into_iter().chain(header_values).flatten();
            if !parts.any(|part| text.find(part).is_some()) {
                return false;
            }
        }
        let value = record.value.as_deref().unwrap_or_default();
        self.field.as_ref().is_none_or(|field| field.holds_for(value))
    }

    /// Reads `range` from the replica that has reported `content`, and passes each matching record to `take`. Stops
    /// early if `take` breaks, or after [`STEP`]. Returns the offset at which the next step continues.
    pub(super) async fn scan(
        &self,
        visit: &Visit<'_>,
        log: &LogSummary,
        content: &LogContent,
        range: Range<u64>,
        take: &mut (dyn FnMut(ReadRecord) -> ControlFlow<()> + Send),
    ) -> Result<u64, Failure> {
        if range.is_empty() {
            return Ok(range.start);
        }
        let config = ReaderConfig::default()
            .from(ReadFrom::Offset(Offset::new(range.start)))
            .max_records(range.end - range.start)
            .consistency(Consistency::Local)
            .node(content.node)
            .on_trimmed(OnTrimmed::Start);
        let mut reader = visit.client.reader(LogRef::new(&log.name, log.id), config)?;
        let mut next = range.start;
        let deadline = visit.elapsed() + STEP;
        let read = async {
            while visit.elapsed() < deadline {
                for _ in 0..STRIDE {
                    let record = reader.next().await?.filter(|record| record.offset.get() < range.end);
                    let Some(record) = record else {
                        next = range.end;
                        return Ok(());
                    };
                    next = record.offset.next().get();
                    if self.matches(&record) && take(record).is_break() {
                        return Ok(());
                    }
                }
                tokio::task::coop::consume_budget().await;
            }
            Ok::<_, Failure>(())
        };
        // A quota or a slow store may stall the reader.
        match visit.within(5_000, read).await {
            None if next == range.start => Err(Failure::Unavailable(format!(
                "node {} sends no records: it is slow, or your read quota is used up",
                content.node
            ))),
            None | Some(Ok(())) => Ok(next),
            Some(Err(failure)) => Err(failure),
        }
    }
}
