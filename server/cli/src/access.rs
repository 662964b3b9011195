//! `quipu access`: permissions of users.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::str::FromStr;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::Table;
use quipu_protocol::access::ParseError;
use quipu_sdk::{Access, Action, Client, LogName, LogPattern, Permission, TopicName, UserName};
use serde_json::json;

use crate::report;

/// Grant, revoke, list and check permissions: the actions that users may perform on logs.
///
/// A permission allows one action on the logs of a pattern, also on those that are created later.
/// Everything else is denied. Changes reach open connections within 5 seconds.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    Grant(GrantArguments),
    Revoke(RevokeArguments),
    List(ListArguments),
    Check(CheckArguments),
}

/// Allow a user actions on the logs of a pattern.
///
/// Needs the permission administer on these logs. Succeeds if the user has the permissions already.
/// A user can have 256 permissions.
#[derive(Debug, Args)]
#[command(after_help = "\
Actions:
  append      append records, acquire the writer epoch, upload checkpoints, use cursors
  read        read records and checkpoints, join reader groups, use cursors
  create      create the log
  alter       change the log's configuration
  delete      delete the log, its checkpoints or its oldest records
  monitor     see the log's name, configuration and offsets; the actions above include it
  group       use the consumer groups of Kafka's clients whose ids match the pattern; a consumer
              also needs read on its topics
  transact    use the transactional ids that match the pattern; a producer also needs append
  administer  all other actions, and granting them; on *, also managing users and nodes

Examples:
  quipu access grant billing create,append,read 'billing/*'
  quipu access grant billing read --topic orders
  quipu access grant billing group 'billing-*'
  quipu access grant auditor read _audit
  quipu access grant ann administer '*'")]
pub(crate) struct GrantArguments {
    #[command(flatten)]
    change: Change,
}

/// Remove permissions from a user.
///
/// Only permissions with exactly this pattern are removed. Succeeds if the user does not have them.
/// Standard error warns in that case, and if another permission still allows the same.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu access revoke billing create,append 'billing/*'")]
pub(crate) struct RevokeArguments {
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
struct Change {
    /// The user's name.
    user: UserName,
    /// Actions, separated by commas: append, read, checkpoint, create, alter, delete, monitor,
    /// group, transact, administer.
    #[arg(value_name = "ACTION,…")]
    actions: Actions,
    /// A log's name, in which * stands for any characters and ? for one. Quote it for the shell.
    /// The audit log, _audit, matches only its own name. For group and transact: a pattern of ids.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    pattern: Option<LogPattern>,
    /// All partitions of this topic, instead of PATTERN: the same as 'TOPIC/*'. For a plain log, give
    /// its name as PATTERN.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<TopicName>,
}

/// List permissions, by user. Users may list their own.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// The user's name. Default: all users but the built-in administrator.
    user: Option<UserName>,
    /// Print one line of JSON for each permission.
    #[arg(long)]
    json: bool,
}

/// Check if a user may perform an action on a log, and name the permission that allows it.
///
/// The exit code is 0 if the action is allowed, and 1 if it is not. The log need not exist. Users
/// may check themselves.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu access check billing append billing/eu-1")]
pub(crate) struct CheckArguments {
    /// The user's name.
    user: UserName,
    /// One of append, read, create, alter, delete, monitor, group, transact and administer.
    action: Action,
    /// The log's name, the group's id, or the transactional id.
    log: LogName,
}

/// At least one action.
#[derive(Clone, Debug)]
struct Actions(BTreeSet<Action>);

impl FromStr for Actions {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.split(',').map(|action| action.trim().parse::<Action>()).collect::<Result<_, _>>().map(Self)
    }
}

impl Change {
    fn pattern(&self) -> LogPattern {
        match &self.topic {
            Some(topic) => LogPattern::partitions_of(topic),
            None => self.pattern.clone().expect("clap requires a topic or a pattern"),
        }
    }

    fn permissions(&self) -> Vec<Permission> {
        self.actions.0.iter().map(|action| Permission { action: *action, pattern: self.pattern() }).collect()
    }

    /// The permissions as text: `append, read on "orders/*"`.
    fn text(&self) -> String {
        let actions: Vec<&str> = self.actions.0.iter().copied().map(Action::name).collect();
        format!("{} on {:?}", actions.join(", "), self.pattern().as_str())
    }
}

impl AccessCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let access = client.access();
        match self {
            Self::Grant(arguments) => grant(&arguments.change, &access).await,
            Self::Revoke(arguments) => revoke(&arguments.change, &access).await,
            Self::List(arguments) => list(&arguments, &access).await,
            Self::Check(arguments) => check(&arguments, &access).await,
        }
    }
}

