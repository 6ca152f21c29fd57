//! The contents of a `secret_file`.
//!
//! One line of text is read like any other secret, and may bring its encoding along from
//! swanctl.conf. Anything else is the key itself, since random bytes may end in blanks or quotes.

use crate::values::parse_secret;
use evergate_files::{Fault, secret_line};
use evergate_model::Secret;

/// The secret in a file, and a remark if its author may have meant another. The secret may be
/// empty.
pub(crate) fn decode(bytes: &[u8]) -> (Secret, Option<&'static str>) {
    let raw = || Secret::new(bytes.strip_suffix(b"\n").unwrap_or(bytes).to_vec());
    let line = match secret_line(bytes).map_err(|error| error.fault) {
        Ok(line) if str::from_utf8(bytes).is_ok() || is_mostly_ascii(&line.text) => line,
        Err(Fault::Empty) => return (Secret::default(), None),
        Err(Fault::SeveralLines) => {
            return (
                raw(),
                Some("has several lines, which together are the secret"),
            );
        }
        _ => {
            let remark =
                "looks like text that is damaged or not in UTF-8; its bytes are the secret";
            return (raw(), looks_like_text(bytes).then_some(remark));
        }
    };
    match parse_secret(&line.text) {
        Ok(secret) => (secret, line.remark),
        Err(_) => {
            let remark =
                "begins with 0x or 0s, but is not hexadecimal or Base64: it is used as text";
            (Secret::new(line.text.as_bytes().to_vec()), Some(remark))
        }
    }
}

/// Whether more bytes are those of ASCII, also in UTF-16, than a random key would have.
fn looks_like_text(bytes: &[u8]) -> bool {
    let is_plain = |byte: &&u8| byte.is_ascii_graphic() || b" \r\n\0".contains(byte);
    4 * bytes.iter().filter(is_plain).count() >= 3 * bytes.len()
}

/// Tells text in UTF-16 from a random key that happens to begin like it.
fn is_mostly_ascii(text: &str) -> bool {
    2 * text.chars().filter(char::is_ascii).count() > text.chars().count()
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
        let cases: [(&[u8], &[u8], &str); 17] = [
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
            (b"gr\xfcner Tee", b"gr\xfcner Tee", "not in UTF-8"),
            (b"k\0e\0y\0", b"k\0e\0y\0", "not in UTF-8"),
            (b"one\ntwo\n", b"one\ntwo", "several lines"),
            (b"\xff\xfek\0e\0y\0\r\0\n\0", b"key", ""),
            (b"\xff\xfe\x93\x51\x07\x7a", b"\xff\xfe\x93\x51\x07\x7a", ""),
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
