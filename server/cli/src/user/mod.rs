//! `quipu user`: users, their secrets and their quotas.

mod import;
mod kafka_dump;
mod new_secret;
mod password;
pub(crate) mod quota;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_admin::utc;
use quipu_output as output;
use quipu_output::{Table, grouped};
use quipu_sdk::{Access, Client, Quotas, TimeSpan, Timestamp, UserDescription, UserName};
use serde_json::{Value, json};

use self::import::ImportArguments;
use self::new_secret::NewSecret;
use self::quota::QuotaFlags;
use crate::report;

/// Help text of --secret-out.
const SECRET_OUT_HELP: &str = "Write the secret to FILE, with mode 0600, and do not print it. The secret is in \
    FILE.new until the cluster has accepted it; then it replaces FILE atomically. Default: standard output";

/// Help text of --password-file.
const PASSWORD_FILE_HELP: &str = "Generate no secret, and use the password in FILE; - is standard input. Prefer a \
    generated secret: a password can be guessed, also from a copy of a node's disk or of a backup";

/// Create, import, list and delete users, rotate their secrets, and set their quotas.
///
/// Users exist only in a cluster with TLS. A user logs in with a secret or a password, with a
/// token of an OpenID provider, or with a certificate from quipu certs user.
/// Changes need the permission administer on *, and reach open connections within
/// 5 seconds. The built-in administrator, admin, logs in with a certificate and cannot be changed.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    Create(CreateArguments),
    Import(ImportArguments),
    List(ListArguments),
    Rotate(RotateArguments),
    Quota(QuotaArguments),
    Delete(DeleteArguments),
}

/// Create a user, and print its generated secret.
///
/// The secret is the only text on standard output. It cannot be shown again: the cluster stores
/// only hashes of it. The user has no permission until quipu access grant adds one. Quotas that are
/// not given have their defaults. Fails if the user exists.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu user create billing --secret-out billing.secret
  quipu user create reports --read-rate 10MB --connections 20
  quipu user create legacy --password-file legacy.password
  quipu user create ann@example.org --no-secret")]
pub(crate) struct CreateArguments {
    /// The user's name: 1 to 255 bytes of printable ASCII, letters and digits
    name: UserName,
    /// Generate no secret. The user logs in with a token, or with a certificate from quipu certs user.
    #[arg(long, visible_alias = "certificate-only", conflicts_with_all = ["secret_out", "password_file"])]
    no_secret: bool,
    #[arg(long, value_name = "FILE", help = SECRET_OUT_HELP)]
    secret_out: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = PASSWORD_FILE_HELP, conflicts_with = "secret_out")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    quotas: QuotaFlags,
}

/// List the users by name, without the built-in administrator.
///
/// `secret` is generated or a password, with its mechanism if it has only one.
/// `secret set` is the time at which the user got its secret, or - if it has none. `old secret
/// ends` is the end of the secret before the last rotation, while that is valid. `logs` is the
/// number of existing logs that the user has created.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Print one line of JSON for each user, with its permissions and quotas.
    #[arg(long)]
    json: bool,
}

/// Give a user a new secret, and print it.
///
/// The secret is the only text on standard output. The previous secret stays valid for --keep-old,
/// so that running programs can change to the new one. Still older secrets end at once.
/// Certificates of the user stay valid.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu user rotate billing --secret-out billing.secret
  quipu user rotate billing --keep-old 0       after a leak")]
pub(crate) struct RotateArguments {
    /// The user's name.
    name: UserName,
    /// Time for which the previous secret stays valid, such as 10m or 7d, from 0 to 366 days.
    /// Default: 24h.
    #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
    keep_old: Option<Duration>,
    #[arg(long, value_name = "FILE", help = SECRET_OUT_HELP)]
    secret_out: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = PASSWORD_FILE_HELP, conflicts_with = "secret_out")]
    password_file: Option<PathBuf>,
}

/// Show or change a user's quotas, or the default quotas of all users.
///
/// Quotas that are not given stay as they are. A value is a number, such as 20 or 10MB, or unlimited,
/// or default. Users with administer on * have no built-in limits. Users may show their own quotas.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu user quota billing
  quipu user quota billing --append-rate 10MB --logs unlimited
  quipu user quota --default --read-rate 50MB")]
