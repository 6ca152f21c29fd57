//! The attributes by which a server recognises the cluster and a session. No attribute depends on
//! the member that sends it, because a server would take a different value for a different session.

use evergate_ike::policy::{RadiusGroup, is_same_name, name_from_bytes};
use evergate_model::SaId;
use evergate_radius::{Attribute, Attributes, dynamic::Criterion};
use evergate_state::AccountingSession;
use std::net::IpAddr;

/// The NAS-Port-Type "Virtual" (RFC 2865 §5.41).
const VIRTUAL: u32 = 5;

/// The Service-Type "Framed" (RFC 2865 §5.6).
const FRAMED: u32 = 2;

/// A session as a server sees it, from its first Access-Request to its Stop.
pub(super) struct NasPort<'a> {
    /// The session's first IKE SA.
    pub(super) id: SaId,
    pub(super) user: &'a [u8],
    pub(super) connection: &'a str,
    pub(super) local: IpAddr,
    pub(super) remote: IpAddr,
}

/// The attributes of a request that concerns no session.
pub(super) fn identity(group: &RadiusGroup) -> Attributes {
    let mut attributes = Attributes::default();
    attributes.push(Attribute::NAS_IDENTIFIER, &group.nas_identifier);
    attributes
}

impl<'a> NasPort<'a> {
    pub(super) fn of(id: SaId, session: &'a AccountingSession) -> Self {
        Self {
            id,
            user: session.user.as_bytes(),
            connection: &session.connection,
            local: session.local,
            remote: session.remote,
        }
    }

    pub(super) fn attributes(&self, group: &RadiusGroup) -> Attributes {
        let mut all = identity(group);
        let either = [Attribute::NAS_IP_ADDRESS, Attribute::NAS_IPV6_ADDRESS];
        all.push_address(either, self.nas_address(group));
        all.push(Attribute::USER_NAME, self.user);
        all.push(Attribute::ACCT_SESSION_ID, self.id.to_string());
        all.push_integer(Attribute::NAS_PORT, self.number());
        all.push_integer(Attribute::NAS_PORT_TYPE, VIRTUAL);
        all.push(Attribute::NAS_PORT_ID, self.connection);
        all.push_integer(Attribute::SERVICE_TYPE, FRAMED);
        all.push(Attribute::CALLED_STATION_ID, self.local.to_string());
        all.push(Attribute::CALLING_STATION_ID, self.remote.to_string());
        all
    }

    /// Whether a Disconnect or CoA request with this attribute matches this session, which has
    /// these virtual addresses.
    pub(super) fn meets(
        &self,
        criterion: Criterion<'_>,
        group: &RadiusGroup,
        vips: &[IpAddr],
    ) -> bool {
        let is_address = |text: &[u8], address: IpAddr| {
            str::from_utf8(text).is_ok_and(|text| text.parse() == Ok(address))
        };
        match criterion {
            Criterion::NasIdentifier(name) => name == group.nas_identifier.as_bytes(),
            // The client may have added a placeholder address of the other family.
            Criterion::NasAddress(address) => {
                address.is_unspecified() || address.to_canonical() == self.nas_address(group)
            }
            Criterion::User(name) => {
                is_same_name(&name_from_bytes(name), &name_from_bytes(self.user))
            }
            Criterion::SessionId(id) => {
                let number = str::from_utf8(id).ok().filter(|id| id.len() == 16);
                number.is_some_and(|id| u64::from_str_radix(id, 16) == Ok(self.id.0))
            }
            Criterion::Port(number) => number == self.number(),
            Criterion::PortId(name) => name == self.connection.as_bytes(),
            Criterion::FramedAddress(address) => vips.contains(&address),
            Criterion::Calling(text) => is_address(text, self.remote),
            Criterion::Called(text) => is_address(text, self.local),
        }
    }

    fn nas_address(&self, group: &RadiusGroup) -> IpAddr {
        group.nas_address.unwrap_or(self.local)
    }

    /// The upper half of our SPI, which is random.
    fn number(&self) -> u32 {
        u32::try_from(self.id.0 >> 32).unwrap_or(u32::MAX)
    }
}
