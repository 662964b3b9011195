//! The recovery settings of a restored server, and their quoting. Has no I/O.

use quipu_sdk::CursorName;

use super::target::Target;
use crate::wal::TimelineId;

/// The way in which a restored server recovers.
#[derive(Clone)]
pub struct Recovery {
    /// This program, and the arguments that connect it to the cluster. They must contain no secret.
    pub program: Vec<String>,
    /// Name of the log.
    pub log: String,
    /// The end of recovery. A standby pauses there; any other server is promoted.
    pub target: Target,
    /// The last timeline to replay, with its abandoned WAL. Default: the newest.
    pub timeline: Option<TimelineId>,
    /// `primary_conninfo`, if the server is to be a standby.
    pub standby: Option<String>,
    /// Name of the hold that keeps the WAL from being trimmed until recovery ends.
    pub hold: CursorName,
}

impl Recovery {
    /// Name of the file that starts recovery. The server removes it at the end.
    pub(super) const fn signal_file(&self) -> &'static str {
        if self.standby.is_some() { "standby.signal" } else { "recovery.signal" }
    }

    /// Returns lines for the end of `postgresql.auto.conf`.
    pub(super) fn permanent_settings(&self) -> String {
        let mut settings = vec![
            ("restore_command", self.command(&["fetch"]) + " %f %p"),
            ("primary_conninfo", self.standby.clone().unwrap_or_default()),
        ];
        // Turn subscriptions off. A restored copy would otherwise consume the changes that are meant for the original.
        if self.standby.is_none() {
            settings.push(("max_logical_replication_workers", "0".to_owned()));
        }
        settings.push(("include_if_exists", self.signal_file().to_owned()));
        format!("\n# Recovery from Quipu, written by `restore`.\n{}", lines(settings))
    }

    /// Returns the settings that apply only during this recovery. They are written into the signal file, which the
    /// configuration includes. The server removes that file at the end, so neither it nor its later standbys keep them.
    pub(super) fn recovery_only_settings(&self) -> String {
        let mut settings = vec![
            ("recovery_end_command", self.command(&["backup", "release", self.hold.as_str()])),
            ("recovery_target_action", if self.standby.is_some() { "pause" } else { "promote" }.to_owned()),
        ];
        if let Some(timeline) = self.timeline {
            settings.push(("restore_command", self.command(&["fetch", &format!("--timeline={timeline}")]) + " %f %p"));
            settings.push(("recovery_target_timeline", timeline.to_string()));
        }
        match &self.target {
            Target::End => {}
            Target::Time(time) => {
                // The server reads this setting before it knows abbreviations such as Z.
                let time = time.rfc3339().replace('T', " ").replace('Z', "+00");
                settings.push(("recovery_target_time", time));
            }
            Target::Lsn(lsn) => settings.push(("recovery_target_lsn", lsn.to_string())),
            Target::Name(name) => settings.push(("recovery_target_name", name.clone())),
        }
        lines(settings)
    }

    /// Returns a shell command that runs this program with `arguments`. Each `%` is doubled, since PostgreSQL expands
    /// it.
    fn command(&self, arguments: &[&str]) -> String {
        let log = format!("--log={}", self.log);
        let words = self.program.iter().map(String::as_str).chain(arguments.iter().copied()).chain([log.as_str()]);
        words.map(|word| shell_word(word).replace('%', "%%")).collect::<Vec<_>>().join(" ")
    }
}

/// Returns lines of a configuration file.
pub(super) fn lines(settings: impl IntoIterator<Item = (&'static str, String)>) -> String {
    settings.into_iter().map(|(name, value)| format!("{name} = {}\n", setting_value(&value))).collect()
}

fn shell_word(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.:,=".contains(&byte));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn setting_value(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_quoted_for_the_shell_the_placeholders_and_the_file() {
        let recovery = Recovery {
            program: vec!["/a b/it's 5%f".to_owned()],
            log: "wal".to_owned(),
            target: Target::Name("a'\nb".into()),
            timeline: None,
            standby: None,
            hold: "h".parse().expect("a name"),
        };
        let (lasting, passing) = (recovery.permanent_settings(), recovery.recovery_only_settings());
        assert!(lasting.contains(r"restore_command = '''/a b/it''\\''''s 5%%f'' fetch --log=wal %f %p'"), "{lasting}");
        assert!(passing.ends_with("recovery_target_name = 'a''\\nb'\n"), "{passing}");
    }
}