async fn grant(change: &Change, access: &Access) -> Result<(), Failure> {
    if change.topic.is_some()
        && let Some(action) = change.actions.0.iter().find(|action| matches!(action, Action::Group | Action::Transact))
    {
        return Err(Failure::Usage(format!("the action {action} needs a pattern of ids instead of --topic")));
    }
    let user = &change.user;
    let text = change.text();
    let changed = access.grant(user, &change.permissions()).await?;
    let message = if changed { format!("granted {text} to {user}") } else { format!("no change: {user} has {text}") };
    Ok(writeln!(io::stdout(), "{message}")?)
}

async fn revoke(change: &Change, access: &Access) -> Result<(), Failure> {
    let user = &change.user;
    let text = change.text();
    let revoked = change.permissions();
    let changed = access.revoke(user, &revoked).await?;
    // The warnings come first: a closed standard output ends the command.
    if !changed {
        report(&format!("warning: nothing was revoked: {user} has no permission {text}. See quipu access list {user}"));
    }
    match access.user(user).await {
        Ok(described) => {
            for warning in still_allowed(&revoked, &described.permissions) {
                report(&format!("warning: {user} {warning}"));
            }
        }
        // An administrator of some logs may revoke permissions, but not list them.
        Err(error) => report(&format!("warning: cannot check if other permissions of {user} allow the same: {error}")),
    }
    if changed {
        writeln!(io::stdout(), "revoked {text} from {user}")?;
    }
    Ok(())
}

/// Describes the `remaining` permissions that allow a revoked action on all or some of its logs.
fn still_allowed(revoked: &[Permission], remaining: &[Permission]) -> Vec<String> {
    let mut sentences = Vec::new();
    for revoked in revoked {
        let action = revoked.action;
        let pattern = &revoked.pattern;
        for kept in remaining {
            let partial_prefix = if kept.allows_all(action, pattern) {
                ""
            } else if revoked.allows_all(action, &kept.pattern) && kept.allows_all(action, &kept.pattern) {
                "some logs of "
            } else {
                continue;
            };
            sentences
                .push(format!("still has {kept}, which allows {action} on {partial_prefix}{:?}", pattern.as_str()));
        }
    }
    sentences
}

async fn list(arguments: &ListArguments, access: &Access) -> Result<(), Failure> {
    let users = match &arguments.user {
        // The cluster stores nothing about the built-in administrator.
        Some(user) if user.is_admin() => Ok(vec![(user.clone(), vec![Permission::everything()])]),
        Some(user) => access.user(user).await.map(|user| vec![(user.name, user.permissions)]),
        None => access.users().await.map(|users| users.into_iter().map(|user| (user.name, user.permissions)).collect()),
    };
    let mut table = Table::new(["user", "action", "pattern"]);
    for (user, permissions) in users.map_err(Failure::from_access_query)? {
        for permission in &permissions {
            if arguments.json {
                let action = permission.action.name();
                let pattern = permission.pattern.as_str();
                output::print_json(&json!({ "user": user.as_str(), "action": action, "pattern": pattern }))?;
            } else {
                table.row([&user, &permission.action, &permission.pattern]);
            }
        }
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    Ok(())
}

async fn check(arguments: &CheckArguments, access: &Access) -> Result<(), Failure> {
    let CheckArguments { user, action, log } = arguments;
    match access.check(user, *action, log).await.map_err(Failure::from_access_query)? {
        Some(permission) => Ok(writeln!(io::stdout(), "allowed: {user} has {permission}")?),
        None => Err(Failure::Refused(format!("denied: no permission of {user} allows {action} on {log}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(actions: &str, pattern: &str) -> Change {
        let (actions, pattern) = (actions.parse().expect("actions"), pattern.parse().expect("a pattern"));
        Change { user: "ann".parse().expect("a name"), actions, pattern: Some(pattern), topic: None }
    }

    #[test]
    fn actions_are_a_list_without_gaps() {
        assert_eq!(change("read, append,read", "orders/*").text(), "append, read on \"orders/*\"");
        for text in ["", "read,", "write", "read append"] {
            text.parse::<Actions>().expect_err(text);
        }
    }

    #[test]
    fn revocation_names_wider_and_narrower_permissions_that_remain() {
        let revoked = change("read", "orders/*").permissions();
        let warnings = |actions: &str, pattern: &str| still_allowed(&revoked, &change(actions, pattern).permissions());
        assert_eq!(warnings("read", "*"), [r#"still has read on "*", which allows read on "orders/*""#]);
        assert_eq!(
            warnings("append,administer", "orders/1"),
            [r#"still has administer on "orders/1", which allows read on some logs of "orders/*""#]
        );
        assert!(warnings("append,monitor", "*").is_empty());
        assert!(warnings("read", "payments/*").is_empty());
    }
}
