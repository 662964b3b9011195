//! `quipu access`: permissions of users.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::mem::discriminant;
use std::str::FromStr;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::Table;
use quipu_protocol::access::ParseError;
use quipu_sdk::{
    Access, AccessError, Action, Client, Decision, Effect, LogPattern, Permission, ResourcePattern, TopicName, UserName,
};
use serde_json::{Value, json};

use crate::report;

/// Grant, deny, revoke, list and check the permissions of users, which include Kafka's ACLs.
///
/// A permission allows one action on the logs of a pattern, also on those that are created later.
/// Everything else is refused, and a denial wins over every grant. Changes reach open connections within 5 seconds.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    Grant(GrantArguments),
    Deny(DenyArguments),
    Revoke(RevokeArguments),
    List(ListArguments),
    Check(CheckArguments),
}

/// Allow a user actions on the logs of a pattern.
///
/// Needs the permission administer on these logs. Succeeds if the user has the permissions already.
/// A user can have 10,000 permissions.
#[derive(Debug, Args)]
#[command(after_help = "\
Actions:
  append      append records, acquire the writer epoch, use cursors
  read        read records and checkpoints, join reader groups, use cursors
  checkpoint  upload checkpoints
  create      create the log
  alter       change the log's configuration, add partitions to a topic
  delete      delete the log, its checkpoints or its oldest records
  monitor     see the log's name, configuration and offsets; the actions above include it
  group       use the consumer groups of Kafka's clients whose ids match the pattern; a consumer
              also needs read on its topics
  transact    use the transactional ids that match the pattern; a producer also needs append
  administer  all other actions, and granting them; on *, also managing users and nodes

Kafka's ACLs are permissions for topic:NAME, group:ID, transactional-id:ID or cluster:*, where a
name may end with *. Their actions are Kafka's operations: read, append (for Write), create, delete,
alter, describe, describe-configs, alter-configs, idempotent-write, cluster-action and all.

Examples:
  quipu access grant billing create,append,read 'billing/*'
  quipu access grant billing read --topic orders
  quipu access grant billing group 'billing-*'
  quipu access grant '*' describe 'topic:public-*'
  quipu access grant auditor read _audit
  quipu access grant ann administer '*'")]
pub(crate) struct GrantArguments {
    #[command(flatten)]
    change: Change,
}

/// Forbid a user actions on the logs of a pattern, whatever its grants allow.
///
/// The denial holds for Quipu's clients and for Kafka's. It forbids only the named actions: deny
/// administer to forbid all. Denials do not apply to a user with administer on *. This command
/// needs that permission. quipu access revoke --denial removes a denial.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu access deny billing read 'payroll*'
  quipu access deny '*' append,delete topic:ledger")]
pub(crate) struct DenyArguments {
    #[command(flatten)]
    change: Change,
}

/// Remove grants or denials from a user.
///
/// Only permissions with exactly this pattern are removed. Succeeds if the user does not have them.
/// Standard error warns in that case, and if another permission still allows the same.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu access revoke billing create,append 'billing/*'
  quipu access revoke billing read 'payroll*' --denial")]
pub(crate) struct RevokeArguments {
    #[command(flatten)]
    change: Change,
    /// Remove denials instead of grants.
    #[arg(long)]
    denial: bool,
}

#[derive(Debug, Args)]
struct Change {
    /// The user's name, or '*' for all users.
    #[arg(value_parser = UserName::parse_grantee)]
    user: UserName,
    /// Actions, separated by commas: append, read, checkpoint, create, alter, delete, monitor,
    /// group, transact, administer.
    #[arg(value_name = "ACTION,…")]
    actions: Actions,
    /// A log's name, in which * stands for any characters and ? for one. Quote it for the shell.
    /// The audit log, _audit, matches only its own name. For group and transact: a pattern of ids.
    /// Or a resource of Kafka, such as topic:orders.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    pattern: Option<ResourcePattern>,
    /// All partitions of this topic, instead of PATTERN: the same as 'TOPIC/*'. For a plain log, give
    /// its name as PATTERN.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<TopicName>,
}

/// List permissions, by user. Users may list their own.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// The user's name, or '*' for the permissions that hold for all users. Default: both, without
    /// the built-in administrator.
    #[arg(value_parser = UserName::parse_grantee)]
    user: Option<UserName>,
    /// Print one line of JSON for each permission.
    #[arg(long)]
    json: bool,
}

/// Check if a user may perform an action on a log, and name the permission that decides.
///
/// The exit code is 0 if the action is allowed, and 1 if it is not. The log need not exist. Users
/// may check themselves.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu access check billing append billing/eu-1
  quipu access check billing read --topic orders")]