pub(crate) struct QuotaArguments {
    /// The user's name.
    #[arg(required_unless_present = "default")]
    name: Option<UserName>,
    /// Show or change the default quotas instead of a user's. A default applies to all users without a
    /// value of their own, except admin.
    #[arg(long, conflicts_with = "name")]
    default: bool,
    #[command(flatten)]
    quotas: QuotaFlags,
    /// Print one line of JSON. Null stands for a quota's default.
    #[arg(long)]
    json: bool,
}

/// Delete a user with its secrets and permissions, and close its connections.
///
/// Its join tokens, leaderships and reader groups end. Its logs remain, and so do the users and
/// permissions that it has created. Its certificates would be valid again for a later user of the
/// same name: end them with quipu certs revoke. The log _audit names their keys.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    /// The user's name.
    name: UserName,
}

impl UserCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let access = client.access();
        match self {
            Self::Create(arguments) => create(&arguments, &access).await,
            Self::Import(arguments) => arguments.run(&access).await,
            Self::List(arguments) => list(&arguments, &access).await,
            Self::Rotate(arguments) => rotate(&arguments, &access).await,
            Self::Quota(arguments) => quotas(&arguments, &access).await,
            Self::Delete(DeleteArguments { name }) => {
                access.delete_user(&name).await?;
                Ok(writeln!(io::stdout(), "deleted user {name}")?)
            }
        }
    }
}

async fn create(arguments: &CreateArguments, access: &Access) -> Result<(), Failure> {
    let name = &arguments.name;
    let quotas = arguments.quotas.applied_to(Quotas::default());
    if arguments.no_secret {
        access.create_user(name, None, quotas).await?;
        report(&format!(
            "created user {name}. It logs in with a token, or a certificate from quipu certs user {}",
            name.quoted()
        ));
    } else if let Some(file) = &arguments.password_file {
        let password = password::read(file).await?;
        access.create_user(name, Some(&password), quotas).await?;
        report(&format!("created user {name} with its password"));
    } else {
        let secret = access.generate_secret();
        let new_secret = NewSecret::prepare(name, &secret, arguments.secret_out.as_deref())?;
        let outcome = access.create_user(name, Some(&secret), quotas).await;
        new_secret.finish(outcome.map_err(Failure::from), &mut io::stdout())?;
        report(&format!("created user {name}. Its secret cannot be shown again"));
    }
    report(&format!("{name} has no permission yet: see quipu access grant --help"));
    Ok(())
}

async fn rotate(arguments: &RotateArguments, access: &Access) -> Result<(), Failure> {
    let name = &arguments.name;
    let keep_old = arguments.keep_old.unwrap_or(Access::KEEP_OLD_SECRET);
    if let Some(file) = &arguments.password_file {
        let password = password::read(file).await?;
        access.rotate_secret(name, &password, keep_old).await?;
    } else {
        let secret = access.generate_secret();
        let new_secret = NewSecret::prepare(name, &secret, arguments.secret_out.as_deref())?;
        let outcome = access.rotate_secret(name, &secret, keep_old).await;
        new_secret.finish(outcome.map_err(Failure::from), &mut io::stdout())?;
    }
    let end = if keep_old.is_zero() { "now".to_owned() } else { format!("in {}", TimeSpan(keep_old)) };
    report(&format!("user {name} has a new secret. A previous one ends {end}"));
    Ok(())
}

async fn quotas(arguments: &QuotaArguments, access: &Access) -> Result<(), Failure> {
    let Some(name) = &arguments.name else { return default_quotas(arguments, access).await };
    let mut user = access.user(name).await.map_err(Failure::from_access_query)?;
    if arguments.quotas != QuotaFlags::default() {
        user.quotas = arguments.quotas.applied_to(user.quotas);
        access.set_quotas(&user.name, user.quotas).await?;
    }
    if arguments.json {
        return Ok(output::print_json(&quota::json(user.quotas))?);
    }
    Ok(quota::table(&user).write(&mut output::for_people(), "")?)
}

