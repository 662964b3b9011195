//! A producer of the SDK, which commits, aborts, stalls and crashes.

use std::time::Duration;

use quipu_sdk::{TransactionError, TransactionOutcome};

use super::{PARTITIONS, Workload, log_of};
use crate::checkers::transactions::Known;

impl Workload<'_> {
    /// Runs one process with the id of this number.
    pub(super) async fn transact(&self, id: u64) -> Option<()> {
        let client = &self.client;
        let sdk = &self.client.context.client;
        let id = format!("native-{id}").parse().expect("a good id");
        let mut producer =
            sdk.transactional_producer(&id, Duration::from_millis(self.timeout_ms().into())).await.ok()?;
        loop {
            client.context.pause(client.pause_ms).await;
            let mut transaction = producer.begin().await.ok()?;
            let number = self.ledger.lock().begin();
            let reference = transaction.reference();
            for _ in 0..=client.position(3) {
                let (first, records) = self.records(number);
                let partition = client.position(PARTITIONS);
                if let Ok(range) = transaction.append(&log_of(partition), &records).await {
                    self.check(|ledger| ledger.on_stored(first, (partition, range.start().get())));
                }
            }
            match client.context.below(16) {
                0 => return None,
                1 => continue,
                2..6 => {
                    transaction.abort().await.ok()?;
                    continue;
                }
                6 => client.sleep_up_to(1_000).await,
                _ => {}
            }
            self.set(number, Known::CommitSent);
            let patience = Duration::from_millis(if client.once_in(5) { client.context.below(20) } else { 60_000 });
            let known = match client.context.environment.clock.timeout(patience, transaction.commit()).await {
                Ok(Ok(())) => Known::Committed,
                Ok(Err(TransactionError::OutcomeUnknown { .. })) | Err(_) => {
                    match sdk.resolve_transaction(&id, reference).await.ok()? {
                        TransactionOutcome::Committed => Known::Committed,
                        TransactionOutcome::Aborted => Known::Aborted,
                        TransactionOutcome::Forgotten => Known::CommitSent,
                    }
                }
                Ok(Err(_)) => Known::Aborted,
            };
            self.set(number, known);
        }
    }
}
