//! `[connections.NAME.local]` and `[connections.NAME.remote]`: how the two ends authenticate.

mod credentials;
mod eap;
mod ipseckey;

pub(crate) use credentials::KnownCredentials;
pub use ipseckey::own_ipseckey_records;

use crate::{
    Severity,
    exporter::Exporter,
    schema::{OneOrMore, Shape, Textual, Tracked, items, keywords, table, unplaced},
    stored::StoredValue,
    validator::Validator,
    values::Password,
};
use eap::EapSetting;
use evergate_ike::{
    identity::{IdPattern, Identity},
    ipseckey::DnsKeySource,
    policy::{
        EapServer, LocalAuth, LocalEap, LocalRound, PublicCredential, RemoteAuth, RemoteEap,
        RemoteRound, RevocationPolicy,
    },
    signature::Constraint,
};
use std::{net::IpAddr, path::PathBuf, sync::Arc};
use toml::Spanned;

evergate_catalog::limits! {
    /// Raw public keys of the peer per connection. A signature is checked against each.
    const MAX_PUBKEYS: usize = 16;
}

table! {
    /// `[connections.NAME.local]`: how we authenticate; several tables are rounds (RFC 4739).
    pub(crate) struct LocalTable {
        /// How we authenticate: `"psk"`, [a kind of signature](#signatures) such as `"pubkey"`,
        /// `"eap-mschapv2"`, `"eap-tls"` or `"eap"`. `"eap"` is either method, as far as there is a
        /// password or a certificate. On a gateway, EAP here means that the gateway signs nothing
        /// ([EAP-only](remote-access.md#eap-only)).
        #[absent("`\"pubkey\"` with `acme`, `certs` or `pubkeys`, else `\"psk\"`")]
        auth: Option<AuthSetting>,
        /// Our [identity](#identities). The certificate should contain it, or peers will reject the
        /// certificate. If this key is omitted, an initiator may also ask for any name or address
        /// that is in all our `certs`, unless there is `acme`.
        #[absent("the first name of `acme`, the subject of our certificate, or our outer address")]
        id: Option<Identity>,
        /// The name of an `[acme.NAME]` table. Once its certificate is issued, it comes before
        /// `certs`.
        acme: Option<Spanned<String>>,
        /// Our certificates, for signature authentication and EAP-TLS. The first one compatible
        /// with the peer and `auth` is used, preferring one that the peer requests. Each file is
        /// PEM, with the intermediates in any order unless they are in `[authorities]`, a single
        /// DER certificate, or a PKCS #12 file that `[secrets]` names too. The private key must be
        /// in a `[secrets.NAME]` table.
        certs: Vec<Spanned<PathBuf>>,
        /// Our [raw public keys](#raw-public-keys), for signature authentication. `certs` take
        /// precedence unless the peer requests a raw key. PEM (`BEGIN PUBLIC KEY`) or DER; the
        /// private key is configured as for a certificate.
        pubkeys: Vec<Spanned<PathBuf>>,
        /// Our user name in EAP.
        #[absent("our identity")]
        eap_id: Option<String>,
        /// Our password for EAP-MSCHAPv2.
        password: Option<Password>,
        /// File with our password for EAP-MSCHAPv2.
        password_file: Option<Spanned<PathBuf>>,
        /// The name in the certificate of the EAP-TLS server, if that is not the gateway.
        #[absent("the peer's identity")]
        aaa_id: Option<Identity>,
    }
}