async fn default_quotas(arguments: &QuotaArguments, access: &Access) -> Result<(), Failure> {
    let mut quotas = access.default_quotas().await.map_err(Failure::from_access_query)?;
    if arguments.quotas != QuotaFlags::default() {
        quotas = arguments.quotas.applied_to(quotas);
        access.set_default_quotas(quotas).await?;
    }
    if arguments.json {
        return Ok(output::print_json(&quota::json(quotas))?);
    }
    Ok(quota::table_of_defaults(quotas).write(&mut output::for_people(), "")?)
}

async fn list(arguments: &ListArguments, access: &Access) -> Result<(), Failure> {
    let users = access.users().await.map_err(Failure::from_access_query)?;
    if arguments.json {
        for user in &users {
            output::print_json(&to_json(user))?;
        }
        return Ok(());
    }
    Ok(table(&users).write(&mut output::for_people(), "")?)
}

fn table(users: &[UserDescription]) -> Table<7> {
    let time = |time: Option<Timestamp>| time.and_then(utc).unwrap_or_else(|| "-".to_owned());
    let mut table = Table::new(["user", "created", "secret", "secret set", "old secret ends", " permissions", " logs"]);
    for user in users {
        table.row([
            &user.name,
            &time(Some(user.created_at)),
            &kind_of_secret(user),
            &time(user.secret_set_at),
            &time(user.old_secret_ends_at),
            &user.permissions.len(),
            &grouped(user.logs),
        ]);
    }
    table
}

fn kind_of_secret(user: &UserDescription) -> String {
    let kind = if user.has_password { "password" } else { "generated" };
    match user.mechanisms[..] {
        [] => "-".to_owned(),
        [only] => format!("{kind}, {}", only.name()),
        _ => kind.to_owned(),
    }
}

/// Returns `user` as JSON. `secret_set_at_ms` is null if the user has no secret.
fn to_json(user: &UserDescription) -> Value {
    let permissions = user.permissions.iter().map(crate::access::to_json);
    json!({
        "name": user.name.as_str(),
        "created_at_ms": user.created_at.get(),
        "secret_set_at_ms": user.secret_set_at.map(Timestamp::get),
        "has_password": user.has_password,
        "mechanisms": Value::from_iter(user.mechanisms.iter().map(|hash| hash.name())),
        "old_secret_ends_at_ms": user.old_secret_ends_at.map(Timestamp::get),
        "permissions": Value::from_iter(permissions),
        "quotas": quota::json(user.quotas),
        "logs": user.logs,
    })
}

#[cfg(test)]
mod tests {
    use quipu_sdk::Quota;

    use quipu_sdk::Permission;
    use serde_json::json;

    use super::*;

    #[test]
    fn user_is_shown_as_a_row_and_as_json() {
        let user = changed!(
            UserDescription::new("ann".parse().expect("a name"), Timestamp::new(0)),
            secret_set_at = Some(Timestamp::new(60_000)),
            has_password = true,
            mechanisms = vec![quipu_sdk::ScramHash::Sha512],
            permissions = vec![Permission::everything()],
            quotas = Quotas::default().with(Quota::Logs, 9).with(Quota::Connections, Quotas::UNLIMITED),
            logs = 1_200
        );
        let expected = json!({
            "name": "ann",
            "created_at_ms": 0,
            "secret_set_at_ms": 60_000,
            "has_password": true,
            "mechanisms": ["SCRAM-SHA-512"],
            "old_secret_ends_at_ms": null,
            "permissions": [{"effect": "allow", "action": "administer", "pattern": "*"}],
            "quotas": {
                "append_bytes_per_second": null, "read_bytes_per_second": null, "stored_bytes": null,
                "audit_bytes_per_day": null, "connections": "unlimited", "logs": 9, "reader_groups": null,
                "group_members": null, "group_logs": null, "writer_sessions": null, "transactional_ids": null,
            },
            "logs": 1_200,
        });
        assert_eq!(serde_json::to_value(to_json(&user)).expect("JSON"), expected);
        let row = "| ann | 1970-01-01T00:00:00Z | password, SCRAM-SHA-512 | 1970-01-01T00:01:00Z | - | 1 | 1,200 |";
        assert_eq!(table(&[user]).to_markdown().lines().last(), Some(row));
    }
}
