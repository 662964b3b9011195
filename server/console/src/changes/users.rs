//! Changes of users and permissions.

use maud::html;
use quipu_admin::escape::command_line;
use quipu_admin::failure::Failure;
use quipu_sdk::{Action, Effect, Permission, Quotas, UserName};

use super::plan::{Described, Plan, change, done};
use crate::html::layout::Page;
use crate::html::{button, input};
use crate::visit::{Fields, Visit};

pub(super) async fn create<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    change("Create a user", "/users", input("Name", "name", fields.text("name"), ""), async move {
        let user: UserName = fields.required("name")?;
        Ok(Plan::new(command_line("user create", &[user.as_str()], ""), None, async move {
            let secret = client.access().generate_secret();
            client.access().create_user(&user, Some(&secret), Quotas::default()).await?;
            Page::new(format!("Secret of {user}")).body(html! {
                p.notice.warning { "Copy it now. It is not shown again." }
                pre.command { (secret.expose()) }
                p { (button("Grant permissions", "/change/grant", &[("user", user.as_str())])) }
            })
        }))
    })
}

pub(super) async fn delete<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let user: UserName = fields.required("user")?;
    let loss =
        format!("The secret and the permissions of {user} will be lost, and its programs are refused. Its logs stay.");
    change(format!("Delete {user}"), "/users", html! {}, async move {
        Ok(Plan::new(command_line("user delete", &[user.as_str()], ""), Some(loss), async move {
            client.access().delete_user(&user).await?;
            done("/users", &[])
        }))
    })
}

pub(super) async fn grant<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    add(visit, Effect::Allow)
}

pub(super) async fn deny<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    add(visit, Effect::Deny)
}

/// Describes the change that adds grants or denials.
fn add<'a>(Visit { client, fields, .. }: &'a Visit<'a>, effect: Effect) -> Described<'a> {
    let user = grantee(fields)?;
    let inputs = html! {
        (input("Actions", "actions", fields.text("actions"), "read,append"))
        small.muted { (Action::ON_LOGS.map(Action::name).join(", ")) }
        (input("Logs", "pattern", fields.text("pattern"), "orders/*"))
        small.muted { "Or a resource of Kafka, such as topic:orders, with " (Action::ON_RESOURCES.map(Action::name).join(", ")) }
    };
    let (title, verb) = match effect {
        Effect::Allow => (format!("Grant to {user}"), "access grant"),
        Effect::Deny => (format!("Deny to {user}"), "access deny"),
    };
    change(title, "/users", inputs, async move {
        let permissions = permissions(effect, fields)?;
        let loss = (effect == Effect::Deny).then(|| loss(&user, fields));
        Ok(Plan::new(command(verb, fields), loss, async move {
            client.access().grant(&user, &permissions).await?;
            done("/users", &[])
        }))
    })
}

pub(super) async fn revoke<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let user = grantee(fields)?;
    let (effect, verb, consequence) = if fields.text("effect") == Effect::Deny.to_string() {
        let gain =
            format!("The grants of {user} will allow {} on {} again.", fields.text("actions"), fields.text("pattern"));
        (Effect::Deny, "access revoke --denial", gain)
    } else {
        (Effect::Allow, "access revoke", loss(&user, fields))
    };
    let permissions = permissions(effect, fields)?;
    change(format!("Revoke from {user}"), "/users", html! {}, async move {
        Ok(Plan::new(command(verb, fields), Some(consequence), async move {
            client.access().revoke(&user, &permissions).await?;
            done("/users", &[])
        }))
    })
}

fn grantee(fields: &Fields) -> Result<UserName, Failure> {
    UserName::parse_grantee(fields.text("user")).map_err(|error| Failure::Usage(error.to_string()))
}

fn loss(user: &UserName, fields: &Fields) -> String {
    format!(
        "{user} will lose {} on {}, also in calls that are running.",
        fields.text("actions"),
        fields.text("pattern")
    )
}

/// Returns the permissions in `fields`.
fn permissions(effect: Effect, fields: &Fields) -> Result<Vec<Permission>, Failure> {
    let mut permissions = Vec::new();
    for action in fields.text("actions").split(',') {
        let action = action.trim().parse::<Action>().map_err(|error| Failure::Usage(error.to_string()))?;
        permissions.push(Permission { effect, action, pattern: fields.required("pattern")? });
    }
    Ok(permissions)
}

/// Returns the line for a shell that applies `verb` to the permissions in `fields`.
fn command(verb: &str, fields: &Fields) -> String {
    let actions = fields.text("actions").replace(' ', "");
    command_line(verb, &[fields.text("user"), &actions, fields.text("pattern")], "")
}
