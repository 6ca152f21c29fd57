//! The load generator's simulated clients: one configuration, many identities.

use anyhow::Error;
use evergate_config::render;
use evergate_ike::{
    env::Entropy,
    identity::{IdPattern, Identity, IdentityError},
    policy::{Policy, RetransmitPolicy, SharedSecret},
    sa::SpiSource,
};
use evergate_model::{
    SaId, Secret,
    selector::{SelectorTemplate, TrafficSelector},
};
use ipnet::IpNet;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};
use toml::Value;

/// Names of the only connection and its only child.
pub(super) const CONNECTION: &str = "bench";
pub(super) const CHILD: &str = "bench";

/// Timeouts of 1, 1.8, 3.2, 5.8, 10 and 19 seconds: a single lost datagram is visible, but a slow
/// responder is not flooded with retransmissions.
const RETRANSMIT: RetransmitPolicy = RetransmitPolicy {
    timeout: Duration::from_secs(1),
    growth_percent: 180,
    tries: 5,
};

/// Template for client identities. `%d` stands for the client number; without it, all clients share
/// one identity.
#[derive(Clone, Debug)]
pub(super) struct IdTemplate {
    before: String,
    /// The text after `%d`, if the template contains it.
    after: Option<String>,
}

impl FromStr for IdTemplate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (before, after) = match text.split_once("%d") {
            Some((before, after)) => (before, Some(after.to_owned())),
            None => (text, None),
        };
        let template = Self {
            before: before.to_owned(),
            after,
        };
        template.identity(0).map_err(|e| e.to_string())?;
        Ok(template)
    }
}

impl IdTemplate {
    fn identity(&self, number: u32) -> Result<Identity, IdentityError> {
        match &self.after {
            Some(after) => format!("{}{number}{after}", self.before).parse(),
            None => self.before.parse(),
        }
    }

    /// Whether each client has an identity of its own.
    pub(super) fn is_numbered(&self) -> bool {
        self.after.is_some()
    }
}

/// The authentication method of both ends.
#[derive(Clone, Debug)]
pub(super) enum Proof {
    /// All clients have the same pre-shared key.
    Psk(Secret),
    /// All clients have the same certificate.
    Certificate {
        /// The certificate and its intermediates.
        chain: PathBuf,
        /// Its private key.
        key: PathBuf,
        /// The CA that issued the responder's certificate.
        authority: PathBuf,
    },
    /// Each client is the user of its identity, and all have the same password (EAP-MSCHAPv2).
    Password {
        /// The password.
        password: Secret,
        /// The CA that issued the responder's certificate.
        authority: PathBuf,
    },
}

/// Settings shared by all clients.
#[derive(Clone, Debug)]
pub(super) struct ClientSettings {
    pub(super) local: IpAddr,
    pub(super) remote: SocketAddr,
    pub(super) proof: Proof,
    pub(super) ids: IdTemplate,
    pub(super) remote_id: IdPattern,
    pub(super) proposals: Vec<String>,
    pub(super) esp_proposals: Vec<String>,
    pub(super) remote_ts: Vec<SelectorTemplate>,
    /// Network from which each client takes the address for its local traffic selector. If unset,
    /// the outer address is used.
    pub(super) local_net: Option<IpNet>,
    /// Ask for a virtual address.
    pub(super) vip: bool,
}

impl ClientSettings {
    /// Renders the clients' configuration file, without identities and pre-shared key.
    fn document(&self) -> String {
        let any = match self.local {
            IpAddr::V4(_) => "0.0.0.0",
            IpAddr::V6(_) => "::",
        };
        let vips = list(self.vip.then_some(any));
        let (auth, certs, cacerts, secret) = match &self.proof {
            Proof::Psk(_) => ("psk", list(None::<&str>), list(None::<&str>), String::new()),
            Proof::Certificate {
                chain,
                key,
                authority,
            } => (
                "pubkey",
                list([chain.display()]),
                list([authority.display()]),
                format!("[secrets.key]\nfile = {}\n", text(key.display())),
            ),
            Proof::Password { authority, .. } => (
                "pubkey",
                list(None::<&str>),
                list([authority.display()]),
                String::new(),
            ),
        };
        let cacerts = match auth {
            "psk" => String::new(),
            _ => format!("cacerts = {cacerts}"),
        };
        let local = match &self.proof {
            Proof::Password { password, .. } => {
                let password = text(String::from_utf8_lossy(password.expose()));
                format!("auth = \"eap-mschapv2\"\npassword = {password}")
            }
            _ => format!("auth = \"{auth}\""),
        };
        format!(
            "[connections.{CONNECTION}]\n\
            local_addrs = {}\nremote_addrs = {}\nremote_port = {}\nproposals = {}\nvips = {vips}\n\
            rekey_time = \"0s\"\nmobike = false\nmessage_id_sync = false\nunique = \"never\"\nsend_cert = \"always\"\n\
            [connections.{CONNECTION}.local]\n{local}\ncerts = {certs}\n\
            [connections.{CONNECTION}.remote]\nauth = \"{auth}\"\nid = {}\n{cacerts}\n\
            [connections.{CONNECTION}.children.{CHILD}]\n\
            remote_ts = {}\nesp_proposals = {}\nrekey_time = \"0s\"\n{secret}",
            list([self.local]),
            list([self.remote.ip()]),
            self.remote.port(),
            list(&self.proposals),
            text(&self.remote_id),
            list(&self.remote_ts),
            list(&self.esp_proposals),
        )
    }
}

