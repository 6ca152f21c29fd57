//! Tokens with which members join.

use aws_lc_rs::{
    digest,
    rand::{SecureRandom, SystemRandom},
};
use base16ct::HexDisplay;
use evergate_model::is_private_file;
use std::{
    fmt::{self, Write},
    fs, io,
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// Token length in bytes, too long to guess.
const LEN: usize = 32;

/// The bit of the first byte that marks a token for an arbiter.
const ARBITER_BIT: u8 = 0x80;

/// Prefix that makes a token's text recognizable.
const PREFIX: &str = "evergate-join-";

/// A file that is longer than this holds something else.
const MAX_FILE: u64 = 16 << 10;

/// Separates a token's text from the description of its cluster.
pub(crate) const SEPARATOR: char = '.';

/// A single-use join token, valid together with a certificate for the member it was issued to.
/// Wiped on drop, and shown only by [`JoinToken::reveal`].
#[derive(Clone)]
pub struct JoinToken(Zeroizing<[u8; LEN]>);

/// An error loading or generating a token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read.
    #[error("join token {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is accessible to users other than its owner.
    #[error("join token {path} has mode {mode:04o}: group or others can access it; chmod 0600 it")]
    TooOpen {
        /// The file.
        path: PathBuf,
        /// The file's mode.
        mode: u32,
    },
    /// The file does not contain a token.
    #[error(
        "join token {0}: not what `evergate ctl member add` printed, which begins with \"{PREFIX}\""
    )]
    Malformed(PathBuf),
    /// The system gives no random bytes.
    #[error("no random bytes for a token")]
    NoEntropy,
}

impl JoinToken {
    /// Generates a token.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn generate() -> Result<Self, TokenError> {
        let mut bytes = Zeroizing::new([0; LEN]);
        SystemRandom::new()
            .fill(&mut *bytes)
            .map_err(|_| TokenError::NoEntropy)?;
        bytes[0] &= !ARBITER_BIT;
        Ok(Self(bytes))
    }

    /// Turns a new token into one whose bearer is never given the cluster's keys. The bearer cannot
    /// undo this, because the [digest](Self::digest) covers it.
    #[must_use]
    pub fn for_arbiter(mut self) -> Self {
        self.0[0] |= ARBITER_BIT;
        self
    }

    /// Whether the token is [for an arbiter](Self::for_arbiter).
    pub fn is_for_arbiter(&self) -> bool {
        self.0[0] & ARBITER_BIT != 0
    }

    /// Builds a token from received bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        let bytes = Zeroizing::new(<[u8; LEN]>::try_from(bytes).ok()?);
        Some(Self(bytes))
    }

    /// Parses the text of a token, or of an [`Invitation`](crate::enrolment::Invitation).
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.trim().strip_prefix(PREFIX)?.split(SEPARATOR).next()?;
        let mut bytes = Zeroizing::new([0; LEN]);
        let read = base16ct::mixed::decode(digits, &mut *bytes).ok()?;
        (read.len() == LEN).then_some(Self(bytes))
    }

    /// The text form, for the joining member.
    pub fn reveal(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(PREFIX.len() + 2 * LEN));
        // The capacity suffices, so no reallocation leaves a copy.
        let _ = write!(text, "{PREFIX}{:x}", HexDisplay(&*self.0));
        text
    }

    /// The raw bytes, for the join request.
    pub fn expose(&self) -> &[u8] {
        &*self.0
    }

    /// The token's SHA-256, which is all that is stored.
    pub fn digest(&self) -> [u8; 32] {
        let hash = digest::digest(&digest::SHA256, &*self.0);
        let mut out = [0; 32];
        out.copy_from_slice(hash.as_ref());
        out
    }
}

/// Reads the text of a token from a [private](is_private_file) file.
pub(crate) fn read_file(path: &Path) -> Result<Zeroizing<String>, TokenError> {
    let failed = |source| TokenError::Io {
        path: path.to_owned(),
        source,
    };
    let file = fs::File::open(path).map_err(failed)?;
    let meta = file.metadata().map_err(failed)?;
    let mode = meta.mode() & 0o7777;
    if !is_private_file(mode, meta.uid(), meta.gid()) {
        let path = path.to_owned();
        return Err(TokenError::TooOpen { path, mode });
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(1024));
    file.take(MAX_FILE)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    evergate_files::text(&bytes).map_err(|error| failed(error.into()))
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::enrolment::Invitation;
    use std::os::unix::fs::PermissionsExt;

    fn from_file(path: &Path) -> Result<JoinToken, TokenError> {
        Ok(Invitation::from_file(path)?.token)
    }

    #[test]
    fn a_token_is_read_as_it_was_shown_and_nothing_else_is_one() {
        let token = JoinToken::generate().unwrap();
        let text = token.reveal();
        let read = JoinToken::parse(&format!("{}\n", *text)).unwrap();
        assert_eq!(read.digest(), token.digest());
        assert_ne!(JoinToken::generate().unwrap().digest(), token.digest());
        assert_eq!(format!("{token:?}"), "JoinToken");
        let short = &text[..text.len() - 1];
        let with_sign = text.replacen('-', "+", 1);
        let no_digit = format!("{short}g");
        for wrong in [
            "",
            PREFIX,
            short,
            &text[PREFIX.len()..],
            &with_sign,
            &no_digit,
        ] {
            assert!(JoinToken::parse(wrong).is_none(), "{wrong}");
        }
        assert!(JoinToken::parse(&format!("{}00", *text)).is_none());
    }

    #[test]
    fn a_file_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, &*JoinToken::generate().unwrap().reveal()).unwrap();
        let mode = |bits| fs::set_permissions(&path, fs::Permissions::from_mode(bits)).unwrap();
        mode(0o640);
        let refused = from_file(&path);
        assert!(matches!(
            refused,
            Err(TokenError::TooOpen { mode: 0o640, .. })
        ));
        mode(0o600);
        from_file(&path).unwrap();
        fs::write(&path, "something else").unwrap();
        let refused = from_file(&path);
        assert!(matches!(refused, Err(TokenError::Malformed(_))));
    }
}
