//! The command line that runs this program again, with the same connection to the cluster.

use std::path::{self, PathBuf};
use std::time::Duration;
use std::{env, io};

use quipu_connection::ConnectionFlags;
use quipu_connection::profiles::{NO_PROFILE, Profile};

/// Returns this program, and the arguments that connect it to the cluster.
pub(super) fn program(connection: &ConnectionFlags) -> io::Result<Vec<String>> {
    let values = connection.resolved().map_err(io::Error::other)?;
    let mut words = vec![text(env::current_exe()?)?];
    words.extend(connection_arguments(values, connection.timeout())?);
    Ok(words)
}

/// Returns a flag for each of the `values`. None of them is a secret.
///
/// The flags name no profile and no relative path. The PostgreSQL server that runs them has other profiles and another
/// working directory, and a profile may later name another cluster. The server's environment variables can still add a
/// login.
fn connection_arguments(values: Profile, timeout: Option<Duration>) -> io::Result<Vec<String>> {
    let Profile { bootstrap, cluster_name, certs, user, secret_file, oauth_token_file } = values;
    let mut words = vec![format!("--profile={NO_PROFILE}"), format!("--bootstrap={}", bootstrap.join(","))];
    if let Some(name) = cluster_name {
        words.push(format!("--cluster-name={name}"));
    }
    if let Some(certs) = certs {
        words.push(format!("--certs={}", text(path::absolute(certs)?)?));
    }
    if let Some(user) = user {
        words.push(format!("--user={user}"));
    }
    if let Some(secret_file) = secret_file {
        words.push(format!("--secret-file={}", text(path::absolute(secret_file)?)?));
    }
    if let Some(token_file) = oauth_token_file {
        words.push(format!("--oauth-token-file={}", text(path::absolute(token_file)?)?));
    }
    if let Some(timeout) = timeout {
        words.push(format!("--timeout={}", timeout.as_secs()));
    }
    Ok(words)
}

/// Returns a path as text for a configuration file.
fn text(path: PathBuf) -> io::Result<String> {
    path.into_os_string().into_string().map_err(|path| io::Error::other(format!("the path {path:?} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_repeated_without_a_profile_or_a_relative_path() {
        let values = Profile {
            bootstrap: vec!["a:1".to_owned(), "b:2".to_owned()],
            cluster_name: Some("n".to_owned()),
            certs: Some("/c".into()),
            user: Some("ann".to_owned()),
            secret_file: Some("secret".into()),
            oauth_token_file: None,
        };
        let repeated = connection_arguments(values, Some(Duration::from_secs(9))).expect("valid").join(" ");
        let secret_file = env::current_dir().expect("exists").join("secret");
        let login = format!("--user=ann --secret-file={}", secret_file.display());
        assert_eq!(
            repeated,
            format!("--profile=none --bootstrap=a:1,b:2 --cluster-name=n --certs=/c {login} --timeout=9")
        );
    }
}
