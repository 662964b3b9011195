//! Changes, which all take the same steps:
//!
//! ```text
//!   GET: form ──▶ POST: review, with the loss and the command ──▶ POST `confirmed`: run
//! ```
//!
//! The node stores no plan between the steps: each request builds it again from its fields. The review puts the ids and
//! offsets that it has shown into hidden fields, so that the confirmation applies to exactly those.

mod append;
mod groups;
mod logs;
mod plan;
mod settings;
mod transactions;
mod users;

use futures_util::future::BoxFuture;
use maud::{Html, html};
use quipu_admin::failure::Failure;

use self::plan::{Change, Plan};
use crate::html::hidden;
use crate::html::layout::{Answer, Page, complaint};
use crate::visit::Visit;

/// Answers a request for the change `name`: shows its form, shows its review, or runs it once it is confirmed.
pub(crate) async fn answer(visit: &Visit<'_>, name: &str, is_post: bool) -> Answer {
    let Change { title, back, inputs, plan } = describe(visit, name).await?;
    let page = Page::new(&title);
    let has_inputs = !crate::html::is_empty(&inputs);
    if has_inputs && !is_post {
        return page.body(form(visit, &inputs, &back));
    }

    let review_number: Option<u64> = visit.fields.optional("confirmed")?;
    // Only a POST confirms a change, so that following a link never changes anything.
    let confirmed = if is_post { review_number } else { None };
    if let Some(review_number) = confirmed {
        visit.session.confirm(review_number)?;
    }
    let outcome = match plan.await {
        Ok(plan) if confirmed.is_some() => plan.run.await,
        Ok(plan) => return page.body(review(visit, &plan, &title, &back)),
        Err(failure) => Err(failure),
    };
    match outcome {
        // Other inputs may help, so the form is shown again.
        Err(failure @ (Failure::Refused(_) | Failure::Usage(_))) if has_inputs => {
            page.body(html! { (complaint(failure.message())) (form(visit, &inputs, &back)) })
        }
        outcome => outcome,
    }
}

/// Returns the description of the change whose URL ends with `name`.
async fn describe<'a>(visit: &'a Visit<'a>, name: &str) -> Result<Change<'a>, Failure> {
    let change: BoxFuture<'_, Result<Change<'_>, Failure>> = match name {
        "create-log" => Box::pin(logs::create(visit)),
        "alter-log" => Box::pin(logs::alter(visit)),
        "delete-log" => Box::pin(logs::delete(visit)),
        "create-topic" => Box::pin(logs::create_topic(visit)),
        "alter-topic" => Box::pin(logs::alter_topic(visit)),
        "delete-topic" => Box::pin(logs::delete_topic(visit)),
        "append" => Box::pin(append::append(visit)),
        "produce" => Box::pin(append::produce(visit)),
        "trim" => Box::pin(logs::trim(visit)),
        "release" => Box::pin(logs::release(visit)),
        "seek" => Box::pin(groups::seek(visit)),
        "delete-group" => Box::pin(groups::delete(visit)),
        "abort" => Box::pin(transactions::abort(visit)),
        "create-user" => Box::pin(users::create(visit)),
        "delete-user" => Box::pin(users::delete(visit)),
        "grant" => Box::pin(users::grant(visit)),
        "deny" => Box::pin(users::deny(visit)),
        "revoke" => Box::pin(users::revoke(visit)),
        _ => return Err(Failure::Usage(format!("there is no change {name:?}"))),
    };
    change.await
}

/// Renders the first step: a form with the change's `inputs`.
fn form(visit: &Visit<'_>, inputs: &Html, back: &str) -> Html {
    html! { form.card.narrow method="post" {
        // These fields name the subject of the change. A visible input of the same name comes later, and overrides one.
        @for name in ["log", "topic", "group", "kind", "skip", "user"] {
            @if visit.fields.has(name) { (hidden(name, visit.fields.text(name))) }
        }
        (hidden("token", &visit.session.token))
        (inputs)
        p.row { button.primary { "Review" } a.button href=(back) { "Cancel" } }
    } }
}

/// Renders the second step: the loss, the preview and the shell command. Its form sends all fields again, with a random
/// number in `confirmed` by which the session detects a repeated confirmation.
fn review(visit: &Visit<'_>, plan: &Plan<'_>, title: &str, back: &str) -> Html {
    let review = visit.session.environment.random.next();
    let fields = visit.fields.with(&[
        ("token", &visit.session.token),
        ("confirmed", &review),
        (plan.pinned_field, &plan.pinned_value),
    ]);
    html! { form method="post" {
        @for (name, value) in fields.pairs() { (hidden(name, value)) }
        p.notice.problem[plan.loss.is_some()] { (plan.loss.as_deref().unwrap_or("Nothing will be lost.")) }
        (plan.preview)
        h2 { "The same in a terminal" }
        pre.command { (plan.command) }
        p.row { button.primary.danger[plan.loss.is_some()] { (title) } a.button href=(back) { "Cancel" } }
    } }
}
