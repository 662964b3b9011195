//! The SCRAM credentials in the output of Kafka's tools. No error quotes a key.
//!
//! ```text
//! kafka-dump-log --cluster-metadata-decoder, one line for each record:
//!   | offset: 7 … payload: {"type":"USER_SCRAM_CREDENTIAL_RECORD","version":0,"data":{"name":"ann","mechanism":1,…}}
//! kafka-configs --zookeeper … --describe --entity-type users, one line for each user:
//!   Configs for user-principal 'ann' are SCRAM-SHA-256=salt=…,stored_key=…,server_key=…,iterations=4096,…
//! ```
//!
//! Only the last record of a user and a mechanism counts. So a credential that Quipu would refuse is no error if a
//! later record replaces or removes it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quipu_sdk::{NameError, ParseError, ScramCredential, ScramHash, UserName};
use serde::Deserialize;
use serde_json::Value;

/// The last record of each user and mechanism so far.
#[derive(Default)]
pub(super) struct Dump(BTreeMap<String, BTreeMap<ScramHash, Entry>>);

struct Entry {
    line: u64,
    /// `None` for a removal.
    keys: Option<EncodedKeys>,
}

/// A credential, with its bytes in base64.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncodedKeys {
    salt: String,
    stored_key: String,
    server_key: String,
    iterations: u32,
}

/// The fields that a credential's record and its removal share.
#[derive(Deserialize)]
struct Subject {
    name: String,
    mechanism: i8,
}

/// The final state of one user in Kafka.
pub(super) struct ImportedUser {
    pub(super) name: UserName,
    pub(super) set: Vec<ScramCredential>,
    /// All mechanisms that are not in `set`. A snapshot of Kafka's metadata keeps no record of a removal.
    pub(super) remove: Vec<ScramHash>,
}

/// Reason why an input is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error("line {0} is incomplete or was not decoded: dump it again, with --cluster-metadata-decoder")]
    Malformed(u64),
    #[error("line {0} names a mechanism other than SCRAM-SHA-256 and SCRAM-SHA-512")]
    Mechanism(u64),
    #[error("line {0}: {1}: leave that user out with --skip, and give its clients another one")]
    Name(u64, NameError),
    #[error("line {0}: {1}: leave that user out with --skip, or set the password again in Kafka")]
    Credential(u64, ParseError),
    #[error(
        "line {0} has a password of admin, which is built in here and logs in with a certificate only: give its clients \
         another user, and pass --skip admin"
    )]
    Admin(u64),
    #[error(
        "it has no SCRAM credential: expected the output of `kafka-dump-log.sh --cluster-metadata-decoder`, or of \
         `kafka-configs.sh --zookeeper`. With --bootstrap-server, that tool shows no keys"
    )]
    Empty,
}

impl Dump {
    /// Adds the line with this `number`. Lines about other things are skipped.
    pub(super) fn add_line(&mut self, number: u64, line: &str) -> Result<(), DumpError> {
        let line = line.trim_end();
        if let Some(entity) = line.strip_prefix("Configs for user-principal '") {
            return self.add_configs(number, entity);
        }
        match line.split_once(" payload: ") {
            Some((_, payload)) if line.starts_with('|') => self.add_record(number, payload),
            _ => Ok(()),
        }
    }

    /// Adds a record of the metadata log. An unreadable one is an error, since it may be the removal of a credential.
    fn add_record(&mut self, line: u64, payload: &str) -> Result<(), DumpError> {
        let malformed = |_: serde_json::Error| DumpError::Malformed(line);
        let record: Value = serde_json::from_str(payload).map_err(malformed)?;
        let keys = match record["type"].as_str() {
            Some("USER_SCRAM_CREDENTIAL_RECORD") => Some(EncodedKeys::deserialize(&record["data"]).map_err(malformed)?),
            Some("REMOVE_USER_SCRAM_CREDENTIAL_RECORD") => None,
            _ => return Ok(()),
        };
        let Subject { name, mechanism } = Subject::deserialize(&record["data"]).map_err(malformed)?;
        let hash = ScramHash::from_kafka_code(mechanism).ok_or(DumpError::Mechanism(line))?;
        self.0.entry(name).or_default().insert(hash, Entry { line, keys });
        Ok(())
    }

    /// Adds a user from ZooKeeper. `entity` has the form `NAME' are KEY=VALUE,…`. Quotas among the keys are skipped.
    fn add_configs(&mut self, line: u64, entity: &str) -> Result<(), DumpError> {
        let (name, configs) = entity.rsplit_once("' are").ok_or(DumpError::Malformed(line))?;
        for hash in ScramHash::ALL {
            let Some((_, fields)) = configs.split_once(&format!("{}=", hash.name())) else { continue };
            let keys = EncodedKeys::of_fields(fields).ok_or(DumpError::Malformed(line))?;
            self.0.entry(name.to_owned()).or_default().insert(hash, Entry { line, keys: Some(keys) });
        }
        Ok(())
    }

    /// Checks the final credentials, and returns them by the names of their users, without the `skipped` ones.
    pub(super) fn into_users(self, skipped: &[String]) -> Result<Vec<ImportedUser>, DumpError> {
        if self.0.is_empty() {
            return Err(DumpError::Empty);
        }
        let mut users = Vec::new();
        for (name, entries) in self.0.into_iter().filter(|(name, _)| !skipped.contains(name)) {
            let mut set = Vec::new();
            let mut remove = ScramHash::ALL.to_vec();
            let mut line_of_credential = None;
            for (hash, Entry { line, keys }) in entries {
                if let Some(keys) = keys {
                    set.push(keys.decode(hash, line)?);
                    remove.retain(|other| *other != hash);
                    line_of_credential = Some(line);
                }
            }
            match (name.parse::<UserName>(), line_of_credential) {
                (Ok(name), _) if !name.is_admin() => users.push(ImportedUser { name, set, remove }),
                (Ok(_), Some(line)) => return Err(DumpError::Admin(line)),
                (Err(error), Some(line)) => return Err(DumpError::Name(line, error)),
                // The cluster has no credential of such a name, and so nothing to remove.
                (_, None) => {}
            }
        }
        Ok(users)
    }
}

