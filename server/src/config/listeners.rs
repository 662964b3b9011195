//! The listeners for Kafka's clients: their names, addresses and security.
//!
//! ```text
//!   kafka.listen                       INSIDE://0.0.0.0:9092,OUTSIDE://0.0.0.0:19092
//!   kafka.advertise                    INSIDE://quipu:9092,OUTSIDE://localhost:19092
//!   kafka.listeners.outside.protocol   SASL_SSL
//! ```
//!
//! An option that could have no effect on its listener is refused, because the operator may rely on it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quipu_protocol::UserName;

use super::ConfigError;
use super::keys::{KAFKA_ADVERTISE, KAFKA_LISTEN, variable_of};
use super::mapping_rules::MappingRules;
use super::nearest::nearest;

/// Maximum number of listeners of a node.
const MAX_LISTENERS: usize = 16;
/// Maximum length of a listener's name, in bytes.
const MAX_NAME_BYTES: usize = 64;
/// Name of a listener whose address has none.
const DEFAULT_NAME: &str = "DEFAULT";

/// Key of the table that has a table of options for each listener.
pub(super) const LISTENERS: &str = "kafka.listeners";

const PROTOCOL: &str = "protocol";
const ANONYMOUS_USER: &str = "anonymous_user";
const ALLOW_TLS12: &str = "allow_tls12";
const CERTS_DIR: &str = "certs_dir";
const CLIENT_CA_FILE: &str = "client_ca_file";
const MAPPING_RULES: &str = "principal_mapping_rules";
/// The options of a listener. None is the end of another one, so that an environment variable names exactly one.
const OPTIONS: [&str; 6] = [PROTOCOL, ANONYMOUS_USER, ALLOW_TLS12, CERTS_DIR, CLIENT_CA_FILE, MAPPING_RULES];

/// The encryption and the login of a listener, as in the setting `security.protocol` of Kafka's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum SecurityProtocol {
    /// No TLS, and no login.
    #[display("PLAINTEXT")]
    Plaintext,
    /// No TLS, and a login by SASL.
    #[display("SASL_PLAINTEXT")]
    SaslPlaintext,
    /// TLS, and a login by certificate.
    #[display("SSL")]
    Ssl,
    /// TLS, and a login by SASL.
    #[display("SASL_SSL")]
    SaslSsl,
}

/// A listener for Kafka's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerConfig {
    /// Its name, in capitals. Clients are sent to the listeners of the same name on other nodes.
    pub name: String,
    /// Address to listen on, `host:port`.
    pub listen: String,
    /// Address to which clients connect, if it is configured.
    pub advertise: Option<String>,
    /// Its protocol. Without one, a node with certificates accepts both `SSL` and `SASL_SSL`, and any other node
    /// accepts `PLAINTEXT`.
    pub protocol: Option<SecurityProtocol>,
    /// User as which clients without a login act.
    pub anonymous_user: Option<UserName>,
    /// True if TLS 1.2 is accepted.
    pub allows_tls12: bool,
    /// Directory with the certificate that the listener presents instead of the node's.
    pub certs_directory: Option<PathBuf>,
    /// File with the CAs that the listener trusts instead of the cluster's.
    pub client_ca_file: Option<PathBuf>,
    /// Rules that name the user of a certificate by its subject. They are always set if `client_ca_file` is.
    pub mapping_rules: Option<MappingRules>,
}

/// The key of one option of one listener.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{LISTENERS}.{}.{option}", listener.to_ascii_lowercase())]
pub(super) struct OptionKey {
    listener: String,
    option: &'static str,
}

impl SecurityProtocol {
    fn named(name: &str) -> Option<Self> {
        let all = [Self::Plaintext, Self::SaslPlaintext, Self::Ssl, Self::SaslSsl];
        all.into_iter().find(|protocol| protocol.to_string().eq_ignore_ascii_case(name))
    }
}

