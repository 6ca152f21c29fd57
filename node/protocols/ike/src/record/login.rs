//! A peer's identity as proved by EAP, and the authorization granted for it.

use super::{AnyPhase, Record};
use crate::{identity::Identity, policy::User};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// A successful EAP authentication. It passes unchanged to the IKE SAs that rekeys create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The name that the method has proved.
    pub user: String,
    /// The identity in the peer's IDi payload. This identity is unauthenticated, so it grants
    /// nothing; it only distinguishes the devices of one user. For a device of the portal it is
    /// [`Self::identity_of_enrolled`] instead.
    pub device: Identity,
    /// The RADIUS server group that has accepted the user; `None` for a local user.
    pub radius: Option<String>,
    /// The [digest](crate::policy::User::digest) of the local user's entry at the time. `None` for
    /// RADIUS, and for a certificate that names no local user.
    pub account: Option<Secret>,
    /// Identifies the session in RADIUS, whichever member serves it: our SPI of its first IKE SA.
    pub session: u64,
    /// The user's authorization.
    pub grant: Entitlements,
}

/// The domain of [`Login::device`] for a device that has logged in with its own credential.
const ENROLLED: &str = ".enrolled.invalid";

impl Login {
    /// The value of [`Self::device`] for the device of the portal that has this login name.
    pub fn identity_of_enrolled(login: &str) -> Identity {
        Identity::Fqdn(format!("{login}{ENROLLED}").into())
    }

    /// The login name of the device of the portal whose credential was used. A peer that sends such
    /// an identity itself cannot log in.
    pub fn enrolled_device(&self) -> Option<&str> {
        Self::enrolled_in(&self.device)
    }

    /// Whether the login is that of a device which its user no longer has.
    pub(crate) fn has_lost_device(&self, owner_of: impl Fn(&str) -> Option<String>) -> bool {
        let device = self.enrolled_device();
        device.is_some_and(|name| owner_of(name).as_ref() != Some(&self.user))
    }

    /// Whether the login was made with the password that its user's entry has now.
    pub(crate) fn has_password_of(&self, entry: &User) -> bool {
        // The login has a copy of all else that its digest covers.
        let at_login = User {
            nt_hash: entry.nt_hash.clone(),
            groups: self.grant.groups.clone(),
            addresses: self.grant.addresses.clone(),
            disabled: false,
        };
        self.account == Some(at_login.digest())
    }

    /// The inverse of [`Self::identity_of_enrolled`].
    pub(crate) fn enrolled_in(identity: &Identity) -> Option<&str> {
        match identity {
            Identity::Fqdn(name) => name.as_str().strip_suffix(ENROLLED),
            _ => None,
        }
    }
}

/// The attributes that distinguish the devices of one user.
#[derive(Clone, Copy, Debug)]
pub struct Device<'a> {
    /// The identity that the device claims ([`Login::device`]); `None` for a peer without a login.
    pub claimed: Option<&'a Identity>,
    /// The device's outer address and port.
    pub source: SocketAddr,
}

impl Device<'_> {
    /// Whether both are known to be one device. An address as identity is mostly a private one: it
    /// changes with the network, and recurs behind other NATs. So it counts only together with the
    /// outer address, and an equal outer port is stronger evidence. Peers without a login all count
    /// as the same device.
    pub fn is_same(self, other: Self) -> bool {
        match (self.claimed, other.claimed) {
            (Some(Identity::Address(one)), Some(Identity::Address(another))) => {
                self.source == other.source
                    || (one == another && self.source.ip() == other.source.ip())
            }
            (one, another) => one == another,
        }
    }
}

impl<P: AnyPhase> Record<P> {
    /// The device of the peer.
    pub fn device(&self) -> Device<'_> {
        let login = self.phase.established().and_then(|e| e.login.as_ref());
        Device {
            claimed: login.map(|login| &login.device),
            source: self.path.remote,
        }
    }
}

/// A user's authorization, from the user's entry or from an Access-Accept (RFC 2865 §4.2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entitlements {
    /// The user's groups (Filter-Id or Class).
    pub groups: Vec<String>,
    /// Fixed virtual addresses (Framed-IP-Address, Framed-IPv6-Address).
    pub addresses: Vec<IpAddr>,
    /// Names of the pools to use instead of the connection's (Framed-Pool, Framed-IPv6-Pool).
    pub pools: Vec<String>,
    /// DNS servers to use instead of the pools'.
    pub dns: Vec<IpAddr>,
    /// Opaque values that accounting returns to the server (Class).
    pub class: Vec<Vec<u8>>,
    /// The time from authentication until the session ends (Session-Timeout).
    pub session_timeout: Option<Duration>,
    /// The time that the session may be without traffic (Idle-Timeout).
    pub idle_timeout: Option<Duration>,
    /// The time between interim accounting updates (Acct-Interim-Interval, RFC 2869 §5.16).
    pub interim_interval: Option<Duration>,
}
