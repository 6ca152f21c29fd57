//! Certificates, private keys and CAs: loaded from the files the document names, and matched up.

use super::{
    Severity, document,
    eap::EapSetting,
    files::without_bom,
    private_key::read_bundle,
    validate::Validator,
    values::{AuthSetting, Text},
};
use evergate_ike::{
    certificate::{Certificate, MAX_RAW_KEY},
    identity::{IdPattern, Identity},
    policy::{
        Authentication, Authority, Credential, LocalAuth, LocalRound, Ppk, PpkIntermediate, PpkUse,
        PrivateKey, PublicCredential, RemoteAuth, RemoteRound, RevocationPolicy, SendCert,
    },
    signature::{Constraint, KeyKind, is_same_key},
};
use evergate_model::Secret;
use rustls_pki_types::{SubjectPublicKeyInfoDer, pem::PemObject};
use std::path::PathBuf;
use toml::Spanned;

/// The term used in messages for a table of `[ppks]`.
const PPK: &str = "post-quantum pre-shared key";

evergate_catalog::limits! {
    /// Length of the name of a post-quantum pre-shared key, in bytes. The same as for other
    /// identities.
    const MAX_PPK_ID: usize = 2048;

    /// Raw public keys of the peer per connection. A signature is checked against each.
    const MAX_PUBKEYS: usize = 16;
}

/// Credentials that connections may refer to.
pub(super) struct KnownCredentials<'a> {
    pub(super) keys: &'a [PrivateKey],
    pub(super) ppks: &'a [Ppk],
    pub(super) authorities: &'a [Authority],
}

