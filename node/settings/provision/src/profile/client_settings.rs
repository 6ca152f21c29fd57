//! A member's description of a connection, parsed.

use super::{Gateway, ProfileLogin};
use evergate_ike::certificate::Certificate;
use evergate_proto::admin::{ClientSettings, LoginMethod};
use std::{fmt::Display, str::FromStr};

/// The reason why a member's settings cannot be read, as when they are from a later release.
#[derive(Debug, thiserror::Error)]
#[error("the member's settings cannot be read: {0}")]
pub struct SettingsError(String);

impl TryFrom<&ClientSettings> for Gateway {
    type Error = SettingsError;

    fn try_from(settings: &ClientSettings) -> Result<Self, SettingsError> {
        let certificate = |der: &[u8]| Certificate::parse(der).map_err(unreadable);
        Ok(Self {
            connection: settings.connection.clone(),
            login: match settings.login() {
                LoginMethod::Password => ProfileLogin::Password,
                LoginMethod::EapTls => ProfileLogin::EapTls,
                LoginMethod::Signature => ProfileLogin::Signature,
                LoginMethod::Unspecified => return Err(unreadable("the login method is unknown")),
            },
            any_peer: settings.any_peer,
            id: parsed(settings.id.as_slice())?.pop(),
            certificate: certificate(&settings.certificate)?,
            authority: settings.authority.as_deref().map(certificate).transpose()?,
            proposals: parsed(&settings.proposals)?,
            esp_proposals: parsed(&settings.esp_proposals)?,
            networks: parsed(&settings.networks)?,
            domains: settings.domains.clone(),
            dns: parsed(&settings.dns)?,
        })
    }
}

fn parsed<T: FromStr<Err: Display>>(texts: &[String]) -> Result<Vec<T>, SettingsError> {
    texts
        .iter()
        .map(|text| text.parse().map_err(unreadable))
        .collect()
}

fn unreadable(error: impl Display) -> SettingsError {
    SettingsError(error.to_string())
}
