//! Names of logs, topics, groups, cursors, resync sessions and users.
//!
//! | type | length in bytes | characters |
//! |---|---|---|
//! | [`LogName`] | 1 to 255 | `A-Z a-z 0-9 . _ / -` |
//! | [`ReaderGroupName`] | 1 to 200 | `A-Z a-z 0-9 . _ / -` |
//! | [`TopicName`] | 1 to 249 | `A-Z a-z 0-9 . _ -` |
//! | [`ConsumerGroupId`], [`TransactionalId`] | 1 to 1,024 | any |
//! | [`CursorName`] | 1 to 255 | any but control characters |
//! | [`QueueName`] | 1 to 240 | any but control characters |
//! | [`SessionName`] | 1 to 255 | any but control characters |
//! | [`UserName`] | 1 to 255 | printable ASCII, and the letters and digits of all scripts |

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

/// A text is not a valid name. The message says why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} {reason}")]
pub struct NameError {
    what: &'static str,
    reason: String,
}

/// A text is not a valid action, secret, key id or subject. The message says why, and never
/// contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(pub(crate) String);

/// Declares a type of names. The arguments after the type are:
///
/// 1. The subject of its error messages, such as "a log name".
/// 2. Its maximum length in bytes.
/// 3. The rule for its characters, as words that follow the subject. It is empty if all characters are allowed.
/// 4. A function that returns true for an allowed character.
/// 5. Optionally, a function that checks the name as a whole.
macro_rules! name {
    (
        $(#[$about:meta])* $name:ident: $what:literal, $max_bytes:literal, $characters:literal, $is_allowed:expr
        $(, $check_whole:expr)?
    ) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Maximum length in bytes.
            pub const MAX_BYTES: usize = $max_bytes;

            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                check(text, $what, Self::MAX_BYTES, $characters, $is_allowed)?;
                $($check_whole(text)?;)?
                Ok(Self(text.to_owned()))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name! {
    /// Name of a log.
    LogName: "a log name", 255, "is made of A-Z a-z 0-9 . _ / -", is_log_character
}

name! {
    /// Name of a reader group. It is shorter than a [`CursorName`], because the names of the group's cursors contain
    /// it.
    ReaderGroupName: "a reader group's name", 200, "is made of A-Z a-z 0-9 . _ / -", is_log_character
}

name! {
    /// Name of a cursor.
    CursorName: "a cursor's name", 255, "has no control characters", |character| !character.is_control()
}

impl CursorName {
    /// Prefix of the cursors that the replicas of a state machine use to report to each other.
    pub const STATE_REPORTS: &str = "state/";

    /// Prefix of the cursors that are the positions of queues.
    pub const QUEUES: &str = "queue/";

    /// Prefix of the cursors that say up to where the dead letters of a queue were sent back to it.
    pub const RETRIED: &str = "retried/";

    /// Prefix of the cursors in which a dead-letter log counts the dead letters of each queue.
    pub const DEAD_LETTERS: &str = "dead-letters/";

    /// Returns true if the cursor `name` counts the dead letters of a queue. Its prefix is then followed by two numbers.
    pub fn counts_dead_letters(name: &str) -> bool {
        let numbers = name.strip_prefix(Self::DEAD_LETTERS).and_then(|numbers| numbers.split_once('/'));
        numbers.is_some_and(|(log, queue)| log.parse::<u64>().is_ok() && queue.parse::<u64>().is_ok())
    }
}

name! {
    /// Name of a work queue in its log. It is shorter than a [`CursorName`], because the names of the queue's cursors
    /// contain it.
    QueueName: "a queue's name", 240, "has no control characters", |character| !character.is_control()
}

impl QueueName {
    /// Prefix of the queues of Kafka's share groups. The id of the group follows it.
    pub const SHARE_GROUPS: &str = "share/";

    /// Returns the name of the cursor that is the queue's position.
    pub fn cursor(&self) -> CursorName {
        CursorName(format!("{}{self}", CursorName::QUEUES))
    }

    /// Returns the name of the cursor that says up to where the queue's dead letters were sent back.
    ///
    /// If a retry has left no stored letter behind, the cursor's metadata is the number of the queue's letters so far, in
    /// decimal digits.
    pub fn retry_cursor(&self) -> CursorName {
        CursorName(format!("{}{self}", CursorName::RETRIED))
    }

    /// Returns the id of the share group that the queue belongs to, if it belongs to one.
    pub fn share_group(&self) -> Option<ConsumerGroupId> {
        self.0.strip_prefix(Self::SHARE_GROUPS)?.parse().ok()
    }
}

/// The name `default`, for the only queue of a log.
impl Default for QueueName {
    fn default() -> Self {
        Self("default".to_owned())
    }
}

name! {
    /// Label of a resync session. It shows operators which client runs the session.
    SessionName: "a session name", 255, "has no control characters", |character| !character.is_control()
}

name! {
    /// Name of a user, such as `billing`, `ann@example.org` or `CN=billing,O=Shop`. Names are compared byte by byte.
    ///
    /// A name may contain spaces, quotes and slashes. Encode it before it becomes part of a path, a URI or a command.
    UserName: "a user name", 255, "is made of printable ASCII, letters and digits", is_user_character, check_user_name
}

name! {
    /// Name of a topic, as Kafka allows it.
    TopicName: "a topic name", 249, "is made of A-Z a-z 0-9 . _ -", is_topic_character
}

name! {
    /// Name of a consumer group of Kafka's clients.
    ConsumerGroupId: "a consumer group's id", 1024, "", |_| true
}

name! {
    /// Name of a producer of transactions. It outlasts the producer's process.
    TransactionalId: "a transactional id", 1024, "", |_| true
}

impl TransactionalId {
    /// Returns the FNV-1a hash with 64 bits. It selects the coordinator, so it must never change.
    pub fn stable_hash(&self) -> u64 {
        stable_hash(&self.0)
    }
}

/// The name belongs to one of Kafka's internal topics.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is reserved: Quipu describes groups and transactions only by their own requests")]
pub struct ReservedName(String);

impl TopicName {
    /// Maximum number of partitions of a topic.
    pub const MAX_PARTITIONS: u32 = 10_000;

    /// Fails if a new log or topic would take the name of a topic in which Kafka keeps offsets or transactions. A lag
    /// monitor would read such an empty topic, and conclude that no group lags.
    pub fn check_not_reserved(name: &str) -> Result<(), ReservedName> {
        if matches!(name, "__consumer_offsets" | "__transaction_state") {
            return Err(ReservedName(name.to_owned()));
        }
        Ok(())
    }

    /// Name of the log of a partition: `orders/3`.
    ///
    /// # Panics
    /// Unless `number` is below [`MAX_PARTITIONS`](Self::MAX_PARTITIONS).
    pub fn partition(&self, number: u32) -> LogName {
        assert!(number < Self::MAX_PARTITIONS, "no topic has a partition {number}");
        // The result is a valid name: 249 bytes, a slash and four digits are at most 254 bytes.
        LogName(format!("{self}/{number}"))
    }

    /// Returns the FNV-1a hash of a list of `names`. It is part of stored commands, so it must never change.
    pub fn stable_hash_of(names: &[Self]) -> u64 {
        let texts: Vec<&str> = names.iter().map(Self::as_str).collect();
        stable_hash(&texts.join(","))
    }

    /// Returns the log name with the same text. A plain log of that name counts as this topic. It need not exist.
    pub fn as_log(&self) -> LogName {
        LogName(self.0.clone())
    }
}

/// Lets a map with such keys be searched by a `str`. A name sorts and hashes like its text.
impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl ReaderGroupName {
    /// Returns the FNV-1a hash with 64 bits. It selects the coordinator, so it must never change.
    pub fn stable_hash(&self) -> u64 {
        stable_hash(&self.0)
    }
}

impl ConsumerGroupId {
    /// Returns the hash that selects the coordinator, so it must never change. It equals the
    /// [hash](ReaderGroupName::stable_hash) of a reader group of that name.
    pub fn stable_hash(&self) -> u64 {
        stable_hash(&self.0)
    }
}

impl LogName {
    /// Splits the name at its first slash into a topic and a partition number; `None` unless a number follows the
    /// slash.
    ///
    /// The topic need not exist. This also accepts names that [`TopicName::partition`] never returns, such as `a/007`,
    /// `/3` and `a/99999`.
    pub fn as_partition(&self) -> Option<(&str, u32)> {
        let (topic, number) = self.0.split_once('/')?;
        Some((topic, number.parse().ok()?))
    }

    const AUDIT: &str = "_audit";

    /// Name of the audit log, which only nodes write. Patterns with `*` or `?` never match it.
    pub fn audit() -> Self {
        Self(Self::AUDIT.to_owned())
    }

    /// Returns true if this is the [audit log](Self::audit).
    pub fn is_audit(&self) -> bool {
        self.0 == Self::AUDIT
    }
}

/// Lets a map with such keys be searched by a `str`. A name sorts and hashes like its text.
impl Borrow<str> for LogName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl UserName {
    const ADMIN: &str = "admin";

    /// Name of the built-in administrator. It logs in with a certificate only, may do everything,
    /// and cannot be changed or deleted.
    pub fn admin() -> Self {
        Self(Self::ADMIN.to_owned())
    }

    /// Returns true if this is the [built-in administrator](Self::admin).
    pub fn is_admin(&self) -> bool {
        self.0 == Self::ADMIN
    }

    /// Returns `*`, which stands for all users where permissions are granted, revoked and listed. It names no user,
    /// so only [`parse_grantee`](Self::parse_grantee) accepts it.
    pub fn everyone() -> Self {
        Self("*".to_owned())
    }

    /// Returns true if this stands for [all users](Self::everyone).
    pub fn is_everyone(&self) -> bool {
        self.0 == "*"
    }

    /// Parses the holder of permissions: the name of a user, or `*` for [all users](Self::everyone).
    pub fn parse_grantee(text: &str) -> Result<Self, NameError> {
        if text == "*" { Ok(Self::everyone()) } else { text.parse() }
    }

    /// Returns the name as one word of a shell's command line: in quotes, if it needs them.
    pub fn quoted(&self) -> String {
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "._@-:,=/".contains(character);
        if self.0.chars().all(is_plain) { self.0.clone() } else { format!("'{}'", self.0.replace('\'', r"'\''")) }
    }
}

/// Lets a map with such keys be searched by a `str`. A name sorts and hashes like its text.
impl Borrow<str> for UserName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Returns true if a log's name may contain `character`.
pub(crate) const fn is_log_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '/' | '-')
}