table! {
    /// `[connections.NAME.remote]`: how the peer authenticates; several tables are rounds.
    pub(crate) struct RemoteTable {
        /// How the peer authenticates: `"psk"`, [a kind of signature](#signatures) such as
        /// `"pubkey"`, `"eap-mschapv2"`, `"eap-tls"`, `"eap-dynamic"` or `"eap-radius"`. One side
        /// may have a pre-shared key, and the other a certificate.
        /// [EAP](remote-access.md) is the last round. `"eap-dynamic"` offers a password,
        /// and EAP-TLS if there are `cacerts` or `certs`.
        #[absent("`\"pubkey\"` with `certs`, `cacerts` or `pubkeys`, else `\"psk\"`")]
        auth: Option<AuthSetting>,
        /// Accepted peer identities. With signature authentication, the peer's certificate must
        /// also [confirm](#certificates) its identity.
        #[absent("`\"%any\"`")]
        id: Option<IdPattern>,
        /// CAs accepted as issuers of the peer's certificate, or its own self-signed certificate.
        /// If the issuer of such a CA is configured, the chain goes on to that issuer, so that its
        /// revocations and constraints apply.
        #[absent("all of `[authorities]`, but none for EAP-TLS")]
        cacerts: Vec<Spanned<PathBuf>>,
        /// Policy for checking [revocations](#revocations). A connection that is in force with
        /// `"relaxed"` keeps it while the key is left out.
        #[default(Tracked::unset(RevocationPolicy::default()))]
        revocation: Tracked<RevocationPolicy>,
        /// Pinned peer certificates. They need no CA; only validity period and key usage are
        /// checked.
        certs: Vec<Spanned<PathBuf>>,
        /// Accepted [raw public keys](#raw-public-keys) of the peer.
        #[range(items(0..=MAX_PUBKEYS))]
        pubkeys: Vec<Spanned<PathBuf>>,
        /// Look the peer's key up [in DNS](certificates.md#keys-in-dns), under its identity, and
        /// accept nothing else. Needs `id`, and implies `auth = "pubkey"`.
        ipseckey: bool,
        /// Files of DNSKEY records at which DNSSEC validation for `ipseckey` begins.
        #[absent("the keys of the Internet's root zone")]
        trust_anchors: Vec<Spanned<PathBuf>>,
        /// The recursive name servers for `ipseckey`.
        #[absent("those of `/etc/resolv.conf`")]
        name_servers: Vec<IpAddr>,
        /// Accepted users, by the identity that EAP has proved. `id` is checked too, but only
        /// against what the device claims.
        #[absent("`id`")]
        eap_id: Option<IdPattern>,
        /// With EAP, the user must be in one of these groups.
        #[absent("any user")]
        groups: Vec<String>,
        /// The RADIUS server group of `"eap-radius"`.
        #[absent("the only group")]
        radius: Option<String>,
    }
}

keywords!(RevocationPolicy, "a revocation policy":
    "strict" => Strict, "ifuri" => IfUri, "relaxed" => Relaxed);

/// An authentication method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthSetting {
    /// With a pre-shared key.
    Psk,
    /// With a signature.
    Pubkey(Constraint),
    /// By EAP.
    Eap(EapSetting),
}

impl Textual for AuthSetting {
    const SHAPE: Shape = Shape::Text(["authentication method", "authentication methods"]);
    const EXPECTED: &'static str = "\"psk\", \"pubkey\", a kind of signature such as \"ecdsa\" or \"rsa/pss-sha256\", \"eap-mschapv2\", \"eap-tls\", \"eap-dynamic\" or \"eap-radius\"";

    fn parse(text: &str) -> Result<Self, String> {
        if let Some(setting) = EapSetting::read(text) {
            return Ok(Self::Eap(setting));
        }
        match text {
            "psk" => Ok(Self::Psk),
            text => text
                .parse()
                .map(Self::Pubkey)
                .map_err(|_| format!("{text:?} is not a supported authentication method")),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Psk => "psk".to_owned(),
            Self::Pubkey(constraint) => constraint.to_string(),
            Self::Eap(setting) => setting.text(),
        }
    }
}

/// The method of an end: the one that is given, or else signatures if the end has keys for them.
fn method(given: Option<&AuthSetting>, has_keys: bool) -> AuthSetting {
    match given {
        Some(given) => given.clone(),
        None if has_keys => AuthSetting::Pubkey(Constraint::default()),
        None => AuthSetting::Psk,
    }
}

impl RemoteTable {
    fn has_keys(&self) -> bool {
        self.certs.len() + self.cacerts.len() + self.pubkeys.len() > 0
    }

    fn method(&self) -> AuthSetting {
        method(self.auth.as_ref(), self.has_keys() || self.ipseckey)
    }
}

