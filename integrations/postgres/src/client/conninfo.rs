//! Connection strings in libpq's two forms: `host=db user=quipu` and `postgresql://quipu@db`.
//!
//! Supports one host, and the keywords in [`KEYWORDS`]. Rejects all others, since ignoring one could
//! weaken security. Errors never contain a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use super::syntax::{self, SyntaxError};

/// Supported keywords, and the variables that supply their defaults.
const KEYWORDS: &[(&str, &str)] = &[
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("dbname", "PGDATABASE"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("application_name", "PGAPPNAME"),
    ("options", "PGOPTIONS"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
];

/// An invalid connection string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConninfoError {
    /// The text has neither form.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// A keyword is not supported.
    #[error(
        "unsupported keyword {0:?} in the connection string: expected one of {known}",
        known = KEYWORDS.iter().map(|(keyword, _)| *keyword).collect::<Vec<_>>().join(", ")
    )]
    Keyword(String),
    /// The port is invalid. It is not quoted, since in a malformed URI it may be the password.
    #[error("invalid port in the connection string: expected a number up to 65535")]
    Port,
    /// A value is invalid.
    #[error("invalid {keyword} {value:?}: expected {expected}")]
    Value {
        /// Its keyword.
        keyword: &'static str,
        /// The value.
        value: String,
        /// The valid values.
        expected: &'static str,
    },
}

/// libpq's `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS only if the server rejects a plaintext login.
    Allow,
    /// TLS if it works. The default.
    Prefer,
    /// TLS. Verifies the certificate's issuer only if there is a root certificate.
    Require,
    /// TLS, and verifies the certificate's issuer.
    VerifyCa,
    /// TLS, and verifies the certificate's issuer and host name.
    VerifyFull,
}

/// libpq's `channel_binding`: the use of SCRAM-SHA-256-PLUS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelBinding {
    /// Channel binding is never used.
    Disable,
    /// Channel binding is used if the server offers it. The default.
    Prefer,
    /// Always. A login without channel binding fails.
    Require,
}

/// Address of a server, and the login. The fields have the names of libpq's keywords.
///
/// `Display` and `Debug` show only the user and the address.
#[derive(Clone, PartialEq, Eq, derive_more::Display, derive_more::Debug)]
#[display("{}@{}", self.user, self.address())]
#[debug("{self}")]
pub struct Conninfo {
    /// Host name, IP address, or directory of a Unix socket. Default: `localhost`.
    pub host: String,
    /// IP address to connect to instead of resolving `host`.
    pub hostaddr: Option<String>,
    /// Default: 5432.
    pub port: u16,
    /// Default: the variable `USER`, then `postgres`.
    pub user: String,
    /// Database of SQL connections. Default: `postgres`, unlike libpq.
    pub dbname: String,
    /// Password; else it is looked up in `passfile`.
    pub password: Option<String>,
    /// Default: `~/.pgpass`.
    pub passfile: Option<PathBuf>,
    /// Name in `pg_stat_activity`. A receiver streams under the name of its slot instead. Default: `quipu-postgres`.
    pub application_name: String,
    /// Command-line options for the server process.
    pub options: Option<String>,
    /// Time limit for connecting and logging in. Default: 10 s. The value 0 also selects 10 s.
    pub connect_timeout: Duration,
    /// Use of TLS. Unix sockets never use it.
    pub sslmode: SslMode,
    /// File of trusted CAs. Default: `~/.postgresql/root.crt`, if it exists.
    pub sslrootcert: Option<PathBuf>,
    /// File of the client's certificate.
    pub sslcert: Option<PathBuf>,
    /// File of the client's private key. Default: `sslcert`.
    pub sslkey: Option<PathBuf>,
    /// Use of channel binding.
    pub channel_binding: ChannelBinding,
}

impl Conninfo {
    /// Parses `text`, with defaults from the environment variables of this process.
    pub fn with_process_defaults(text: &str) -> Result<Self, ConninfoError> {
        Self::parse(text, |name| std::env::var(name).ok())
    }