fn text(value: impl ToString) -> Value {
    Value::String(value.to_string())
}

fn list<T: ToString>(values: impl IntoIterator<Item = T>) -> Value {
    Value::Array(values.into_iter().map(text).collect())
}

/// Holds the configuration of one client at a time: tens of thousands would use more memory than
/// their SAs.
#[derive(Debug)]
pub(super) struct Clients {
    common: ClientSettings,
    policy: Policy,
}

impl Clients {
    /// # Errors
    /// If the resulting configuration is invalid, usually because a file cannot be read.
    pub(super) fn new(common: ClientSettings) -> anyhow::Result<Self> {
        let config = evergate_config::parse(&common.document(), Path::new("."));
        let config = config.map_err(|problems| Error::msg(render("configuration", &problems)))?;
        let mut policy = config.policy;
        policy.retransmit = RETRANSMIT;
        if let Proof::Psk(secret) = &common.proof {
            policy.secrets = vec![SharedSecret {
                name: CONNECTION.to_owned(),
                ids: vec![],
                secret: secret.clone(),
            }]
            .into();
        }
        Ok(Self { common, policy })
    }

    /// The configuration of a client.
    ///
    /// # Errors
    /// If the number gives an invalid identity, or there is no address for it.
    pub(super) fn policy_of(&mut self, number: u32) -> anyhow::Result<&Policy> {
        let identity = self.common.ids.identity(number)?;
        for connection in self.policy.connections.iter_mut() {
            connection.local_id = Some(identity.clone());
            let Some(net) = &self.common.local_net else {
                continue;
            };
            let ip = nth(net, number)
                .ok_or_else(|| anyhow::anyhow!("{net} has no address for client {number}"))?;
            for child in &mut connection.children {
                child.local_ts = vec![SelectorTemplate::Fixed(all_of(ip))];
            }
        }
        Ok(&self.policy)
    }

    /// Sets the idle time after which clients send a liveness check; zero disables it.
    pub(super) fn check_every(&mut self, delay: Duration) {
        for connection in self.policy.connections.iter_mut() {
            connection.dpd_delay = delay;
        }
    }

    /// Returns the most recently requested client configuration. All clients have the same timers.
    pub(super) fn policy(&self) -> &Policy {
        &self.policy
    }
}

fn all_of(ip: IpAddr) -> TrafficSelector {
    TrafficSelector {
        protocol: 0,
        start_port: 0,
        end_port: u16::MAX,
        start: ip,
        end: ip,
    }
}

/// Returns a client's address in the clients' network, skipping the first address.
fn nth(net: &IpNet, number: u32) -> Option<IpAddr> {
    let ip: IpAddr = match net.network() {
        IpAddr::V4(ip) => Ipv4Addr::from(u32::from(ip).checked_add(number.checked_add(1)?)?).into(),
        IpAddr::V6(ip) => {
            Ipv6Addr::from(u128::from(ip).checked_add(u128::from(number) + 1)?).into()
        }
    };
    net.contains(&ip).then_some(ip)
}

/// SPI source of one load thread. Child SA SPIs are sequential: among tens of thousands, random
/// ones would collide, and a responder may reject the duplicate.
#[derive(Debug)]
pub(super) struct Spis {
    next_child: u32,
}

impl Spis {
    /// Width in bits of each thread's SPI range.
    const BITS: u32 = 24;

    /// Creates a thread's SPI source. All threads share a random start, to avoid the SPIs of an
    /// earlier run.
    pub(super) fn new(start: u32, thread: u8) -> Self {
        Self {
            next_child: start.wrapping_add(u32::from(thread) << Self::BITS),
        }
    }
}

impl SpiSource for Spis {
    fn ike(&mut self, rng: &mut dyn Entropy) -> SaId {
        SaId(rng.next_u64() | 1)
    }

    fn child(&mut self, _: &mut dyn Entropy) -> u32 {
        // RFC 4303 §2.1 reserves SPIs below 256.
        self.next_child = self.next_child.wrapping_add(1).max(256);
        self.next_child
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_numbered_where_the_template_says() {
        let template: IdTemplate = "client-%d.test".parse().unwrap();
        assert_eq!(
            template.identity(17).unwrap(),
            Identity::Fqdn("client-17.test".into())
        );
        assert!(template.is_numbered());
        let same: IdTemplate = "client.test".parse().unwrap();
        assert!(!same.is_numbered());
        assert_eq!(same.identity(1).unwrap(), same.identity(2).unwrap());
    }

    #[test]
    fn clients_have_addresses_of_their_own_and_none_outside_their_network() {
        let net: IpNet = "10.8.0.0/30".parse().unwrap();
        assert_eq!(nth(&net, 0), Some("10.8.0.1".parse().unwrap()));
        assert_eq!(nth(&net, 2), Some("10.8.0.3".parse().unwrap()));
        assert_eq!(nth(&net, 3), None);
        assert_eq!(nth(&"0.0.0.0/0".parse().unwrap(), u32::MAX), None);
        let net: IpNet = "fd00::/64".parse().unwrap();
        assert_eq!(nth(&net, 65_535), Some("fd00::1:0".parse().unwrap()));
    }
}
