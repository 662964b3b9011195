//! Listing of a cluster's logs, in pages.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::Stream;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogPattern, v1};

use crate::cluster::{CallError, Cluster, MAX_MESSAGE_BYTES, Target};
use crate::requests::decode;
use crate::wire::{MalformedResponse, TryFromMessage};
use crate::{LogSummary, RequestError};

/// Number of logs per request.
const PAGE: u32 = 1_000;

/// Logs sorted by name, requested in pages. Holds at most one page. Logs that are created or
/// deleted during the listing may or may not be included.
#[derive(derive_more::Debug)]
#[debug("Logs {{ pattern: {pattern:?}, .. }}")]
pub struct Logs {
    cluster: Arc<Cluster>,
    pattern: Option<LogPattern>,
    /// The last name that was received.
    after: String,
    page: VecDeque<LogSummary>,
    more: bool,
}

impl Logs {
    pub(crate) fn new(cluster: Arc<Cluster>, pattern: Option<LogPattern>) -> Self {
        Self { cluster, pattern, after: String::new(), page: VecDeque::new(), more: true }
    }

    /// Returns the next log; `None` after the last one. Dropping the future loses nothing. After a
    /// retryable error, call it again.
    pub async fn next(&mut self) -> Result<Option<LogSummary>, RequestError> {
        while self.page.is_empty() && self.more {
            self.request_page().await?;
        }
        Ok(self.page.pop_front())
    }

    /// Returns the logs as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Result<LogSummary, RequestError>> + Send {
        futures_util::stream::unfold(self, |mut logs| async {
            let next = logs.next().await.transpose()?;
            Some((next, logs))
        })
    }

    /// Requests the next page.
    async fn request_page(&mut self) -> Result<(), RequestError> {
        let pattern = self.pattern.as_ref().map(ToString::to_string).unwrap_or_default();
        let after = &self.after;
        let request = || v1::ListLogsRequest { after: after.clone(), limit: PAGE, pattern: pattern.clone() };
        let call = |channel| async {
            ClusterClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).list_logs(request()).await
        };
        let answer = self.cluster.call(Target::Any, call).await.map_err(CallError::into_request_error)?;
        let more = answer.value.more;
        let LogPage(page) = decode(answer)?;
        // A page without new names would be requested forever.
        let has_new_names = page.last().is_some_and(|last| last.name.as_str() > self.after.as_str());
        if let Some(last) = page.last() {
            self.after = last.name.to_string();
        }
        self.more = more && has_new_names;
        self.page = page.into();
        Ok(())
    }
}

/// One page of a listing.
struct LogPage(Vec<LogSummary>);

impl TryFromMessage<v1::ListLogsResponse> for LogPage {
    fn of(answer: v1::ListLogsResponse) -> Result<Self, MalformedResponse> {
        answer.logs.into_iter().map(TryFromMessage::of).collect::<Result<_, _>>().map(Self)
    }
}