impl OptionKey {
    /// Parses `kafka.listeners.NAME.OPTION`.
    pub(super) fn parse(key: &str) -> Result<Self, ConfigError> {
        let rest = key.strip_prefix(LISTENERS).and_then(|rest| rest.strip_prefix('.'));
        let (listener, option) = rest.and_then(|rest| rest.split_once('.')).unwrap_or_default();
        let Some(option) = OPTIONS.into_iter().find(|known| *known == option) else {
            return Err(ConfigError::UnknownKey { key: key.to_owned(), nearest: nearest(option, OPTIONS) });
        };
        Ok(Self { listener: checked_name(LISTENERS, listener)?, option })
    }

    /// Returns the key that an environment variable sets, if that is an option of a listener.
    pub(super) fn of_variable(variable: &str) -> Option<Self> {
        let rest = variable.strip_prefix(&variable_of(LISTENERS))?.strip_prefix('_')?;
        OPTIONS.into_iter().find_map(|option| {
            let listener = rest.strip_suffix(&option.to_ascii_uppercase())?.strip_suffix('_')?;
            Some(Self { listener: checked_name(LISTENERS, listener).ok()?, option })
        })
    }
}

/// Builds the listeners from the values of `kafka.listen` and `kafka.advertise`, and from their options. The caller
/// checks the addresses.
pub(super) fn parse(
    listen: &str,
    advertise: Option<&str>,
    options: &BTreeMap<OptionKey, String>,
) -> Result<Vec<ListenerConfig>, ConfigError> {
    let mut listeners = Vec::new();
    for (name, address) in named_addresses(KAFKA_LISTEN, listen)? {
        // Kafka writes all interfaces as an empty host.
        let listen = if address.starts_with(':') { format!("0.0.0.0{address}") } else { address };
        let protocol = SecurityProtocol::named(&name);
        listeners.push(ListenerConfig { name, listen, protocol, ..ListenerConfig::default() });
    }
    let unknown = |first: String| ConfigError::Contradiction {
        first,
        second: format!("{KAFKA_LISTEN} = {listen}"),
        relation: "no listener has that name. An address without NAME:// has the name DEFAULT",
    };

    if let Some(advertise) = advertise {
        for (name, address) in named_addresses(KAFKA_ADVERTISE, advertise)? {
            let listener = listeners.iter_mut().find(|listener| listener.name == name);
            let listener = listener.ok_or_else(|| unknown(format!("{KAFKA_ADVERTISE} = {name}://{address}")))?;
            listener.advertise = Some(address);
        }
    }
    for (key, value) in options {
        let listener = listeners.iter_mut().find(|listener| listener.name == key.listener);
        listener.ok_or_else(|| unknown(key.to_string()))?.set(key, value)?;
    }

    for listener in &mut listeners {
        listener.check_options()?;
        if listener.client_ca_file.is_some() {
            listener.mapping_rules.get_or_insert_with(MappingRules::whole_subject);
        }
    }
    Ok(listeners)
}

/// Parses the value of `key`, a list of `NAME://host:port` and `host:port`.
fn named_addresses(key: &str, list: &str) -> Result<Vec<(String, String)>, ConfigError> {
    let refused = |expected| ConfigError::BadValue { key: key.to_owned(), found: format!("{list:?}"), expected };
    let mut addresses: Vec<(String, String)> = Vec::new();
    for entry in list.split(',').map(str::trim) {
        let (name, address) = entry.split_once("://").unwrap_or((DEFAULT_NAME, entry));
        let name = checked_name(key, name)?;
        if addresses.iter().any(|(other, _)| *other == name) {
            return Err(refused("another name for each listener, as in INSIDE://host:port,OUTSIDE://host:port"));
        }
        if addresses.len() == MAX_LISTENERS {
            return Err(refused("at most 16 listeners"));
        }
        addresses.push((name, address.to_owned()));
    }
    Ok(addresses)
}

