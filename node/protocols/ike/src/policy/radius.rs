//! RADIUS servers, for user authentication and session accounting.

use super::{ChildConfig, Connection, Credential, Policy};
use evergate_eap::EapType;
use evergate_model::Secret;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, time::Duration};

/// A failover group of RADIUS servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RadiusGroup {
    /// The group's name.
    pub name: String,
    /// The servers, the preferred one first.
    pub servers: Vec<RadiusServer>,
    /// The group's own shared secret, which senders of Disconnect and CoA requests may use too.
    pub secret: Option<Secret>,
    /// The addresses to send requests from: the first that a member has.
    pub source_addrs: Vec<IpAddr>,
    /// Set if requests go over TLS (RFC 6614).
    pub tls: Option<RadiusTls>,
    /// The attributes of an Access-Accept whose values are the user's groups.
    pub group_attributes: Vec<GroupAttribute>,
    /// The operator's statement that the servers return the name that they have verified.
    pub returns_inner_name: bool,
    /// The EAP methods that are relayed, the preferred one first.
    pub methods: Vec<EapType>,
    /// The operator's statement that the servers tie the name of an EAP-TLS user to the
    /// certificate. No change may add EAP-TLS without it.
    pub checks_certificate_name: bool,
    /// The wait for an answer after each transmission.
    pub timeout: Duration,
    /// Transmissions to one server before the next is asked.
    pub tries: u32,
    /// The wait for an answer within a login, during which a person may be asked to confirm it.
    pub conversation_timeout: Duration,
    /// The time for which an unresponsive server is tried last, if Status-Server is not available.
    pub dead_time: Duration,
    /// Whether the servers answer Status-Server (RFC 5997).
    pub status_server: bool,
    /// The cluster's NAS-Identifier.
    pub nas_identifier: String,
    /// The cluster's NAS address. Without one it is the address that the peer has connected to.
    pub nas_address: Option<IpAddr>,
    /// Whether accounting is enabled for the sessions of users that this group accepts.
    pub accounting: bool,
    /// Whether a new cluster reports that it has no sessions (Accounting-On, RFC 2866 §5.1).
    pub accounting_on: bool,
    /// The time between interim updates, whatever the server asks for; zero means none.
    pub interim_interval: Option<Duration>,
    /// Set if Disconnect and CoA requests may end and change the group's sessions.
    pub dae: Option<DynamicAuthorization>,
}

/// One server of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RadiusServer {
    /// The server's address in canonical form, or its host name.
    pub host: String,
    /// The server's port for authentication.
    pub auth_port: u16,
    /// The server's port for accounting.
    pub acct_port: u16,
    /// The secret that the server shares with us; `None` if TLS makes one unnecessary.
    pub secret: Option<Secret>,
}

/// The credentials for RADIUS over TLS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RadiusTls {
    /// The certificates of the servers' authorities, in DER.
    pub authorities: Vec<Vec<u8>>,
    /// Our certificate.
    pub credential: Credential,
    /// The name in the servers' certificates, if it is not each server's `host`.
    pub server_name: Option<String>,
}

/// An attribute that names a group of users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupAttribute {
    /// Filter-Id (RFC 2865 §5.11).
    FilterId,
    /// Class (RFC 2865 §5.25), as pfSense and OPNsense use it.
    Class,
}

/// The permitted senders of Disconnect and CoA requests (RFC 5176), and where they send them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DynamicAuthorization {
    /// The UDP port on every member.
    pub port: u16,
    /// The senders. If empty, they are the group's servers.
    pub clients: Vec<IpNet>,
    /// Whether a request without Event-Timestamp is ignored.
    pub require_timestamp: bool,
}

impl RadiusGroup {
    /// Whether the holder of a certificate may be able to log in under any name. A relay cannot see
    /// the certificate in EAP-TLS, and servers do not compare it with the EAP identity unless they
    /// are told to.
    pub fn relays_unproven_names(&self) -> bool {
        self.methods.contains(&EapType::TLS) && !self.checks_certificate_name
    }
}

impl Policy {
    /// A child whose configured selectors take packets for this server into a tunnel. Only servers
    /// that are given by address are found, and no route-based child.
    pub fn tunnel_to(&self, server: &RadiusServer) -> Option<(&Connection, &ChildConfig)> {
        let address: IpAddr = server.host.parse().ok()?;
        let covers = |child: &&ChildConfig| {
            let mut selectors = child.remote_ts.iter().flat_map(|ts| ts.resolve(&[]));
            child.interface.is_none() && selectors.any(|ts| (ts.start..=ts.end).contains(&address))
        };
        self.connections
            .iter()
            .find_map(|c| Some((c, c.children.iter().find(covers)?)))
    }

    /// The RADIUS group of this name. The empty name stands for the only group.
    pub fn radius_group(&self, name: &str) -> Option<&RadiusGroup> {
        match (name, &self.radius[..]) {
            ("", [only]) => Some(only),
            (_, all) => all.iter().find(|group| group.name == name),
        }
    }
}
