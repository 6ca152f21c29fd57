//! The `ctl` command that does the same as a form.

use std::fmt;

/// A command line for a POSIX shell.
#[derive(Clone, Default)]
pub(super) struct Command(String);

impl Command {
    /// `evergate ctl` with these subcommands.
    pub(super) fn new(subcommands: &str) -> Self {
        Self::of_program(&format!("ctl {subcommands}"))
    }

    /// `evergate` with these words, which need no quoting.
    pub(super) fn of_program(words: &str) -> Self {
        Self(format!("evergate {words}"))
    }

    /// Adds an argument. A terminal would act on control characters, so those are left out.
    pub(super) fn word(mut self, word: &str) -> Self {
        let word = word.replace(char::is_control, "");
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.,:/=@-".contains(c);
        self.0.push(' ');
        match !word.is_empty() && word.chars().all(is_plain) {
            true => self.0 += &word,
            false => self.0 += &shlex::try_quote(&word).unwrap_or_default(),
        }
        self
    }

    /// Adds an option, unless its value is empty.
    pub(super) fn option(self, name: &str, value: &str) -> Self {
        match value {
            "" => self,
            _ => self.word(name).word(value),
        }
    }

    /// Adds an option without a value, if it is set.
    pub(super) fn flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.word(name) } else { self }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_takes_each_argument_as_one_word() {
        let words = ["a b", "$(id)", "it's", "to=10.0.0.1[tcp/22]", "", "a=b,c"];
        let command = words
            .iter()
            .fold(Command::new("set"), |all, word| all.word(word));
        assert_eq!(shlex::split(&command.0).unwrap()[3..], words);
        assert_eq!(Command::new("x").word("a\nb").0, "evergate ctl x ab");
    }
}
