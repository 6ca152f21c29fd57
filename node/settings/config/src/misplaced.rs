//! Secrets that were written where a path belongs. Messages quote paths, and must not quote these.

use std::path::Path;

/// Stands in a message for a path that [may be a secret](may_be_secret).
pub(crate) const UNQUOTED: &str = "the file, whose name is not shown in case it is the secret";

/// Whether a text is a key or a certificate in PEM or Base64, or a cluster key.
pub fn is_file_contents(text: &str) -> bool {
    let is_cluster_key = match text.len() {
        64 => text.bytes().all(|byte| byte.is_ascii_hexdigit()),
        44 => text.ends_with('=') && !text.contains('.'),
        _ => false,
    };
    is_cluster_key
        || text.contains("-----BEGIN")
        || evergate_files::pem::parts(text.as_bytes()).is_ok()
}

/// Whether the path of a secret's file, which cannot be read, looks more like a password.
pub(crate) fn may_be_secret(written: &Path) -> bool {
    written.is_relative()
        && written.as_os_str().len() >= 8
        && written.extension().is_none_or(|ending| ending.len() > 8)
}

/// The name by which a message calls a file that may hold a secret, and that cannot be read.
pub fn name_of_unreadable(path: &Path) -> String {
    match may_be_secret(path) && !path.exists() {
        true => UNQUOTED.to_owned(),
        false => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use base64ct::{Base64, Encoding};

    #[test]
    fn a_secret_in_the_place_of_its_path_is_not_quoted() {
        let key = rcgen::KeyPair::generate().unwrap();
        for (setting, secret) in [
            ("secret_file", "Tr0ub4dor".to_owned()),
            ("file", key.serialize_pem().replace('\n', "")),
            ("file", Base64::encode_string(&key.serialize_der())),
            ("file", "7a".repeat(32)),
        ] {
            let text = format!("[secrets.a]\n{setting} = '{secret}'");
            let problems = crate::parse(&text, "/none".as_ref()).unwrap_err();
            let said = format!("{problems:?}");
            assert!(said.contains("file") && !said.contains(&secret), "{said}");
        }
    }
}
