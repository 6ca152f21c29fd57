//! `[authorities.NAME]`: certification authorities and their revocation lists.

use crate::{
    exporter::Exporter,
    schema::{Named, Shape, Textual, table},
    stored::StoredValue,
    validator::Validator,
};
use evergate_ike::{
    certificate::{Certificate, Crl, is_http},
    identity::Identity,
    policy::Authority,
};
use std::{path::PathBuf, sync::Arc};
use toml::Spanned;

table! {
    /// `[authorities.NAME]`: a certification authority.
    pub(crate) struct AuthorityTable {
        /// CA certificate, in PEM or DER; all certificates in the file are used. One whose issuer
        /// is also configured is an intermediate that peers need not send; the others are trust
        /// anchors.
        cacert: Spanned<PathBuf>,
        /// One CRL signed by this CA, in PEM or DER, of up to 1 MiB. It becomes part of the policy,
        /// so every member has it, and always counts; apply the file again to renew it. An
        /// intermediate CA needs a table of its own for its CRL.
        crl: Option<Spanned<PathBuf>>,
        /// CRL locations for this or other CAs, in addition to those in certificates, by HTTP or
        /// HTTPS. Only the own file of a standalone member may also name `"file:/…"`; a cluster
        /// refuses that, since a path is not replicated. Each location has one CRL.
        crl_uris: Vec<CrlUri>,
        /// OCSP responders, by HTTP or HTTPS, for certificates issued by this CA. They are queried
        /// before those listed in certificates.
        ocsp_uris: Vec<OcspUri>,
    }
}

/// The URI of a CRL.
#[derive(Clone, Debug)]
pub(crate) struct CrlUri(String);

impl Textual for CrlUri {
    const SHAPE: Shape = Shape::Text(["URI", "URIs"]);
    const EXPECTED: &'static str =
        "\"http://…\", \"https://…\" or \"file:/…\" with an absolute path";

