//! The commands that work on files, in temporary directories.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Parser;
use quipu_admin::failure::Failure;
use quipu_fakes::TestClock;
use quipu_sdk::system::tls::{Authority, CertificateInfo, JoinToken, SystemTls};
use quipu_sdk::{Environment, NodeId, Secret, Subject, Timestamp, system};
use tempfile::TempDir;

use super::{CertsCommand, LocalCertificates, join, read_certificate, read_certificates, revoke, show};
use crate::connection::ConnectionArguments;

/// 2030-01-01T00:00:00Z.
const FIRST_DAY_MS: i64 = 1_893_456_000_000;
const DAY_MS: i64 = 86_400_000;

#[derive(Parser)]
struct Line {
    #[command(subcommand)]
    command: CertsCommand,
    #[command(flatten)]
    connection: ConnectionArguments,
}

fn start_of_day(day: i64) -> Timestamp {
    Timestamp::new(FIRST_DAY_MS + day * DAY_MS)
}

struct Scratch {
    directory: TempDir,
    day: i64,
}

impl Scratch {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a directory"), day: 0 }
    }

    /// Has a CA in `ca`, and node 1 in `node`.
    async fn with_node() -> Self {
        let scratch = Self::new();
        scratch.succeeds("init /ca").await;
        scratch.succeeds("node 1 --ca /ca --out /node --host a.example --with-ca-key").await;
        scratch
    }

    /// Returns an environment whose clock stands at the beginning of the day.
    fn environment(&self) -> Environment {
        let clock = TestClock::stopped().starting_at(start_of_day(self.day));
        Environment { clock: Arc::new(clock), ..system::environment() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs `quipu certs`. Words that begin with a slash are paths in the scratch directory.
    async fn run(&self, line: &str) -> Result<(), Failure> {
        let word = |word: &str| word.strip_prefix('/').map_or_else(|| PathBuf::from(word), |name| self.path(name));
        let Line { command, connection } =
            Line::try_parse_from(["certs"].into_iter().chain(line.split(' ')).map(word)).expect(line);
        command.run(&connection, &self.environment()).await
    }

    async fn succeeds(&self, line: &str) {
        self.run(line).await.expect(line);
    }

    async fn refuses(&self, line: &str, reason: &str) {
        let failure = self.run(line).await.expect_err(line);
        assert!(matches!(&failure, Failure::Refused(message) if message.contains(reason)), "{line}: {failure:?}");
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    fn certificate(&self, directory: &str) -> CertificateInfo {
        read_certificate(&self.path(directory).join("tls.crt")).expect(directory)
    }

    fn trusted(&self, directory: &str) -> Vec<CertificateInfo> {
        read_certificates(&self.path(directory).join("ca.crt")).expect(directory)
    }

    fn is_usable(&self, directory: &str) -> bool {
        SystemTls::open(&self.path(directory), self.environment().clock).is_ok()
    }

    fn renew_local(&self) -> Result<(), Failure> {
        let nodes = vec![NodeId::new(1), NodeId::new(2)];
        LocalCertificates::new(self.directory.path(), nodes).renew(&self.environment().clock)
    }
}

#[tokio::test]
async fn keys_and_new_directories_are_private() {
    let scratch = Scratch::with_node().await;
    fs::write(scratch.path("node/tls.key.partial"), "left by a crash").expect("is written");
    scratch.succeeds("node 1 --ca /ca --out /node").await;
    let mode = |name: &str| fs::metadata(scratch.path(name)).expect(name).permissions().mode() & 0o777;
    assert_eq!(["ca", "node"].map(mode), [0o700; 2]);
    assert_eq!(["ca/ca.key", "node/ca.key", "node/tls.key"].map(mode), [0o600; 3]);
    assert_eq!(fs::read_dir(scratch.path("node")).expect("a directory").count(), 4, "no partial file is left");
}

#[tokio::test]
async fn no_command_overwrites_a_ca_or_the_key_of_another_holder() {
    let scratch = Scratch::with_node().await;
    scratch.succeeds("init /other").await;
    let files = || ["ca/ca.crt", "ca/ca.key", "node/ca.crt", "node/tls.key"].map(|name| scratch.text(name));
    let before = files();
    scratch.refuses("init /ca", "exists").await;
    scratch.refuses("init /node", "exists").await;
    scratch.refuses("node 1 --ca /other --out /ca", "directory of a CA").await;
    scratch.refuses("user admin --ca /ca --out /ca", "directory of a CA").await;
    scratch.refuses("trust --ca /other --out /ca", "directory of a CA").await;
    scratch.refuses("node 2 --ca /ca --out /node", "certificate of node 1").await;
    scratch.refuses("node 1 --ca /ca --out /node --host a/b", "neither a host name").await;
    scratch.refuses("node 1 --ca /nowhere --out /node", "quipu certs init").await;
    assert_eq!(files(), before);
}

#[tokio::test]
async fn interrupted_creation_of_a_ca_is_finished_by_the_next_command() {
    let scratch = Scratch::new();
    scratch.succeeds("init /ca").await;
    fs::rename(scratch.path("ca/ca.key"), scratch.path("ca/ca.key.partial")).expect("is renamed");
    scratch.succeeds("user admin --ca /ca --out /admin").await;
    assert!(scratch.is_usable("admin") && scratch.path("ca/ca.key").exists());
}

#[tokio::test]
async fn renewal_has_a_new_key_and_keeps_the_hosts() {
    let mut scratch = Scratch::with_node().await;
    let former = scratch.certificate("node");
    scratch.day = 400;
    assert!(!scratch.is_usable("node"), "it has expired");
    scratch.succeeds("node 1 --ca /ca --out /node --valid 2d").await;
    let renewed = scratch.certificate("node");
    assert!(scratch.is_usable("node") && renewed.key != former.key);
    assert_eq!(renewed.subject, Some(Subject::Node(NodeId::new(1))));
    assert_eq!(renewed.hosts, ["a.example", "node.quipu.internal"]);
    assert_eq!(renewed.expires_at, start_of_day(402));
}

#[tokio::test]
async fn expired_ca_issues_nothing_until_it_is_rotated() {
    let mut scratch = Scratch::new();
    scratch.succeeds("init /ca --valid 1d").await;
    scratch.day = 2;
    scratch.refuses("user admin --ca /ca --out /admin", "rotate-ca").await;
    scratch.succeeds("rotate-ca /ca").await;
    scratch.succeeds("user admin --ca /ca --out /admin").await;
    assert!(scratch.is_usable("admin"));
}

#[tokio::test]
async fn directory_of_a_node_is_usable_after_every_step_of_a_rotation() {
    let scratch = Scratch::with_node().await;
    scratch.succeeds("user ann --ca /ca --out /ann").await;
    let former = scratch.trusted("ca");
    let (trust, renew) = ("trust --ca /ca --out /node", "node 1 --ca /ca --out /node");
    for (step, cas) in [("rotate-ca /ca", 1), (trust, 2), (renew, 2), ("retire-ca /ca", 2), (trust, 1)] {
        scratch.succeeds(step).await;
        assert!(scratch.is_usable("node"), "{step}");
        Authority::read(&scratch.path("node")).expect(step);
        assert_eq!(scratch.trusted("node").len(), cas, "{step}");
    }
    assert_ne!(scratch.trusted("node"), former);
    scratch.refuses("trust --ca /ca --out /ann", "renew it first").await;
    assert_eq!(scratch.trusted("ann"), former);
}

#[tokio::test]
async fn key_to_revoke_is_named_by_a_directory_a_file_or_its_id() {
    let scratch = Scratch::with_node().await;
    let key = scratch.certificate("node").key;
    for target in [scratch.path("node"), scratch.path("node/tls.crt"), PathBuf::from(key.to_string())] {
        assert_eq!(revoke::key_of(&target).expect("a key").0, key);
    }
    for target in ["ca", "ca/ca.crt", "node/tls.key", "nowhere"] {
        revoke::key_of(&scratch.path(target)).expect_err(target);
    }
}

#[tokio::test]
async fn description_has_the_remaining_lifetime() {
    let certificate = Scratch::with_node().await.certificate("node");
    for (day, state) in
        [(-9, "not valid yet"), (65, "2031-01-01T00:00:00Z (300 days left)"), (370, "expired 5 days ago")]
    {
        let text = show::describe("tls.crt", &certificate, start_of_day(day));
        assert!(text.starts_with("tls.crt: node 1\n") && text.contains(state), "{text}");
    }
}

#[tokio::test]
async fn token_is_not_sent_unless_its_directory_can_be_written() {
    let scratch = Scratch::with_node().await;
    let environment = scratch.environment();
    let token = JoinToken { secret: Secret::generate(&*environment.random), authorities: scratch.trusted("ca") };
    // Permissions do not stop root; a directory in the place of a file does.
    fs::create_dir_all(scratch.path("new/ca.crt.partial")).expect("is created");
    let addresses = ["127.0.0.1:1".to_owned()];
    let failure = join::redeem(&token, &scratch.path("new"), &addresses, &environment).await.expect_err("it fails");
    assert!(matches!(&failure, Failure::Refused(message) if message.starts_with("cannot write")), "{failure:?}");
}

#[test]
fn local_certificates_are_renewed_only_if_they_expire_soon_or_are_unusable() {
    let mut scratch = Scratch::new();
    let all = ["certs/node-1", "certs/node-2", "certs/admin"];
    scratch.renew_local().expect("they are made");
    assert_eq!(all.map(|directory| scratch.path(directory).join("ca.key").exists()), [true, false, false]);
    // The CA nearly expires on day 3,640.
    for (day, damaged, renewed, cas) in [
        (300, None, [false; 3], 1),
        (301, Some("certs/node-2/tls.key"), [false, true, false], 1),
        (340, None, [true, false, true], 1),
        (3_640, None, [true; 3], 2),
    ] {
        let before = all.map(|directory| (directory, scratch.certificate(directory).key));
        scratch.day = day;
        if let Some(file) = damaged {
            fs::write(scratch.path(file), "").expect("is written");
        }
        scratch.renew_local().expect("they are renewed");
        assert_eq!(before.map(|(directory, key)| scratch.certificate(directory).key != key), renewed, "day {day}");
        assert!(
            all.iter().all(|directory| scratch.is_usable(directory) && scratch.trusted(directory).len() == cas),
            "day {day}"
        );
    }
}

#[test]
fn lost_local_ca_is_not_replaced_silently() {
    let mut scratch = Scratch::new();
    scratch.renew_local().expect("they are made");
    fs::remove_dir_all(scratch.path("certs/ca")).expect("is removed");
    scratch.renew_local().expect("nothing needs the CA");
    scratch.day = 360;
    scratch.renew_local().expect_err("the CA is missing");
    assert!(!scratch.path("certs/ca").exists());
}
