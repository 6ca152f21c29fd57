//! The passwords of local accounts, hashed with scrypt (RFC 7914).
//!
//! A stored hash is three bytes for log2 N, r and p, then the salt, then the derived key.

use evergate_api::{AdminError, secrets::random};
use evergate_model::Secret;
use evergate_tasks::Task;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

evergate_catalog::limits! {
    /// Shortest password of a person at the portal, in characters. Guessing is slowed down, not
    /// stopped.
    const MIN_PORTAL_PASSWORD: usize = 10;

    /// Longest password of a person at the portal, in characters. That leaves room for any
    /// passphrase.
    const MAX_PORTAL_PASSWORD: usize = 256;
}

/// log2 N, r and p of new hashes: the choice of OWASP's that needs 16 MiB.
const COST: [u8; 3] = [14, 8, 5];
const SALT_LEN: usize = 16;
const KEY_LEN: usize = 32;

/// Checks the length of a new password.
pub(super) fn check_new(password: &str) -> Result<(), AdminError> {
    match password.chars().count() {
        MIN_PORTAL_PASSWORD..=MAX_PORTAL_PASSWORD => Ok(()),
        _ => Err(AdminError::Invalid(format!(
            "the password needs {MIN_PORTAL_PASSWORD} to {MAX_PORTAL_PASSWORD} characters"
        ))),
    }
}

/// Hashes a password with the parameters and the salt of a stored hash, so that the right password
/// gives that hash again. Without one the salt is new, and the work is the same.
pub(super) async fn hash(
    password: Zeroizing<String>,
    stored: Option<Secret>,
) -> Result<Secret, AdminError> {
    // Anybody can cause this work, so it gets one thread, and not the turns of operators' calls.
    static TURN: Semaphore = Semaphore::const_new(1);
    let turn = TURN.acquire().await;
    let done = Task::contained("password-hash").spawn_blocking(move || {
        let _turn = turn;
        // The reset of an account leaves an empty hash.
        match stored.filter(|stored| !stored.expose().is_empty()) {
            Some(stored) => derive(&password, stored.expose()),
            None => {
                let new = [&COST[..], &random::<SALT_LEN>(), &[0; KEY_LEN]].concat();
                derive(&password, &new)
            }
        }
    });
    let failed = || AdminError::Internal("the password could not be hashed".into());
    done.await.ok().flatten().ok_or_else(failed)
}

/// Replaces the derived key in a hash with that of this password.
fn derive(password: &str, hash: &[u8]) -> Option<Secret> {
    let (&[log_n, r, p], rest) = hash.split_first_chunk::<3>()?;
    let (salt, _) = rest.split_last_chunk::<KEY_LEN>()?;
    let params = scrypt::Params::new(log_n, r.into(), p.into()).ok()?;
    let mut key = [0; KEY_LEN];
    scrypt::scrypt(password.as_bytes(), salt, &params, &mut key).ok()?;
    Some(Secret::new([&[log_n, r, p][..], salt, &key].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second vector of RFC 7914 §12.
    #[test]
    fn a_hash_is_checked_with_its_own_parameters() {
        let key = "fdbabe1c9d3472007856e7190d01e9fe7c6ad7cbc8237830e77376634b373162";
        let key = base16ct::lower::decode_vec(key).unwrap();
        let stored = [&[10_u8, 8, 16][..], b"NaCl", &key].concat();
        assert_eq!(derive("password", &stored).unwrap().expose(), stored);
        assert_ne!(derive("Password", &stored).unwrap().expose(), stored);
        assert_eq!(derive("password", &stored[..20]), None);
    }

    #[tokio::test]
    async fn each_new_hash_has_its_own_salt() {
        let hashed = |stored| hash(Zeroizing::new("a long password".into()), stored);
        let first = hashed(None).await.unwrap();
        assert_ne!(hashed(None).await.unwrap(), first);
        assert_eq!(hashed(Some(first.clone())).await.unwrap(), first);
    }

    #[test]
    fn length_counts_in_characters() {
        let fits = [9, 10, 256, 257].map(|length| check_new(&"é".repeat(length)).is_ok());
        assert_eq!(fits, [false, true, true, false]);
    }

    #[tokio::test]
    async fn an_account_that_was_reset_looks_like_an_unknown_one() {
        let hashed = hash(String::new().into(), Some(Secret::default())).await;
        assert_ne!(hashed.unwrap(), Secret::default());
    }
}
