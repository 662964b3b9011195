//! One step of a search. Its state is in the link to the next step, so a search that nobody follows has ended.

use std::ops::Range;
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
    /// Path and value.
    field: Option<(&'a str, Finder<'a>)>,
}

impl<'a> Filter<'a> {
    pub(super) fn of(fields: &'a Fields) -> Result<Self, Failure> {
        let given = |name| Some(fields.text(name)).filter(|text| !text.is_empty());
        let field = given("field").map(|condition| {
            condition
                .split_once('=')
                .ok_or_else(|| Failure::Usage(format!("{condition:?}: expected a JSON field such as customer.id=42")))
        });
        Ok(Self {
            key: given("key").map(str::as_bytes),
            text: given("text").map(Finder::new),
            field: field.transpose()?.map(|(path, value)| (path.trim(), Finder::new(value.trim()))),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.key.is_none() && self.text.is_none() && self.field.is_none()
    }

    fn matches(&self, record: &ReadRecord) -> bool {
        let value = record.value.as_deref().unwrap_or_default();
        let mut parts =
            [&record.value, &record.key].into_iter().chain(record.headers.iter().map(|header| &header.value)).flatten();
        let has_field = |(path, wanted): &(&str, Finder<'_>)| {
            // Only an escape can hide a value from the search for its bytes, which is much faster.
            (wanted.find(value).is_some() || memchr::memchr(b'\\', value).is_some())
                && str::from_utf8(value)
                    .ok()
                    .and_then(|text| json::field(text.trim_ascii(), path))
                    .is_some_and(|found| found.as_bytes() == wanted.needle())
                && json::checked(value).is_some()
        };
        self.key.is_none_or(|key| record.key.as_deref() == Some(key))
            && self.text.as_ref().is_none_or(|text| parts.any(|part| text.find(part).is_some()))
            && self.field.as_ref().is_none_or(has_field)
    }

    /// Passes matches to `take` until it returns false, or the step's time is over. Returns the next offset.
    pub(super) async fn scan(
        &self,
        visit: &Visit<'_>,
        (log, content): &(LogSummary, LogContent),
        range: Range<u64>,
        take: &mut (dyn FnMut(ReadRecord) -> bool + Send),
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
                    next = record.as_ref().map_or(range.end, |record| record.offset.next().get());
                    if record.is_none_or(|record| self.matches(&record) && !take(record)) {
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
            read => read.transpose().map(|_| next),
        }
    }
}
