//! The tokens of sessions, invitations and links. A token names its user, so that the state needs
//! no index of tokens. The digest covers the kind and the name too.

use evergate_api::secrets::{digest_of, new_secret};
use evergate_state::TokenDigest;

/// What a token is good for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TokenKind {
    Session,
    Invitation,
    DeviceLink,
}

/// A token as a caller has shown it. Only the account can tell whether it is valid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShownToken {
    pub(crate) user: String,
    pub(crate) digest: TokenDigest,
}

impl TokenKind {
    /// Makes a token recognizable, to people and to scanners for leaked secrets.
    fn prefix(self) -> &'static str {
        match self {
            Self::Session => "evergate-portal-",
            Self::Invitation => "evergate-invitation-",
            Self::DeviceLink => "evergate-device-",
        }
    }

    /// A new token of a user, and its digest.
    pub(crate) fn issue(self, user: &str) -> (String, TokenDigest) {
        let user = base16ct::lower::encode_string(user.as_bytes());
        let token = new_secret(&format!("{}{user}-", self.prefix()));
        let digest = digest_of(&token);
        (token, digest)
    }

    /// Reads a token of this kind. Any other text gives the empty name, which no user has.
    pub(crate) fn read(self, token: &str) -> ShownToken {
        let parts = token.strip_prefix(self.prefix());
        let user = parts.and_then(|parts| {
            let bytes = base16ct::lower::decode_vec(parts.split_once('-')?.0).ok()?;
            String::from_utf8(bytes).ok()
        });
        ShownToken {
            user: user.unwrap_or_default(),
            digest: digest_of(token),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_user_and_is_of_one_kind() {
        let user = "zoë-b&c@example.org".to_owned();
        let (token, digest) = TokenKind::Invitation.issue(&user);
        assert!(token.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'));
        assert_ne!(TokenKind::Invitation.issue(&user).1, digest);
        let shown = TokenKind::Invitation.read(&token);
        assert_eq!(shown, ShownToken { user, digest });
        assert_eq!(TokenKind::Session.read(&token).user, "");
        let relabelled = token.replace("invitation", "device");
        assert_ne!(TokenKind::DeviceLink.read(&relabelled).digest, digest);
    }

    #[test]
    fn a_damaged_token_names_nobody() {
        for rest in ["", "61", "6-00", "zz-00", "ff-00", "é-"] {
            let token = format!("evergate-portal-{rest}");
            assert_eq!(TokenKind::Session.read(&token).user, "", "{token}");
        }
    }
}