impl Validator<'_> {
    /// Our first round, and the others.
    pub(crate) fn local_rounds(
        &mut self,
        name: &Spanned<String>,
        tables: &[LocalTable],
        known: &KnownCredentials<'_>,
    ) -> (LocalRound, Vec<LocalRound>) {
        let mut rounds = tables.iter().map(|table| LocalRound {
            id: self.local_identity(table, known.acme),
            auth: self.local_auth(name, table, known),
        });
        let first = rounds.next().unwrap_or(LocalRound {
            id: None,
            auth: LocalAuth::Psk,
        });
        (first, rounds.collect())
    }

    /// The peer's first round, and the others.
    pub(crate) fn remote_rounds(
        &mut self,
        name: &Spanned<String>,
        tables: &[RemoteTable],
        known: &KnownCredentials<'_>,
    ) -> (RemoteRound, Vec<RemoteRound>) {
        let mut rounds = tables.iter().map(|table| RemoteRound {
            id: table.id.clone().unwrap_or(IdPattern::Any),
            auth: self.remote_auth(name, table, known),
        });
        let first = rounds.next().unwrap_or(RemoteRound {
            id: IdPattern::Any,
            auth: RemoteAuth::Psk,
        });
        (first, rounds.collect())
    }

    fn local_auth(
        &mut self,
        name: &Spanned<String>,
        local: &LocalTable,
        known: &KnownCredentials<'_>,
    ) -> LocalAuth {
        if let Some(acme) = &local.acme
            && !matches!(method(local.auth.as_ref(), true), AuthSetting::Pubkey(_))
        {
            let what = "acme is for signatures, expected auth = \"pubkey\"";
            self.error(acme.span(), what);
        }
        if let Some(setting) = EapSetting::of(local.auth.as_ref()) {
            return self.local_eap(name, setting, local, known);
        }
        let has_keys = local.acme.is_some() || !local.certs.is_empty() || !local.pubkeys.is_empty();
        let AuthSetting::Pubkey(constraint) = method(local.auth.as_ref(), has_keys) else {
            for (key, files) in [("certs", &local.certs), ("pubkeys", &local.pubkeys)] {
                for file in files {
                    let what = format!("{key} are for signatures, expected auth = \"pubkey\"");
                    self.error(file.span(), what);
                }
            }
            return LocalAuth::Psk;
        };
        if !has_keys {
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
            credentials: credentials.into(),
            acme: local.acme.clone().map(Spanned::into_inner),
        }
    }

    fn remote_auth(
        &mut self,
        name: &Spanned<String>,
        remote: &RemoteTable,
        known: &KnownCredentials<'_>,
    ) -> RemoteAuth {
        self.check_ipseckey(name, remote);
        if let Some(setting) = EapSetting::of(remote.auth.as_ref()) {
            return self.remote_eap(name, setting, remote, known);
        }
        let AuthSetting::Pubkey(constraint) = remote.method() else {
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
    fn remote_pubkey(
        &mut self,
        name: &Spanned<String>,
        constraint: Constraint,
        remote: &RemoteTable,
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
        let keys = remote.pubkeys.iter().take(MAX_PUBKEYS);
        let keys = keys.filter_map(|file| self.public_key(file));
        let raw_keys: Vec<Vec<u8>> = keys.map(|(spki, _)| spki).collect();
        let none = !remote.has_keys() && !remote.ipseckey;
        if none && known.authorities.is_empty() && !self.has_refused("authority", [].iter()) {
            let what = format!(
                "connection {:?} trusts no certificate, expected [authorities.NAME], or cacerts, certs or pubkeys of its remote",
                name.get_ref()
            );
            self.error(name.span(), what);
        }
        self.check_revocation(name, remote);
        RemoteAuth::Pubkey {
            constraint,
            authorities: authorities.into(),
            certificates,
            raw_keys,
            ipseckey: self.dns_key_source(remote),
            revocation: remote.revocation.value,
        }
    }

    /// Notes whether a round names `revocation`, and warns if that has no effect.
    fn check_revocation(&mut self, name: &Spanned<String>, remote: &RemoteTable) {
        let connection = name.get_ref().clone();
        if remote.revocation.set_at.is_none() {
            self.unstated.revocation.insert(connection);
            return;
        }
        if remote.revocation.value != RevocationPolicy::Relaxed && !remote.certs.is_empty() {
            let what = format!(
                "connection {connection:?} pins certs, which are never checked for revocation; remove one to withdraw it"
            );
            self.problem(name.span(), Severity::Warning, what);
        }
        if remote.revocation.value == RevocationPolicy::default() {
            self.unstated.stated_revocation.insert(connection);
        }
    }
}

impl Exporter<'_> {
    pub(crate) fn local_rounds(
        &mut self,
        connection: &str,
        id: Option<Identity>,
        auth: LocalAuth,
        more: Vec<LocalRound>,
    ) -> OneOrMore<LocalTable> {
        let rounds = [LocalRound { id, auth }].into_iter().chain(more);
        OneOrMore(rounds.map(|round| self.local(connection, round)).collect())
    }

    fn local(&mut self, connection: &str, LocalRound { id, auth }: LocalRound) -> LocalTable {
        let mut eap_id = None;
        let mut aaa_id = None;
        let mut nt_hash = None;
        let (auth, credentials, acme) = match auth {
            LocalAuth::Psk => (AuthSetting::Psk, Vec::new(), None),
            LocalAuth::Pubkey {
                constraint,
                credentials,
                acme,
            } => (AuthSetting::Pubkey(constraint), credentials.to_vec(), acme),
            LocalAuth::Eap(eap) => {
                let (methods, credentials);
                LocalEap {
                    methods,
                    id: eap_id,
                    aaa_id,
                    nt_hash,
                    credentials,
                } = *eap;
                (
                    AuthSetting::Eap(EapSetting::with(&methods)),
                    credentials,
                    None,
                )
            }
        };
        let mut certs = Vec::new();
        let mut pubkeys = Vec::new();
        for credential in credentials {
            let files = match credential.shown {
                PublicCredential::Chain(_) => &mut certs,
                PublicCredential::RawKey(_) => &mut pubkeys,
            };
            files.push(self.store(StoredValue::Credential(credential)));
        }
        // Only the last round can be EAP, so a connection has one password.
        let place = ["connections", connection, "local"];
        LocalTable {
            auth: self.unless(auth, &AuthSetting::Psk),
            id,
            acme: acme.map(unplaced),
            certs,
            pubkeys,
            eap_id,
            password: None,
            password_file: nt_hash.map(|hash| self.store_secret(&place, StoredValue::NtHash(hash))),
            aaa_id,
        }
    }

    pub(crate) fn remote_rounds(
        &mut self,
        id: IdPattern,
        auth: RemoteAuth,
        more: Vec<RemoteRound>,
    ) -> OneOrMore<RemoteTable> {
        let rounds = [RemoteRound { id, auth }].into_iter().chain(more);
        OneOrMore(rounds.map(|round| self.remote(round)).collect())
    }

    fn remote(&mut self, RemoteRound { id, auth }: RemoteRound) -> RemoteTable {
        let RemoteAuth::Eap(eap) = auth else {
            return self.remote_trust(id, auth);
        };
        let RemoteEap {
            server,
            id: users,
            groups,
        } = *eap;
        let (setting, trust, radius) = match server {
            EapServer::Local { methods, trust } => (EapSetting::with(&methods), trust, None),
            EapServer::Radius(group) => (EapSetting::Radius, None, Some(group)),
        };
        RemoteTable {
            auth: Some(AuthSetting::Eap(setting)),
            eap_id: self.unless(users, &eap::user_pattern(Some(&id))),
            groups,
            radius: radius.filter(|group| !group.is_empty()),
            ..self.remote_trust(id, trust.unwrap_or_default())
        }
    }

    /// A round without its keys for EAP.
    fn remote_trust(&mut self, id: IdPattern, trust: RemoteAuth) -> RemoteTable {
        let mut table = RemoteTable {
            auth: self.unless(AuthSetting::Psk, &AuthSetting::Psk),
            id: self.unless(id.clone(), &IdPattern::Any),
            cacerts: Vec::new(),
            revocation: Tracked::unset(RevocationPolicy::default()),
            certs: Vec::new(),
            pubkeys: Vec::new(),
            ipseckey: false,
            trust_anchors: Vec::new(),
            name_servers: Vec::new(),
            eap_id: None,
            groups: Vec::new(),
            radius: None,
        };
        let RemoteAuth::Pubkey {
            constraint,
            authorities,
            certificates,
            raw_keys,
            ipseckey,
            revocation,
        } = trust
        else {
            return table;
        };
        table.auth = Some(AuthSetting::Pubkey(constraint));
        // Pinned certificates have no status, and the default would get a warning there.
        let is_idle = !certificates.is_empty() && revocation == RevocationPolicy::default();
        table.revocation = Tracked::set_if(!is_idle, revocation);
        let mut store = |der| self.store(StoredValue::Certificates(vec![der]));
        table.cacerts = authorities
            .iter()
            .map(|ca| store(ca.certificate.clone()))
            .collect();
        table.certs = certificates.into_iter().map(store).collect();
        let mut store = |bytes| self.store(StoredValue::File(Arc::new(bytes)));
        table.pubkeys = raw_keys.into_iter().map(&mut store).collect();
        if let Some(source) = ipseckey {
            let DnsKeySource {
                trust_anchors,
                name_servers,
            } = *source;
            let records = trust_anchors.iter().map(ipseckey::anchor_record);
            table.trust_anchors = records.map(String::into_bytes).map(store).collect();
            table.name_servers = name_servers;
            table.ipseckey = true;
            table.id = Some(id);
        }
        table
    }
}
