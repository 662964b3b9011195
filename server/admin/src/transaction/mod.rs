//! Open transactions: what they hold up, and their abort.

mod held_up;

use quipu_sdk::{Client, TransactionDescription, TransactionState, TransactionalId};

pub use self::held_up::{HeldLog, HeldUp};
use crate::failure::Failure;

/// Aborts the transaction of `id` that has this `number`, or the last one if `number` is `None`.
///
/// # Errors
/// If the id is unknown, the transaction has committed, or another one has followed it.
pub async fn abort(
    client: &Client,
    id: &TransactionalId,
    number: Option<u64>,
) -> Result<TransactionDescription, Failure> {
    let last = held_up::find(client, id).await?;
    let number = number.unwrap_or(last.number);
    let after = client.abort_transaction(id, number).await?;
    if after.number != number {
        return Err(Failure::Refused(format!(
            "transaction {number} is not open: the last one of this id is {}",
            after.number
        )));
    }
    match after.state {
        TransactionState::Aborting | TransactionState::Aborted => Ok(after),
        state => Err(Failure::Refused(format!("the id has no open transaction: its state is {state}"))),
    }
}
