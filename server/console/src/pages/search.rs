//! One step of a search. Its state is in the link to the next step, so a search that nobody follows has ended.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use memchr::memmem::Finder;
use quipu_admin::failure::Failure;
use quipu_sdk::{Consistency, LogContent, LogRef, LogSummary, Offset, OnTrimmed, ReadFrom, ReadRecord, ReaderConfig};

use crate::json;
use crate::visit::{Fields, Visit};

const STEP: Duration = Duration::from_millis(700);
/// Records between two looks at the clock.
const STRIDE: u32 = 64;

/// Conditions that a record must all meet.
#[derive(Default)]
pub(super) struct Filter<'a> {
    key: Option<&'a [u8]>,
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

    /// Makes the cheapest check first, and validates the JSON last.
    fn holds_for(&self, value: &[u8]) -> bool {
        // Only an escape can hide a value from the search for its bytes.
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

    fn matches(&self, record: &ReadRecord) -> bool {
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

    /// Passes matches to `take` until it breaks, or the step's time is over. Returns the next offset.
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
