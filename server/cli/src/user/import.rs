//! `quipu user import`: users keep the passwords that they have in Kafka.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::Access;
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
/// Missing users are created, without permissions. Existing ones get Kafka's credentials, and lose those
/// that Kafka has removed. The import can be repeated. Nothing is changed if the input is invalid. Kafka's
/// user admin is skipped, because that name is built in here.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kafka-dump-log.sh --cluster-metadata-decoder --files 00000000000000000000.log > metadata.txt
  quipu user import metadata.txt
  kafka-configs.sh --zookeeper zk-1:2181 --describe --entity-type users | quipu user import -")]
pub(crate) struct ImportArguments {
    /// File with Kafka's output; - is standard input.
    file: PathBuf,
}

impl ImportArguments {
    pub(super) async fn run(&self, access: &Access) -> Result<(), Failure> {
        for ImportedUser { name, set, remove } in read(&self.file).await? {
            if name.is_admin() {
                report(
                    "warning: skipped Kafka's user admin: that name is built in, and logs in with a certificate only",
                );
                continue;
            }
            let outcome = access.change_credentials(&name, &set, &remove).await;
            let changed =
                outcome.map_err(|error| Failure::from(error).context(format_args!("stopped at user {name}")))?;
            let mechanisms = Vec::from_iter(set.iter().map(|credential| credential.hash().name())).join(", ");
            match (set.is_empty(), changed) {
                (false, true) => writeln!(io::stdout(), "imported user {name}: {mechanisms}")?,
                (false, false) => writeln!(io::stdout(), "unchanged user {name}: {mechanisms}")?,
                (true, true) => writeln!(io::stdout(), "removed credentials of user {name}, as Kafka has")?,
                (true, false) => {}
            }
        }
        Ok(())
    }
}

/// Reads and checks the whole input.
async fn read(file: &Path) -> Result<Vec<ImportedUser>, Failure> {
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
    dump.into_users().map_err(|error| refused(&error))
}
