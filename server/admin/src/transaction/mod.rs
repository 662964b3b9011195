//! Open transactions: what they hold up, and their abort.

mod held_up;

use quipu_sdk::{Client, TransactionDescription, TransactionState, TransactionalId};

pub use self::held_up::{HeldLog, HeldUp};
use crate::failure::Failure;

/// Aborts a transaction of `id`, by default its last one.
///
/// # Errors
/// Also if it has committed, or another one has followed it.
pub async fn abort(
    client: &Client,
    id: &TransactionalId,
    number: Option<u64>,
) -> Result<TransactionDescription, Failure> {
    let number = number.unwrap_or(held_up::find(client, id).await?.number);
    let after = client.abort_transaction(id, number).await?;
    match after.state {
        _ if after.number != number => Err(Failure::Refused(format!(
            "transaction {number} is not open: the last one of this id is {}",
            after.number
        ))),
        TransactionState::Aborting | TransactionState::Aborted => Ok(after),
        state => Err(Failure::Refused(format!("the id has no open transaction: its state is {state}"))),
    }
}
