//! Choice of the cluster and the user. Each value comes from the first source that has it:
//!
//! ```text
//!   flag ──▶ variable ──▶ profile
//! ```
//!
//! Reads no file.

use std::ffi::OsString;
use std::path::PathBuf;

use quipu_sdk::UserName;

use crate::ConnectError;
use crate::profiles::Profile;

/// Connection values from one source (flags, variables or a profile), or merged from several.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// Name of the profile.
    pub(super) profile: Option<String>,
    pub(super) values: Profile,
    /// True if QUIPU_SECRET is set, and no earlier source names a secret.
    pub(super) has_secret_variable: bool,
}

/// Place of a user's secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SecretSource {
    File(PathBuf),
    /// The variable [`SECRET_VARIABLE`].
    Variable,
}

pub(super) const SECRET_VARIABLE: &str = "QUIPU_SECRET";
const NEEDS_TLS: &str = "a login needs TLS: set --certs or QUIPU_CERTS to a directory with the cluster's ca.crt";

impl Choice {
    /// Returns the values of the variables. An empty variable counts as unset.
    ///
    /// They are not left to clap, which would pass QUIPU_CERTS on to the --certs of `quipu serve`.
    pub(super) fn of_variables(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let value = |name: &str| variable(name).filter(|value| !value.is_empty());
        let text = |name: &str| value(name).map(|value| value.to_string_lossy().into_owned());
        let values = Profile {
            bootstrap: Vec::new(),
            cluster_name: text("QUIPU_CLUSTER_NAME"),
            certs: value("QUIPU_CERTS").map(PathBuf::from),
            user: text("QUIPU_USER"),
            secret_file: value("QUIPU_SECRET_FILE").map(PathBuf::from),
            oauth_token_file: value("QUIPU_OAUTH_TOKEN_FILE").map(PathBuf::from),
        };
        Self { profile: text("QUIPU_PROFILE"), values, has_secret_variable: value(SECRET_VARIABLE).is_some() }
    }

    /// Fills in missing values from `later`, a source of lower priority.
    pub(super) fn or(self, mut later: Self) -> Self {
        // A login is by a token or by a name and a secret. The first source that has a part of one decides which.
        if self.values.oauth_token_file.is_some() {
            later.values.user = None;
            later.values.secret_file = None;
            later.has_secret_variable = false;
        } else if self.names_user_or_secret() {
            later.values.oauth_token_file = None;
        }
        // The file and the variable are two forms of one value, the secret, so both come from the same source.
        let (secret_file, has_secret_variable) = if self.has_secret_variable || self.values.secret_file.is_some() {
            (self.values.secret_file, self.has_secret_variable)
        } else {
            (later.values.secret_file, later.has_secret_variable)
        };
        let values = Profile {
            bootstrap: if self.values.bootstrap.is_empty() { later.values.bootstrap } else { self.values.bootstrap },
            cluster_name: self.values.cluster_name.or(later.values.cluster_name),
            certs: self.values.certs.or(later.values.certs),
            user: self.values.user.or(later.values.user),
            secret_file,
            oauth_token_file: self.values.oauth_token_file.or(later.values.oauth_token_file),
        };
        Self { profile: self.profile.or(later.profile), values, has_secret_variable }
    }

    /// Fills in missing values from `profile`. If `self` names another user than the profile does, the profile's secret
    /// is not used.
    pub(super) fn or_profile(self, mut profile: Profile) -> Self {
        if let (Some(given), Some(saved)) = (&self.values.user, &profile.user)
            && given != saved
        {
            profile.secret_file = None;
        }
        self.or(Self { values: profile, ..Self::default() })
    }

    /// Returns the addresses, of which there is at least one.
    pub(super) fn addresses(&self) -> Result<Vec<String>, ConnectError> {
        if self.values.bootstrap.is_empty() {
            let message = "no cluster is given: set --bootstrap host:port,host:port, QUIPU_BOOTSTRAP or --profile";
            return Err(ConnectError::Usage(message.to_owned()));
        }
        Ok(self.values.bootstrap.clone())
    }

    fn names_user_or_secret(&self) -> bool {
        self.values.user.is_some() || self.values.secret_file.is_some() || self.has_secret_variable
    }

    /// Returns the file with the token of the login, if there is one.
    pub(super) fn token_file(&self) -> Result<Option<PathBuf>, ConnectError> {
        let Some(file) = &self.values.oauth_token_file else { return Ok(None) };
        let message = if self.names_user_or_secret() {
            "both a token and a user or a secret are given: the token names its user, so set only one of them"
        } else if self.values.certs.is_none() {
            NEEDS_TLS
        } else {
            return Ok(Some(file.clone()));
        };
        Err(ConnectError::Usage(message.to_owned()))
    }

