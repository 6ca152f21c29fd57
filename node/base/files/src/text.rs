//! Text in UTF-8, or in the encoding that its byte order mark names. Windows PowerShell's `>`
//! writes UTF-16.

use crate::{ContentError, Fault};
use zeroize::Zeroizing;

/// The text of a file, without its byte order mark.
///
/// # Errors
/// If it has bytes that are not valid in its encoding.
pub fn text(file: &[u8]) -> Result<Zeroizing<String>, ContentError> {
    let (text, is_damaged) = decode(file);
    match text.find(char::REPLACEMENT_CHARACTER) {
        Some(at) if is_damaged => Err(Fault::Encoding.at(Some(line_at(&text, at)))),
        _ => Ok(text),
    }
}

/// Like [`text()`], but invalid bytes become U+FFFD. This is for formats that allow any bytes in
/// their comments.
pub fn lossy_text(file: &[u8]) -> Zeroizing<String> {
    decode(file).0
}

fn decode(file: &[u8]) -> (Zeroizing<String>, bool) {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(file);
    (text.into_owned().into(), is_damaged)
}

/// Whether a file begins with a byte order mark of UTF-16.
pub(crate) fn is_utf16(file: &[u8]) -> bool {
    encoding_rs::Encoding::for_bom(file).is_some_and(|(found, _)| found != encoding_rs::UTF_8)
}

/// The number of the line that has this offset.
pub(crate) fn line_at(text: &str, offset: usize) -> usize {
    1 + text[..offset].matches('\n').count()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A text as Windows PowerShell saves it.
    pub(crate) fn utf16(text: &str) -> Vec<u8> {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_other_bytes_are_refused_with_their_line() {
        assert_eq!(*text("\u{feff}Zürich".as_bytes()).unwrap(), "Zürich");
        assert_eq!(*text(&utf16("Zürich\n")).unwrap(), "Zürich\r\n");
        let latin1 = b"a = 1\n# Z\xfcrich\n";
        assert_eq!(text(latin1), Err(Fault::Encoding.at(Some(2))));
        assert_eq!(*lossy_text(latin1), "a = 1\n# Z\u{fffd}rich\n");
    }
}
