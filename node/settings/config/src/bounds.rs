//! Limits on the shape of a TOML text. They are checked on its tokens, before the parser spends
//! memory on it, and before any recursion walks the result.

use toml::Table;
use toml_parser::{Source, lexer::TokenKind};

evergate_catalog::limits! {
    /// Nesting of keys, tables and lists in one header or statement of TOML. No setting needs more
    /// than half of that.
    const MAX_NESTING: usize = 16;

    /// Items of one list in TOML. No setting takes as many.
    const MAX_ITEMS: usize = 65_536;

    /// Values in a TOML file, lists and inline tables included. A site has about ten, and parsing
    /// takes some hundred bytes for each.
    const MAX_VALUES: usize = 2_000_000;

    /// Numbers among those values, which take the least text for that memory. Few sites have more
    /// than two.
    const MAX_NUMBERS: usize = 500_000;

    /// Tokens of a TOML file, such as keys, values, signs, blanks and ends of lines. A site has
    /// fewer than 200.
    const MAX_TOKENS: usize = 12_000_000;
}

/// A text that is not TOML, or exceeds a limit. The message quotes nothing of the text, which may
/// hold a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct SyntaxError {
    /// The line, from 1.
    pub line: usize,
    /// What is wrong there.
    pub message: String,
}

/// The first place at which a text exceeds a limit.
pub(crate) struct Excess {
    pub(crate) offset: usize,
    pub(crate) message: String,
}

/// A list, an inline table or a header that has not been closed yet.
struct Open {
    /// The nesting of its items.
    nesting: usize,
    /// The commas so far; `None` for a table, which may have any number of entries.
    commas: Option<usize>,
}

/// The values in a text so far.
#[derive(Default)]
struct Values {
    all: usize,
    numbers: usize,
    /// Whether the next token that is no blank begins a value.
    is_due: bool,
}

impl Values {
    /// Counts a token that begins with this byte. Returns the limit that is exceeded, and its unit.
    fn count(
        &mut self,
        kind: TokenKind,
        first: Option<&u8>,
        is_in_list: bool,
    ) -> Option<(usize, &'static str)> {
        match kind {
            TokenKind::Whitespace | TokenKind::Comment | TokenKind::Newline => {}
            TokenKind::Equals => self.is_due = true,
            TokenKind::Comma => self.is_due = is_in_list,
            TokenKind::RightSquareBracket => self.is_due = false,
            _ if self.is_due => {
                self.all += 1;
                self.numbers += usize::from(matches!(first, Some(b'0'..=b'9' | b'+' | b'-')));
                self.is_due = kind == TokenKind::LeftSquareBracket;
            }
            _ => {}
        }
        let numbers = (self.numbers > MAX_NUMBERS).then_some((MAX_NUMBERS, "numbers"));
        numbers.or((self.all > MAX_VALUES).then_some((MAX_VALUES, "values")))
    }
}

/// Checks the limits. Wrong syntax is left to the parser.
pub(crate) fn check(text: &str) -> Result<(), Excess> {
    let mut open: Vec<Open> = Vec::new();
    let mut nesting = 0;
    let mut values = Values::default();
    for (count, token) in Source::new(text).lex().enumerate() {
        let refuse = |message| {
            let offset = token.span().start();
            Err(Excess { offset, message })
        };
        let first = text.as_bytes().get(token.span().start());
        let is_in_list = open.last().is_some_and(|own| own.commas.is_some());
        if let Some((limit, unit)) = values.count(token.kind(), first, is_in_list) {
            return refuse(format!("the text has more than {limit} {unit}"));
        }
        match (token.kind(), open.last_mut()) {
            (TokenKind::Dot, _) => nesting += 1,
            (kind @ (TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket), _) => {
                nesting += 1;
                let commas = (kind == TokenKind::LeftSquareBracket).then_some(0);
                open.push(Open { nesting, commas });
            }
            (TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket, _) => {
                nesting = open.pop().map_or(0, |closed| closed.nesting - 1);
            }
            (TokenKind::Comma, Some(innermost)) => {
                nesting = innermost.nesting;
                innermost.commas = innermost.commas.map(|commas| commas + 1);
                if innermost.commas > Some(MAX_ITEMS) {
                    return refuse(format!("the list has more than {MAX_ITEMS} items"));
                }
            }
            (TokenKind::Newline, None) => nesting = 0,
            _ => {}
        }
        if nesting > MAX_NESTING {
            return refuse(format!(
                "keys, tables and lists are nested more than {MAX_NESTING} deep"
            ));
        }
        if count == MAX_TOKENS {
            return refuse(format!("the text has more than {MAX_TOKENS} tokens"));
        }
    }
    Ok(())
}

/// Parses a text of TOML that comes from outside.
///
/// # Errors
/// If its syntax is wrong, or it is too large or too deeply nested.
pub fn parse_table(text: &str) -> Result<Table, SyntaxError> {
    let at = |offset: usize, message: String| SyntaxError {
        line: text.get(..offset).unwrap_or_default().matches('\n').count() + 1,
        message,
    };
    check(text).map_err(|excess| at(excess.offset, excess.message))?;
    text.parse().map_err(|error: toml::de::Error| {
        let offset = error.span().unwrap_or_default().start;
        at(offset, error.message().to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first problem of a document, which a single table has too.
    fn refusal(text: &str) -> String {
        let problems = crate::parse(text, ".".as_ref()).unwrap_err();
        assert_eq!(parse_table(text).unwrap_err().message, problems[0].message);
        problems[0].to_string()
    }

    #[test]
    fn dotted_keys_and_inline_tables_count_together() {
        let key = ["a"; 60].join(".");
        let nested = format!("{{{key} = ").repeat(60) + "1" + &"}".repeat(60);
        let text = format!("[templates.t]\nlocal = {nested}\n[connections.c]\ninherit = 't'");
        assert!(refusal(&text).starts_with("2:41: error: keys, tables and lists are nested"));
        let nested = "{a.a.a = ".repeat(6) + "1" + &"}".repeat(6);
        assert!(refusal(&format!("a = {nested}")).contains("nested"));
    }

    #[test]
    fn a_long_list_is_refused_where_it_passes_the_limit() {
        let text = format!("a = [{}]", "1,".repeat(2 * MAX_ITEMS));
        let column = 5 + 2 * (MAX_ITEMS + 1);
        assert!(refusal(&text).starts_with(&format!("1:{column}: error: the list has more")));
    }

    #[test]
    fn neighbours_texts_and_comments_add_no_nesting() {
        let dots = ".".repeat(100);
        let entries = (0..=MAX_ITEMS).map(|n| format!("k{n}.a = [1.5, '{dots}'], # {dots}\n"));
        let text = format!("[a.b]\nc = {{\n{}}}", String::from_iter(entries));
        assert!(check(&text).is_ok());
    }
}
