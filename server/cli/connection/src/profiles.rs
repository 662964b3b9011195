//! The file of profiles: named values for the flags that select a cluster and a user.
//!
//! ```toml
//! default = "production"
//!
//! [profiles.production]
//! bootstrap = ["db-1:7001", "db-2:7001"]
//! certs = "/etc/quipu/client"
//! user = "billing"
//! secret_file = "/etc/quipu/billing.secret"
//! ```
//!
//! It contains no secret, and only absolute paths.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quipu_sdk::{NameError, UserName};
use serde::{Deserialize, Serialize};

use crate::ConnectError;

/// Value of --profile that selects no profile, not even the default one.
pub const NO_PROFILE: &str = "none";

/// Content of the file.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Profiles {
    /// Name of the profile that is used if a command names none.
    pub default: Option<String>,
    /// Profiles by their names.
    pub profiles: BTreeMap<String, Profile>,
}

/// Values of --bootstrap, --cluster-name, --certs, --user, --secret-file and --oauth-token-file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Profile {
    /// Addresses of nodes.
    pub bootstrap: Vec<String>,
    /// Name that the nodes have to have for their cluster.
    pub cluster_name: Option<String>,
    /// Directory of certificates.
    pub certs: Option<PathBuf>,
    /// Name of the user that logs in with a secret.
    pub user: Option<String>,
    /// File with that secret.
    pub secret_file: Option<PathBuf>,
    /// File with a token, instead of a user and a secret.
    pub oauth_token_file: Option<PathBuf>,
}

