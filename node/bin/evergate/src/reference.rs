//! Generates the manual's reference of the commands from their help.

use crate::Cli;
use clap::{Command, CommandFactory};
use std::fmt::Write;

const HEAD: &str = "\
# Commands

This page is generated from the program. `evergate COMMAND --help` and the manual pages of the
package have the same text. The options of `evergate ctl` apply to each of its commands.
";

/// Appends the help of a command, and of all commands below it.
fn describe(command: &Command, words: &str, page: &mut String) {
    let mut shown = command
        .clone()
        .bin_name(words)
        .term_width(100)
        .disable_help_flag(true)
        .disable_help_subcommand(true);
    let help = shown.render_long_help().to_string();
    let lines: Vec<&str> = help.trim_end().lines().map(str::trim_end).collect();
    let level = "#".repeat(words.split(' ').count().clamp(2, 4));
    let help = lines.join("\n");
    writeln!(page, "\n{level} {words}\n\n```text\n{help}\n```").unwrap();
    for below in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        describe(below, &format!("{words} {}", below.get_name()), page);
    }
}

#[test]
fn the_reference_of_the_commands_is_current() -> anyhow::Result<()> {
    let mut page = HEAD.to_owned();
    describe(&Cli::command(), "evergate", &mut page);
    evergate_testkit::generated::keep_current("docs/reference/commands.md", &page)
}
