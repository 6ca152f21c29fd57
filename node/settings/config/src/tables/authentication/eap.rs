//! The EAP settings of connections.

use super::{AuthSetting, KnownCredentials, LocalTable, RemoteTable};
use crate::validator::Validator;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{Authentication, EapMethod, EapServer, LocalAuth, LocalEap, RemoteAuth, RemoteEap},
    signature::Constraint,
};
use toml::Spanned;

/// The values of `auth` that mean EAP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EapSetting {
    /// This method.
    Only(EapMethod),
    /// Any method that there are credentials for.
    Any,
    /// Any method that a RADIUS server chooses.
    Radius,
}

impl EapSetting {
    pub(crate) fn read(text: &str) -> Option<Self> {
        match text {
            "eap-mschapv2" => Some(Self::Only(EapMethod::Mschapv2)),
            "eap-tls" => Some(Self::Only(EapMethod::Tls)),
            "eap" | "eap-dynamic" => Some(Self::Any),
            "eap-radius" => Some(Self::Radius),
            _ => None,
        }
    }

    pub(super) fn text(self) -> String {
        match self {
            Self::Only(method) => method.to_string(),
            Self::Any => "eap-dynamic".to_owned(),
            Self::Radius => "eap-radius".to_owned(),
        }
    }

    /// The setting that gives these methods.
    pub(super) fn with(methods: &[EapMethod]) -> Self {
        match methods {
            [only] => Self::Only(*only),
            _ => Self::Any,
        }
    }

    /// The setting of an end, if it uses EAP.
    pub(crate) fn of(auth: Option<&AuthSetting>) -> Option<Self> {
        match *auth? {
            AuthSetting::Eap(setting) => Some(setting),
            _ => None,
        }
    }

    /// The methods, given whether the settings for a password and for a certificate are present.
    fn methods(self, password: bool, certificate: bool) -> Vec<EapMethod> {
        match self {
            Self::Only(method) => vec![method],
            Self::Any => {
                let password = password.then_some(EapMethod::Mschapv2);
                password
                    .into_iter()
                    .chain(certificate.then_some(EapMethod::Tls))
                    .collect()
            }
            Self::Radius => Vec::new(),
        }
    }
}

/// The pattern for the names of users, which are compared in lower case.
pub(super) fn user_pattern(given: Option<&IdPattern>) -> IdPattern {
    match given {
        Some(IdPattern::Exact(Identity::Email(id))) => {
            IdPattern::Exact(Identity::Email(id.to_lowercase()))
        }
        given => given.cloned().unwrap_or(IdPattern::Any),
    }
}

