//! The settings for the other end of a site-to-site tunnel, in the terms of its product.
//!
//! The texts are read by other programs and shells. They therefore have only addresses, numbers,
//! names that are made here, and identities that are quoted or have no special character. The
//! pre-shared key is put in last, by [`with_key`](evergate_provision::site_key::with_key).

mod appliances;
mod clouds;
mod daemons;
mod suite;
mod tunnel;

pub(crate) use suite::HYBRID_PROPOSAL;
pub(crate) use tunnel::{Tunnel, whole_networks};

use evergate_api::AdminError;
use evergate_proto::admin::{self, PeerSettings};
use evergate_provision::site_key::{PLACEHOLDER, escaped};

const NOT_TRIED: &str = "These settings follow the maker's documentation, and were not tried on \
    the real product: compare them with the manual of your version.";

/// A text, or the reason why a product cannot be given a tunnel's settings.
type Written = Result<String, String>;

/// A product at the other end.
pub(crate) struct Vendor {
    pub(crate) id: &'static str,
    pub(crate) title: &'static str,
    /// Set for a cloud, whose tunnels are route-based: how to learn its address.
    pub(crate) cloud_address: Option<&'static str>,
    /// Whether tests set up tunnels with the product.
    is_tried: bool,
    instructions: &'static str,
    write: fn(&Tunnel) -> Written,
}

/// All products, the default first.
pub(crate) const VENDORS: &[Vendor] = &[
    daemons::STRONGSWAN,
    daemons::EVERGATE,
    daemons::LIBRESWAN,
    daemons::OPENIKED,
    appliances::FORTIGATE,
    appliances::CISCO,
    appliances::MIKROTIK,
    clouds::AWS,
    clouds::AZURE,
    clouds::GOOGLE,
];

impl Vendor {
    /// The product with this ID, or the default for an empty one. The error lists the IDs.
    pub(crate) fn find(id: &str) -> Result<&'static Self, String> {
        let found = VENDORS.iter().find(|v| id.is_empty() || v.id == id);
        found.ok_or_else(|| {
            let ids = Vec::from_iter(VENDORS.iter().map(|v| v.id)).join(", ");
            format!("expected one of {ids}, but the vendor is {id:?}")
        })
    }

    pub(crate) fn to_proto(&self) -> admin::Vendor {
        admin::Vendor {
            id: self.id.to_owned(),
            title: self.title.to_owned(),
        }
    }

    /// The settings with the placeholder, or why there are none.
    pub(crate) fn settings(&self, tunnel: &Tunnel) -> Result<PeerSettings, String> {
        let text = match (self.cloud_address.is_some(), tunnel.interface.is_some()) {
            (true, false) => Err("its tunnels are route-based, and this one is not".into()),
            (false, true) => Err("only those of the clouds are written for a route-based \
                connection, because the others depend on the peer's interfaces and routes"
                .into()),
            _ => (self.write)(tunnel),
        };
        let text =
            text.map_err(|why| format!("there are no settings for {}: {why}", self.title))?;
        let caution = if self.is_tried { "" } else { NOT_TRIED };
        let instructions = format!("{} {caution}", self.instructions);
        Ok(PeerSettings {
            vendor: Some(self.to_proto()),
            text,
            instructions: instructions.trim_end().to_owned(),
        })
    }
}

/// Answers GetPeerSettings.
pub(crate) fn get(
    policy: &evergate_ike::policy::Policy,
    request: &admin::GetPeerSettingsRequest,
) -> Result<PeerSettings, AdminError> {
    let name = &request.connection;
    let vendor = Vendor::find(&request.vendor).map_err(AdminError::NotFound)?;
    let unknown = || AdminError::NotFound(format!("there is no connection {name:?}"));
    let connection = policy.connection(name).ok_or_else(unknown)?;
    let settings = Tunnel::of(policy, connection).and_then(|tunnel| vendor.settings(&tunnel));
    let mut settings =
        settings.map_err(|why| AdminError::Refused(format!("connection {name:?}: {why}")))?;
    settings.instructions += &format!(" Replace {PLACEHOLDER} by the pre-shared key.");
    Ok(settings)
}

fn joined(networks: &[ipnet::IpNet], separator: &str) -> String {
    Vec::from_iter(networks.iter().map(ToString::to_string)).join(separator)
}
