//! The decision which changes a server needs, and in which order. Has no I/O.
//!
//! The change of `synchronous_standby_names` comes last. From then on each commit waits for the receiver, and so would
//! the `ALTER ROLE` of another step.

use std::fmt;

use super::facts::{CommitOverride, Facts};
use crate::client::{Conninfo, SlotName};
use crate::standby_names::{StandbyNames, Synchrony};

/// First minor releases in which commits wait for a synchronous standby right after a start. Their release
/// notes say: "Fix race condition in handling of synchronous_standby_names immediately after startup".
const FIXED_RELEASES: [(u32, u32); 5] = [(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];
/// WAL senders for the receiver, a base backup and the two connections of a status query.
const OWN_SENDERS: u32 = 4;
const RELOAD: &str = "SELECT pg_reload_conf();";
const RESTART: &str = "-- Then restart the server.";

/// Importance of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Without the change, the receiver cannot run, or a commit can be lost or wait forever.
    Required,
    /// The change makes operations easier.
    Optional,
}

/// One change. Displayed as input for `psql`, with everything but SQL in comments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Its importance.
    pub need: Need,
    reason: String,
    lines: Vec<String>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A line break in a message of the server would end the comment.
        writeln!(f, "-- {:?}: {}", self.need, self.reason.replace(['\n', '\r'], " "))?;
        // Optional changes take effect only if the reader removes the comment signs.
        let prefix = |line: &str| if self.need == Need::Optional && !line.starts_with("--") { "-- " } else { "" };
        for line in &self.lines {
            writeln!(f, "{}{line}", prefix(line))?;
        }
        Ok(())
    }
}

/// Returns the changes that a server needs. `receive` is the command line that starts its receiver.
pub fn steps(facts: &Facts, source: &Conninfo, slot: &SlotName, receive: &str) -> Vec<Step> {
    let mut steps = Steps(Vec::new());
    steps.check_version(facts);
    steps.check_settings(facts);
    steps.check_access(facts, source);
    steps.check_synchronous_commit(facts);
    steps.check_receiver(facts, slot, receive);
    steps.0
}

/// Returns the changes for a server that has rejected the login of `source` for `reason`.
pub fn login_steps(source: &Conninfo, reason: &str) -> Vec<Step> {
    let mut steps = Steps(Vec::new());
    let role = quoted(&source.user);
    steps.add(
        Need::Required,
        format!("the login failed: {reason}. Create the role if it is missing, and run init again."),
        &[&format!("CREATE ROLE {role} LOGIN REPLICATION;"), &format!("\\password {role}")],
    );
    let lines = [&quoted(&source.dbname), "replication"].map(|database| hba_line(source, database, "THIS_HOST/32"));
    steps.add(Need::Required, "add these lines to the top of pg_hba.conf.", &[&lines[0], &lines[1], RELOAD]);
    steps.0
}

/// The steps found so far. Each `check_*` method adds the steps for one topic.
struct Steps(Vec<Step>);

impl Steps {
    fn add(&mut self, need: Need, reason: impl Into<String>, lines: &[&str]) {
        self.0.push(Step { need, reason: reason.into(), lines: lines.iter().map(|&line| line.to_owned()).collect() });
    }

    fn check_version(&mut self, facts: &Facts) {
        let number = facts.number("server_version_num");
        let major = number / 10_000;
        let minor = number % 10_000;
        if let Some((_, fixed)) =
            FIXED_RELEASES.iter().find(|&&(fixed_major, fixed)| fixed_major == major && minor < fixed)
        {
            let flaw = "may acknowledge commits without its synchronous standby right after a start";
            self.add(
                Need::Required,
                format!("PostgreSQL {major}.{minor} {flaw}. Update to {major}.{fixed} or later."),
                &[],
            );
        }
    }

