//! A file with one line of text: a key, a password or a token.
//!
//! Editors add line endings, `echo` of cmd.exe adds a blank, and a value that is copied from a
//! configuration brings its quotes along.

use crate::{ContentError, Fault, text};
use zeroize::Zeroizing;

/// The secret in a file.
pub struct SecretLine {
    /// The secret, which is not empty.
    pub text: Zeroizing<String>,
    /// A warning to follow the file's name, if its author may have meant another secret.
    pub remark: Option<&'static str>,
}

/// The only line of a file, without the blanks and one pair of quotation marks around it.
///
/// # Errors
/// If the file is empty, is not text, or has several lines.
pub fn secret_line(file: &[u8]) -> Result<SecretLine, ContentError> {
    let text = text(file)?;
    let line = text.trim_end_matches(['\r', '\n']);
    let trimmed = line.trim();
    let is_line_end = |c| matches!(c, '\r' | '\n');
    if trimmed.contains(|c: char| c.is_control() && c != '\t' && !is_line_end(c)) {
        return Err(Fault::Control.into());
    }
    if trimmed.contains(is_line_end) {
        return Err(Fault::SeveralLines.into());
    }
    let unquote = |mark: char| trimmed.strip_circumfix(mark, mark);
    let unquoted = unquote('"').or_else(|| unquote('\''));
    let is_pasted = trimmed.starts_with(['“', '„', '‘', '«'])
        || trimmed.contains(['\u{200b}', '\u{200e}', '\u{2060}', '\u{feff}']);
    let remark = match unquoted {
        _ if is_pasted => Some(
            "has typographic quotation marks or an invisible character, which are part of the secret",
        ),
        Some(_) => Some("has quotation marks around it, which are not taken as part of the secret"),
        None if trimmed != line => {
            Some("begins or ends with a blank, which is not taken as part of the secret")
        }
        None => None,
    };
    match unquoted.unwrap_or(trimmed) {
        "" => Err(Fault::Empty.into()),
        secret => Ok(SecretLine {
            text: secret.to_owned().into(),
            remark,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::tests::utf16;

    #[test]
    fn a_secret_is_read_as_it_was_meant() {
        let cases: [(&[u8], &str, &str); 10] = [
            (b"two words", "two words", ""),
            (b"\xef\xbb\xbfgeheim\r\n\r\n", "geheim", ""),
            (&utf16("grün\n"), "grün", ""),
            (b"geheim \r\n", "geheim", "a blank"),
            (b"\ngeheim\xc2\xa0\n", "geheim", "a blank"),
            (b"\"geheim\" \r\n", "geheim", "quotation marks"),
            (b"' geheim '", " geheim ", "quotation marks"),
            (b"\"", "\"", ""),
            ("“geheim”".as_bytes(), "“geheim”", "typographic"),
            ("ge\u{200b}heim".as_bytes(), "ge\u{200b}heim", "invisible"),
        ];
        for (file, meant, part) in cases {
            let line = secret_line(file).unwrap();
            assert_eq!(*line.text, meant);
            let remark = line.remark.unwrap_or_default();
            assert!(remark.contains(part) && remark.is_empty() == part.is_empty());
        }
    }

    #[test]
    fn what_is_not_one_line_of_text_is_refused_with_the_cause() {
        for (file, fault) in [
            (&b" \r\n"[..], Fault::Empty),
            (b"''", Fault::Empty),
            (b"one\ntwo\n", Fault::SeveralLines),
            (b"g\0e\0", Fault::Control),
            (b"gr\xfcn", Fault::Encoding),
        ] {
            assert_eq!(secret_line(file).err().map(|e| e.fault), Some(fault));
        }
    }
}