impl Validator<'_> {
    pub(crate) fn local_eap(
        &mut self,
        name: &Spanned<String>,
        setting: EapSetting,
        local: &LocalTable,
        known: &KnownCredentials<'_>,
    ) -> LocalAuth {
        let inline = local.password.clone();
        let file = local.password_file.clone();
        let nt_hash = self.password(inline, file, name.span());
        let methods = setting.methods(nt_hash.is_some(), !local.certs.is_empty());
        let problem = if setting == EapSetting::Radius {
            Some("eap-radius is for the peer, expected it in remote.auth")
        } else if methods.contains(&EapMethod::Mschapv2) && nt_hash.is_none() {
            Some("eap-mschapv2 needs a password, expected local.password or local.password_file")
        } else if methods.contains(&EapMethod::Tls) && local.certs.is_empty() {
            Some("eap-tls needs a certificate, expected local.certs")
        } else if !local.pubkeys.is_empty() {
            Some("pubkeys are for signatures, expected auth = \"pubkey\"")
        } else if local
            .eap_id
            .as_ref()
            .is_some_and(|id| id.len() > evergate_eap::MAX_IDENTITY)
        {
            Some("local.eap_id is too long, expected up to 253 bytes")
        } else {
            None
        };
        if let Some(problem) = problem {
            self.error(name.span(), problem);
        }
        let files = local.certs.iter();
        LocalAuth::Eap(Box::new(LocalEap {
            methods,
            id: local.eap_id.clone(),
            aaa_id: local.aaa_id.clone(),
            nt_hash,
            credentials: files
                .filter_map(|file| self.credential(file, known))
                .collect(),
        }))
    }

    pub(crate) fn remote_eap(
        &mut self,
        name: &Spanned<String>,
        setting: EapSetting,
        remote: &RemoteTable,
        known: &KnownCredentials<'_>,
    ) -> RemoteAuth {
        let names_trust = !remote.cacerts.is_empty() || !remote.certs.is_empty();
        // A certificate replaces the password of whichever user it names, so a CA that is there for
        // another site must not count.
        let methods = setting.methods(true, names_trust);
        let has_tls = methods.contains(&EapMethod::Tls);
        if (names_trust && !has_tls) || !remote.pubkeys.is_empty() {
            let what = "this EAP method checks no certificates here, expected no certs, cacerts or pubkeys";
            self.error(name.span(), what);
        }
        if has_tls && !names_trust {
            let what = "eap-tls needs the CAs that issue certificates for logins, expected remote.cacerts: [authorities] alone admits nobody";
            self.error(name.span(), what);
        }
        let server = match setting {
            EapSetting::Radius => EapServer::Radius(remote.radius.clone().unwrap_or_default()),
            _ => EapServer::Local {
                methods,
                trust: (has_tls && names_trust)
                    .then(|| self.remote_pubkey(name, Constraint::default(), remote, known)),
            },
        };
        // Nothing proves the IKE identity, so an `id` by itself would restrict nothing.
        let id = user_pattern(remote.eap_id.as_ref().or(remote.id.as_ref()));
        let groups = remote.groups.clone();
        RemoteAuth::Eap(Box::new(RemoteEap { server, id, groups }))
    }

    /// Refuses EAP keys where there is no EAP, and combinations that cannot work.
    pub(crate) fn check_eap(
        &mut self,
        name: &Spanned<String>,
        locals: &[LocalTable],
        remotes: &[RemoteTable],
        auth: &Authentication,
    ) {
        let stray_local = locals.iter().any(|l| {
            let has_password = l.password.is_some() || l.password_file.is_some();
            (has_password || l.eap_id.is_some() || l.aaa_id.is_some())
                && EapSetting::of(l.auth.as_ref()).is_none()
        });
        let stray_remote = remotes.iter().any(|r| {
            let setting = EapSetting::of(r.auth.as_ref());
            ((r.eap_id.is_some() || !r.groups.is_empty()) && setting.is_none())
                || (r.radius.is_some() && setting != Some(EapSetting::Radius))
        });
        let problem = if stray_local {
            Some("eap_id, aaa_id and password are for EAP, expected it in local.auth")
        } else if stray_remote {
            Some(
                "eap_id and groups are for EAP, and radius for eap-radius, expected that in remote.auth",
            )
        } else if self.lacks_stored_values() {
            None
        } else {
            contradiction(auth)
        };
        if let Some(problem) = problem {
            self.error(
                name.span(),
                format!("connection {:?}: {problem}", name.get_ref()),
            );
        }
    }
}

/// Returns the reason why the two ends' rounds are incompatible, if they are.
fn contradiction(auth: &Authentication) -> Option<&'static str> {
    let more_local = auth.more_local.iter().map(|round| &round.auth);
    let more_remote = auth.more_remote.iter().map(|round| &round.auth);
    let locals: Vec<_> = [&auth.local]
        .into_iter()
        .chain(more_local)
        .map(LocalAuth::eap)
        .collect();
    let remotes: Vec<_> = [&auth.remote]
        .into_iter()
        .chain(more_remote)
        .map(RemoteAuth::eap)
        .collect();
    let (ours, our_earlier) = locals.split_last()?;
    let (theirs, their_earlier) = remotes.split_last()?;
    if our_earlier.iter().any(Option::is_some) || their_earlier.iter().any(Option::is_some) {
        return Some("EAP is followed by another round, expected it in the last");
    }
    if (ours.is_some() && remotes.len() > 1) || (theirs.is_some() && locals.len() > 1) {
        return Some("one end uses EAP, expected a single round of the other");
    }
    let serves_tls = theirs.is_some_and(|eap| eap.server.methods().contains(&EapMethod::Tls));
    let uses_tls = ours.is_some_and(|eap| eap.methods.contains(&EapMethod::Tls));
    let is_relayed = theirs.is_some_and(|eap| matches!(eap.server, EapServer::Radius(_)));
    let has_certificate = !auth.local.credentials().is_empty() || auth.local.acme().is_some();
    match (ours, theirs) {
        (Some(_), Some(_)) if !(is_relayed || serves_tls && uses_tls) => Some(
            "a password does not authenticate a gateway (RFC 5998), expected eap-tls at both ends",
        ),
        (None, Some(_)) if serves_tls && !has_certificate => {
            Some("eap-tls needs our certificate too, expected local.certs")
        }
        (Some(_), None) if uses_tls && auth.remote == RemoteAuth::Psk => {
            Some("eap-tls needs a trusted server, expected remote.auth = \"pubkey\"")
        }
        (Some(eap), None) if eap.methods.is_empty() => {
            Some("EAP needs credentials, expected local.password or local.certs")
        }
        _ => None,
    }
}