const fn is_topic_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}

/// Leaves out the characters that a terminal would obey, those that change the direction of a text, and invisible ones.
fn is_user_character(character: char) -> bool {
    // Unicode counts the fillers of Hangul as letters, although they show nothing.
    let is_filler = matches!(character, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}');
    character == ' ' || character.is_ascii_graphic() || (character.is_alphanumeric() && !is_filler)
}

/// Refuses the names that a reader would take for something else.
fn check_user_name(text: &str) -> Result<(), NameError> {
    let reason = if text.starts_with(' ') || text.ends_with(' ') {
        "neither begins nor ends with a space"
    } else if text == "*" {
        "is not *, which stands for all users"
    } else if text.starts_with("node/") {
        "does not begin with node/, which names a node in the audit log"
    } else {
        return Ok(());
    };
    Err(NameError { what: "a user name", reason: reason.to_owned() })
}

/// Checks the length and the characters of `text`. `what` and `characters` are for the message.
pub(crate) fn check(
    text: &str,
    what: &'static str,
    max_bytes: usize,
    characters: &str,
    is_allowed: fn(char) -> bool,
) -> Result<(), NameError> {
    let reason = if text.is_empty() {
        format!("has 1 to {max_bytes} bytes; this one is empty")
    } else if text.len() > max_bytes {
        format!("has at most {max_bytes} bytes; this one has {}", text.len())
    } else if let Some((position, character)) = text.char_indices().find(|(_, character)| !is_allowed(*character)) {
        format!("{characters}; {character:?} at byte {position} is not allowed")
    } else {
        return Ok(());
    };
    Err(NameError { what, reason })
}

