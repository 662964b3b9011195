//! `quipu completions`: scripts that complete command lines in a shell.

use std::io::Write as _;

use clap::Args;
use clap_complete::Shell;
use quipu_admin::failure::Failure;

use super::Arguments;

/// Print a script that completes quipu's command lines in a shell.
///
/// For bash: quipu completions bash > ~/.local/share/bash-completion/completions/quipu
#[derive(Debug, Args)]
pub(crate) struct CompletionsArguments {
    /// Shell that runs the script.
    shell: Shell,
}

pub(crate) fn run(arguments: &CompletionsArguments) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut Arguments::described(), "quipu", &mut script);
    let mut output = std::io::stdout().lock();
    output.write_all(&script)?;
    output.flush()?;
    Ok(())
}
