//! The unfinished transactions, and the readers that one of them holds up.

use maud::html;
use quipu_admin::transaction::HeldUp;
use quipu_sdk::{TimeSpan, TransactionState};

use crate::html::layout::{Answer, Page};
use crate::html::{log_link, number, pager, table, url};
use crate::visit::Visit;

const ROWS: usize = 100;

pub(super) async fn transactions(visit: &Visit<'_>) -> Answer {
    let all = visit.client.transactions(false).await?;
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let named = all.iter().find(|transaction| transaction.transactional_id == visit.fields.text("id"));
    let chosen = match named.or(all.first()) {
        Some(transaction) => Some(HeldUp::by(visit.client, &transaction.transactional_id.parse()?).await?),
        None => None,
    };
    let rows = html! { @for transaction in all.iter().skip(skip).take(ROWS) { tr {
        @let id = ("id", transaction.transactional_id.as_str());
        td.wrap { a href=(url("/transactions", &[id])) { (transaction.transactional_id) } }
        td { (transaction.state) } td { (TimeSpan(transaction.age)) } td { (TimeSpan(transaction.timeout)) } td { (transaction.owner) }
        td { @if transaction.state == TransactionState::Open {
            a href=(url("/change/abort", &[id, ("number", &transaction.number.to_string())])) { "Abort" }
        } }
    } } };
    Page::new("Transactions").live(5).body(html! {
        (table(&["Transactional id", "State", "Age", "Timeout", "Owner", ""], "No transaction is open.", rows))
        (pager(skip as u64, ROWS as u64, all.len() as u64, &|skip| format!("/transactions?skip={skip}")))
        @if let Some(HeldUp { transaction, logs, groups }) = chosen {
            h2 { "Held up by " (transaction.transactional_id) }
            @for group in groups { p { "It has uncommitted offsets of the group " (group) "." } }
            (table(&["Log", " Stable end", " Waiting", "Readers"], "No log.", html! { @for (name, log) in &logs { tr {
                td { (log_link(name)) } (number(log.stable_end)) (number(log.waiting)) td.wrap { (log.reader_names()) }
            } } }))
        }
    })
}
