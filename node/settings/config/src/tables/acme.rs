//! `[acme.NAME]`: certificates that the cluster orders by ACME (RFC 8555), and their use by
//! connections.

use super::authentication::LocalTable;
use crate::{
    exporter::Exporter,
    schema::{Named, Shape, Textual, items, numbers, table, unplaced},
    stored::StoredValue,
    validator::Validator,
};
use evergate_ike::{identity::Identity, policy::AcmeCertificate, wire::is_host_name};
use std::{net::IpAddr, path::PathBuf};
use toml::Spanned;

evergate_catalog::limits! {
    /// Certificates that are ordered by ACME. They are ordered one after the other.
    const MAX_ACME_CERTIFICATES: usize = 16;

    /// Names in a certificate that is ordered by ACME. The certificate is sent in IKE_AUTH.
    const MAX_ACME_NAMES: usize = 16;
}

/// The directory of Let's Encrypt.
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

table! {
    /// `[acme.NAME]`: a certificate that the cluster orders and renews.
    pub(crate) struct AcmeTable {
        /// The names to certify. Each must lead to an outer address of a gateway. Wildcards are not
        /// possible, and not every CA certifies addresses.
        #[range(items(1..=MAX_ACME_NAMES))]
        names: Spanned<Vec<CertifiedName>>,
        /// The URL of the CA's ACME directory. The default is Let's Encrypt.
        #[default(DirectoryUrl(LETS_ENCRYPT.to_owned()))]
        directory: DirectoryUrl,
        /// The addresses to which the CA may send notices.
        contact: Vec<MailAddress>,
        /// Your statement that you agree to the CA's terms of service. Let's Encrypt requires it.
        accept_terms: bool,
        /// The CA's certificate profile, such as `"shortlived"` at Let's Encrypt.
        #[absent("the CA's default")]
        profile: Option<String>,
        /// The CAs that are trusted for TLS with `directory`.
        #[absent("those of the host")]
        cacert: Option<Spanned<PathBuf>>,
        /// The TCP port at which members answer challenges. The CA always connects to port 80, so
        /// another port needs a NAT or a reverse proxy.
        #[default(80)]
        #[range(numbers(1..=u16::MAX))]
        port: u16,
    }
}

/// A host name or an address.
#[derive(Clone, Debug)]
pub(crate) struct CertifiedName(Identity);

impl Textual for CertifiedName {
    const SHAPE: Shape = Shape::Text(["host name or address", "host names or addresses"]);
    const EXPECTED: &'static str = "a host name such as \"vpn.example\", or an IP address";

    fn parse(text: &str) -> Result<Self, String> {
        match text.parse::<IpAddr>() {
            Ok(address) => Ok(Self(Identity::Address(address))),
            Err(_) if is_host_name(text) && !text.ends_with('.') => {
                Ok(Self(Identity::Fqdn(text.to_ascii_lowercase().into())))
            }
            Err(_) => Err(format!("{text:?} cannot be certified")),
        }
    }

    fn text(&self) -> String {
        match &self.0 {
            // The text of an identity may have a prefix for its type.
            Identity::Fqdn(name) => name.to_string(),
            address => address.to_string(),
        }
    }
}

/// The URL of an ACME directory, which must use HTTPS (RFC 8555 §6.1).
#[derive(Clone, Debug)]
pub(crate) struct DirectoryUrl(String);

impl Textual for DirectoryUrl {
    const SHAPE: Shape = Shape::Text(["URL", "URLs"]);
    const EXPECTED: &'static str = "\"https://…\"";

    fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("https://").unwrap_or_default();
        match !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(Self(text.to_owned())),
            false => Err(format!("{text:?} is not the URL of an ACME directory")),
        }
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

/// An e-mail address that makes a plain `mailto:` URL (RFC 8555 §7.3).
#[derive(Clone, Debug)]
pub(crate) struct MailAddress(String);

impl Textual for MailAddress {
    const SHAPE: Shape = Shape::Text(["e-mail address", "e-mail addresses"]);
    const EXPECTED: &'static str = "an e-mail address such as \"it@example.org\"";

    fn parse(text: &str) -> Result<Self, String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_+'".contains(c);
        let (mailbox, domain) = text.split_once('@').unwrap_or_default();
        match !mailbox.is_empty() && mailbox.chars().all(is_plain) && is_host_name(domain) {
            true => Ok(Self(text.to_owned())),
            false => Err(format!("{text:?} is not a plain e-mail address")),
        }
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

impl Validator<'_> {
    pub(crate) fn acme(&mut self, tables: Named<AcmeTable>) -> Vec<AcmeCertificate> {
        self.at_most(&tables, MAX_ACME_CERTIFICATES, "acme");
        let all = tables.0.into_iter();
        all.map(|(name, table)| self.acme_certificate(name, table))
            .collect()
    }

