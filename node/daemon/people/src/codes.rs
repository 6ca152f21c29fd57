//! One-time codes (RFC 6238), with the parameters that every authenticator app supports.

use evergate_api::secrets::random;
use evergate_model::{Secret, UnixMillis};
use totp_rs::{Algorithm, Builder};

/// A new key, of the 160 bits that RFC 4226 §4 recommends.
pub(crate) fn new_key() -> Secret {
    Secret::new(random::<20>().to_vec())
}

/// The time step of a code that is right at this calendar time, or one step before or after.
pub(crate) fn step_of(key: &Secret, code: &str, calendar: UnixMillis) -> Option<u64> {
    let totp = Builder::new()
        .with_algorithm(Algorithm::SHA1)
        .with_digits(6)
        .with_step_duration(30)
        .with_skew(1)
        .with_secret(key.expose());
    // Apps show a code in two groups.
    let code: String = code.split_whitespace().collect();
    totp.build().ok()?.check(&code, calendar.0 / 1000)
}

/// A key as people type it.
pub(crate) fn base32(key: &Secret) -> String {
    totp_rs::Secret::from(key.expose()).to_base32()
}

/// A key as apps read it from a QR code.
pub(crate) fn uri(key: &Secret, issuer: &str, user: &str) -> String {
    // Apps split the label at the first colon, even at an encoded one.
    let issuer = escaped(&issuer.replace(':', " "));
    let user = escaped(user);
    let key = base32(key);
    format!("otpauth://totp/{issuer}:{user}?secret={key}&issuer={issuer}")
}

/// Percent-encodes all but the unreserved characters (RFC 3986 §2.3).
fn escaped(text: &str) -> String {
    let each = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> Secret {
        Secret::new(b"12345678901234567890".to_vec())
    }

    fn step(code: &str, seconds: u64) -> Option<u64> {
        step_of(&key(), code, UnixMillis(seconds * 1000))
    }

    /// The last six digits of the vectors for SHA-1 in RFC 6238 Appendix B.
    #[test]
    fn the_codes_are_those_of_the_rfc() {
        for (seconds, code) in [
            (59, "287082"),
            (1_111_111_109, "081804"),
            (1_111_111_111, "050471"),
            (1_234_567_890, "005924"),
            (2_000_000_000, "279037"),
            (20_000_000_000, "353 130"),
        ] {
            assert_eq!(step(code, seconds), Some(seconds / 30), "{code}");
        }
    }

    #[test]
    fn a_code_holds_for_one_step_on_either_side() {
        let at = 1_234_567_890;
        let holds = [at - 31, at - 30, at + 59, at + 60].map(|now| step("005924", now));
        assert_eq!(holds, [None, Some(at / 30), Some(at / 30), None]);
        for code in ["", "5924", "0005924", "005925", "ééé"] {
            assert_eq!(step(code, at), None, "{code}");
        }
    }

    #[test]
    fn names_cannot_add_parameters_to_the_uri() {
        assert_eq!(
            uri(&key(), "A:B", "c&d@e"),
            "otpauth://totp/A%20B:c%26d%40e?secret=GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ&issuer=A%20B"
        );
    }
}
