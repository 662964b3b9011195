//! The pages that only read. None of them wakes an idle log.

mod access;
mod cluster;
pub(crate) mod groups;
mod log;
mod logs;
mod records;
mod search;
mod settings;
mod topic;
mod topic_records;
mod transactions;

use futures_util::future::BoxFuture;

use crate::html::layout::Answer;
use crate::visit::Visit;

/// Returns the future that renders the page at `path`, or `None` if there is no such page.
pub(crate) fn find<'a>(visit: &'a Visit<'a>, path: &str) -> Option<BoxFuture<'a, Answer>> {
    Some(match path {
        "/" => Box::pin(cluster::overview(visit)),
        "/doctor" => Box::pin(cluster::doctor(visit)),
        "/resyncs" => Box::pin(cluster::resyncs(visit)),
        "/backups" => Box::pin(cluster::backups(visit)),
        "/logs" => Box::pin(logs::logs(visit)),
        "/topics" => Box::pin(logs::topics(visit)),
        "/topic" => Box::pin(topic::topic(visit)),
        "/topic-records" => Box::pin(topic_records::topic_records(visit)),
        "/log" => Box::pin(log::log(visit)),
        "/records" => Box::pin(records::records(visit)),
        "/record" => Box::pin(records::record(visit)),
        "/groups" => Box::pin(groups::groups(visit)),
        "/group" => Box::pin(groups::group(visit)),
        "/transactions" => Box::pin(transactions::transactions(visit)),
        "/users" => Box::pin(access::users(visit)),
        "/audit" => Box::pin(access::audit(visit)),
        _ => return None,
    })
}
