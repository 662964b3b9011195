//! The description of a change. Its futures do nothing before their step.

use futures_util::future::BoxFuture;
use maud::Markup;
use quipu_admin::failure::Failure;

use crate::html::layout::{Answer, Reply, redirect};
use crate::html::url;

pub(super) type Described<'a> = Result<Change<'a>, Failure>;

pub(super) struct Change<'a> {
    pub(super) title: String,
    /// Target of "Cancel".
    pub(super) back: String,
    /// Empty if the change begins with its review.
    pub(super) inputs: Markup,
    pub(super) plan: BoxFuture<'a, Result<Plan<'a>, Failure>>,
}

pub(super) struct Plan<'a> {
    pub(super) command: String,
    pub(super) loss: Option<String>,
    pub(super) preview: Markup,
    /// A field that the confirmation sends back.
    pub(super) pin: (&'static str, String),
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
        Self { command, loss, preview: Markup::default(), pin: ("id", String::new()), run: Box::pin(run) }
    }

    pub(super) fn pinning(self, field: &'static str, value: impl ToString) -> Self {
        Self { pin: (field, value.to_string()), ..self }
    }

    pub(super) fn showing(self, preview: Markup) -> Self {
        Self { preview, ..self }
    }
}

/// Leads to a page, so that a reload repeats nothing.
pub(super) fn done(path: &str, query: &[(&str, &str)]) -> Answer {
    Ok(Reply::Other(redirect(&url(path, &[query, &[("done", "1")]].concat()))))
}
