//! Users with their permissions, and the audit log.

use std::ops::ControlFlow;

use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_sdk::{Effect, LogName, LogSummary, Permission, ReadRecord, UserName};

use super::records::record_url;
use super::search::Filter;
use crate::html::layout::{Answer, Page};
use crate::html::{button, number, pager, state, table, time, url};
use crate::json;
use crate::visit::Visit;

const ROWS: usize = 100;
/// Maximum number of permissions that are shown for one user.
const CHIPS: usize = 256;

pub(super) async fn users(visit: &Visit<'_>) -> Answer {
    if visit.session.user.is_none() {
        return without_tls("Users");
    }
    let users = visit.client.access().users().await?;
    let of_everyone = visit.client.access().permissions_of_everyone().await?;
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let rows = html! { @for user in users.iter().skip(skip).take(ROWS) { tr {
        @let named = ("user", user.name.as_str());
        td { strong { (user.name) } }
        td { (user.secret_set_at.map_or("no secret".to_owned(), |set_at| time(set_at.get()))) }
        (number(user.logs))
        td.wrap { (chips(&user.name, &user.permissions)) }
        td { (grant_or_deny(&user.name)) " · " a href=(url("/change/delete-user", &[named])) { "Delete" } }
    } } };
    Page::new("Users").tools(button("Create a user", "/change/create-user", &[])).live(10).body(html! {
        (table(&["User", "Secret since", " Logs", "Permissions", ""], "No users.", rows))
        (pager(skip as u64, ROWS as u64, users.len() as u64, &|skip| format!("/users?skip={skip}")))
        h2 { "For all users" }
        p { (chips(&UserName::everyone(), &of_everyone)) (grant_or_deny(&UserName::everyone())) }
    })
}

/// Renders the permissions of `user`, each with a link that revokes it. Denials come first.
fn chips(user: &UserName, permissions: &[Permission]) -> Html {
    let (denials, grants): (Vec<_>, Vec<_>) =
        permissions.iter().partition(|permission| permission.effect == Effect::Deny);
    html! {
        @for permission in denials.into_iter().chain(grants).take(CHIPS) {
            @let effect = permission.effect.to_string();
            @let pattern = permission.pattern.to_string();
            @let query = [("user", user.as_str()), ("effect", &effect), ("actions", permission.action.name()), ("pattern", &pattern)];
            span.chip {
                @if permission.effect == Effect::Deny { strong { "deny" } " " }
                (permission.action.name()) " " code { (pattern) } " "
                a href=(url("/change/revoke", &query)) title="Revoke" aria-label="Revoke" { "×" }
            } " "
        }
        @if permissions.len() > CHIPS {
            span.muted { (permissions.len() - CHIPS) " more: see " code { "quipu access list " (user.quoted()) } } " "
        }
    }
}

fn grant_or_deny(user: &UserName) -> Html {
    let query = [("user", user.as_str())];
    html! { a href=(url("/change/grant", &query)) { "Grant" } " · " a href=(url("/change/deny", &query)) { "Deny" } }
}

pub(super) async fn audit(visit: &Visit<'_>) -> Answer {
    if visit.session.user.is_none() {
        return without_tls("Audit log");
    }
    let name = LogName::audit();
    let (log, content) = match visit.find(&name).await? {
        Some((log, Some(content))) => (log, content),
        Some(_) => return Err(Failure::Unavailable("no replica of the audit log answers".to_owned())),
        None => return Err(Failure::Refused(format!("this page needs the permission read on {name}"))),
    };
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    // The newest events come first, so `skip` counts back from the end.
    let end = content.end.get().saturating_sub(skip);
    let start = end.saturating_sub(ROWS as u64).max(content.start.get());
    let mut rows = Vec::new();
    let mut add_row = |record| {
        rows.push(audit_row(&log, &record));
        ControlFlow::Continue(())
    };
    Filter::default().scan(visit, &log, &content, start..end, &mut add_row).await?;

    let total = content.end.get().saturating_sub(content.start.get());
    Page::new("Audit log").tools(button("Search", "/records", &[("log", name.as_str())])).live(5).body(html! {
        (table(&["Time", "User", "From", "Call", "Target", "Result"], "No events.", html! { @for row in rows.iter().rev() { (row) } }))
        (pager(skip, ROWS as u64, total, &|skip| format!("/audit?skip={skip}")))
    })
}

/// Renders one event of the audit log. Fields that are missing or null stay empty.
fn audit_row(log: &LogSummary, record: &ReadRecord) -> Html {
    let event = record.value.as_deref().and_then(json::checked).unwrap_or_default();
    let field = |name| json::field(event, name).filter(|text| text != "null").unwrap_or_default();
    let result = field("result");
    let is_success = matches!(&*result, "ok" | "begun" | "login");
    html! { tr {
        td { a href=(record_url(log, record.offset.get())) { (time(record.timestamp.get())) } }
        td { (field("user")) }
        td { (field("from")) }
        td { (field("call").trim_start_matches("quipu.v1.")) }
        td.wrap { (field("target")) }
        td title=(field("message")) { (state(&result, is_success)) }
    } }
}

fn without_tls(title: &str) -> Answer {
    Page::new(title).body(html! { p.empty {
        "This node runs without TLS, so it has neither users nor an audit log. To try them: " code { "quipu up --secure" }
    } })
}
