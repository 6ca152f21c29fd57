//! The format-independent content of a profile, and its possible problems.

use super::{
    Format, Gateway, ProfileError, ProfileLogin, Request, UserCertificate,
    algorithms::{ClientAlgorithms, Esp, Ike},
};
use crate::{host_identity, is_host};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_ike::{
    certificate::Certificate, identity::Identity, policy::user_identity, signature::KeyKind,
};
use evergate_model::portal::{ConnectMode, ProfileSettings};
use ipnet::IpNet;

/// The longest lifetime that Apple's devices accept of a server's certificate.
const APPLE_MAX_LIFETIME_MS: u64 = 825 * 86_400_000;

/// The content of a profile. No text in it has control characters.
pub(super) struct Plan<'a> {
    format: Format,
    pub(super) gateway: &'a Gateway,
    pub(super) user: &'a str,
    pub(super) title: String,
    /// The gateway's host name or address.
    pub(super) address: String,
    /// The identity that the client expects of the gateway.
    pub(super) remote_id: Identity,
    /// The user's certificate, unless the login is by password.
    pub(super) certificate: Option<&'a UserCertificate>,
    pub(super) password: Option<&'a str>,
    /// The requested settings. The client may not have them: see [`Self::connect`].
    pub(super) settings: &'a ProfileSettings,
    pub(super) ike: Ike,
    pub(super) esp: Esp,
}

/// The text of a name or address, without a prefix for its type.
pub(super) fn bare(id: &Identity) -> Option<String> {
    match id {
        Identity::Address(address) => Some(address.to_string()),
        Identity::Fqdn(name) | Identity::Email(name) => Some(name.to_string()),
        _ => None,
    }
}

