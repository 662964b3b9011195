//! Changes of users and permissions.

use maud::html;
use quipu_admin::escape::command_line;
use quipu_admin::failure::Failure;
use quipu_sdk::{Action, Permission, Quotas, UserName};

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

pub(super) async fn grant<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let user: UserName = fields.required("user")?;
    let inputs = html! {
        (input("Actions", "actions", fields.text("actions"), "read,append"))
        small.muted { (Action::ALL.map(Action::name).join(", ")) }
        (input("Logs", "pattern", fields.text("pattern"), "orders/*"))
    };
    change(format!("Grant to {user}"), "/users", inputs, async move {
        let (permissions, command) = permissions("access grant", fields)?;
        Ok(Plan::new(command, None, async move {
            client.access().grant(&user, &permissions).await?;
            done("/users", &[])
        }))
    })
}

pub(super) async fn revoke<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let user = fields.required::<UserName>("user")?;
    let (permissions, command) = permissions("access revoke", fields)?;
    let loss = format!(
        "{user} will lose {} on {}, also in calls that are running.",
        fields.text("actions"),
        fields.text("pattern")
    );
    change(format!("Revoke from {user}"), "/users", html! {}, async move {
        Ok(Plan::new(command, Some(loss), async move {
            client.access().revoke(&user, &permissions).await?;
            done("/users", &[])
        }))
    })
}

/// Returns the permissions in `fields`, and the line for a shell that applies `verb` to them.
fn permissions(verb: &str, fields: &Fields) -> Result<(Vec<Permission>, String), Failure> {
    let actions = fields.text("actions").replace(' ', "");
    let mut permissions = Vec::new();
    for action in actions.split(',') {
        let action = action.parse::<Action>().map_err(|error| Failure::Usage(error.to_string()))?;
        permissions.push(Permission { action, pattern: fields.required("pattern")? });
    }
    let command = command_line(verb, &[fields.text("user"), &actions, fields.text("pattern")], "");
    Ok((permissions, command))
}
