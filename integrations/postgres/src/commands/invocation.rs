//! The command line that runs this program again, with the same connection to the cluster.

use std::path;

/// The connection's flags, each with its environment variable. No value of them is a secret.
const FLAGS: [(&str, Option<&str>); 6] = [
    ("--bootstrap", Some("QUIPU_BOOTSTRAP")),
    ("--certs", Some("QUIPU_CERTS")),
    ("--user", Some("QUIPU_USER")),
    ("--secret-file", Some("QUIPU_SECRET_FILE")),
    ("--profile", Some("QUIPU_PROFILE")),
    ("--timeout", None),
];

/// Returns the arguments that select the commands for PostgreSQL and the connection, as `arguments` did
/// for `command`. Variables become flags and paths absolute, since a server has another environment.
pub(super) fn connection_arguments(
    arguments: impl IntoIterator<Item = String>,
    command: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> std::io::Result<Vec<String>> {
    let mut values = FLAGS.map(|(_, name)| name.and_then(&variable).filter(|value| !value.is_empty()));
    let (mut arguments, mut others) = (arguments.into_iter(), Vec::new());
    let mut given = FLAGS.map(|_| Vec::new());
    while let Some(argument) = arguments.next() {
        let (flag, value) = argument.split_once('=').map_or((&*argument, None), |(flag, value)| (flag, Some(value)));
        match FLAGS.iter().position(|(known, _)| *known == flag) {
            Some(index) => given[index].extend(value.map(str::to_owned).or_else(|| arguments.next())),
            None => others.push(argument),
        }
    }
    let is_embedded = others.iter().take_while(|it| *it != command).any(|it| it == "postgres");
    let mut words = Vec::from_iter(is_embedded.then(|| "postgres".to_owned()));
    for (((flag, _), default), mut given) in FLAGS.into_iter().zip(&mut values).zip(given) {
        if given.is_empty() && (is_embedded || flag != "--profile") {
            given.extend(default.take());
        }
        for mut value in given {
            if matches!(flag, "--certs" | "--secret-file") {
                value = text(path::absolute(&value)?)?;
            }
            words.push(format!("{flag}={value}"));
        }
    }
    Ok(words)
}

/// Returns a path as text for a configuration file.
pub(super) fn text(path: path::PathBuf) -> std::io::Result<String> {
    path.into_os_string().into_string().map_err(|path| std::io::Error::other(format!("the path {path:?} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_programs_repeat_their_connection_without_a_secret() {
        let variable = |name: &str| match name {
            "QUIPU_BOOTSTRAP" => Some("b:2".to_owned()),
            "QUIPU_SECRET" => Some("secret".to_owned()),
            _ => None,
        };
        let repeated = |line: &str| {
            connection_arguments(line.split(' ').map(str::to_owned), "restore", variable).expect("valid").join(" ")
        };
        assert_eq!(repeated("--user postgres restore --log postgres"), "--bootstrap=b:2 --user=postgres");
        assert_eq!(repeated("--certs=/c postgres restore --bootstrap a:1"), "postgres --bootstrap=a:1 --certs=/c");
    }
}