pub(crate) struct CheckArguments {
    /// The user's name.
    user: UserName,
    /// One of the actions that quipu access grant --help lists.
    action: Action,
    /// The log's name, the group's id, or the transactional id. Or a resource of Kafka, such as
    /// topic:orders.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    log: Option<ResourcePattern>,
    /// This topic with all its partitions, instead of LOG: the same as topic:TOPIC.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<TopicName>,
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
    fn pattern(&self) -> ResourcePattern {
        match &self.topic {
            Some(topic) => LogPattern::partitions_of(topic).into(),
            None => self.pattern.clone().expect("clap requires a topic or a pattern"),
        }
    }

    fn permissions(&self, effect: Effect) -> Vec<Permission> {
        self.actions.0.iter().map(|action| Permission { effect, action: *action, pattern: self.pattern() }).collect()
    }

    /// Returns the permissions that are to be added. Fails if an action does not go with the pattern.
    fn checked_permissions(&self, effect: Effect) -> Result<Vec<Permission>, Failure> {
        let permissions = self.permissions(effect);
        for permission in &permissions {
            let action = permission.action;
            if self.topic.is_some() && matches!(action, Action::Group | Action::Transact) {
                return Err(Failure::Usage(format!("the action {action} needs a pattern of ids instead of --topic")));
            }
            permission.check().map_err(|error| Failure::Usage(error.to_string()))?;
        }
        Ok(permissions)
    }

    /// The permissions as text: `append, read on "orders/*"`.
    fn text(&self) -> String {
        let actions: Vec<&str> = self.actions.0.iter().copied().map(Action::name).collect();
        format!("{} on {:?}", actions.join(", "), self.pattern().to_string())
    }
}

impl AccessCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let access = client.access();
        match self {
            Self::Grant(arguments) => grant(&arguments.change, client).await,
            Self::Deny(arguments) => deny(&arguments.change, client).await,
            Self::Revoke(arguments) if arguments.denial => revoke_denial(&arguments.change, &access).await,
            Self::Revoke(arguments) => revoke(&arguments.change, &access).await,
            Self::List(arguments) => list(&arguments, &access).await,
            Self::Check(arguments) => check(&arguments, client).await,
        }
    }
}

async fn grant(change: &Change, client: &Client) -> Result<(), Failure> {
    let user = &change.user;
    let text = change.text();
    let changed = client.access().grant(user, &change.checked_permissions(Effect::Allow)?).await?;
    warn_if_it_misses_a_topic(&change.pattern(), &change.actions.0, client).await;
    let message = if changed { format!("granted {text} to {user}") } else { format!("no change: {user} has {text}") };
    Ok(writeln!(io::stdout(), "{message}")?)
}

async fn deny(change: &Change, client: &Client) -> Result<(), Failure> {
    let user = &change.user;
    let text = change.text();
    let changed = client.access().grant(user, &change.checked_permissions(Effect::Deny)?).await?;
    warn_if_it_misses_a_topic(&change.pattern(), &change.actions.0, client).await;
    let message =
        if changed { format!("denied {text} to {user}") } else { format!("no change: {user} has a denial of {text}") };
    Ok(writeln!(io::stdout(), "{message}")?)
}

/// Warns if `pattern` seems to mean a topic, but matches none of its logs. Nobody might notice that otherwise.
///
/// The logs of a topic are `TOPIC/0` and so on, whereas a plain log is a topic under its own name.
async fn warn_if_it_misses_a_topic(pattern: &ResourcePattern, actions: &BTreeSet<Action>, client: &Client) {
    let ResourcePattern::Logs(pattern) = pattern else { return };
    let is_pattern_of_ids = actions.iter().all(|action| matches!(action, Action::Group | Action::Transact));
    if is_pattern_of_ids {
        return;
    }
    let text = pattern.as_str();
    let Ok(name) = pattern.as_topic().unwrap_or(text).parse::<TopicName>() else { return };
    let Ok(described) = client.describe_topic(&name).await else { return };
    if described.partitions.iter().any(|partition| pattern.matches(&partition.log)) {
        return;
    }
    if described.topic.is_plain_log {
        report(&format!("warning: {name} is a plain log, and {text:?} does not match it: use the pattern {name}"));
    } else {
        report(&format!("warning: {name} is a topic, and {text:?} matches none of its logs: use --topic {name}"));
    }
}

async fn revoke_denial(change: &Change, access: &Access) -> Result<(), Failure> {
    let user = &change.user;
    let text = change.text();
    if access.revoke(user, &change.permissions(Effect::Deny)).await? {
        writeln!(io::stdout(), "revoked the denial of {text} from {user}")?;
    } else {
        let list = format!("quipu access list {}", user.quoted());
        report(&format!("warning: nothing was revoked: {user} has no denial of {text}. See {list}"));
    }
    Ok(())
}

