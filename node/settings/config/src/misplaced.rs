//! Secrets that were written where a path belongs. Messages quote paths, and must not quote these.

use std::{env, ffi::OsStr, path::Path};

/// Stands in a message for a path that [may be a secret](may_be_secret).
pub(crate) const UNQUOTED: &str = "the file, whose name is not shown in case it is the secret";

/// How PEM begins once it is in Base64 itself, as in a Secret of Kubernetes.
const ENCODED_PEM: &str = "LS0tLS1CRUdJTi";

/// A key stands for its path, at this place of the command line or the environment.
#[derive(Debug, thiserror::Error)]
#[error("{0} has a key or a certificate in it, expected the path of its file")]
pub struct MisplacedKey(String);

/// Checks the arguments and our variables of this process, before an error, `--help` or the audit
/// log can quote them.
///
/// # Errors
/// If one has a key.
pub fn check_command_line() -> Result<(), MisplacedKey> {
    if env::args_os().any(|argument| has_key(&argument)) {
        return Err(MisplacedKey("an argument".to_owned()));
    }
    let names_file = |name: &str| {
        name.starts_with("EVERGATE_") && ["_KEY", "_CERT", "_CA"].iter().any(|e| name.ends_with(e))
    };
    let mut variables = env::vars_os().map(|(name, value)| (name.display().to_string(), value));
    match variables.find(|(name, value)| names_file(name) && has_key(value)) {
        Some((name, _)) => Err(MisplacedKey(name)),
        None => Ok(()),
    }
}

/// Whether an argument, or its value after `=`, is a key in PEM or Base64.
fn has_key(argument: &OsStr) -> bool {
    let argument = argument.to_string_lossy();
    // Fingerprints and pins are arguments by right. An Ed25519 key has 64 characters too.
    let is_digest = |text: &str| text.len() < 64 || text.bytes().all(|c| c.is_ascii_hexdigit());
    let is_key = |text: &str| !is_digest(text) && is_file_contents(text);
    is_key(&argument) || argument.split_once('=').is_some_and(|(_, v)| is_key(v))
}

/// Whether a text is a key or a certificate in PEM or Base64, or a cluster key.
pub(crate) fn is_file_contents(text: &str) -> bool {
    let is_cluster_key = match text.len() {
        64 => text.bytes().all(|byte| byte.is_ascii_hexdigit()),
        44 => text.ends_with('=') && !text.contains('.'),
        _ => false,
    };
    is_cluster_key
        || text.contains("-----BEGIN")
        || text.starts_with(ENCODED_PEM)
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
    fn a_key_in_any_form_is_told_from_a_fingerprint() {
        let has_key = |text: &str| super::has_key(text.as_ref());
        let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
        let shortest = format!("{:A<64}", "MC4CAQAwBQYDK2VwBCIEI");
        for form in [Base64::encode_string(key.as_bytes()), key, shortest] {
            assert!(has_key(&form) && has_key(&format!("--key={form}")));
        }
        assert!(!has_key(&"7a".repeat(32)));
    }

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