impl EncodedKeys {
    /// Parses the first four fields of `KEY=VALUE,…`, in any order.
    fn of_fields(text: &str) -> Option<Self> {
        let fields: BTreeMap<&str, &str> = text.split(',').take(4).filter_map(|field| field.split_once('=')).collect();
        let field = |name| fields.get(name).map(|value| (*value).to_owned());
        Some(Self {
            salt: field("salt")?,
            stored_key: field("stored_key")?,
            server_key: field("server_key")?,
            iterations: field("iterations")?.parse().ok()?,
        })
    }

    fn decode(&self, hash: ScramHash, line: u64) -> Result<ScramCredential, DumpError> {
        let bytes = |text: &str| STANDARD.decode(text).map(Bytes::from).map_err(|_| DumpError::Malformed(line));
        let salt = bytes(&self.salt)?;
        let stored_key = bytes(&self.stored_key)?;
        let server_key = bytes(&self.server_key)?;
        ScramCredential::new(hash, salt, self.iterations, stored_key, server_key)
            .map_err(|error| DumpError::Credential(line, error))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(kind: &str, data: &Value) -> String {
        let payload = json!({"type": kind, "version": 0, "data": data});
        format!("| offset: 7 CreateTime: 1 keySize: -1 valueSize: 9 sequence: -1 headerKeys: [] payload: {payload}\n")
    }

    fn key(byte: u8, length: usize) -> String {
        STANDARD.encode(vec![byte; length])
    }

    fn upsertion(name: &str, iterations: u32) -> String {
        let data = json!({
            "name": name, "mechanism": 1, "salt": "c2FsdA==", "storedKey": key(1, 32), "serverKey": key(2, 32),
            "iterations": iterations,
        });
        record("USER_SCRAM_CREDENTIAL_RECORD", &data)
    }

    fn removal(name: &str) -> String {
        record("REMOVE_USER_SCRAM_CREDENTIAL_RECORD", &json!({"name": name, "mechanism": 1}))
    }

    fn credential(hash: ScramHash, length: usize, iterations: u32) -> ScramCredential {
        let (stored_key, server_key) = (vec![1; length].into(), vec![2; length].into());
        ScramCredential::new(hash, "salt".into(), iterations, stored_key, server_key).expect("is valid")
    }

    fn parse(text: &str) -> Result<Vec<ImportedUser>, DumpError> {
        let mut dump = Dump::default();
        for (number, line) in (1..).zip(text.lines()) {
            dump.add_line(number, line)?;
        }
        dump.into_users(&["skipped".to_owned()])
    }

    #[test]
    fn last_record_of_a_user_counts() {
        let disguised = record("CONFIG_RECORD", &json!({"value": upsertion("eve", 4_096)}));
        let lines = [
            "Dumping 0.log\n".to_owned(),
            upsertion("ann", 1),
            removal("ann"),
            upsertion("ann", 8_192),
            disguised,
            upsertion("bob", 4_096),
            removal("bob"),
            upsertion("*", 4_096),
            removal("*"),
            removal("admin"),
            upsertion("skipped", 1),
        ];
        let users = parse(&lines.concat()).expect("is valid");
        assert_eq!(Vec::from_iter(users.iter().map(|user| user.name.as_str())), ["ann", "bob"]);
        assert_eq!(users[0].set, [credential(ScramHash::Sha256, 32, 8_192)]);
        assert_eq!(users[0].remove, [ScramHash::Sha512]);
        assert_eq!((&users[1].set, &users[1].remove), (&vec![], &ScramHash::ALL.to_vec()));
    }

    #[test]
    fn users_of_zookeeper_have_both_mechanisms_among_their_quotas() {
        let fields = |length| {
            format!("salt=c2FsdA==,stored_key={},server_key={},iterations=4096", key(1, length), key(2, length))
        };
        let text = format!(
            "Configs for user-principal 'CN=o'brien,O=Shop' are SCRAM-SHA-512={},producer_byte_rate=1,SCRAM-SHA-256={}\r\n\
             Configs for user-principal 'bob' are producer_byte_rate=1\n\
             Configs for default user-principal are producer_byte_rate=1\n",
            fields(64),
            fields(32)
        );
        let users = parse(&text).expect("is valid");
        assert_eq!(Vec::from_iter(users.iter().map(|user| user.name.as_str())), ["CN=o'brien,O=Shop"]);
        assert_eq!(users[0].set, [credential(ScramHash::Sha256, 32, 4_096), credential(ScramHash::Sha512, 64, 4_096)]);
    }

    #[test]
    fn invalid_input_is_refused_with_its_line_and_without_its_keys() {
        let valid = upsertion("ann", 4_096);
        for (text, part) in [
            (format!("{valid}{}", &valid[..valid.len() - 9]), "line 2 is incomplete"),
            (upsertion("ann", 20_000), "line 1: SCRAM-SHA-256 with 20000 iterations"),
            (upsertion("a\tb", 4_096), "line 1: a user name"),
            (upsertion("admin", 4_096), "--skip admin"),
            (
                "SCRAM credential configs for user-principal 'ann' are SCRAM-SHA-256=iterations=4096".to_owned(),
                "no keys",
            ),
        ] {
            let message = parse(&text).err().expect(part).to_string();
            assert!(message.contains(part) && !message.contains(&key(1, 32)), "{message}");
        }
    }
}