impl Validator<'_> {
    /// A public key: its SubjectPublicKeyInfo in PEM or DER.
    fn public_key(&mut self, file: &Spanned<PathBuf>) -> Option<(Vec<u8>, KeyKind)> {
        let bytes = self.file(file)?;
        let der = match SubjectPublicKeyInfoDer::from_pem_slice(without_bom(&bytes)) {
            Ok(key) => key.to_vec(),
            Err(_) => bytes,
        };
        let kind = KeyKind::of(&der).filter(|_| der.len() <= MAX_RAW_KEY);
        if kind.is_none() {
            let what = format!(
                "{} is not a usable public key, expected a SubjectPublicKeyInfo (BEGIN PUBLIC KEY) of an RSA, ECDSA, Ed25519 or ML-DSA key",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        Some((der, kind?))
    }

    pub(super) fn authorities(
        &mut self,
        authorities: Vec<(Spanned<String>, Spanned<document::AuthorityTable>)>,
        has_gateways: bool,
    ) -> Vec<Authority> {
        let mut done = Vec::new();
        for (name, authority) in authorities {
            self.name(&name, "authority");
            let document::AuthorityTable {
                cacert,
                crl,
                crl_uris,
                ocsp_uris,
            } = authority.into_inner();
            if (self.clustered || has_gateways)
                && crl_uris.iter().any(|u| u.0.0.starts_with("file:"))
            {
                let what = "a file in crl_uris would count only on the members that have it, expected it in crl, which is replicated, or at \"http://…\"";
                self.error(name.span(), what);
            }
            let certificates = self.ca_certificates(&cacert);
            let crl = crl.and_then(|file| self.revocation_list(&file, &certificates));
            for certificate in certificates {
                let authority = self.authority(name.get_ref(), &certificate, &cacert);
                done.extend(authority.map(|a| Authority {
                    crl_uris: crl_uris.iter().map(|uri| uri.0.0.clone()).collect(),
                    crl: crl.as_ref().and_then(|crl| crl.of(&certificate)),
                    ocsp_uris: ocsp_uris.iter().map(|uri| uri.0.0.clone()).collect(),
                    ..a
                }));
            }
        }
        done
    }

    /// The certificates in a file of CAs. PKCS #12 has them beside the certificate of its key.
    pub(super) fn ca_certificates(&mut self, file: &Spanned<PathBuf>) -> Vec<Certificate> {
        let mut all = self.certificates(file);
        if self.bundles.contains_key(&self.map.path(file)) && all.iter().any(|c| c.is_ca) {
            all.retain(|c| c.is_ca);
        }
        all
    }

    fn authority(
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

    /// A private key, with the passphrase that it may need.
    pub(super) fn private_key(
        &mut self,
        name: &Spanned<String>,
        file: &Spanned<PathBuf>,
        passphrase: Option<&Secret>,
    ) -> Option<PrivateKey> {
        let bytes = self.private_file(file)?;
        let bundle = read_bundle(name.get_ref(), &bytes, passphrase).and_then(|bundle| {
            if !bundle.certificates.is_empty() {
                let path = self.map.path(file);
                self.bundles.insert(path, bundle.certificates);
            }
            bundle.key
        });
        bundle
            .map_err(|e| {
                let what = format!(
                    "{} is not a usable private key: {e}",
                    file.get_ref().display()
                );
                self.error(file.span(), what);
            })
            .ok()
    }

    /// Builds a connection's authentication settings.
    pub(super) fn authentication(
        &mut self,
        name: &Spanned<String>,
        locals: &[document::LocalTable],
        remotes: &[document::RemoteTable],
        (send_cert, send_certreq): (Option<Text<SendCert>>, bool),
        known: &KnownCredentials<'_>,
    ) -> Authentication {
        let mut local = locals.iter().map(|l| LocalRound {
            id: l.id.as_ref().map(|id| id.0.clone()),
            auth: self.local_auth(name, l, known),
        });
        let first_local = local.next().map(|l| l.auth).unwrap_or_default();
        let more_local = local.collect();
        let mut remote = remotes.iter().map(|r| RemoteRound {
            id: r.id.as_ref().map_or(IdPattern::Any, |id| id.0.clone()),
            auth: self.remote_auth(name, r, known),
        });
        let first_remote = remote.next().map(|r| r.auth).unwrap_or_default();
        let more_remote = remote.collect();
        Authentication {
            local: first_local,
            remote: first_remote,
            more_local,
            more_remote,
            send_cert: send_cert.map(|t| t.0).unwrap_or_default(),
            send_certreq,
            ..Authentication::default()
        }
    }

    /// Post-quantum pre-shared keys.
    pub(super) fn ppks(
        &mut self,
        ppks: Vec<(Spanned<String>, Spanned<document::PpkTable>)>,
    ) -> Vec<Ppk> {
        let mut done: Vec<Ppk> = Vec::new();
        for (name, ppk) in ppks {
            self.name(&name, PPK);
            let span = ppk.span();
            let ppk = ppk.into_inner();
            let ids: Vec<Vec<u8>> = ppk.ids.into_iter().map(String::into_bytes).collect();
            let bad = |id: &Vec<u8>| {
                id.is_empty() || id.len() > MAX_PPK_ID || done.iter().any(|p| p.ids.contains(id))
            };
            if ids.is_empty() || ids.iter().any(bad) {
                let what = format!(
                    "invalid ids, expected strings of 1 to {MAX_PPK_ID} bytes that no other key has"
                );
                self.error(span.clone(), what);
            }
            let secret = self.secret(ppk.secret, ppk.secret_file, span);
            done.extend(secret.map(|secret| Ppk {
                name: name.into_inner(),
                ids,
                secret,
            }));
        }
        done
    }

    /// Resolves a connection's post-quantum pre-shared key.
    pub(super) fn ppk_use(
        &mut self,
        id: Option<Spanned<String>>,
        required: bool,
        intermediate: PpkIntermediate,
        known: &KnownCredentials<'_>,
    ) -> Option<PpkUse> {
        if let Some(id) = &id
            && !known
                .ppks
                .iter()
                .any(|p| p.ids.iter().any(|i| i == id.get_ref().as_bytes()))
            && !self.has_refused(PPK, known.ppks.iter().map(|p| &p.name))
        {
            let what = format!(
                "there is no key {:?}, expected a [ppks.NAME] table with that id",
                id.get_ref()
            );
            self.error(id.span(), what);
        }
        let required = required || intermediate == PpkIntermediate::Require;
        let used = id.is_some() || required || !known.ppks.is_empty();
        used.then(|| PpkUse {
            id: id.map(|id| id.into_inner().into_bytes()),
            required,
            intermediate,
        })
    }

    fn local_auth(
        &mut self,
        name: &Spanned<String>,
        local: &document::LocalTable,
        known: &KnownCredentials<'_>,
    ) -> LocalAuth {
        if let Some(setting) = EapSetting::of(local.auth.as_ref()) {
            return self.local_eap(name, setting, local, known);
        }
        let Some(AuthSetting::Pubkey(constraint)) = local.auth.as_ref().map(|t| t.0.clone()) else {
            for (key, files) in [("certs", &local.certs), ("pubkeys", &local.pubkeys)] {
                for file in files {
                    let what = format!("{key} are for signatures, expected auth = \"pubkey\"");
                    self.error(file.span(), what);
                }
            }
            return LocalAuth::Psk;
        };
        if local.certs.is_empty() && local.pubkeys.is_empty() {
            let what = "local authentication uses signatures, but there is no certificate, expected certs or pubkeys";
            self.error(name.span(), what);
        }
        let mut credentials = Vec::new();
        for file in &local.certs {
            credentials.extend(self.credential(file, known));
        }
        for file in &local.pubkeys {
            credentials.extend(self.raw_key(file, known));
        }
        LocalAuth::Pubkey {
            constraint,
            credentials,
        }
    }

    /// The certificate in a file that has one of our keys, with the intermediate ones beside it.
    pub(super) fn credential(
        &mut self,
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'_>,
    ) -> Option<Credential> {
        let is_unopened = self.has_unusable_key && self.is_closed_bundle(file);
        let mut beside = match is_unopened {
            true => Vec::new(),
            false => self.certificates(file),
        };
        beside.sort_by_key(|c| c.is_ca);
        let is_ours = |c: &Certificate| known.keys.iter().any(|k| is_same_key(&k.spki, &c.spki));
        let at = beside.iter().position(is_ours);
        let first = beside.first()?;
        if at.is_none() && first.is_ca && !first.is_self_issued() {
            let what = format!(
                "{} holds only certificates of authorities ({}), expected ours before them",
                file.get_ref().display(),
                Identity::Dn(first.subject.clone())
            );
            self.error(file.span(), what);
            return None;
        }
        let own = beside.remove(at.unwrap_or(0));
        let key = self.private_key_of(&own.spki, file, known)?;
        if !own.may_sign {
            let what = format!(
                "the key usage of {} does not allow signatures",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        let (chain, issuers) = chain(&own, &beside, known.authorities);
        Some(Credential {
            shown: PublicCredential::Chain(chain),
            subject: own.subject,
            key: own.key,
            private_key: key.name.clone(),
            issuers,
        })
    }

    /// A public key of ours, without a certificate.
    fn raw_key(
        &mut self,
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'_>,
    ) -> Option<Credential> {
        let (spki, kind) = self.public_key(file)?;
        let private_key = self.private_key_of(&spki, file, known)?.name.clone();
        Some(Credential {
            shown: PublicCredential::RawKey(spki),
            subject: Vec::new(),
            key: kind,
            private_key,
            issuers: Vec::new(),
        })
    }

    /// Finds the private key that matches a public key from a file.
    fn private_key_of<'k>(
        &mut self,
        spki: &[u8],
        file: &Spanned<PathBuf>,
        known: &KnownCredentials<'k>,
    ) -> Option<&'k PrivateKey> {
        let key = known.keys.iter().find(|k| is_same_key(&k.spki, spki));
        if key.is_none() && !self.has_unusable_key {
            let what = format!(
                "no private key belongs to {}, expected a [secrets.NAME] table with its file",
                file.get_ref().display()
            );
            self.error(file.span(), what);
        }
        key
    }

    fn remote_auth(
        &mut self,
        name: &Spanned<String>,
        remote: &document::RemoteTable,
        known: &KnownCredentials<'_>,
    ) -> RemoteAuth {
        self.check_ipseckey(name, remote);
        if let Some(setting) = EapSetting::of(remote.auth.as_ref()) {
            return self.remote_eap(name, setting, remote, known);
        }
        let Some(AuthSetting::Pubkey(constraint)) = remote.auth.as_ref().map(|t| t.0.clone())
        else {
            let named = remote.certs.iter().chain(&remote.cacerts);
            for file in named.chain(&remote.pubkeys) {
                self.error(
                    file.span(),
                    "certificates and public keys are for signatures, expected auth = \"pubkey\"",
                );
            }
            return RemoteAuth::Psk;
        };
        self.remote_pubkey(name, constraint, remote, known)
    }

    /// The certificates and keys that are accepted from a peer.
    pub(super) fn remote_pubkey(
        &mut self,
        name: &Spanned<String>,
        constraint: Constraint,
        remote: &document::RemoteTable,
        known: &KnownCredentials<'_>,
    ) -> RemoteAuth {
        let mut authorities = Vec::new();
        for file in &remote.cacerts {
            for certificate in self.ca_certificates(file) {
                authorities.extend(self.authority(name.get_ref(), &certificate, file));
            }
        }
        let mut certificates = Vec::new();
        for file in &remote.certs {
            certificates.extend(self.certificates(file).into_iter().map(|c| c.der));
        }
        if remote.pubkeys.len() > MAX_PUBKEYS {
            let what = format!("too many pubkeys, expected up to {MAX_PUBKEYS}");
            self.error(remote.pubkeys[MAX_PUBKEYS].span(), what);
        }
        let keys = remote.pubkeys.iter().take(MAX_PUBKEYS);
        let keys = keys.filter_map(|file| self.public_key(file));
        let raw_keys: Vec<Vec<u8>> = keys.map(|(spki, _)| spki).collect();
        let none = remote.certs.is_empty()
            && remote.cacerts.is_empty()
            && remote.pubkeys.is_empty()
            && !remote.ipseckey;
        if none && known.authorities.is_empty() && !self.has_refused("authority", [].iter()) {
            let what = format!(
                "connection {:?} trusts no certificate, expected [authorities.NAME], or cacerts, certs or pubkeys of its remote",
                name.get_ref()
            );
            self.error(name.span(), what);
        }
        self.check_revocation(name, remote, &authorities, known);
        RemoteAuth::Pubkey {
            constraint,
            authorities,
            certificates,
            raw_keys,
            ipseckey: self.dns_key_source(remote),
            revocation: remote.revocation.as_ref().map(|t| t.0).unwrap_or_default(),
        }
    }

    /// Warns where a connection checks less for revocation than its settings suggest.
    fn check_revocation(
        &mut self,
        name: &Spanned<String>,
        remote: &document::RemoteTable,
        named: &[Authority],
        known: &KnownCredentials<'_>,
    ) {
        let takes_all = remote.cacerts.is_empty() && remote.pubkeys.is_empty() && !remote.ipseckey;
        let is_trusted = |a: &Authority| takes_all || named.iter().any(|n| n.subject == a.subject);
        let is_fetched =
            |a: &Authority| a.crl.is_none() && !(a.crl_uris.is_empty() && a.ocsp_uris.is_empty());
        let fetches = known
            .authorities
            .iter()
            .any(|a| is_trusted(a) && is_fetched(a));
        let what = match (
            remote.revocation.as_ref().map(|t| t.0),
            remote.certs.is_empty(),
        ) {
            (Some(RevocationPolicy::Strict | RevocationPolicy::IfUri), false) => {
                "pins certs, which are never checked for revocation; remove one to withdraw it"
            }
            (None, true) if fetches => {
                "admits revoked peers while crl_uris and ocsp_uris cannot be reached; set remote.revocation to \"strict\", or to \"relaxed\" if that is meant"
            }
            _ => return,
        };
        let what = format!("connection {:?} {what}", name.get_ref());
        self.problem(name.span(), Severity::Warning, what);
    }
}

/// Builds a certificate's chain, excluding the root, and the key hashes of its issuers.
fn chain(
    own: &Certificate,
    beside: &[Certificate],
    authorities: &[Authority],
) -> (
    Vec<Vec<u8>>,
    Vec<[u8; evergate_ike::certificate::KEY_HASH_LEN]>,
) {
    let (mut chain, mut issuers) = (vec![own.der.clone()], Vec::new());
    let (mut subject, mut issuer) = (own.subject.clone(), own.issuer.clone());
    while subject != issuer && chain.len() <= evergate_ike::certificate::MAX_DEPTH {
        let known = authorities.iter().find(|a| a.subject == issuer);
        let found = beside
            .iter()
            .find(|c| c.subject == issuer)
            .cloned()
            .or_else(|| Certificate::parse(&known?.certificate).ok());
        let Some(found) = found else {
            break;
        };
        issuers.push(found.key_hash());
        if !found.is_self_issued() {
            chain.push(found.der);
        }
        (subject, issuer) = (found.subject, found.issuer);
    }
    (chain, issuers)
}
