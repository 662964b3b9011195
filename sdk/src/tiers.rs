//! The calls that check and mend the records of logs in the nodes' object store. `tiers.proto` describes them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::v1::tiers_client::TiersClient;
use quipu_protocol::v1::{self, CheckTierResponse};
use quipu_protocol::{Offset, OffsetRange};

use crate::cluster::{CallError, Channel, Cluster, MAX_MESSAGE_BYTES, Target};
use crate::reader::read_error;
use crate::wire::FromMessage;
use crate::{Client, LogRef, LostObject, ReadError, RequestError};

/// Longest wait for one call, in which a node uses its object store.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks and mends the records that logs keep in the object store. [`Client::tiers`] returns it.
#[derive(derive_more::Debug)]
#[debug("Tiers {{ .. }}")]
pub struct Tiers {
    cluster: Arc<Cluster>,
}

/// The work that is done with each object of a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierCheck {
    /// Checks that the object exists.
    Presence,
    /// Reads the object, and checks its hash.
    Content,
    /// Encrypts the object with the first key in the nodes' key file, and then checks its content.
    Rekey,
}

/// Result of [`Tiers::check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedTier {
    /// Number of the log's objects.
    pub objects: u64,
    /// Size of their batches.
    pub bytes: u64,
    /// Number of objects that got another key.
    pub rekeyed: u64,
    /// The missing and the damaged objects, in the order of their offsets.
    pub lost: Vec<LostObject>,
}

impl Client {
    /// Returns the calls that check and mend the records in the object store. Each may be repeated.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName, TierCheck};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), quipu_sdk::BoxError> {
    /// let checked = client.tiers().check(log.into(), TierCheck::Presence, &|_bytes| {}).await?;
    /// println!("lost offsets: {:?}", checked.lost_ranges());
    /// # Ok(())
    /// # }
    /// ```
    pub fn tiers(&self) -> Tiers {
        Tiers { cluster: Arc::clone(self.cluster()) }
    }
}

impl Tiers {
    /// Checks all objects of `log`, one page at a time. After each page, calls `on_progress` with the size of that
    /// page's objects.
    pub async fn check(
        &self,
        log: LogRef<'_>,
        check: TierCheck,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<CheckedTier, ReadError> {
        let mut checked = CheckedTier::default();
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.check_from(log, from, check).await?;
            on_progress(page.bytes);
            checked.objects = checked.objects.saturating_add(page.objects);
            checked.bytes = checked.bytes.saturating_add(page.bytes);
            checked.rekeyed = checked.rekeyed.saturating_add(page.rekeyed);
            checked.lost.extend(page.lost.into_iter().map(LostObject::of));
            next = page.next;
        }
        Ok(checked)
    }

    /// Writes the lost object that begins at `start` again. Returns false unless `batches` are exactly its content.
    pub async fn refill(&self, log: LogRef<'_>, start: Offset, batches: Bytes) -> Result<bool, ReadError> {
        let start = start.get();
        let request = v1::RefillTierRequest { log: log.name().to_string(), log_id: log.id_on_wire(), start, batches };
        let call = |channel| async { client(channel).refill_tier(request.clone()).await };
        let answer = self.cluster.call_within(CALL_TIMEOUT, Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value.is_refilled)
    }

    /// Gives up the lost records at `offsets` for good. Readers skip them from then on, without an error.
    pub async fn accept_loss(&self, log: LogRef<'_>, offsets: OffsetRange) -> Result<(), ReadError> {
        let start = offsets.start().get();
        let end = offsets.end().get();
        let request = v1::AcceptLossRequest { log: log.name().to_string(), log_id: log.id_on_wire(), start, end };
        let call = |channel| async { client(channel).accept_loss(request.clone()).await };
        let answer = self.cluster.call_within(CALL_TIMEOUT, Target::Leader(log.name().clone()), call).await;
        answer.map(drop).map_err(|error| read_error(log.name(), error, None))
    }

    /// Declares the store that the nodes have now to be the cluster's. The objects that it lacks count as lost then.
    pub async fn adopt_store(&self) -> Result<(), RequestError> {
        self.write_identity(v1::WriteStoreIdentityRequest { adopts: true }).await
    }

    /// Ends a change of the nodes' key, after [`TierCheck::Rekey`] has succeeded for all logs.
    pub async fn rekey_identity(&self) -> Result<(), RequestError> {
        self.write_identity(v1::WriteStoreIdentityRequest { adopts: false }).await
    }

    async fn write_identity(&self, request: v1::WriteStoreIdentityRequest) -> Result<(), RequestError> {
        let call = |channel| async move { client(channel).write_store_identity(request).await };
        let answer = self.cluster.call_within(CALL_TIMEOUT, Target::Any, call).await;
        answer.map(drop).map_err(CallError::into_request_error)
    }

    async fn check_from(&self, log: LogRef<'_>, from: u64, check: TierCheck) -> Result<CheckTierResponse, ReadError> {
        let call = |channel| async move {
            let log_id = log.id_on_wire();
            let log = log.name().to_string();
            if check == TierCheck::Rekey {
                return client(channel).rekey_tier(v1::RekeyTierRequest { log, log_id, from }).await;
            }
            let reads = check == TierCheck::Content;
            client(channel).check_tier(v1::CheckTierRequest { log, log_id, from, reads }).await
        };
        let answer = self.cluster.call_within(CALL_TIMEOUT, Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value)
    }
}

impl CheckedTier {
    /// The lost offsets. Those of consecutive objects are one range.
    pub fn lost_ranges(&self) -> Vec<OffsetRange> {
        let mut ranges = Vec::new();
        for run in self.lost.chunk_by(|earlier, later| earlier.end == later.start) {
            let start = run[0].kept_from;
            let end = run[run.len() - 1].end;
            ranges.push(OffsetRange::new(start, end.max(start)));
        }
        ranges
    }
}

fn client(channel: Channel) -> TiersClient {
    TiersClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
