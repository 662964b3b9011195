//! `quipu user import`: users keep the passwords that they have in Kafka.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Access, Action, Effect, Permission, ScramCredential, ScramHash, UserDescription, UserName};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use super::kafka_dump::{Dump, ImportedUser};
use crate::input::Input;
use crate::report;

/// Maximum length of a line of the input, in bytes. It is above the size of any record of Kafka's metadata.
const MAX_LINE_BYTES: u64 = 64 << 20;

/// Import the SCRAM credentials of a Kafka cluster, so that its clients keep their passwords.
///
/// The input is the output of kafka-dump-log.sh --cluster-metadata-decoder, or for a cluster with
/// ZooKeeper that of kafka-configs.sh --zookeeper HOST --describe --entity-type users. Dump the newest
/// snapshot first, and then the segments in their order: a later record replaces an earlier one.
///
/// Missing users are created, without permissions. Existing ones get exactly Kafka's credentials, and
/// lose any other. The import can be repeated. Nothing is changed if the input is invalid, or has a user
/// that needs --skip or --replace.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kafka-dump-log.sh --cluster-metadata-decoder --files 00000000000000000000.log > metadata.txt
  quipu user import metadata.txt --skip admin
  kafka-configs.sh --zookeeper zk-1:2181 --describe --entity-type users | quipu user import -")]
pub(crate) struct ImportArguments {
    /// File with Kafka's output; - is standard input.
    file: PathBuf,
    /// Leave out this user of Kafka. May be repeated. It is needed for admin, because that name is built in here.
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Import this user although it was set up here: it has a generated secret, or is an administrator without a
    /// password. Anybody with the password from Kafka then has its permissions. May be repeated.
    #[arg(long, value_name = "NAME")]
    replace: Vec<UserName>,
}

impl ImportArguments {
    pub(super) async fn run(&self, access: &Access) -> Result<(), Failure> {
        let imported = read(&self.file, &self.skip).await?;
        let listed = access.users().await.map_err(Failure::from_access_query)?;
        let mut present: BTreeMap<UserName, UserDescription> =
            listed.into_iter().map(|user| (user.name.clone(), user)).collect();
        self.check_no_takeover(&imported, &present)?;

        for user in &imported {
            let former = present.remove(&user.name).map(|former| former.mechanisms).unwrap_or_default();
            import(user, &former, access).await?;
        }

        let others: Vec<String> =
            present.values().filter(|user| user.has_password).map(|user| user.name.quoted()).collect();
        if !others.is_empty() {
            report(&format!(
                "these users were not imported, and keep their passwords: {}. Delete those that Kafka has removed",
                others.join(" ")
            ));
        }
        Ok(())
    }

    /// Fails if a user of Kafka has the name of a user that was set up here. The two may be different people, and an
    /// old password must not return after its user has changed to a generated secret.
    fn check_no_takeover(
        &self,
        imported: &[ImportedUser],
        present: &BTreeMap<UserName, UserDescription>,
    ) -> Result<(), Failure> {
        let mut taken = Vec::new();
        for ImportedUser { name, set, .. } in imported {
            let Some(user) = present.get(name).filter(|user| !user.has_password) else { continue };
            let loses_secret = user.secret_set_at.is_some();
            let opens_administrator = !set.is_empty() && user.permissions.iter().any(administers);
            if (loses_secret || opens_administrator) && !self.replace.contains(name) {
                taken.push(name.quoted());
            }
        }
        if taken.is_empty() {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "these users of Kafka exist here, with a generated secret or as administrators: {}. Keep each as it is with \
             --skip NAME, or give it Kafka's credentials with --replace NAME. Nothing was changed",
            taken.join(" ")
        )))
    }
}

fn administers(permission: &Permission) -> bool {
    permission.effect == Effect::Allow && permission.action == Action::Administer
}

/// Gives a user its credentials, and prints the outcome. Until now, it had those of the `former` mechanisms.
async fn import(user: &ImportedUser, former: &[ScramHash], access: &Access) -> Result<(), Failure> {
    let ImportedUser { name, set, remove } = user;
    let outcome = access.change_credentials(name, set, remove).await;
    let changed = outcome.map_err(|error| Failure::from(error).context(format_args!("stopped at user {name}")))?;
    let mechanisms = Vec::from_iter(set.iter().map(ScramCredential::hash).map(ScramHash::name)).join(", ");
    let lost = remove.iter().find(|hash| former.contains(hash));
    let loss = lost.map(|hash| format!(". Removed {}, which Kafka does not have", hash.name())).unwrap_or_default();
    match (set.is_empty(), changed) {
        (false, true) => writeln!(io::stdout(), "imported user {name}: {mechanisms}{loss}")?,
        (false, false) => writeln!(io::stdout(), "unchanged user {name}: {mechanisms}")?,
        (true, true) => writeln!(io::stdout(), "removed credentials of user {name}, as Kafka has")?,
        (true, false) => {}
    }
    Ok(())
}

/// Reads and checks the whole input.
async fn read(file: &Path, skipped: &[String]) -> Result<Vec<ImportedUser>, Failure> {
    let input = Input::open(Some(file), &[]).await?;
    let name = input.name.clone();
    let refused = |reason: &dyn std::fmt::Display| Failure::Refused(format!("{name}: {reason}. Nothing was changed"));
    let mut input = BufReader::new(input);
    let mut dump = Dump::default();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let read = (&mut input).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await;
        let length = read.map_err(|error| Failure::system(format_args!("read {name}"), &error))?;
        if length == 0 {
            break;
        }
        if length as u64 == MAX_LINE_BYTES {
            return Err(refused(&format_args!("line {number} reaches the limit of {MAX_LINE_BYTES} bytes")));
        }
        dump.add_line(number, &String::from_utf8_lossy(&line)).map_err(|error| refused(&error))?;
    }
    dump.into_users(skipped).map_err(|error| refused(&error))
}
