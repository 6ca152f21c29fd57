//! Passwords from a terminal, a pipe or a file. An argument would show in the list of processes.

use crossterm::{
    event::{self, Event, KeyCode, KeyModifiers},
    terminal,
};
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
        Some(path) if path != "-" => line(File::open(path)?),
        _ if !io::stdin().is_terminal() => line(io::stdin()),
        _ => {
            let password = prompt("Password: ")?;
            match prompt("Again: ")? == password {
                true => line(password.as_bytes()),
                false => Err(io::Error::other("the two passwords differ")),
            }
        }
    }
}

/// The only line of a source, without its ending.
fn line(source: impl Read) -> io::Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::with_capacity(MAX_BYTES + 64));
    source
        .take(MAX_BYTES as u64 + 1)
        .read_to_string(&mut text)?;
    let line = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n']);
    if text.len() > MAX_BYTES || line.is_empty() || line.contains(char::is_control) {
        return Err(io::Error::other(
            "expected one short line that is not empty",
        ));
    }
    Ok(Zeroizing::new(line.to_owned()))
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
    fn a_password_is_one_line_with_its_blanks() {
        let read = |text: &str| line(text.as_bytes()).ok().map(|p| p.as_str().to_owned());
        assert_eq!(read("\u{feff} a b \r\n").as_deref(), Some(" a b "));
        for text in ["", "\n", "a\nb", &"a".repeat(2000)] {
            assert_eq!(read(text), None);
        }
    }
}