    fn parse(text: &str) -> Result<Self, String> {
        let file = text
            .strip_prefix("file:")
            .map(|p| p.strip_prefix("//").unwrap_or(p));
        let good = is_http(text) || file.is_some_and(|path| path.starts_with('/'));
        good.then(|| Self(text.to_owned()))
            .ok_or_else(|| format!("{text:?} is not a CRL URI"))
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

/// The URI of an OCSP responder.
#[derive(Clone, Debug)]
pub(crate) struct OcspUri(String);

impl Textual for OcspUri {
    const SHAPE: Shape = Shape::Text(["URI", "URIs"]);
    const EXPECTED: &'static str = "\"http://…\" or \"https://…\"";

    fn parse(text: &str) -> Result<Self, String> {
        let good = is_http(text);
        good.then(|| Self(text.to_owned()))
            .ok_or_else(|| format!("{text:?} is not an OCSP responder URI"))
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

/// A revocation list, and the file's bytes.
struct RevocationList(Crl, Arc<Vec<u8>>);

impl RevocationList {
    /// The bytes, if this authority has signed them.
    fn of(&self, authority: &Certificate) -> Option<Arc<Vec<u8>>> {
        self.0
            .is_signed_by(&authority.spki)
            .then(|| Arc::clone(&self.1))
    }
}

impl Validator<'_> {
    pub(crate) fn authorities(
        &mut self,
        authorities: Named<AuthorityTable>,
        has_gateways: bool,
    ) -> Vec<Authority> {
        let mut done = Vec::new();
        for (name, authority) in authorities.0 {
            self.name(&name, "authority");
            let AuthorityTable {
                cacert,
                crl,
                crl_uris,
                ocsp_uris,
            } = authority;
            if (self.clustered || has_gateways) && crl_uris.iter().any(|u| u.0.starts_with("file:"))
            {
                let what = "a file in crl_uris would count only on the members that have it, expected it in crl, which is replicated, or at \"http://…\"";
                self.error(name.span(), what);
            }
            let certificates = self.ca_certificates(&cacert);
            let crl = crl.and_then(|file| self.revocation_list(&file, &certificates));
            for certificate in certificates {
                let authority = self.authority(name.get_ref(), &certificate, &cacert);
                done.extend(authority.map(|a| Authority {
                    crl_uris: crl_uris.iter().map(|uri| uri.0.clone()).collect(),
                    crl: crl.as_ref().and_then(|crl| crl.of(&certificate)),
                    ocsp_uris: ocsp_uris.iter().map(|uri| uri.0.clone()).collect(),
                    ..a
                }));
            }
        }
        done
    }

    /// The certificates in a file of CAs. PKCS #12 has them beside the certificate of its key.
    pub(crate) fn ca_certificates(&mut self, file: &Spanned<PathBuf>) -> Vec<Certificate> {
        let mut all = self.certificates(file);
        if self.bundles.contains_key(&self.map.path(file)) && all.iter().any(|c| c.is_ca) {
            all.retain(|c| c.is_ca);
        }
        all
    }

    pub(crate) fn authority(
        &mut self,
        name: &str,
        certificate: &Certificate,
        file: &Spanned<PathBuf>,
    ) -> Option<Authority> {
        Authority::new(name.to_owned(), certificate)
            .map_err(|_| {
                let what = format!(
                    "{} is not a CA certificate: {} may not sign certificates, expected its issuer here, or the file in certs",
                    file.get_ref().display(),
                    Identity::Dn(certificate.subject.clone())
                );
                self.error(file.span(), what);
            })
            .ok()
    }

    /// Reads a list that one of these authorities must have signed: any other CRL would be ignored,
    /// and the peers that it revokes would be admitted.
    fn revocation_list(
        &mut self,
        file: &Spanned<PathBuf>,
        authorities: &[Certificate],
    ) -> Option<RevocationList> {
        let bytes = self.file(file).filter(|_| !authorities.is_empty())?;
        let der = evergate_files::crl(&bytes).map_err(|error| error.to_string());
        let parsed = der.and_then(|der| Crl::parse(&der).map_err(|error| error.to_string()));
        let problem = match parsed {
            Ok(crl) if crl.is_delta() => {
                "it is a delta CRL, expected the complete one here, and the delta's address in crl_uris".to_owned()
            }
            Ok(crl) if authorities.iter().any(|a| crl.is_signed_by(&a.spki)) => {
                // A file that is applied again must not differ from what is stored of it.
                // A key that was joined to the CRL must not be stored with it.
                let is_plain = Crl::parse(&bytes).is_ok_and(|as_it_is| as_it_is == crl)
                    && evergate_files::pem::parts(&bytes).is_ok_and(|all| all.len() == 1);
                let stored = if is_plain { bytes } else { crl.der().to_vec() };
                return Some(RevocationList(crl, Arc::new(stored)));
            }
            Ok(_) => "the CRL is not signed by a certificate in cacert".to_owned(),
            Err(error) => error,
        };
        let path = file.get_ref().display();
        self.error(
            file.span(),
            format!("the CRL in {path} cannot be used: {problem}"),
        );
        None
    }
}

impl Exporter<'_> {
    /// The table of the authorities that share a name, because they came from one file.
    pub(crate) fn authority(&mut self, all: &[Authority]) -> AuthorityTable {
        let mut certificates = Vec::new();
        let mut list = None;
        let mut uris = Default::default();
        for authority in all {
            // The other fields are read from the certificate.
            let Authority {
                name: _,
                certificate,
                subject: _,
                issuer: _,
                key_hash: _,
                not_before: _,
                not_after: _,
                crl_uris,
                crl,
                ocsp_uris,
            } = authority.clone();
            certificates.push(certificate);
            list = list.or(crl);
            uris = (crl_uris, ocsp_uris);
        }
        let (crl_uris, ocsp_uris): (Vec<String>, Vec<String>) = uris;
        AuthorityTable {
            cacert: self.store(StoredValue::Certificates(certificates)),
            crl: list.map(|list| self.store(StoredValue::File(list))),
            crl_uris: crl_uris.into_iter().map(CrlUri).collect(),
            ocsp_uris: ocsp_uris.into_iter().map(OcspUri).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer,
        KeyIdMethod, KeyPair, date_time_ymd,
    };
    use std::fs;

    #[test]
    fn a_file_with_several_lists_is_refused_and_a_key_beside_one_is_not_stored() {
        let mut root = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let list = |number: u64| {
            let list = CertificateRevocationListParams {
                this_update: date_time_ymd(2030, 1, 1),
                next_update: date_time_ymd(2031, 1, 1),
                crl_number: number.into(),
                issuing_distribution_point: None,
                revoked_certs: Vec::new(),
                key_identifier_method: KeyIdMethod::Sha256,
            };
            let list = list.signed_by(&Issuer::from_params(&root, &key));
            list.unwrap().pem().unwrap()
        };
        let dir = tempfile::tempdir().unwrap();
        let certificate = root.self_signed(&key).unwrap().pem();
        fs::write(dir.path().join("ca.pem"), certificate).unwrap();
        let parse = |lists: u64| {
            let file: String = (0..lists).map(list).collect();
            fs::write(dir.path().join("ca.crl"), file).unwrap();
            let text = "[authorities.a]\ncacert = 'ca.pem'\ncrl = 'ca.crl'";
            crate::parse(text, dir.path())
        };
        assert!(parse(1).unwrap().policy.authorities[0].crl.is_some());
        assert!(parse(2).unwrap_err()[0].message.contains("several"));

        fs::write(dir.path().join("ca.crl"), list(1) + &key.serialize_pem()).unwrap();
        let text = "[authorities.a]\ncacert = 'ca.pem'\ncrl = 'ca.crl'";
        let policy = crate::parse(text, dir.path()).unwrap().policy;
        let stored = policy.authorities[0].crl.as_ref().unwrap();
        assert!(!String::from_utf8_lossy(stored).contains("PRIVATE KEY"));
    }

    /// A directory with `ca.pem`, and a document whose authority has these CRL locations.
    fn with_uri(uri: &str) -> (tempfile::TempDir, String) {
        let mut root = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let dir = tempfile::tempdir().unwrap();
        let certificate = root.self_signed(&key).unwrap().pem();
        fs::write(dir.path().join("ca.pem"), certificate).unwrap();
        let text = format!("[authorities.a]\ncacert = 'ca.pem'\ncrl_uris = ['{uri}']\n");
        (dir, text)
    }

    #[test]
    fn a_cluster_takes_no_list_from_a_path() {
        let (dir, alone) = with_uri("file:/ca.crl");
        assert!(crate::parse(&alone, dir.path()).is_ok());
        let clustered = alone + "[gateways.g]\nouter = ['192.0.2.2/24']";
        let problems = crate::parse(&clustered, dir.path()).unwrap_err();
        assert!(problems.iter().any(|p| p.message.contains("replicated")));
    }

    #[test]
    fn a_new_connection_wants_a_status_and_a_relaxed_one_stays_so() {
        use evergate_ike::policy::RevocationPolicy::{IfUri, Relaxed, Strict};
        let (dir, text) = with_uri("https://crl.test/ca.crl");
        let read = |more: &str| {
            let text = format!("{text}[connections.c.remote]\nauth = 'pubkey'\n{more}");
            crate::parse(&text, dir.path()).unwrap()
        };
        for (present, given, expected) in [
            ("", "", IfUri),
            ("revocation = 'strict'", "", IfUri),
            ("revocation = 'relaxed'", "", Relaxed),
            ("revocation = 'relaxed'", "revocation = 'ifuri'", IfUri),
            ("revocation = 'relaxed'", "revocation = 'strict'", Strict),
        ] {
            let config = read(given);
            let mut policy = config.policy.clone();
            config.keep_unstated(&mut policy, &read(present).policy);
            let revocation = policy.connections[0].auth.remote.revocation();
            assert_eq!(revocation, Some(expected), "{present}, {given}");
        }
        let warnings = read("revocation = 'strict'\ncerts = ['ca.pem']").warnings;
        assert!(warnings.iter().any(|w| w.message.contains("never checked")));
    }
}
