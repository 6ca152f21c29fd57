//! Which source of a provider has said what, for an operator who tests the provider's settings.

use crate::{Claims, OidcError};

/// One source of claims in a sign-in or a refresh.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The source, such as "ID token".
    pub source: &'static str,
    /// The claims as a JSON object, or why there are none.
    pub claims: Result<String, String>,
}

impl Answer {
    pub(crate) fn of_token(source: &'static str, claims: &Claims) -> Self {
        Self {
            source,
            claims: Ok(claims.0.to_string()),
        }
    }

    pub(crate) fn of_userinfo(
        source: &'static str,
        result: &Result<Option<Claims>, OidcError>,
    ) -> Self {
        let claims = match result {
            Ok(Some(claims)) => Ok(claims.0.to_string()),
            Ok(None) => Err("not asked".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        Self { source, claims }
    }
}
