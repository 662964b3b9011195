//! The abort of a transaction.

use maud::html;
use quipu_admin::escape::command_line;
use quipu_admin::transaction;
use quipu_sdk::TransactionalId;

use super::plan::{Described, Plan, change, done};
use crate::visit::Visit;

pub(super) async fn abort<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let id: TransactionalId = fields.required("id")?;
    let number: u64 = fields.required("number")?;
    let loss = format!("The records of this transaction of {id} will be lost, and its producer gets an error.");
    let command = command_line("transaction abort", &[id.as_str()], &format!("--number {number}"));
    change("Abort the transaction", "/transactions", html! {}, async move {
        let run = async move {
            transaction::abort(client, &id, Some(number)).await?;
            done("/transactions", &[])
        };
        Ok(Plan::new(command, Some(loss), run).pinning("number", number))
    })
}