    fn acme_certificate(&mut self, name: Spanned<String>, table: AcmeTable) -> AcmeCertificate {
        self.name(&name, "certificate");
        let AcmeTable {
            names,
            directory,
            contact,
            accept_terms,
            profile,
            cacert,
            port,
        } = table;
        if directory.0 == LETS_ENCRYPT && !accept_terms {
            let what = "Let's Encrypt has terms of service (https://letsencrypt.org/repository/), expected accept_terms = true";
            self.error(name.span(), what);
        }
        let authorities = cacert.iter().flat_map(|file| self.certificates(file));
        AcmeCertificate {
            name: name.into_inner(),
            names: names.into_inner().into_iter().map(|name| name.0).collect(),
            directory: directory.0,
            contact: contact.into_iter().map(|address| address.0).collect(),
            accept_terms,
            profile,
            authorities: authorities.map(|authority| authority.der).collect(),
            port,
        }
    }

    /// Our identity in a round. With `acme` it is one of the names to certify, so that it does not
    /// depend on the subject that the CA chooses.
    pub(super) fn local_identity(
        &mut self,
        local: &LocalTable,
        known: &[AcmeCertificate],
    ) -> Option<Identity> {
        let Some(name) = &local.acme else {
            return local.id.clone();
        };
        let Some(wanted) = known.iter().find(|wanted| wanted.name == *name.get_ref()) else {
            let what = format!(
                "there is no ACME certificate {:?}, expected an [acme.NAME] table with that name",
                name.get_ref()
            );
            self.error(name.span(), what);
            return None;
        };
        let id = local.id.as_ref().or(wanted.names.first())?;
        if !wanted.names.contains(id) {
            let what = format!(
                "local.id is {id}, expected one of the names of ACME certificate {:?}",
                wanted.name
            );
            self.error(name.span(), what);
        }
        Some(id.clone())
    }
}

impl Exporter<'_> {
    pub(crate) fn acme(&mut self, wanted: &AcmeCertificate) -> AcmeTable {
        let AcmeCertificate {
            name: _,
            names,
            directory,
            contact,
            accept_terms,
            profile,
            authorities,
            port,
        } = wanted.clone();
        let authorities = Some(authorities).filter(|all| !all.is_empty());
        AcmeTable {
            names: unplaced(names.into_iter().map(CertifiedName).collect()),
            directory: DirectoryUrl(directory),
            contact: contact.into_iter().map(MailAddress).collect(),
            accept_terms,
            profile,
            cacert: authorities.map(|all| self.store(StoredValue::Certificates(all))),
            port,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{parse, review};
    use evergate_model::UnixMillis;
    use std::path::Path;

    const TABLE: &str = "[acme.gw]\nnames = ['VPN.example', '2001:db8::2']\naccept_terms = true\n";

    fn with_local(keys: &str) -> String {
        format!("{TABLE}[connections.c]\nlocal = {{ {keys} }}\nremote.auth = 'eap-mschapv2'")
    }

    #[test]
    fn a_connection_needs_no_certificate_yet_and_has_one_of_the_names() {
        for (keys, id) in [
            ("acme = 'gw'", "vpn.example"),
            ("acme = 'gw', id = '2001:db8::2'", "2001:db8::2"),
        ] {
            let policy = parse(&with_local(keys), Path::new(".")).unwrap().policy;
            let connection = &policy.connections[0];
            assert_eq!(connection.auth.local.acme(), Some("gw"));
            assert_eq!(connection.local_id, Some(id.parse().unwrap()));
        }
    }

    #[test]
    fn what_no_ca_or_peer_would_accept_is_refused() {
        for (text, expected) in [
            (with_local("acme = 'other'"), "no ACME certificate"),
            (with_local("acme = 'gw', id = 'a.test'"), "one of the names"),
            (with_local("acme = 'gw', auth = 'psk'"), "for signatures"),
            (TABLE.replace("true", "false"), "terms of service"),
            (TABLE.replace("VPN", "*"), "cannot be certified"),
            (format!("{TABLE}directory = 'http://ca.test'"), "https://"),
            (format!("{TABLE}contact = ['mailto:a@b.test']"), "e-mail"),
            ("[acme.gw]\naccept_terms = true".to_owned(), "names"),
        ] {
            let problems = parse(&text, Path::new(".")).unwrap_err();
            let is_said = problems.iter().any(|p| p.message.contains(expected));
            assert!(is_said, "{problems:?}");
        }
    }

    #[test]
    fn a_table_that_another_document_has_removed_is_missed() {
        let parsed = |text: &str| parse(text, Path::new(".")).unwrap();
        let present = parsed(&with_local("acme = 'gw'")).policy;
        let cleared = parsed("[acme]");
        let after = cleared.present_tables.merge(&cleared.policy, &present);
        let misses = [present, after].map(|policy| {
            let concerns = review::policy(&policy, UnixMillis(0));
            concerns.iter().any(|c| c.text.contains("ACME"))
        });
        assert_eq!(misses, [false, true]);
    }
}
