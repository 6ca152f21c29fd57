//! Tests of the command line.

use crate::{
    Task,
    project::{command, stdout_of, top},
};
use anyhow::{Result, ensure};
use clap::{Command, CommandFactory, Parser, error::ErrorKind};
use evergate_cluster_tests::pages;

fn assert_explained(task: &Command) {
    let name = task.get_name();
    assert!(task.get_about().is_some(), "{name} has no help");
    for argument in task.get_arguments() {
        let id = argument.get_id();
        assert!(argument.get_help().is_some(), "{name}: {id} has no help");
    }
    task.get_subcommands().for_each(assert_explained);
}

#[test]
fn every_task_and_argument_is_explained() {
    Task::command().debug_assert();
    assert_explained(&Task::command());
}

/// A command may end before its required arguments, as where a page only names a task.
#[test]
fn every_command_in_the_documentation_is_accepted() -> Result<()> {
    let mut find = command("find");
    find.current_dir(top())
        .args(["README.md", "docs", "-name", "*.md"]);
    let mut count = 0;
    for page in stdout_of(&mut find)?.lines() {
        let text = pages::read(page)?;
        let spans = text.split('`').map(|span| span.replace('\n', " "));
        let blocks = pages::blocks(page)?;
        let commands = spans.chain(blocks.iter().flat_map(pages::Block::commands));
        for line in commands.filter(|line| line.starts_with("cargo xtask")) {
            let words = line.split_whitespace().skip(1);
            let parsed = Task::try_parse_from(words.take_while(|word| *word != "#"));
            if let Err(error) = parsed {
                let harmless = [
                    ErrorKind::DisplayHelp,
                    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
                    ErrorKind::MissingRequiredArgument,
                ];
                ensure!(harmless.contains(&error.kind()), "{page}: {line}: {error}");
            }
            count += 1;
        }
    }
    ensure!(count > 30, "only {count} commands were found");
    Ok(())
}
