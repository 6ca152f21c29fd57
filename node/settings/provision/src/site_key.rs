//! The pre-shared key of a site, in the settings for the other end of its tunnel.

use crate::{AuthorityError, authority::random_password};
use evergate_proto::admin::PeerSettings;
use zeroize::Zeroizing;

/// Stands for the pre-shared key, always between quotes or as a word of its own.
pub const PLACEHOLDER: &str = "<THE-KEY>";

/// A pre-shared key of 200 random bits, in characters that every product takes.
///
/// # Errors
/// If the system has no random numbers.
pub fn random_key() -> Result<Zeroizing<String>, AuthorityError> {
    Ok(format!("{}{}", *random_password()?, *random_password()?).into())
}

/// The text of the settings with the pre-shared key in it. `None` if the key has characters that
/// the product might read as something else.
pub fn with_key(settings: &PeerSettings, key: &str) -> Option<String> {
    let id = settings.vendor.as_ref().map(|vendor| vendor.id.as_str());
    let has_our_syntax = matches!(id, Some("strongswan" | "evergate"));
    let is_encoded = key.starts_with("0x") || key.starts_with("0s");
    let is_safe = match has_our_syntax {
        true => !key.contains(char::is_control),
        false => is_plain(key) && !is_encoded,
    };
    is_safe.then(|| settings.text.replace(PLACEHOLDER, &escaped(key)))
}

/// A text without control characters, for use between double quotes in swanctl.conf or TOML.
pub fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Whether a text has no character with a meaning in any product's settings or in a shell.
pub fn is_plain(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}
