//! The flags, variables and profiles that select a cluster and a user, for `quipu` and `quipu-postgres`.
//!
//! A crate of its own, so that a program can accept them without the commands of `quipu`.
#![forbid(unsafe_code)]

mod choice;
mod error;
pub mod profiles;
mod token_file;

use std::env;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_sdk::system::tls::{Pem, SystemTls};
use quipu_sdk::{Client, ClientConfig, Environment, Login, Secret};

use self::choice::{Choice, SECRET_VARIABLE, SecretSource};
pub use self::error::ConnectError;
use self::profiles::{NO_PROFILE, Profile, Profiles};

/// Heading of the flags for TLS and the login in `--help`.
const LOGIN_HEADING: &str = "TLS, login and profile";
/// Maximum number of bytes that are read from a file with a secret.
const MAX_SECRET_FILE_BYTES: u64 = 4_096;

/// Addresses of the cluster, the login, and the time limit of retries.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection to the cluster")]
pub struct ConnectionFlags {
    /// Addresses of nodes of the cluster: host:port,host:port,… Use the ports of Quipu's own
    /// protocol, such as 7001, and not those for Kafka's clients. One reachable node is enough.
    /// Required by every command that uses a cluster, unless a profile has them.
    #[arg(
        long,
        global = true,
        value_name = "ADDRESS,…",
        env = "QUIPU_BOOTSTRAP",
        hide_env_values = true,
        value_delimiter = ','
    )]
    bootstrap: Vec<String>,
    /// Give up after retrying for this long, from 1s to 1d. A plain number counts seconds. Default: 30s;
    /// 2m for appended records; 3s for quipu top.
    ///
    /// After a timeout, exit code 4 means that nothing was changed, and 3 that something may have
    /// been. The election of a new leader takes up to two seconds. If there is no response for one
    /// or two seconds, standard error names the addresses that are tried.
    #[arg(long, global = true, value_name = "DURATION", value_parser = quipu_sdk::units::seconds_in(1..=86_400))]
    timeout: Option<Duration>,
    // A field's name is the id of its argument, and clap shares the value of a global argument with
    // all arguments of that id. `cluster_name` and `certs` must have the ids of the flags of `quipu serve`,
    // which then replace them. The others must differ from the ids of all commands.
    /// Use only nodes with this cluster_name, so that a stale address cannot lead to another cluster.
    /// Default: QUIPU_CLUSTER_NAME, then the profile, then any name.
    #[arg(long, global = true, value_name = "NAME")]
    cluster_name: Option<String>,
    /// Connect with TLS, and trust the CAs in ca.crt of this directory. Without --user, tls.crt and
    /// tls.key in it identify the user. Default: QUIPU_CERTS, then the profile, then no TLS.
    #[arg(long, global = true, value_name = "DIRECTORY", help_heading = LOGIN_HEADING)]
    certs: Option<PathBuf>,
    /// Log in as this user, with a secret. Needs --certs; a certificate in that directory is not
    /// presented. Default: QUIPU_USER, then the profile.
    #[arg(long = "user", global = true, value_name = "NAME", help_heading = LOGIN_HEADING)]
    login_user: Option<String>,
    /// File with the secret or the password of --user. Default: the file in QUIPU_SECRET_FILE or the secret itself
    /// in QUIPU_SECRET, then the profile.
    #[arg(long = "secret-file", global = true, value_name = "FILE", help_heading = LOGIN_HEADING)]
    login_secret_file: Option<PathBuf>,
    /// Log in with the OpenID provider's token in this file, as the user that it names. The file is
    /// read again every second. Needs --certs. Default: QUIPU_OAUTH_TOKEN_FILE, then the profile.
    #[arg(long, global = true, value_name = "FILE", help_heading = LOGIN_HEADING)]
    oauth_token_file: Option<PathBuf>,
    /// Profile that supplies the values which no flag and no variable sets; none: no profile.
    /// Default: QUIPU_PROFILE, then the one of quipu profile use.
    #[arg(long = "profile", global = true, value_name = "NAME", help_heading = LOGIN_HEADING)]
    profile_name: Option<String>,
}

impl ConnectionFlags {
    /// Creates a client, which connects when it is first used. Returns it with its environment.
    ///
    /// # Errors
    /// If no cluster is given, or a profile, a certificate or a secret cannot be used.
    pub fn connect(&self, environment: &Environment) -> Result<(Client, Environment), ConnectError> {
        let (config, environment) = self.prepare(environment)?;
        Ok((Client::new(config, environment.clone())?, environment))
    }

    /// Returns the directory of certificates from the flag, the variable or the profile.
    pub fn certs_directory(&self) -> Result<Option<PathBuf>, ConnectError> {
        Ok(self.chosen()?.values.certs)
    }

    /// Returns the addresses from the flag, the variable or the profile. Fails if there is none.
    pub fn addresses(&self) -> Result<Vec<String>, ConnectError> {
        self.chosen()?.addresses()
    }

    /// Returns the values from the flags, the variables and the profile together.
    pub fn resolved(&self) -> Result<Profile, ConnectError> {
        Ok(self.chosen()?.values)
    }

    /// Returns the values of the flags and the variables, without those of a profile.
    pub fn given(&self) -> Profile {
        self.flags_or_variables().values
    }

