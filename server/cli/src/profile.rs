//! `quipu profile`: saved values of the flags that select a cluster and a user.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_connection::profiles::{self, NO_PROFILE, Profile, Profiles};
use quipu_output::{self as output, Table};
use serde::Serialize;

use crate::connection::{ConnectionArguments, connect_failure};
use crate::{report, state_file};

/// Maximum length of a profile's name, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// Save, list, use and delete profiles: a cluster's addresses and a login, under a name.
///
/// A profile supplies the values of --bootstrap, --certs, --user and --secret-file that no flag and
/// no variable sets. Profiles are stored in $XDG_CONFIG_HOME/quipu/profiles.toml, by default in
/// ~/.config/quipu/profiles.toml. The file contains paths, and never a secret or a key.
#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    Save(SaveArguments),
    List(ListArguments),
    Use(UseArguments),
    Delete(DeleteArguments),
}

/// Save the values of --bootstrap, --certs, --user, --secret-file and --oauth-token-file as a profile.
///
/// Their variables count too, except QUIPU_SECRET. Paths are saved as absolute paths. An existing
/// profile of that name is replaced as a whole. The cluster is not contacted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu profile save local --bootstrap 127.0.0.1:7001 --certs /tmp/quipu/certs/admin
  quipu profile save billing --bootstrap db-1:7001 --certs ca --user billing --secret-file secret
  quipu status --profile billing")]
pub(crate) struct SaveArguments {
    /// The profile's name: 1 to 64 characters of A-Z a-z 0-9 . _ - The name none is reserved.
    #[arg(value_parser = parse_name)]
    name: String,
}

/// List the profiles by name. A * marks the default one.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Print one line of JSON for each profile.
    #[arg(long)]
    json: bool,
}

/// Make a profile the default. Commands use it unless --profile or QUIPU_PROFILE is set.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu profile use local
  quipu profile use --none")]
pub(crate) struct UseArguments {
    /// The profile's name.
    #[arg(required_unless_present = "none")]
    name: Option<String>,
    /// Use no profile by default.
    #[arg(long, conflicts_with = "name")]
    none: bool,
}

/// Delete a profile. The files that it names remain.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    /// The profile's name.
    name: String,
}

#[derive(Serialize)]
struct JsonProfile<'a> {
    name: &'a str,
    default: bool,
    #[serde(flatten)]
    profile: &'a Profile,
}

impl ProfileCommand {
    pub(crate) fn run(self, connection: &ConnectionArguments) -> Result<(), Failure> {
        let no_home = || Failure::Refused("there is no place for profiles: set HOME or XDG_CONFIG_HOME".to_owned());
        let path = profiles::location(|name| std::env::var_os(name)).ok_or_else(no_home)?;
        let mut profiles = Profiles::read(&path).map_err(connect_failure)?;
        let message = match self {
            Self::List(arguments) => return list(&profiles, &arguments),
            Self::Save(SaveArguments { name }) => {
                let profile = to_save(connection.given())?;
                if profile.user.is_some() && profile.secret_file.is_none() {
                    report("the profile has a user and no --secret-file: commands need QUIPU_SECRET");
                }
                let message = format!("saved profile {name} in {}", path.display());
                profiles.profiles.insert(name, profile);
                message
            }
            Self::Use(UseArguments { name: Some(name), none: false }) if name != NO_PROFILE => {
                profiles.get(&name).map_err(connect_failure)?;
                let message = format!("{name} is the default profile");
                profiles.default = Some(name);
                message
            }
            Self::Use(_) => {
                profiles.default = None;
                "no profile is the default".to_owned()
            }
            Self::Delete(DeleteArguments { name }) => delete(&mut profiles, &name)?,
        };
        write(&profiles, &path)?;
        writeln!(std::io::stdout(), "{message}")?;
        Ok(())
    }
}

