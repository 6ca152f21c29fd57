//! The contents of a `secret_file`.
//!
//! Text is read as whoever wrote it meant it: editors add line endings and byte order marks, and a
//! value copied from swanctl.conf brings its quotes or its encoding along. Anything else is the key
//! itself, since random bytes may end in any of these.

use crate::values::parse_secret;
use evergate_model::Secret;

/// The secret in a file, and a remark if its author may have meant another. The secret may be
/// empty.
pub(crate) fn decode(bytes: &[u8]) -> (Secret, Option<&'static str>) {
    let Some(line) = line_of_text(bytes) else {
        let raw = bytes.strip_suffix(b"\n").unwrap_or(bytes);
        return (Secret::new(raw.to_vec()), None);
    };
    let trimmed = line.trim_matches([' ', '\t']);
    let unquote = |mark: char| trimmed.strip_circumfix(mark, mark);
    let unquoted = unquote('"').or_else(|| unquote('\''));
    let text = unquoted.unwrap_or(trimmed);
    let remark = match unquoted {
        Some(_) => Some("has quotation marks around it, which are not taken as part of the secret"),
        None if trimmed != line => {
            Some("begins or ends with a blank, which is not taken as part of the secret")
        }
        None => None,
    };
    match parse_secret(text) {
        Ok(secret) => (secret, remark),
        Err(_) => {
            let remark =
                "begins with 0x or 0s, but is not hexadecimal or Base64: it is used as text";
            (Secret::new(text.as_bytes().to_vec()), Some(remark))
        }
    }
}

/// The only line of a text file, without byte order mark and line endings.
fn line_of_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let line = text.trim_start_matches('\u{feff}');
    let line = line.trim_end_matches(['\r', '\n']);
    (!line.contains(|c: char| c.is_control() && c != '\t')).then_some(line)
}

/// The contents for a `secret_file` that is read back as exactly this secret.
pub fn secret_file_contents(secret: &Secret) -> Secret {
    match decode(secret.expose()) {
        (read, None) if read == *secret => secret.clone(),
        _ => {
            let mut text = vec![0; 2 + 2 * secret.expose().len()];
            text[..2].copy_from_slice(b"0x");
            // The buffer has the right length.
            let _ = base16ct::lower::encode(secret.expose(), &mut text[2..]);
            Secret::new(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_it_was_meant_and_other_bytes_as_they_are() {
        let cases: [(&[u8], &[u8], &str); 13] = [
            (b"geheim", b"geheim", ""),
            (b"geheim\n\n", b"geheim", ""),
            (b"\xef\xbb\xbfgeheim\r\n", b"geheim", ""),
            (b"two words \n", b"two words", "a blank"),
            (b"\" geheim\"\r\n", b" geheim", "quotation marks"),
            (b"'geheim'", b"geheim", "quotation marks"),
            (b"\"", b"\"", ""),
            (b"0sAP8=\n", b"\x00\xff", ""),
            (b"\"0x00ff\"\n", b"\x00\xff", "quotation marks"),
            (b"0xgeheim", b"0xgeheim", "used as text"),
            (b"\xff\x01 \r\n", b"\xff\x01 \r", ""),
            (b"'\x01'", b"'\x01'", ""),
            (b"one\ntwo\n", b"one\ntwo", ""),
        ];
        for (file, meant, part) in cases {
            let (secret, remark) = decode(file);
            assert_eq!(secret.expose(), meant, "{}", file.escape_ascii());
            let remark = remark.unwrap_or_default();
            assert!(remark.contains(part) && remark.is_empty() == part.is_empty());
            // Every one of these files could be somebody's secret.
            let odd = Secret::new(file.to_vec());
            assert_eq!(decode(secret_file_contents(&odd).expose()), (odd, None));
        }
    }
}