fn printable<'a>(text: &'a str, what: &'static str) -> Result<&'a str, ProfileError> {
    match text.is_empty() || text.contains(char::is_control) {
        true => Err(ProfileError::Unprintable(what)),
        false => Ok(text),
    }
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        format: Format,
        gateway: &'a Gateway,
        request: &'a Request,
    ) -> Result<Self, ProfileError> {
        let user = printable(&request.user, "user's name")?;
        let own_names = gateway.id.iter().chain(&gateway.certificate.names);
        let first_host = own_names.filter_map(bare).find(|name| is_host(name));
        let address = request.address.clone().or_else(|| first_host.clone());
        let address = address.ok_or(ProfileError::NoAddress)?;
        if !is_host(&address) {
            return Err(ProfileError::Address(address));
        }
        let typed = host_identity(&address);
        let remote_id = match (&gateway.id, first_host) {
            (Some(id), _) => id.clone(),
            (None, _) if gateway.certificate.confirms(&typed) => typed,
            (None, Some(host)) => host_identity(&host),
            (None, None) => Identity::Dn(gateway.certificate.subject.clone()),
        };
        // Apple's clients send every identity but an address or an e-mail address as a name.
        let is_name = bare(&remote_id).is_some_and(|name| !name.contains(char::is_control));
        let is_dn = matches!(remote_id, Identity::Dn(_)) && format != Format::Apple;
        if !is_name && !is_dn && format != Format::Windows {
            return Err(ProfileError::Identity(remote_id));
        }
        let is_theirs = |own: &&UserCertificate| own.certificate.confirms(&user_identity(user));
        let certificate = match (
            gateway.login,
            request.certificate.as_ref().filter(is_theirs),
        ) {
            (ProfileLogin::Password, _) => None,
            (_, Some(own)) => Some(own),
            (_, None) => return Err(ProfileError::Certificate(user.to_owned())),
        };
        let title = request.title.as_deref().unwrap_or(&address);
        let password = request.password.as_ref().map(|p| printable(p, "password"));
        let settings = &request.settings;
        for name in settings
            .trusted_ssids
            .iter()
            .chain(&settings.trusted_domains)
        {
            printable(name, "name of a trusted network")?;
        }
        let supported = ClientAlgorithms::of(format);
        Ok(Self {
            format,
            gateway,
            user,
            title: printable(title, "title")?.to_owned(),
            address,
            remote_id,
            certificate,
            password: password.transpose()?,
            settings,
            ike: supported.ike(gateway)?,
            esp: supported.esp(gateway)?,
        })
    }

    /// The client's IKE identity. Where EAP alone tells who the user is, it is left to the device:
    /// two devices with the same one would displace each other.
    pub(super) fn local_id(&self) -> Option<&str> {
        let is_free = self.gateway.login == ProfileLogin::Password && self.gateway.any_peer;
        (!is_free).then_some(self.user)
    }

    /// The networks to route into the tunnel. Broadcasts are in `local_ts` only for DHCPINFORM.
    pub(super) fn routes(&self) -> impl Iterator<Item = &IpNet> {
        let is_broadcast = |net: &IpNet| net.addr() == std::net::Ipv4Addr::BROADCAST;
        self.gateway
            .networks
            .iter()
            .filter(move |net| !is_broadcast(net))
    }

    /// Whether all of IPv4 is routed into the tunnel.
    pub(super) fn is_full_tunnel(&self) -> bool {
        self.routes()
            .any(|net| net.prefix_len() == 0 && net.addr().is_ipv4())
    }

    /// Whether there are domains with DNS servers for them.
    pub(super) fn has_split_dns(&self) -> bool {
        !self.gateway.domains.is_empty() && !self.gateway.dns.is_empty()
    }

    /// The mode of the client that comes closest to the requested one.
    pub(super) fn connect(&self) -> ConnectMode {
        use ConnectMode::{Always, Manual, OnDemand};
        match (self.format, self.settings.connect) {
            (Format::Apple | Format::StrongSwan, Always) => Always,
            (Format::Apple, OnDemand) if self.has_split_dns() => OnDemand,
            (Format::Windows, OnDemand | Always)
                if self.has_split_dns() && !self.is_full_tunnel() =>
            {
                OnDemand
            }
            _ => Manual,
        }
    }

    /// Says which of the requested settings the client does not get.
    fn unmet_settings(&self) -> impl Iterator<Item = &'static str> {
        let format = self.format;
        let settings = self.settings;
        let mode = self.connect();
        let other_mode = (mode != settings.connect).then_some(match (format, mode) {
            (Format::Windows, ConnectMode::OnDemand) => {
                "Windows gets Always On only by device management: the profile connects on demand"
            }
            (Format::Windows, _) => {
                "the profile connects only by hand: Windows connects on demand only with a split \
                 tunnel, and with dns and domains in a pool"
            }
            (Format::Apple, _) => {
                "the profile connects only by hand: connecting on demand needs dns and domains in \
                 a pool"
            }
            (Format::Android, _) => {
                "the profile connects only by hand: switch on \"Always-on VPN\" for the app in \
                 Android's settings"
            }
            (Format::NetworkManager, _) => {
                "the profile connects only by hand: choose \"Automatically connect to VPN\" in the \
                 settings of each network"
            }
            (Format::StrongSwan, _) => {
                "the profile connects only by hand: strongSwan does not connect on demand for a \
                 domain"
            }
        });
        let is_automatic = mode != ConnectMode::Manual;
        let ssids = is_automatic && !settings.trusted_ssids.is_empty() && format != Format::Apple;
        let domains =
            is_automatic && !settings.trusted_domains.is_empty() && format == Format::StrongSwan;
        let is_trusting =
            !(settings.trusted_ssids.is_empty() && settings.trusted_domains.is_empty());
        let unused = is_trusting && settings.connect == ConnectMode::Manual;
        let all = [
            other_mode,
            ssids.then_some("this client also connects in the networks of the trusted SSIDs"),
            domains.then_some("this client also connects in the networks of the trusted domains"),
            unused.then_some("trusted networks have no effect on a profile that connects by hand"),
        ];
        all.into_iter().flatten()
    }

    /// The user's name as the name of a file.
    pub(super) fn stem(&self) -> String {
        slug(self.user)
    }

    /// The title as the name of a file or a section.
    pub(super) fn slug(&self) -> String {
        slug(&self.title).replace(['.', '@'], "-")
    }

    /// A UUID (RFC 9562 §5.8) that is the same in every profile for this user and gateway, so that
    /// a newer one replaces the older on the device.
    pub(super) fn uuid(&self, part: &str) -> String {
        let names = [&self.address, &self.gateway.connection, self.user, part].join("\n");
        let mut bytes = digest(&SHA256, names.as_bytes()).as_ref()[..16].to_vec();
        bytes[6] = bytes[6] & 0x0f | 0x80;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        let groups = [0..4, 4..6, 6..8, 8..10, 10..16];
        groups
            .map(|at| base16ct::lower::encode_string(&bytes[at]))
            .join("-")
    }

    /// Returns the problems that may keep the client from connecting.
    pub(super) fn warnings(&self, now_ms: u64) -> Vec<String> {
        let format = self.format;
        let own = &self.gateway.certificate;
        let apple = format == Format::Apple;
        let windows = format == Format::Windows;
        let is_stale = |c: &Certificate| !(c.not_before.0..=c.not_after.0).contains(&now_ms);
        let lifetime = own.not_after.0.saturating_sub(own.not_before.0);
        let unusable_key = match own.key {
            KeyKind::Ed25519 => apple || windows,
            KeyKind::P521 => windows,
            KeyKind::MlDsa(_) => true,
            _ => false,
        };
        // Windows sends no IDr, and looks for what was typed among the DNS names.
        let checked = match windows {
            true => Identity::Fqdn(self.address.as_str().into()),
            false => self.remote_id.clone(),
        };
        let wildcard = self.address.split_once('.');
        let wildcard = wildcard.map(|(_, domain)| Identity::Fqdn(format!("*.{domain}").into()));
        let is_named = own.confirms(&checked);
        let by_wildcard = windows && !is_named && wildcard.is_some_and(|name| own.confirms(&name));
        let unnamed = format!("does not name {checked}");
        let key = format!("has an {} key: use RSA", own.key);
        let flaws = [
            (is_stale(own), "has expired, or is not valid yet"),
            (!is_named && !by_wildcard, unnamed.as_str()),
            (unusable_key, key.as_str()),
            (
                (apple || windows) && !own.has_server_auth(),
                "lacks the purpose serverAuth",
            ),
            (
                apple && lifetime > APPLE_MAX_LIFETIME_MS,
                "is valid for more than 825 days",
            ),
        ];
        let flaws = flaws.into_iter().filter(|(applies, _)| *applies);
        let flaws = flaws.map(|(_, flaw)| {
            format!("the client will refuse the gateway's certificate, which {flaw}")
        });
        let is_users_stale = self.certificate.is_some_and(|c| is_stale(&c.certificate));
        let stale =
            is_users_stale.then_some("the user's certificate has expired, or is not valid yet");
        let by_wildcard = by_wildcard.then_some(
            "the gateway's certificate has this address only as a wildcard, which Windows is \
             reported to accept, but other clients do not",
        );
        let remarks = self
            .remarks()
            .chain(self.unmet_settings())
            .chain(by_wildcard);
        flaws
            .chain(stale.into_iter().chain(remarks).map(str::to_owned))
            .collect()
    }

    fn remarks(&self) -> impl Iterator<Item = &'static str> {
        let format = self.format;
        let gateway = self.gateway;
        let by_password = gateway.login == ProfileLogin::Password;
        let keeps_password = by_password || matches!(format, Format::Apple | Format::StrongSwan);
        let by_subject = format == Format::Windows && gateway.login == ProfileLogin::Signature;
        let all = [
            (
                format == Format::Android && gateway.certificate.key != KeyKind::Rsa,
                "the gateway's certificate has no RSA key, which the client that is built into \
                 Android needs; the strongSwan app does not",
            ),
            (
                format == Format::Apple
                    && !gateway.dns.is_empty()
                    && gateway.domains.is_empty()
                    && !self.is_full_tunnel(),
                "the device will ask the tunnel's DNS servers for no name: set domains in the pool",
            ),
            (
                gateway
                    .dns
                    .iter()
                    .any(|server| !self.routes().any(|net| net.contains(server))),
                "a DNS server is outside local_ts, so the device will not reach it by the tunnel",
            ),
            (
                format == Format::NetworkManager && by_password && self.password.is_none(),
                "NetworkManager asks for the password only on a desktop: elsewhere use --password-file",
            ),
            (
                gateway.authority.is_none(),
                "the profile has no authority, so the device must trust the issuer of the \
                 gateway's certificate already; otherwise name it with --authority",
            ),
            (
                gateway
                    .authority
                    .as_ref()
                    .is_some_and(|a| !a.is_self_issued()),
                "the authority is an intermediate CA, so the device will refuse a renewed \
                 certificate from another one: name the root with --authority",
            ),
            (
                self.ike.needs_hybrid,
                "the connection requires ML-KEM, which needs iOS or macOS 26, or strongSwan 6",
            ),
            (
                self.password.is_some() && !keeps_password,
                "this format has no place for the password: the device asks for it",
            ),
            (
                self.password.is_none() && by_password && format == Format::StrongSwan,
                "swanctl does not ask for the password: write it into the profile, or use \
                 --password-file",
            ),
            (
                by_subject && !gateway.any_peer,
                "Windows uses the subject of a machine certificate as its identity, which the \
                 connection's remote.id must match",
            ),
        ];
        all.into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, remark)| remark)
    }
}

/// Replaces what has a meaning in a path, a shell or a configuration file.
fn slug(text: &str) -> String {
    let letters = text.chars().enumerate().map(|(at, c)| match c {
        '.' | '-' | '@' if at > 0 => c,
        _ if c.is_ascii_alphanumeric() => c,
        _ => '_',
    });
    letters.take(128).collect()
}