async fn revoke(change: &Change, access: &Access) -> Result<(), Failure> {
    let user = &change.user;
    let text = change.text();
    let revoked = change.permissions(Effect::Allow);
    let changed = access.revoke(user, &revoked).await?;
    // The warnings come first: a closed standard output ends the command.
    if !changed {
        let list = format!("quipu access list {}", user.quoted());
        report(&format!("warning: nothing was revoked: {user} has no permission {text}. See {list}"));
    }
    match all_permissions_of(user, access).await {
        Ok(remaining) => {
            for warning in still_allowed(&revoked, &remaining) {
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

/// Returns the permissions of `user`, and those that hold for all users.
async fn all_permissions_of(user: &UserName, access: &Access) -> Result<Vec<Permission>, AccessError> {
    let mut permissions = access.user(user).await?.permissions;
    if !user.is_everyone() {
        permissions.extend(access.permissions_of_everyone().await?);
    }
    Ok(permissions)
}

/// Describes the `remaining` grants that allow a revoked action on all or some of its logs.
fn still_allowed(revoked: &[Permission], remaining: &[Permission]) -> Vec<String> {
    let mut sentences = Vec::new();
    for revoked in revoked {
        let action = revoked.action;
        let pattern = &revoked.pattern;
        for kept in remaining.iter().filter(|kept| kept.effect == Effect::Allow && allows_the_same(kept, revoked)) {
            let partial_prefix = if kept.is_everything() || kept.pattern.covers(pattern) {
                ""
            } else if kept.pattern.overlaps(pattern) {
                "some logs of "
            } else {
                continue;
            };
            let pattern = pattern.to_string();
            sentences.push(format!("still has {kept}, which allows {action} on {partial_prefix}{pattern:?}"));
        }
    }
    sentences
}

/// Returns true if `kept` allows the action of `revoked` on the same kind of resources, whatever their names.
fn allows_the_same(kept: &Permission, revoked: &Permission) -> bool {
    if revoked.actions_on_logs().contains(revoked.action) {
        return kept.actions_on_logs().contains(revoked.action);
    }
    let is_same_kind = discriminant(&kept.pattern) == discriminant(&revoked.pattern);
    is_same_kind && [revoked.action, Action::All, Action::Administer].contains(&kept.action)
}

async fn list(arguments: &ListArguments, access: &Access) -> Result<(), Failure> {
    let users = match &arguments.user {
        // The cluster stores nothing about the built-in administrator.
        Some(user) if user.is_admin() => Ok(vec![(user.clone(), vec![Permission::everything()])]),
        Some(user) => access.user(user).await.map(|user| vec![(user.name, user.permissions)]),
        None => permissions_by_user(access).await,
    };
    let mut table = Table::new(["user", "effect", "action", "pattern"]);
    for (user, permissions) in users.map_err(Failure::from_access_query)? {
        for permission in &permissions {
            if arguments.json {
                let mut line = to_json(permission);
                line["user"] = user.as_str().into();
                output::print_json(&line)?;
            } else {
                table.row([&user, &permission.effect, &permission.action, &permission.pattern]);
            }
        }
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    Ok(())
}

/// Returns the permissions that hold for all users, and then those of each user.
async fn permissions_by_user(access: &Access) -> Result<Vec<(UserName, Vec<Permission>)>, AccessError> {
    let mut all = vec![(UserName::everyone(), access.permissions_of_everyone().await?)];
    all.extend(access.users().await?.into_iter().map(|user| (user.name, user.permissions)));
    Ok(all)
}

pub(crate) fn to_json(permission: &Permission) -> Value {
    let Permission { effect, action, pattern } = permission;
    json!({ "effect": effect.to_string(), "action": action.name(), "pattern": pattern.to_string() })
}

async fn check(arguments: &CheckArguments, client: &Client) -> Result<(), Failure> {
    let CheckArguments { user, action, log, topic } = arguments;
    let log = match topic {
        Some(topic) => format!("topic:{topic}").parse().map_err(|error| Failure::Usage(format!("{error}")))?,
        None => log.clone().expect("clap requires a topic or a log"),
    };
    let decision = client.access().check(user, *action, &log).await.map_err(Failure::from_access_query)?;
    warn_if_it_misses_a_topic(&log, &BTreeSet::from([*action]), client).await;
    match decision {
        Decision::Allowed(grant) => Ok(writeln!(io::stdout(), "allowed: {user} has {grant}")?),
        Decision::Denied(denial) => Err(Failure::Refused(format!("denied: {user} has {denial}"))),
        Decision::NotGranted => {
            Err(Failure::Refused(format!("denied: no permission of {user} allows {action} on {log}")))
        }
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
        let revoked = change("read", "orders/*").permissions(Effect::Allow);
        let warnings = |actions: &str, pattern: &str| {
            still_allowed(&revoked, &change(actions, pattern).permissions(Effect::Allow))
        };
        assert_eq!(warnings("read", "*"), [r#"still has read on "*", which allows read on "orders/*""#]);
        assert_eq!(
            warnings("append,administer", "orders/1"),
            [r#"still has administer on "orders/1", which allows read on some logs of "orders/*""#]
        );
        assert!(warnings("append,monitor", "*").is_empty());
        assert!(warnings("read", "payments/*").is_empty());
    }
}