    fn check_settings(&mut self, facts: &Facts) {
        if facts.setting("wal_level") == "minimal" {
            self.add(
                Need::Required,
                "wal_level = minimal cannot be streamed.",
                &[&set("wal_level", "replica"), RESTART],
            );
        }
        let limits = [
            ("max_wal_senders", facts.other_senders.saturating_add(OWN_SENDERS)),
            ("max_replication_slots", facts.other_slots.saturating_add(1)),
        ];
        for (name, needed) in limits.into_iter().filter(|&(name, needed)| facts.number(name) < needed) {
            let reason = format!("{name} is {}, and at least {needed} are needed.", facts.number(name));
            self.add(Need::Required, reason, &[&set(name, &needed.max(10).to_string()), RESTART]);
        }
        for (name, risk) in [
            ("fsync", "a power loss can put the server behind the log"),
            ("full_page_writes", "recovery cannot repair torn pages"),
        ] {
            if facts.setting(name) == "off" {
                self.add(Need::Required, format!("with {name} = off, {risk}."), &[&set(name, "on"), RELOAD]);
            }
        }
        if facts.setting("wal_log_hints") == "off" && facts.setting("data_checksums") == "off" {
            let reason = "pg_rewind needs wal_log_hints or data checksums to reuse an old primary.";
            self.add(Need::Optional, reason, &[&set("wal_log_hints", "on"), RESTART]);
        }
        let name = "max_slot_wal_keep_size";
        match facts.setting(name) {
            "-1" => {
                let reason = "pg_wal grows without a limit while the receiver is down. \
                              Beyond a limit, you need a new log and a new base backup.";
                self.add(Need::Optional, reason, &[&set(name, "100GB"), RELOAD]);
            }
            limit => {
                let reason =
                    format!("{name} is {limit} MB. Alert on the slot's retained WAL: beyond it, the log gets a gap.");
                self.add(Need::Optional, reason, &[]);
            }
        }
    }

    fn check_access(&mut self, facts: &Facts, source: &Conninfo) {
        let role = &facts.role;
        if !facts.may_replicate {
            self.add(Need::Required, "the role may not stream WAL.", &[&format!("ALTER ROLE {role} REPLICATION;")]);
        }
        if let Some(rejection) = &facts.rejection {
            let line = hba_line(source, "replication", facts.client_address.as_deref().unwrap_or_default());
            let reason = format!("a replication connection failed: {rejection}.");
            // The server checks the number of senders first, then pg_hba.conf, then the role. Its message may be
            // translated, so pg_hba.conf is also blamed if no other cause is known.
            let has_other_cause = !facts.may_replicate || facts.number("max_wal_senders") <= facts.other_senders;
            if rejection.contains("pg_hba.conf") || !has_other_cause {
                self.add(Need::Required, reason + " Add this line to the top of pg_hba.conf.", &[&line, RELOAD]);
            }
        }
        if !facts.may_promote {
            let grant = format!("GRANT EXECUTE ON FUNCTION pg_promote TO {role};");
            self.add(
                Need::Optional,
                format!("takeover with this role needs a grant in {:?}.", source.dbname),
                &[&grant],
            );
        }
    }

    fn check_synchronous_commit(&mut self, facts: &Facts) {
        let flaw = |value: &str| match value {
            "off" | "false" | "no" | "0" | "local" => Some("does not wait for Quipu"),
            "remote_apply" => Some("waits forever, unless the receiver has --report-applied"),
            _ => None,
        };
        let value = facts.setting("synchronous_commit");
        if let Some(flaw) = flaw(value) {
            let reason = format!("synchronous_commit = {value} {flaw}.");
            self.add(Need::Required, reason, &[&set("synchronous_commit", "on"), RELOAD]);
        }
        for CommitOverride { role, database, value } in &facts.overrides {
            let Some(flaw) = flaw(value) else { continue };
            let scope = database.as_ref().map(|database| format!(" IN DATABASE {database}")).unwrap_or_default();
            let reset = format!("ALTER ROLE {}{scope} RESET synchronous_commit;", role.as_deref().unwrap_or("ALL"));
            self.add(Need::Required, format!("synchronous_commit = {value} of a role or database {flaw}."), &[&reset]);
        }
    }

    fn check_receiver(&mut self, facts: &Facts, slot: &SlotName, receive: &str) {
        let drop = format!("SELECT pg_drop_replication_slot('{slot}');");
        match facts.slot {
            Some(existing) if facts.is_standby && !existing.is_active => {
                let reason = format!("this standby has the slot {slot}, which keeps WAL without a limit.");
                self.add(Need::Required, reason, &[&drop]);
            }
            Some(existing) if !existing.is_usable => {
                let reason = format!("the slot {slot} is logical, or has lost WAL. Use another --slot, or drop it.");
                self.add(Need::Required, reason, &[&drop]);
            }
            _ => {}
        }
        if facts.namesakes > 0 {
            let reason = format!(
                "other WAL senders are called {slot} ({}), and acknowledge commits in the receiver's place. Give their \
                 clients another application_name.",
                facts.namesakes
            );
            let list =
                format!("SELECT pid, client_addr FROM pg_stat_replication WHERE lower(application_name) = '{slot}';");
            self.add(Need::Required, reason, &[&list]);
        }
        let name = &slot.to_string();
        let value = facts.setting("synchronous_standby_names");
        let names = StandbyNames::parse(value);
        let flaw = match names.synchrony(name) {
            Synchrony::Required => None,
            Synchrony::Replaceable => Some("lets other standbys acknowledge commits in place of"),
            Synchrony::Absent => Some("does not name"),
        };
        if !facts.is_standby && !facts.slot.is_some_and(|slot| slot.is_active) {
            let reason = "start the receiver. Once synchronous_standby_names names it, commits wait for it.";
            self.add(Need::Required, reason, &[&format!("--   {receive}")]);
        }
        if let Some(flaw) = flaw {
            let reason = format!("synchronous_standby_names = '{value}' {flaw} {name}. Change it on all standbys too.");
            self.add(Need::Required, reason, &[&set("synchronous_standby_names", &names.requiring(name)), RELOAD]);
        }
    }
}

