//! Passwords from a terminal, a pipe or a file. An argument would show in the list of processes.

use crossterm::{
    event::{self, Event, KeyCode, KeyModifiers},
    terminal,
};
use evergate_files::secret_line;
use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::Path,
};
use zeroize::Zeroizing;

/// Bytes that are read at most. The room is taken in advance, so that growing leaves no copies.
const MAX_BYTES: usize = 1026;

/// Reads a new password from a file or, without one, from the terminal or standard input.
pub fn obtain(file: Option<&Path>) -> io::Result<Zeroizing<String>> {
    match file {
        Some(path) if path != "-" => line(File::open(path)?, &path.to_string_lossy()),
        _ if !io::stdin().is_terminal() => line(io::stdin(), "the input"),
        _ => {
            let password = prompt("Password: ")?;
            match prompt("Again: ")? == password {
                true if (1..=MAX_BYTES).contains(&password.len()) => Ok(password),
                true => Err(io::Error::other(
                    "expected one short line that is not empty",
                )),
                false => Err(io::Error::other("the two passwords differ")),
            }
        }
    }
}

/// The secret in a source with this name, which is read as a configuration's files are.
fn line(source: impl Read, name: &str) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_BYTES + 64));
    if source.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_BYTES {
        return Err(io::Error::other("expected one short line"));
    }
    let line = secret_line(&bytes)?;
    if let Some(remark) = line.remark {
        writeln!(io::stderr(), "warning: {name} {remark}")?;
    }
    Ok(line.text)
}

/// Reads a line from the terminal without showing it.
fn prompt(question: &str) -> io::Result<Zeroizing<String>> {
    terminal::enable_raw_mode()?;
    let typed = write!(io::stderr(), "{question}").and_then(|()| keys());
    terminal::disable_raw_mode()?;
    writeln!(io::stderr())?;
    typed
}

fn keys() -> io::Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::with_capacity(MAX_BYTES + 4));
    loop {
        let Event::Key(key) = event::read()? else {
            continue;
        };
        match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
            (KeyCode::Enter, _) | (KeyCode::Char('j'), true) => return Ok(text),
            (KeyCode::Char('c' | 'd'), true) => return Err(io::Error::other("cancelled")),
            (KeyCode::Char('u'), true) => text.clear(),
            (KeyCode::Backspace, _) | (KeyCode::Char('h'), true) => drop(text.pop()),
            (KeyCode::Char(c), false) if text.len() <= MAX_BYTES => text.push(c),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line_with_the_blanks_between_its_quotes() {
        let read = |text: &str| {
            line(text.as_bytes(), "it")
                .ok()
                .map(|p| p.as_str().to_owned())
        };
        assert_eq!(read("\u{feff}a b \r\n").as_deref(), Some("a b"));
        assert_eq!(read("' a b '\n").as_deref(), Some(" a b "));
        for text in ["", "\n", "a\nb", &"a".repeat(2000)] {
            assert_eq!(read(text), None);
        }
    }
}