fn stable_hash(text: &str) -> u64 {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x100_0000_01b3;
    text.bytes().fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal<N: FromStr<Err = NameError>>(text: &str) -> String {
        text.parse::<N>().err().unwrap_or_else(|| panic!("{text:?} is accepted")).to_string()
    }

    #[test]
    fn each_kind_of_name_has_its_own_length_and_characters() {
        assert_eq!(refusal::<LogName>(""), "a log name has 1 to 255 bytes; this one is empty");
        assert_eq!(refusal::<LogName>(&"x".repeat(256)), "a log name has at most 255 bytes; this one has 256");
        for (text, place) in [("or ders", "' ' at byte 2"), ("é", "'é' at byte 0"), ("a\0", "'\\0' at byte 1")] {
            let expected = format!("a log name is made of A-Z a-z 0-9 . _ / -; {place} is not allowed");
            assert_eq!(refusal::<LogName>(text), expected);
        }
        assert!(refusal::<ReaderGroupName>(&"x".repeat(201)).contains("at most 200 bytes"));
        assert!(refusal::<ReaderGroupName>("a*").contains("'*' at byte 1"));
        assert!(refusal::<CursorName>("").contains("empty"));
        assert!(refusal::<CursorName>("a\nb").contains("'\\n' at byte 1"));
        assert!(refusal::<CursorName>("é\u{85}").contains("at byte 2"));
    }

    #[test]
    fn names_up_to_the_maximum_length_are_accepted() {
        for text in ["a", "orders/eu-1.v2_x", &"x".repeat(255)] {
            assert_eq!(text.parse::<LogName>().expect("a name").as_str(), text);
        }
        for text in ["billing (eu)", "счёт", &"x".repeat(255)] {
            assert_eq!(text.parse::<CursorName>().expect("a name").as_str(), text);
        }
        "x".repeat(200).parse::<ReaderGroupName>().expect("a name");
    }

    #[test]
    fn users_keep_the_names_that_other_systems_gave_them() {
        let names = [
            "svc_Billing",
            "o'brien+ops@example.com",
            "CN=billing,OU=Sales and Tax,O=Müller",
            "f81d4fae-7dec-11d0-a765-00a0c91e6bf6",
            "system:serviceaccount:shop:billing",
            "auth0|5f7c8ec7",
        ];
        for text in names {
            assert_eq!(text.parse::<UserName>().expect("a name").as_str(), text);
        }
        for text in
            ["*", "node/2", " admin", "admin ", "ad\u{200b}min", "admin\u{3164}", "a\u{202e}b", "a\nb", "a\u{1b}[2J"]
        {
            refusal::<UserName>(text);
        }
    }

    #[test]
    fn user_name_stays_one_word_of_a_command() {
        let quoted = |text: &str| text.parse::<UserName>().expect("a name").quoted();
        assert_eq!(quoted("CN=ann@example.org,O=Shop"), "CN=ann@example.org,O=Shop");
        assert_eq!(quoted("a'; $(ls)"), r"'a'\''; $(ls)'");
    }

    #[test]
    fn hash_of_a_name_never_changes() {
        // It selects the coordinator of a reader group. Values as published for FNV-1a.
        for (name, hash) in [("a", 0xaf63_dc4c_8601_ec8c), ("foobar", 0x8594_4171_f739_67e8)] {
            assert_eq!(name.parse::<ReaderGroupName>().expect("a name").stable_hash(), hash, "{name}");
        }
    }
}