fn set(name: &str, value: &str) -> String {
    format!("ALTER SYSTEM SET {name} = '{}';", value.replace('\'', "''"))
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn hba_line(source: &Conninfo, database: &str, address: &str) -> String {
    let (kind, address) = if source.is_unix_socket() { ("local", "") } else { ("host", address) };
    format!("--   {kind} {database} {} {address} scram-sha-256", quoted(&source.user))
}

#[cfg(test)]
mod tests {
    use super::super::facts::SlotFacts;
    use super::*;

    fn ready(changes: &[(&str, &str)]) -> Facts {
        let settings = [
            ("server_version_num", "150013"),
            ("max_wal_senders", "10"),
            ("max_replication_slots", "10"),
            ("synchronous_standby_names", "quipu"),
        ];
        Facts {
            settings: settings.iter().chain(changes).map(|&(name, value)| (name.into(), value.into())).collect(),
            role: "ann".into(),
            may_replicate: true,
            client_address: Some("10.0.0.7/32".into()),
            slot: Some(SlotFacts { is_active: true, is_usable: true }),
            ..Facts::default()
        }
    }

    /// Checks that the required steps contain these texts, one each and in order.
    fn check(facts: &Facts, expected: &[&str]) {
        let source = Conninfo::parse("host=db user=ann", |_| None).expect("valid");
        let steps = steps(facts, &source, &SlotName::default(), "RECEIVE");
        let texts: Vec<_> = steps.iter().filter(|step| step.need == Need::Required).map(Step::to_string).collect();
        assert_eq!(texts.len(), expected.len(), "{texts:#?}");
        assert!(texts.iter().zip(expected).all(|(text, part)| text.contains(part)), "{texts:#?}");
    }

    #[test]
    fn releases_before_the_fix_need_an_update() {
        check(&ready(&[]), &[]);
        check(&ready(&[("server_version_num", "180000")]), &[]);
        check(&ready(&[("server_version_num", "150012")]), &["Update to 15.13"]);
    }

    #[test]
    fn receiver_starts_before_commits_wait_for_it() {
        let settings = [("synchronous_standby_names", ""), ("wal_level", "minimal"), ("max_wal_senders", "0")];
        let facts = Facts { slot: None, may_replicate: false, rejection: Some("too many".into()), ..ready(&settings) };
        let names = "synchronous_standby_names = '\"quipu\"'";
        check(&facts, &["'replica'", "max_wal_senders = '10'", "ann REPLICATION", "RECEIVE", names]);
    }

    #[test]
    fn missing_receiver_namesake_and_slot_of_a_standby_are_reported() {
        let slot = Some(SlotFacts { is_active: false, is_usable: true });
        check(&Facts { slot, ..ready(&[]) }, &["RECEIVE"]);
        check(&Facts { namesakes: 1, ..ready(&[]) }, &["in the receiver's place"]);
        check(&Facts { slot, is_standby: true, ..ready(&[]) }, &["pg_drop_replication_slot"]);
        check(&Facts { slot: None, is_standby: true, ..ready(&[]) }, &[]);
    }

    #[test]
    fn rejected_replication_connection_gets_a_line_for_this_host() {
        let facts = Facts { rejection: Some("no pg_hba.conf entry".into()), ..ready(&[]) };
        check(&facts, &["host replication \"ann\" 10.0.0.7/32 scram-sha-256"]);
    }

    #[test]
    fn commits_that_skip_the_receiver_or_hang_are_reported() {
        let of = |value: &str| CommitOverride { role: None, database: Some("shop".into()), value: value.into() };
        let facts = Facts {
            overrides: vec![of("remote_write"), of("local")],
            ..ready(&[("synchronous_commit", "remote_apply")])
        };
        check(&facts, &["waits forever", "ALTER ROLE ALL IN DATABASE shop RESET"]);
        check(&ready(&[("synchronous_standby_names", "ANY 1 (quipu, b)")]), &["in place of quipu"]);
    }
}
