//! A log as the command line names it: `NAME`, or `NAME@ID`.

use std::fmt;
use std::str::FromStr;

use quipu_admin::failure::Failure;
use quipu_sdk::{LogId, LogName, LogRef};

/// Help text of an argument that names an existing log.
pub(crate) const HELP: &str = "The log's name. NAME@ID means the log with that id, and no later log of the same name.";

/// The name of a log, and its id if the user has given one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogArgument {
    pub(crate) name: LogName,
    id: Option<LogId>,
}

impl FromStr for LogArgument {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let Some((name, id)) = text.split_once('@') else { return Ok(Self { name: text.parse()?, id: None }) };
        match id.parse() {
            Ok(id @ 1..) => Ok(Self { name: name.parse()?, id: Some(LogId::new(id)) }),
            _ => Err(Failure::Usage(format!(
                "invalid log id {id:?} after @: expected a number from 1, as quipu log describe prints it"
            ))),
        }
    }
}

impl<'a> From<&'a LogArgument> for LogRef<'a> {
    fn from(log: &'a LogArgument) -> Self {
        log.id.map_or_else(|| (&log.name).into(), |id| Self::new(&log.name, id))
    }
}

impl fmt::Display for LogArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        LogRef::from(self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_a_name_with_or_without_an_id() {
        for (text, id) in [("db/orders", None), ("db/orders@7", Some(LogId::new(7)))] {
            let log: LogArgument = text.parse().unwrap();
            assert_eq!((log.name.as_str(), log.id, log.to_string().as_str()), ("db/orders", id, text));
        }
        for text in ["", "@7", "a b@7"] {
            text.parse::<LogArgument>().unwrap_err();
        }
        for text in ["orders@", "orders@0", "orders@-1", "orders@7@8"] {
            assert!(matches!(text.parse::<LogArgument>(), Err(Failure::Usage(_))), "{text:?}");
        }
    }
}