    /// Parses `text`, with defaults from `variable`, which returns the value of an environment variable.
    pub fn parse(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, ConninfoError> {
        let mut values = BTreeMap::new();
        for &(keyword, name) in KEYWORDS {
            if let Some(default) = variable(name) {
                values.insert(keyword, default);
            }
        }
        for (keyword, value) in syntax::pairs(text)? {
            let Some(&(known, _)) = KEYWORDS.iter().find(|(known, _)| *known == keyword) else {
                return Err(ConninfoError::Keyword(keyword));
            };
            values.insert(known, value);
        }
        let get = |keyword: &str| values.get(keyword).filter(|value| !value.is_empty()).cloned();
        let get_or = |keyword, default: &str| get(keyword).unwrap_or_else(|| default.to_owned());
        let invalid = |keyword, expected| ConninfoError::Value { keyword, value: get_or(keyword, ""), expected };
        let in_home = |name| variable("HOME").map(|home| Path::new(&home).join(name));
        let host = get("host").or_else(|| get("hostaddr")).unwrap_or_else(|| "localhost".to_owned());
        if host.contains(',') {
            return Err(invalid("host", "one host"));
        }
        let seconds: u32 = get_or("connect_timeout", "0").parse().map_err(|_| invalid("connect_timeout", "seconds"))?;
        Ok(Self {
            host,
            hostaddr: get("hostaddr"),
            port: get_or("port", "5432").parse().map_err(|_| ConninfoError::Port)?,
            user: get("user").or_else(|| variable("USER")).unwrap_or_else(|| "postgres".to_owned()),
            dbname: get_or("dbname", "postgres"),
            password: get("password"),
            passfile: get("passfile").map(PathBuf::from).or_else(|| in_home(".pgpass")),
            application_name: get_or("application_name", "quipu-postgres"),
            options: get("options"),
            connect_timeout: Duration::from_secs(if seconds == 0 { 10 } else { seconds.into() }),
            sslmode: match get_or("sslmode", "prefer").as_str() {
                "disable" => SslMode::Disable,
                "allow" => SslMode::Allow,
                "prefer" => SslMode::Prefer,
                "require" => SslMode::Require,
                "verify-ca" => SslMode::VerifyCa,
                "verify-full" => SslMode::VerifyFull,
                _ => return Err(invalid("sslmode", "disable, allow, prefer, require, verify-ca or verify-full")),
            },
            sslrootcert: get("sslrootcert")
                .map(PathBuf::from)
                .or_else(|| in_home(".postgresql/root.crt").filter(|path| path.exists())),
            sslcert: get("sslcert").map(PathBuf::from),
            sslkey: get("sslkey").map(PathBuf::from),
            channel_binding: match get_or("channel_binding", "prefer").as_str() {
                "disable" => ChannelBinding::Disable,
                "prefer" => ChannelBinding::Prefer,
                "require" => ChannelBinding::Require,
                _ => return Err(invalid("channel_binding", "disable, prefer or require")),
            },
        })
    }

    /// Returns true if the server is reached through a Unix socket.
    pub fn is_unix_socket(&self) -> bool {
        self.hostaddr.is_none() && self.host.starts_with('/')
    }

    /// Returns `host:port`, or the path of the Unix socket.
    pub fn address(&self) -> String {
        match self.hostaddr.as_ref().unwrap_or(&self.host) {
            directory if self.is_unix_socket() => format!("{directory}/.s.PGSQL.{}", self.port),
            host if host.contains(':') => format!("[{host}]:{}", self.port),
            host => format!("{host}:{}", self.port),
        }
    }
}

/// Parses without environment variables and without default files.
impl FromStr for Conninfo {
    type Err = ConninfoError;

    fn from_str(text: &str) -> Result<Self, ConninfoError> {
        Self::parse(text, |_| None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Conninfo {
        text.parse().expect(text)
    }

    #[test]
    fn both_forms_mean_the_same() {
        let keywords = parsed(r"host = ::1 port=5433 user=a@b password='it\'s a' dbname=d sslmode=verify-full");
        assert_eq!(keywords, parsed("postgresql://a%40b:it's%20a@[::1]:5433/d?sslmode=verify-full"));
        assert_eq!(keywords.password.as_deref(), Some("it's a"));
        assert_eq!(format!("{keywords:?}"), "a@b@[::1]:5433");
        assert_eq!(parsed("postgres://%2Frun%2Fpg").address(), "/run/pg/.s.PGSQL.5432");
        assert_eq!(parsed("postgres://"), parsed(""));
    }

    #[test]
    fn string_overrides_variables() {
        let variable = |name: &str| matches!(name, "PGHOST" | "PGPASSWORD").then(|| "variable".to_owned());
        for text in ["host=db", "postgres://ann@db"] {
            let info = Conninfo::parse(text, variable).expect("valid");
            assert_eq!((info.host.as_str(), info.password.as_deref()), ("db", Some("variable")));
        }
    }

    #[test]
    fn errors_quote_no_part_of_a_password() {
        for uri in ["u:xyz/xyz@h", "u:xyz@xyz@h", "u:1/xyz?xyz@h", "u:xyz", "h?password=xyz@xyz"] {
            let error = format!("postgres://{uri}").parse::<Conninfo>().expect_err(uri);
            assert!(!error.to_string().contains("xyz"), "{error}");
        }
        for start in ["postgresql+psycopg://", " postgres://", "\"postgres://"] {
            let error = format!("{start}u:xyz@h/db?sslmode=require").parse::<Conninfo>().expect_err(start);
            assert!(!error.to_string().contains("xyz"), "{error}");
        }
    }

    #[test]
    fn invalid_strings_are_rejected() {
        for text in
            ["db", "host='a", "sslcrl=x", "host=a,b", "port=65536", "sslmode=on", "postgres://a/%0", "postgres://%00"]
        {
            assert!(text.parse::<Conninfo>().is_err(), "{text}");
        }
    }
}