    /// Returns the user that logs in with a secret, if there is one.
    ///
    /// A user without a secret is an error, and so is a secret without a user. The command would otherwise run silently
    /// as the user of the certificate.
    pub(super) fn login(&self) -> Result<Option<(UserName, SecretSource)>, ConnectError> {
        let usage = |message: &str| ConnectError::Usage(message.to_owned());
        let source = match (&self.values.secret_file, self.has_secret_variable) {
            (Some(_), true) => return Err(usage("both QUIPU_SECRET and QUIPU_SECRET_FILE are set: unset one")),
            (Some(file), false) => Some(SecretSource::File(file.clone())),
            (None, true) => Some(SecretSource::Variable),
            (None, false) => None,
        };
        match (&self.values.user, source) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(usage("a secret is given without a user: set --user or QUIPU_USER")),
            (Some(user), None) => Err(usage(&format!(
                "no secret is given for user {user}: set --secret-file, QUIPU_SECRET_FILE or QUIPU_SECRET. To log in \
                 with a certificate, name no user"
            ))),
            (Some(_), Some(_)) if self.values.certs.is_none() => Err(usage(NEEDS_TLS)),
            (Some(user), Some(source)) => {
                let user = user.parse::<UserName>().map_err(|error| usage(&error.to_string()))?;
                Ok(Some((user, source)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved() -> Profile {
        Profile {
            bootstrap: vec!["profile:1".to_owned()],
            cluster_name: Some("profile".to_owned()),
            certs: Some("/profile".into()),
            user: Some("ann".to_owned()),
            secret_file: Some("/profile/secret".into()),
            oauth_token_file: None,
        }
    }

    fn choose(flags: Profile, variables: &[(&str, &str)], profile: Profile) -> Choice {
        let variable =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, text)| OsString::from(*text));
        Choice { values: flags, ..Choice::default() }.or(Choice::of_variables(variable)).or_profile(profile)
    }

    fn secret(choice: &Choice) -> SecretSource {
        choice.login().expect("a valid login").expect("a user").1
    }

    #[test]
    fn flags_override_variables_and_variables_override_the_profile() {
        let variables =
            [("QUIPU_CERTS", "/variable"), ("QUIPU_USER", "bob"), ("QUIPU_SECRET_FILE", "/variable/secret")];
        let flags = Profile {
            bootstrap: vec!["flag:1".to_owned()],
            cluster_name: Some("flag".to_owned()),
            certs: Some("/flag".into()),
            user: Some("eve".to_owned()),
            secret_file: Some("/flag/secret".into()),
            oauth_token_file: None,
        };
        assert_eq!(choose(flags.clone(), &variables, saved()).values, flags);
        let of_variables = Profile {
            certs: Some("/variable".into()),
            user: Some("bob".to_owned()),
            secret_file: Some("/variable/secret".into()),
            ..saved()
        };
        assert_eq!(choose(Profile::default(), &variables, saved()).values, of_variables);
        assert_eq!(choose(Profile::default(), &[("QUIPU_CERTS", ""), ("QUIPU_USER", "")], saved()).values, saved());
    }

    #[test]
    fn secret_variable_ranks_between_the_flag_and_the_profile() {
        let variables = [("QUIPU_SECRET", "x")];
        assert_eq!(secret(&choose(Profile::default(), &variables, saved())), SecretSource::Variable);
        let flags = Profile { secret_file: Some("/flag/secret".into()), ..Profile::default() };
        assert_eq!(secret(&choose(flags, &variables, saved())), SecretSource::File("/flag/secret".into()));
    }

    #[test]
    fn secret_of_a_profile_is_not_sent_for_another_user() {
        let user = |name: &str| choose(Profile::default(), &[("QUIPU_USER", name)], saved());
        assert_eq!(secret(&user("ann")), SecretSource::File("/profile/secret".into()));
        assert_eq!(user("bob").values.secret_file, None);
    }

    #[test]
    fn first_source_with_a_login_decides_between_a_token_and_a_secret() {
        let token = ("QUIPU_OAUTH_TOKEN_FILE", "/token");
        let token_of = |flags, variables: &[(&str, &str)]| choose(flags, variables, saved()).token_file();
        assert_eq!(token_of(Profile::default(), &[token]).expect("is valid"), Some("/token".into()));
        let ann = Profile { user: Some("ann".to_owned()), ..Profile::default() };
        assert_eq!(token_of(ann, &[token]).expect("is valid"), None);
        token_of(Profile::default(), &[token, ("QUIPU_USER", "ann")]).expect_err("is ambiguous");
    }

    #[test]
    fn incomplete_or_ambiguous_login_is_wrong_usage() {
        let check = |variables: &[(&str, &str)], start: &str| {
            let failure = choose(Profile::default(), variables, Profile::default()).login().expect_err(start);
            assert!(matches!(&failure, ConnectError::Usage(message) if message.starts_with(start)), "{failure:?}");
        };
        let (certs, user, secret) = (("QUIPU_CERTS", "/certs"), ("QUIPU_USER", "ann"), ("QUIPU_SECRET", "x"));
        check(&[certs, user], "no secret is given for user ann");
        check(&[certs, secret], "a secret is given without a user");
        check(&[user, secret], "a login needs TLS");
        check(&[certs, user, secret, ("QUIPU_SECRET_FILE", "/secret")], "both QUIPU_SECRET and");
        check(&[certs, ("QUIPU_USER", "a\tb"), secret], "a user name");
        assert_eq!(choose(Profile::default(), &[certs], Profile::default()).login().expect("a certificate"), None);
    }
}
