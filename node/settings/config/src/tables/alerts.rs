//! `[alerts]`: the webhook.

use crate::{
    exporter::Exporter, schema::table, stored::StoredValue, validator::Validator, values::Password,
};
use evergate_ike::policy::AlertPolicy;
use evergate_model::Secret;
use std::{path::PathBuf, time::Duration};
use toml::Spanned;

table! {
    /// `[alerts]`: the [webhook](health.md#webhook-messages) that is told of alerts.
    pub(crate) struct AlertsTable {
        /// The HTTPS URL to which alerts are posted. It is treated as a secret.
        webhook: Option<Password>,
        /// File with that URL.
        webhook_file: Option<Spanned<PathBuf>>,
        /// The CAs that are trusted for TLS with the receiver.
        #[absent("those of the host")]
        cacert: Option<Spanned<PathBuf>>,
        /// Also post after this time without a change, so that the receiver can notice a dead
        /// cluster.
        #[absent("never")]
        heartbeat: Option<Duration>,
    }
}

impl Validator<'_> {
    pub(crate) fn alerts(&mut self, table: Spanned<AlertsTable>) -> AlertPolicy {
        let span = table.span();
        let table = table.into_inner();
        let webhook = match (table.webhook, table.webhook_file) {
            (Some(url), None) => Some(url.0),
            (None, Some(file)) => self.stored(&file, StoredValue::webhook).unwrap_or_else(|| {
                let url = self.secret_text(&file)?;
                Some(Secret::new(url.as_bytes().to_vec()))
            }),
            (None, None) if table.heartbeat.is_none() && table.cacert.is_none() => None,
            _ => {
                self.error(
                    span.clone(),
                    "expected either \"webhook\" or \"webhook_file\"",
                );
                None
            }
        };
        if webhook.as_ref().is_some_and(|url| !is_https(url.expose())) {
            self.error(
                span,
                "invalid webhook, expected \"https://HOST/…\" without a user's name",
            );
        }
        let authorities = table.cacert.iter().flat_map(|file| self.certificates(file));
        AlertPolicy {
            webhook,
            authorities: authorities.map(|authority| authority.der).collect(),
            heartbeat: table.heartbeat.unwrap_or_default(),
        }
    }
}

fn is_https(url: &[u8]) -> bool {
    let rest = url.strip_prefix(b"https://").unwrap_or_default();
    let host = rest
        .split(|byte| b"/?#".contains(byte))
        .next()
        .unwrap_or_default();
    !host.is_empty() && !host.contains(&b'@') && rest.iter().all(u8::is_ascii_graphic)
}

impl Exporter<'_> {
    pub(crate) fn alerts(&mut self, alerts: &AlertPolicy) -> AlertsTable {
        let AlertPolicy {
            webhook,
            authorities,
            heartbeat,
        } = alerts.clone();
        let authorities = Some(authorities).filter(|all| !all.is_empty());
        AlertsTable {
            webhook: None,
            webhook_file: webhook
                .map(|url| self.store_secret(&["alerts"], StoredValue::Webhook(url))),
            cacert: authorities.map(|all| self.store(StoredValue::Certificates(all))),
            heartbeat: Some(heartbeat).filter(|time| !time.is_zero()),
        }
    }
}