/// Returns the name of a listener in capitals. `key` is the setting in which it stands.
fn checked_name(key: &str, name: &str) -> Result<String, ConfigError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || character == '_';
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_ascii_uppercase());
    }
    let expected = "a listener's name of 1 to 64 letters, digits and underscores";
    Err(ConfigError::BadValue { key: key.to_owned(), found: format!("{name:?}"), expected })
}

impl ListenerConfig {
    /// Returns false for the listener whose address was given without a name.
    pub fn has_name(&self) -> bool {
        self.name != DEFAULT_NAME
    }

    /// Returns true if the listener has a certificate, CAs, rules or a version of TLS that the node does not have.
    pub fn has_tls_options(&self) -> bool {
        self.tls_option().is_some()
    }

    /// Returns the first option that is set and needs TLS.
    fn tls_option(&self) -> Option<&'static str> {
        let of_server = [(ALLOW_TLS12, self.allows_tls12), (CERTS_DIR, self.certs_directory.is_some())];
        first_set(of_server).or(self.client_certificate_option())
    }

    /// Returns the first option that is set and concerns the certificates of clients.
    fn client_certificate_option(&self) -> Option<&'static str> {
        first_set([(CLIENT_CA_FILE, self.client_ca_file.is_some()), (MAPPING_RULES, self.mapping_rules.is_some())])
    }

    fn set(&mut self, key: &OptionKey, value: &str) -> Result<(), ConfigError> {
        let refused = |expected| ConfigError::BadValue { key: key.to_string(), found: format!("{value:?}"), expected };
        match key.option {
            PROTOCOL => {
                let protocol = SecurityProtocol::named(value)
                    .ok_or_else(|| refused("PLAINTEXT, SASL_PLAINTEXT, SSL or SASL_SSL"))?;
                if self.protocol.is_some_and(|of_name| of_name != protocol) {
                    return Err(refused("the protocol after which the listener is named, or another name"));
                }
                self.protocol = Some(protocol);
            }
            ANONYMOUS_USER => {
                let user = value.parse().ok().filter(|user: &UserName| !user.is_admin());
                self.anonymous_user = Some(user.ok_or_else(|| refused("the name of a user other than admin"))?);
            }
            ALLOW_TLS12 => self.allows_tls12 = value.parse().map_err(|_| refused("true or false"))?,
            CERTS_DIR => self.certs_directory = Some(value.into()),
            CLIENT_CA_FILE => self.client_ca_file = Some(value.into()),
            MAPPING_RULES => {
                let rules = value.parse().map_err(|source| ConfigError::BadRules { key: key.to_string(), source })?;
                self.mapping_rules = Some(rules);
            }
            other => unreachable!("{other} is not in OPTIONS"),
        }
        Ok(())
    }

    /// Checks that each option has an effect under the listener's protocol.
    fn check_options(&self) -> Result<(), ConfigError> {
        use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
        let contradiction = |option, relation| {
            let first = OptionKey { listener: self.name.clone(), option }.to_string();
            let protocol = self.protocol.map_or("the default".to_owned(), |protocol| protocol.to_string());
            Err(ConfigError::Contradiction { first, second: format!("its protocol, {protocol}"), relation })
        };
        if let Some(option) = self.tls_option()
            && matches!(self.protocol, Some(Plaintext | SaslPlaintext))
        {
            return contradiction(option, "the listener has no TLS");
        }
        if let Some(option) = self.client_certificate_option()
            && self.protocol == Some(SaslSsl)
        {
            return contradiction(option, "the listener asks for no certificate. Without a protocol, it accepts both");
        }
        if self.anonymous_user.is_some() && !matches!(self.protocol, Some(Plaintext | Ssl)) {
            return contradiction(ANONYMOUS_USER, "clients without a login need the protocol SSL or PLAINTEXT");
        }
        Ok(())
    }
}

fn first_set(options: [(&'static str, bool); 2]) -> Option<&'static str> {
    options.into_iter().find(|(_, is_set)| *is_set).map(|(option, _)| option)
}