/// Error of a profile with a value that no command could use.
#[derive(Debug, thiserror::Error)]
pub enum InvalidProfile {
    /// The user's name is invalid.
    #[error(transparent)]
    User(#[from] NameError),
    /// This path would depend on the working directory.
    #[error("invalid path {}: expected an absolute one", .0.display())]
    RelativePath(PathBuf),
}

/// Error of the file's content.
#[derive(Debug, thiserror::Error)]
enum InvalidFile {
    #[error("{message}")]
    Syntax { message: String },
    #[error("line {line}: {message}")]
    SyntaxOfLine { line: usize, message: String },
    #[error("profile {name}: {reason}")]
    Profile { name: String, reason: InvalidProfile },
}

/// Returns the path of the file; `None` if the process has no home directory.
pub fn location(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    // The XDG Base Directory Specification ignores relative paths.
    let directory = |name: &str| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let configuration = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(configuration.join("quipu/profiles.toml"))
}

impl Profiles {
    /// Reads the file. A missing file has no profiles.
    pub fn read(path: &Path) -> Result<Self, ConnectError> {
        match fs::read_to_string(path) {
            Ok(text) => {
                Self::parse(&text).map_err(|why| ConnectError::Invalid(format!("invalid {}: {why}", path.display())))
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(Self::default()),
            Err(source) => Err(ConnectError::Unreadable { what: path.display().to_string(), source }),
        }
    }

    /// Returns the text of the file.
    pub fn to_text(&self) -> Result<String, ConnectError> {
        toml::to_string(self).map_err(|error| ConnectError::Invalid(format!("cannot save the profiles: {error}")))
    }

    /// Returns the profile `name`.
    pub fn get(&self, name: &str) -> Result<&Profile, ConnectError> {
        let unknown = || ConnectError::Invalid(format!("there is no profile {name:?}: see quipu profile list"));
        self.profiles.get(name).ok_or_else(unknown)
    }

    /// Returns the profile `name`, or else the default one, or else an empty one.
    pub fn select(&self, name: Option<&str>) -> Result<Profile, ConnectError> {
        match name.or(self.default.as_deref()) {
            Some(name) => self.get(name).cloned(),
            None => Ok(Profile::default()),
        }
    }

    fn parse(text: &str) -> Result<Self, InvalidFile> {
        let profiles: Self = toml::from_str(text).map_err(|error| {
            // The error's own text quotes the line, in which somebody may have put a secret.
            let message = error.message().to_owned();
            let Some(span) = error.span() else { return InvalidFile::Syntax { message } };
            let line = text.bytes().take(span.start).filter(|byte| *byte == b'\n').count() + 1;
            InvalidFile::SyntaxOfLine { line, message }
        })?;
        for (name, profile) in &profiles.profiles {
            profile.check().map_err(|reason| InvalidFile::Profile { name: name.clone(), reason })?;
        }
        Ok(profiles)
    }
}

impl Profile {
    /// Checks the user's name, and that the paths are absolute.
    pub fn check(&self) -> Result<(), InvalidProfile> {
        if let Some(user) = &self.user {
            user.parse::<UserName>()?;
        }
        match self.certs.iter().chain(&self.secret_file).chain(&self.oauth_token_file).find(|path| path.is_relative()) {
            Some(path) => Err(InvalidProfile::RelativePath(path.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profiles() -> Profiles {
        let production = Profile {
            bootstrap: vec!["db-1:7001".to_owned(), "db-2:7001".to_owned()],
            cluster_name: Some("payments".to_owned()),
            certs: Some("/etc/quipu/a \"quoted\" name".into()),
            user: Some("ann@example.org".to_owned()),
            secret_file: Some("/etc/quipu/secret".into()),
            oauth_token_file: None,
        };
        let local = Profile { bootstrap: vec!["127.0.0.1:7001".to_owned()], ..Profile::default() };
        let profiles = [("eu.production".to_owned(), production), ("local".to_owned(), local)];
        Profiles { default: Some("local".to_owned()), profiles: profiles.into() }
    }

    #[test]
    fn written_profiles_are_read_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("profiles.toml");
        assert_eq!(Profiles::read(&path).expect("a missing file"), Profiles::default());
        for profiles in [profiles(), Profiles::default()] {
            fs::write(&path, profiles.to_text().expect("has a text")).expect("is written");
            assert_eq!(Profiles::read(&path).expect("is valid"), profiles);
        }
    }

    #[test]
    fn named_profile_overrides_the_default_one() {
        let profiles = profiles();
        assert_eq!(profiles.select(None).expect("the default"), profiles.profiles["local"]);
        assert_eq!(profiles.select(Some("eu.production")).expect("exists"), profiles.profiles["eu.production"]);
        profiles.select(Some("staging")).expect_err("an unknown name does not fall back to the default");
        assert_eq!(Profiles { default: None, ..profiles }.select(None).expect("no profile"), Profile::default());
    }

    #[test]
    fn invalid_file_is_explained_without_quoting_it() {
        let why = |text: &str| Profiles::parse(text).expect_err(text).to_string();
        let secret = why("[profiles.a]\nuser = \"ann\"\nsecret = \"quipu_secret_marked\"\n");
        assert!(secret.starts_with("line 3: unknown field `secret`") && !secret.contains("marked"), "{secret}");
        assert!(why("default = \"a\"\n[profiles.a\n").starts_with("line 2: "));
        assert_eq!(why("[profiles.a]\ncerts = \"certs\"\n"), "profile a: invalid path certs: expected an absolute one");
        assert!(why("[profiles.a]\nuser = \"*\"\n").starts_with("profile a: a user name "));
    }

    #[test]
    fn file_is_in_the_configuration_directory_of_xdg() {
        let at = |xdg: Option<&str>, home: Option<&str>| {
            location(|name| if name == "HOME" { home.map(OsString::from) } else { xdg.map(OsString::from) })
        };
        assert_eq!(at(Some("/xdg"), Some("/home/ann")), Some("/xdg/quipu/profiles.toml".into()));
        for xdg in [None, Some(""), Some("relative")] {
            assert_eq!(at(xdg, Some("/home/ann")), Some("/home/ann/.config/quipu/profiles.toml".into()));
        }
        assert_eq!(at(None, None), None);
    }
}
