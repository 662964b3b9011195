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

/// Returns the flags that select the connection, as `arguments` did. Variables become flags and paths absolute,
/// since a server has another environment.
pub(super) fn connection_arguments(
    arguments: impl IntoIterator<Item = String>,
    variable: impl Fn(&str) -> Option<String>,
) -> std::io::Result<Vec<String>> {
    let mut values = FLAGS.map(|(_, name)| name.and_then(&variable).filter(|value| !value.is_empty()));
    let mut arguments = arguments.into_iter();
    let mut given = FLAGS.map(|_| Vec::new());
    while let Some(argument) = arguments.next() {
        let (flag, value) = argument.split_once('=').map_or((&*argument, None), |(flag, value)| (flag, Some(value)));
        if let Some(index) = FLAGS.iter().position(|(known, _)| *known == flag) {
            given[index].extend(value.map(str::to_owned).or_else(|| arguments.next()));
        }
    }
    let mut words = Vec::new();
    for (((flag, _), default), mut given) in FLAGS.into_iter().zip(&mut values).zip(given) {
        if given.is_empty() {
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
    fn connection_is_repeated_without_a_secret() {
        let variable = |name: &str| match name {
            "QUIPU_BOOTSTRAP" => Some("b:2".to_owned()),
            "QUIPU_SECRET" => Some("secret".to_owned()),
            _ => None,
        };
        let repeated =
            |line: &str| connection_arguments(line.split(' ').map(str::to_owned), variable).expect("valid").join(" ");
        assert_eq!(repeated("--user postgres restore --log postgres"), "--bootstrap=b:2 --user=postgres");
        assert_eq!(repeated("--certs=/c restore --bootstrap a:1"), "--bootstrap=a:1 --certs=/c");
        assert_eq!(repeated("restore --profile eu"), "--bootstrap=b:2 --profile=eu");
    }
}
