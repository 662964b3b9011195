//! Generates docs/reference/commands.md, the page with all commands, from the same text as `--help`.
//!
//! The page is committed, and a test compares it.

use std::fmt::Write as _;
use std::path::Path;

use clap::Command;
use quipu_postgres::commands::CommandLine;

use super::Arguments;

/// Text above the commands.
const INTRODUCTION: &str = "\
# Command line

Every command of `quipu` and of [`quipu-postgres`](#quipu-postgres), as `--help` explains it. Commands that use a cluster also
take `--bootstrap`, `--timeout`, `--certs`, `--user`, `--secret-file` and `--profile`, which are described once for each program.

<!-- Generated. After a change to the commands: \
QUIPU_WRITE_DOCS=1 cargo test --bins generated_one -->
";

/// Columns of the help text, as on a wide terminal.
const WIDTH: usize = 100;

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    write_program(&mut page, "quipu", Arguments::described());
    write_program(&mut page, "quipu-postgres", CommandLine::described());
    page
}

fn write_program(page: &mut String, name: &str, program: Command) {
    let mut program = program.term_width(WIDTH).disable_help_flag(true).disable_help_subcommand(true);
    // Gives every command its full name, and the options that all commands have.
    program.build();
    write_command(page, name, program.clone());
    write_subcommands(page, name, &program);
}

fn write_subcommands(page: &mut String, parent: &str, command: &Command) {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let name = format!("{parent} {}", subcommand.get_name());
        let shown = subcommand.clone().mut_args(|argument| {
            let hidden = argument.is_hide_set() || argument.is_global_set();
            argument.hide(hidden)
        });
        write_command(page, &name, shown);
        write_subcommands(page, &name, subcommand);
    }
}

fn write_command(page: &mut String, name: &str, mut command: Command) {
    let _ = writeln!(page, "\n## {name}\n\n```text");
    for line in command.render_long_help().to_string().lines() {
        let _ = writeln!(page, "{}", line.trim_end());
    }
    page.push_str("```\n");
}

#[test]
fn command_line_page_in_docs_is_the_generated_one() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
        std::fs::write(&path, page()).expect("writes the page");
    }
    let text = std::fs::read_to_string(&path).expect("docs/reference/commands.md is there");
    assert!(text == page(), "docs/reference/commands.md is out of date: run this test with QUIPU_WRITE_DOCS=1");
}
