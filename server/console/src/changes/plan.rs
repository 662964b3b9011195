//! The description of a change.
//!
//! A [`Change`] contains the future that builds its [`Plan`], and the plan contains the future that makes the change. A
//! future does nothing until it is awaited, so a request runs only the stages up to its own step.

use futures_util::future::BoxFuture;
use maud::Html;
use quipu_admin::failure::Failure;

use crate::html::layout::{Answer, Reply, redirect};
use crate::html::url;

/// A change, or the reason why its form cannot be shown.
pub(super) type Described<'a> = Result<Change<'a>, Failure>;

/// A change before its review.
pub(super) struct Change<'a> {
    pub(super) title: String,
    /// URL to which the button "Cancel" leads.
    pub(super) back: String,
    /// The inputs of the form. Empty if the change has no form, and begins with its review.
    pub(super) inputs: Html,
    /// Checks the inputs, and builds the review.
    pub(super) plan: BoxFuture<'a, Result<Plan<'a>, Failure>>,
}

/// A change with valid inputs: the content of its review, and the future that makes it.
pub(super) struct Plan<'a> {
    /// The line for a shell that has the same effect.
    pub(super) command: String,
    /// A sentence about the data that will be lost, if any will.
    pub(super) loss: Option<String>,
    /// Further content of the review, such as a table of old and new values.
    pub(super) preview: Html,
    /// Name of a field that the confirmation sends back, so that the change applies to what the review has shown.
    pub(super) pinned_field: &'static str,
    /// Value of that field. If it is empty, the field is not sent.
    pub(super) pinned_value: String,
    /// Makes the change. It is awaited only after the confirmation.
    pub(super) run: BoxFuture<'a, Answer>,
}

/// Builds a [`Change`] from its parts.
pub(super) fn change<'a>(
    title: impl Into<String>,
    back: impl Into<String>,
    inputs: Html,
    plan: impl Future<Output = Result<Plan<'a>, Failure>> + Send + 'a,
) -> Described<'a> {
    Ok(Change { title: title.into(), back: back.into(), inputs, plan: Box::pin(plan) })
}

impl<'a> Plan<'a> {
    /// Creates a plan without a preview and without a pinned field.
    pub(super) fn new(command: String, loss: Option<String>, run: impl Future<Output = Answer> + Send + 'a) -> Self {
        Self {
            command,
            loss,
            preview: Html::default(),
            pinned_field: "id",
            pinned_value: String::new(),
            run: Box::pin(run),
        }
    }

    /// Makes the confirmation send `value` back in `field`.
    pub(super) fn pinning(self, field: &'static str, value: impl ToString) -> Self {
        Self { pinned_field: field, pinned_value: value.to_string(), ..self }
    }

    /// Adds `preview` to the review.
    pub(super) fn showing(self, preview: Html) -> Self {
        Self { preview, ..self }
    }
}

/// Ends a change with a redirect to the page at `path`, so that a reload does not send the form again.
pub(super) fn done(path: &str, query: &[(&str, &str)]) -> Answer {
    let query = [query, &[("done", "1")]].concat();
    Ok(Reply::Other(redirect(&url(path, &query))))
}