/// Replaces the file atomically. Creates its directory if that is missing.
fn write(profiles: &Profiles, path: &Path) -> Result<(), Failure> {
    let text = profiles.to_text().map_err(connect_failure)?;
    let failed = |error| Failure::system(format!("write {}", path.display()), &error);
    // If the path is a symbolic link, its target is replaced and the link is kept. A new file cannot be resolved yet.
    let file = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = file.parent() {
        fs::create_dir_all(directory).map_err(failed)?;
    }
    state_file::replace(&file, text.as_bytes()).map_err(failed)
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if text == NO_PROFILE {
        return Err(format!("--profile {NO_PROFILE} selects no profile: choose another name"));
    }
    if !(1..=MAX_NAME_BYTES).contains(&text.len()) || !text.bytes().all(is_plain) {
        return Err(format!("expected 1 to {MAX_NAME_BYTES} characters of A-Z a-z 0-9 . _ -"));
    }
    Ok(text.to_owned())
}

/// Checks the values of the command line, and makes their paths absolute.
fn to_save(given: Profile) -> Result<Profile, Failure> {
    if given == Profile::default() {
        let message = "there is nothing to save: set --bootstrap, --certs, --user or --secret-file";
        return Err(Failure::Usage(message.to_owned()));
    }
    // Symbolic links are not resolved, because Kubernetes changes their targets when it renews a secret.
    let absolute = |path: Option<PathBuf>| {
        path.map(std::path::absolute).transpose().map_err(|error| Failure::system("make a path absolute", &error))
    };
    let certs = absolute(given.certs)?;
    let secret_file = absolute(given.secret_file)?;
    let oauth_token_file = absolute(given.oauth_token_file)?;
    let profile = Profile { certs, secret_file, oauth_token_file, ..given };
    profile.check().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(profile)
}

/// Removes a profile, and returns the text for standard output.
fn delete(profiles: &mut Profiles, name: &str) -> Result<String, Failure> {
    profiles.get(name).map_err(connect_failure)?;
    profiles.profiles.remove(name);
    let was_default = profiles.default.take_if(|default| default.as_str() == name).is_some();
    Ok(format!("deleted profile {name}{}", if was_default { "; no profile is the default" } else { "" }))
}

fn list(profiles: &Profiles, arguments: &ListArguments) -> Result<(), Failure> {
    let mut table = Table::new(["profile", "bootstrap", "certs", "user", "secret file"]);
    for (name, profile) in &profiles.profiles {
        let default = profiles.default.as_ref() == Some(name);
        if arguments.json {
            output::print_json(&JsonProfile { name, default, profile })?;
            continue;
        }
        let shown = |path: Option<&Path>| path.map_or_else(|| "-".to_owned(), |path| path.display().to_string());
        let bootstrap = if profile.bootstrap.is_empty() { "-".to_owned() } else { profile.bootstrap.join(",") };
        table.row([
            &format!("{name}{}", if default { " *" } else { "" }),
            &bootstrap,
            &shown(profile.certs.as_deref()),
            &profile.user.as_deref().unwrap_or("-"),
            &shown(profile.secret_file.as_deref().or(profile.oauth_token_file.as_deref())),
        ]);
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_paths_are_absolute() {
        let given = Profile { certs: Some("certs".into()), secret_file: Some("/secret".into()), ..Profile::default() };
        let saved = to_save(given).expect("is valid");
        assert_eq!(saved.certs, Some(std::env::current_dir().expect("a directory").join("certs")));
        assert_eq!(saved.secret_file, Some("/secret".into()));
    }

    #[test]
    fn empty_or_invalid_profile_is_not_saved() {
        to_save(Profile::default()).expect_err("no value");
        to_save(Profile { user: Some("a\tb".to_owned()), ..Profile::default() }).expect_err("a tab");
        assert_eq!(parse_name("eu-1.production").as_deref(), Ok("eu-1.production"));
        for name in ["", "none", "a b", "x".repeat(65).as_str()] {
            parse_name(name).expect_err(name);
        }
    }

    #[test]
    fn deleted_profile_is_no_longer_the_default() {
        let named = ["a", "b"].map(|name| (name.to_owned(), Profile::default()));
        let mut profiles = Profiles { default: Some("a".to_owned()), profiles: named.into() };
        delete(&mut profiles, "b").expect("exists");
        assert_eq!(profiles.default.as_deref(), Some("a"));
        delete(&mut profiles, "a").expect("exists");
        assert_eq!(profiles, Profiles::default());
        delete(&mut profiles, "a").expect_err("is deleted");
    }
}
