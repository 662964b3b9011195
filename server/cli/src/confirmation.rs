//! The question that precedes a change which cannot be undone.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use quipu_admin::failure::Failure;

/// Shows `warning`, and fails unless the user types `answer`. Without a terminal, fails with a hint at `--yes`.
pub(crate) fn require(warning: &str, answer: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("{warning}: confirm it with --yes")));
    }
    expect(&format!("{warning}. This cannot be undone. Type \"{answer}\" to continue"), answer)
}

/// Shows `question` on the terminal, and fails unless the user types `answer`.
pub(crate) fn expect(question: &str, answer: &str) -> Result<(), Failure> {
    // A closed output is no success here, as it would be for the results of a command.
    write!(io::stderr(), "{question}: ").map_err(|error| Failure::system("ask for a confirmation", &error))?;
    let mut typed = String::new();
    io::stdin().lock().read_line(&mut typed).map_err(|error| Failure::system("read the answer", &error))?;
    if typed.trim() != answer {
        return Err(Failure::Refused("nothing was changed".to_owned()));
    }
    Ok(())
}
