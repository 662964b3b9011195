//! The description of a change. Its futures do nothing before their step.

use futures_util::future::BoxFuture;
use maud::Markup;
use quipu_admin::failure::Failure;

use crate::html::layout::{Answer, Reply, redirect};
use crate::html::url;

pub(super) type Described<'a> = Result<Change<'a>, Failure>;

/// A change before its review.
pub(super) struct Change<'a> {
    pub(super) title: String,
    /// Target of "Cancel".
    pub(super) back: String,
    /// Empty if the change begins with its review.
    pub(super) inputs: Markup,
    pub(super) plan: BoxFuture<'a, Result<Plan<'a>, Failure>>,
}

/// A change with valid inputs: the content of its review, and the future that makes it.
pub(super) struct Plan<'a> {
    /// The line for a shell that has the same effect.
    pub(super) command: String,
    /// A sentence about the data that will be lost, if any will.
    pub(super) loss: Option<String>,
    pub(super) preview: Markup,
    /// Name of a field that the confirmation sends back, so that the change applies to what the review has shown.
    pub(super) pinned_field: &'static str,
    pub(super) pinned_value: String,
    pub(super) run: BoxFuture<'a, Answer>,
}

pub(super) fn change<'a>(
    title: impl Into<String>,
    back: impl Into<String>,
    inputs: Markup,
    plan: impl Future<Output = Result<Plan<'a>, Failure>> + Send + 'a,
) -> Described<'a> {
    Ok(Change { title: title.into(), back: back.into(), inputs, plan: Box::pin(plan) })
}

impl<'a> Plan<'a> {
    pub(super) fn new(command: String, loss: Option<String>, run: impl Future<Output = Answer> + Send + 'a) -> Self {
        Self {
            command,
            loss,
            preview: Markup::default(),
            pinned_field: "id",
            pinned_value: String::new(),
            run: Box::pin(run),
        }
    }

    pub(super) fn pinning(self, field: &'static str, value: impl ToString) -> Self {
        Self { pinned_field: field, pinned_value: value.to_string(), ..self }
    }

    pub(super) fn showing(self, preview: Markup) -> Self {
        Self { preview, ..self }
    }
}

/// Leads to a page, so that a reload repeats nothing.
pub(super) fn done(path: &str, query: &[(&str, &str)]) -> Answer {
    let query = [query, &[("done", "1")]].concat();
    Ok(Reply::Other(redirect(&url(path, &query))))
}