    /// Skips the default profile if a flag or a variable gives the addresses.
    ///
    /// This is meant for a program that runs unattended. Somebody may choose a default profile for another cluster, and
    /// that must not affect the program's next start.
    pub fn skip_default_profile_beside_addresses(&mut self) {
        let given = self.flags_or_variables();
        if given.profile.is_none() && !given.values.bootstrap.is_empty() {
            self.profile_name = Some(NO_PROFILE.to_owned());
        }
    }

    /// Value of --timeout, if it is given.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Returns the configuration of a client, and `environment` with the chosen TLS.
    pub fn prepare(&self, environment: &Environment) -> Result<(ClientConfig, Environment), ConnectError> {
        self.prepare_choice(&self.chosen()?, environment)
    }

    /// Creates a client of a second cluster. `target` is the name of a profile, or a list of addresses to reach without
    /// TLS. The login and the certificates in these flags are not used for it.
    pub fn other_client(&self, target: &str, environment: &Environment) -> Result<Client, ConnectError> {
        let choice = if target.contains(':') {
            let bootstrap = target.split(',').map(str::to_owned).collect();
            Choice { values: Profile { bootstrap, ..Profile::default() }, ..Choice::default() }
        } else {
            Self::with_profile(Choice { profile: Some(target.to_owned()), ..Choice::default() })?
        };
        let (config, environment) = self.prepare_choice(&choice, environment)?;
        Ok(Client::new(config, environment)?)
    }

    /// Reads the secret and the certificates that `choice` names. Returns the configuration of a client, and
    /// `environment` with the resulting TLS.
    fn prepare_choice(
        &self,
        choice: &Choice,
        environment: &Environment,
    ) -> Result<(ClientConfig, Environment), ConnectError> {
        let mut config = ClientConfig::new(choice.addresses()?);
        config.cluster_name.clone_from(&choice.values.cluster_name);
        config.retry_timeout = self.timeout().unwrap_or(config.retry_timeout);
        if let Some(path) = choice.token_file()? {
            config.login = Some(token_file::login(path, environment)?);
        } else if let Some((user, source)) = choice.login()? {
            config.login = Some(Login::new(user, &read_secret(&source)?));
        }
        let mut environment = environment.clone();
        if let Some(directory) = &choice.values.certs {
            let clock = Arc::clone(&environment.clock);
            // With a login, the client presents no certificate, so that only the login identifies the user.
            let tls = if config.login.is_some() {
                Pem::authorities_only(directory).and_then(|pem| SystemTls::from_pem(pem, clock))
            } else {
                SystemTls::open(directory, clock)
            };
            let unusable = |source| ConnectError::Certificates { directory: directory.clone(), source };
            environment.tls = Some(Arc::new(tls.map_err(unusable)?));
        }
        Ok((config, environment))
    }

    /// Merges the flags with the variables. A flag takes precedence.
    fn flags_or_variables(&self) -> Choice {
        let values = Profile {
            bootstrap: self.bootstrap.iter().map(|address| address.trim().to_owned()).collect(),
            cluster_name: self.cluster_name.clone(),
            certs: self.certs.clone(),
            user: self.login_user.clone(),
            secret_file: self.login_secret_file.clone(),
            oauth_token_file: self.oauth_token_file.clone(),
        };
        let flags = Choice { profile: self.profile_name.clone(), values, has_secret_variable: false };
        flags.or(Choice::of_variables(|name| env::var_os(name)))
    }

    /// Merges the flags, the variables and the profile.
    fn chosen(&self) -> Result<Choice, ConnectError> {
        Self::with_profile(self.flags_or_variables())
    }

    /// Fills in the missing values of `choice` from the profile that it names, or else from the default profile.
    fn with_profile(choice: Choice) -> Result<Choice, ConnectError> {
        if choice.profile.as_deref() == Some(NO_PROFILE) {
            return Ok(choice);
        }
        let profiles = match profiles::location(|name| env::var_os(name)) {
            Some(path) => Profiles::read(&path).map_err(|error| ConnectError::Profiles(Box::new(error)))?,
            None => Profiles::default(),
        };
        let profile = profiles.select(choice.profile.as_deref())?;
        Ok(choice.or_profile(profile))
    }
}

/// Reads a secret, which may be followed by a line break.
fn read_secret(source: &SecretSource) -> Result<Secret, ConnectError> {
    let (place, text) = match source {
        SecretSource::Variable => (
            SECRET_VARIABLE.to_owned(),
            env::var_os(SECRET_VARIABLE).unwrap_or_default().to_string_lossy().into_owned(),
        ),
        SecretSource::File(path) => {
            let mut text = String::new();
            let read = File::open(path).and_then(|file| file.take(MAX_SECRET_FILE_BYTES).read_to_string(&mut text));
            read.map_err(|source| ConnectError::Unreadable {
                what: format!("the secret in {}", path.display()),
                source,
            })?;
            (path.display().to_string(), text)
        }
    };
    Secret::from_line(&text).map_err(|error| ConnectError::Invalid(format!("{place}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn secret_file_may_end_with_a_line_feed_and_is_never_quoted() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        let read = |content: &str| {
            fs::write(&path, content).expect("is written");
            read_secret(&SecretSource::File(path.clone()))
        };
        assert_eq!(read("quipu_secret_marked\r\n").expect("a secret").expose(), "quipu_secret_marked");
        let message = read("quipu_secret_marked\nsecond line\n").expect_err("two lines").to_string();
        assert!(message.contains("invalid secret") && !message.contains("marked"), "{message}");
    }
}
