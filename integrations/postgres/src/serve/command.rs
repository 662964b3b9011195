//! Parsing of replication commands, in the syntax before PostgreSQL 15 and in that with parentheses.
//!
//! The source is the section "Streaming Replication Protocol" of PostgreSQL's manual. Has no I/O.

use std::collections::VecDeque;
use std::str::FromStr;

use crate::wal::{Lsn, TimelineId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    IdentifySystem,
    Show(String),
    TimelineHistory(TimelineId),
    StartReplication { slot: Option<String>, from: Lsn, timeline: Option<TimelineId> },
    CreateTemporarySlot(String),
    ReadSlot(String),
    DropSlot(String),
    BaseBackup(BackupOptions),
}

/// The options of `BASE_BACKUP` that have an effect on a stored backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BackupOptions {
    pub manifest: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CommandError {
    #[error("syntax error in a replication command: expected {0}")]
    Syntax(&'static str),
    #[error("unsupported command {0:?}: this server has no database, and offers only physical replication")]
    Unknown(String),
    #[error("unsupported parameter {0:?}: this server has no database")]
    Parameter(String),
    #[error("logical replication needs a database: connect to the primary")]
    Logical,
    #[error("this server has no permanent slots: connect without one; the log keeps WAL until it is trimmed")]
    PermanentSlot,
    #[error("a stored backup contains no WAL: use pg_basebackup --wal-method=stream")]
    WalInBackup,
    #[error("this server sends a stored backup unchanged: omit the option {0}")]
    BackupOption(String),
}

impl FromStr for Command {
    type Err = CommandError;

    fn from_str(text: &str) -> Result<Self, CommandError> {
        let mut tokens = Tokens::split(text.trim_end().trim_end_matches(';'))?;
        let command = match tokens.value::<String>("a command")?.as_str() {
            "identify_system" => Self::IdentifySystem,
            "show" => Self::Show(tokens.value("a parameter")?),
            "timeline_history" => Self::TimelineHistory(tokens.value("a timeline from 1 on")?),
            "start_replication" => {
                let slot = if tokens.accept("slot") { Some(tokens.value("a slot")?) } else { None };
                tokens.physical()?;
                let from = tokens.value("an LSN")?;
                let timeline =
                    if tokens.accept("timeline") { Some(tokens.value("a timeline from 1 on")?) } else { None };
                Self::StartReplication { slot, from, timeline }
            }
            "create_replication_slot" => {
                let name = tokens.value("a slot")?;
                let is_temporary = tokens.accept("temporary");
                tokens.physical()?;
                if !is_temporary {
                    return Err(CommandError::PermanentSlot);
                }
                if tokens.options()?.iter().any(|(name, _)| name != "reserve_wal") {
                    return Err(CommandError::Syntax("RESERVE_WAL"));
                }
                Self::CreateTemporarySlot(name)
            }
            "read_replication_slot" => Self::ReadSlot(tokens.value("a slot")?),
            "drop_replication_slot" => {
                let name = tokens.value("a slot")?;
                tokens.accept("wait");
                Self::DropSlot(name)
            }
            "base_backup" => Self::BaseBackup(backup_options(tokens.options()?)?),
            other => return Err(CommandError::Unknown(other.to_ascii_uppercase())),
        };
        if tokens.0.is_empty() { Ok(command) } else { Err(CommandError::Syntax("its end")) }
    }
}

fn backup_options(given: Vec<(String, String)>) -> Result<BackupOptions, CommandError> {
    let mut options = BackupOptions::default();
    for (name, value) in given {
        let value = value.to_ascii_lowercase();
        let is_on = !["false", "off", "no", "0"].contains(&value.as_str());
        match (name.as_str(), value.as_str()) {
            ("manifest", _) if value != "force-encode" => options.manifest = is_on,
            ("wal", _) if is_on => return Err(CommandError::WalInBackup),
            // These options are accepted and ignored. They either affect only how a backup is taken, or ask for what a
            // stored backup already is.
            ("label" | "progress" | "checkpoint" | "fast" | "wait" | "nowait" | "wal", _)
            | ("verify_checksums" | "noverify_checksums" | "tablespace_map", _)
            | ("target", "client")
            | ("manifest_checksums", "crc32c") => {}
            _ => return Err(CommandError::BackupOption(name.to_ascii_uppercase())),
        }
    }
    Ok(options)
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    /// A keyword, a name, a number or an LSN, in lowercase.
    Word(String),
    /// A name or a string, without its quotes.
    Quoted(String),
    Mark(char),
}

struct Tokens(VecDeque<Token>);

impl Tokens {
    fn split(text: &str) -> Result<Self, CommandError> {
        let is_word = |character: &char| character.is_alphanumeric() || "_/.$".contains(*character);
        let mut characters = text.chars().peekable();
        let mut tokens = VecDeque::new();
        while let Some(first) = characters.next() {
            if first == '\'' || first == '"' {
                let mut content = String::new();
                loop {
                    let character = characters.next().ok_or(CommandError::Syntax("a closing quote"))?;
                    if character == first && characters.next_if_eq(&first).is_none() {
                        break;
                    }
                    content.push(character);
                }
                tokens.push_back(Token::Quoted(content));
            } else if is_word(&first) {
                let mut word = String::from(first);
                while let Some(character) = characters.next_if(is_word) {
                    word.push(character);
                }
                tokens.push_back(Token::Word(word.to_ascii_lowercase()));
            } else if !first.is_whitespace() {
                tokens.push_back(Token::Mark(first));
            }
        }
        Ok(Self(tokens))
    }

    /// Consumes the next token if it is this `keyword`, and returns true then.
    fn accept(&mut self, keyword: &str) -> bool {
        let is_next = matches!(self.0.front(), Some(Token::Word(word)) if word == keyword);
        if is_next {
            self.0.pop_front();
        }
        is_next
    }

    fn accept_mark(&mut self, mark: char) -> bool {
        let is_next = self.0.front() == Some(&Token::Mark(mark));
        if is_next {
            self.0.pop_front();
        }
        is_next
    }

    /// Consumes the optional keyword `PHYSICAL`. Fails at `LOGICAL`.
    fn physical(&mut self) -> Result<(), CommandError> {
        if !self.accept("physical") && self.accept("logical") { Err(CommandError::Logical) } else { Ok(()) }
    }

    /// Consumes and parses the next token. `expected` describes it in the error.
    fn value<T: FromStr>(&mut self, expected: &'static str) -> Result<T, CommandError> {
        match self.0.pop_front() {
            Some(Token::Word(text) | Token::Quoted(text)) => text.parse().map_err(|_| CommandError::Syntax(expected)),
            Some(Token::Mark(_)) | None => Err(CommandError::Syntax(expected)),
        }
    }

    /// Parses `(NAME value, NAME)` or `NAME value NAME`. A missing value is empty.
    fn options(&mut self) -> Result<Vec<(String, String)>, CommandError> {
        let is_list = self.accept_mark('(');
        let mut options = Vec::new();
        while is_list || !self.0.is_empty() {
            let name = self.value("an option")?;
            let has_value = match self.0.front() {
                Some(Token::Word(word)) => is_list || word.starts_with(|character: char| character.is_ascii_digit()),
                Some(Token::Quoted(_)) => true,
                Some(Token::Mark(_)) | None => false,
            };
            options.push((name, if has_value { self.value("a value")? } else { String::new() }));
            if is_list && !self.accept_mark(',') {
                return if self.accept_mark(')') { Ok(options) } else { Err(CommandError::Syntax("\")\"")) };
            }
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Result<Command, CommandError>) {
        assert_eq!(text.parse(), expected);
    }

    #[test]
    fn commands_of_standbys_are_parsed() {
        let (from, timeline) = (Lsn::new(0x1_0A00_0000), TimelineId::new(2));
        check("IDENTIFY_SYSTEM; ", Ok(Command::IdentifySystem));
        check("show WAL_segment_size", Ok(Command::Show("wal_segment_size".into())));
        check("START_REPLICATION 1/A000000", Ok(Command::StartReplication { slot: None, from, timeline: None }));
        let start = Command::StartReplication { slot: Some("A\"b".into()), from, timeline };
        check("START_REPLICATION SLOT \"A\"\"b\" PHYSICAL 1/A000000 TIMELINE 2", Ok(start));
    }

    #[test]
    fn slots_are_temporary_and_physical() {
        for options in ["", "RESERVE_WAL", "( RESERVE_WAL)", "(RESERVE_WAL true)"] {
            let text = format!("CREATE_REPLICATION_SLOT \"s\" TEMPORARY PHYSICAL {options}");
            check(&text, Ok(Command::CreateTemporarySlot("s".into())));
        }
        check("CREATE_REPLICATION_SLOT s PHYSICAL", Err(CommandError::PermanentSlot));
        check("CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput", Err(CommandError::Logical));
    }

    #[test]
    fn backup_options_have_two_syntaxes() {
        let backup = |manifest| Ok(Command::BaseBackup(BackupOptions { manifest }));
        check("BASE_BACKUP LABEL 'it''s' PROGRESS FAST NOWAIT TABLESPACE_MAP MANIFEST 'yes'", backup(true));
        check("BASE_BACKUP ( LABEL 'a, b)', PROGRESS, WAIT 0, MANIFEST 'yes', TARGET 'client')", backup(true));
        check("BASE_BACKUP (MANIFEST 'no', WAL false)", backup(false));
        check("BASE_BACKUP WAL NOWAIT", Err(CommandError::WalInBackup));
        check("BASE_BACKUP MAX_RATE 32", Err(CommandError::BackupOption("MAX_RATE".into())));
        check("BASE_BACKUP (TARGET 'server')", Err(CommandError::BackupOption("TARGET".into())));
    }

    #[test]
    fn malformed_commands_are_rejected() {
        let texts =
            ["", "SHOW", "SHOW 'a", "SHOW a b", "TIMELINE_HISTORY 0", "START_REPLICATION 1", "BASE_BACKUP (WAIT"];
        for text in texts {
            assert!(matches!(text.parse::<Command>(), Err(CommandError::Syntax(_))), "{text}");
        }
        check("SELECT 1", Err(CommandError::Unknown("SELECT".into())));
    }
}
