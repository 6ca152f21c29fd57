//! Checks that the addresses of the served gateways have a link, and that no other host has them.

use crate::{AlertKind, Symptom};
use evergate_host::{
    AddressUse, Announcer, AssignedAddress, ConflictSocket, device_with, host_links,
};
use evergate_ike::policy::Policy;
use evergate_member::cluster::MemberContext;
use std::{
    iter, thread,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Interval at which a gateway's owner asks whether another host has its addresses. Each
    /// question is a broadcast.
    const ADDRESS_CHECK: Duration = Duration::from_secs(11);
}

/// The time that another host on the link has for its answer.
const ANSWER_TIME: Duration = Duration::from_millis(50);

/// The time of the last check that found nothing.
#[derive(Default)]
pub(super) struct AddressChecks(Option<Instant>);

impl AddressChecks {
    pub(super) fn symptoms(&mut self, node: &MemberContext, policy: &Policy) -> Vec<Symptom> {
        let mut found = Vec::new();
        if self.0.get_or_insert_with(Instant::now).elapsed() < ADDRESS_CHECK {
            return found;
        }
        for service in node.gateways.all() {
            // An owner in holdover has probes of its own, and must not contest its successor.
            let has_lease = || service.may_send() && !node.coordinator.is_in_holdover(&service);
            let Some(gateway) = policy.gateway(service.gateway).filter(|_| has_lease()) else {
                continue;
            };
            let name = &gateway.name;
            let member = &node.name;
            let links = host_links();
            for &address in gateway
                .outer
                .iter()
                .filter(|_| !gateway.shared)
                .chain(&gateway.inner)
            {
                let ip = address.addr();
                if let Some(link) = links
                    .iter()
                    .find(|link| !link.has_carrier && link.addresses.contains(&address))
                {
                    let text = format!(
                        "{} of {member} has no link, so {ip} of gateway {name} is unreachable",
                        link.name
                    );
                    found.push(AlertKind::GatewayImpaired.of(name, text));
                }
                let place = device_with(ip).map(|device| AssignedAddress { address, device });
                if let Some(place) = place.filter(|place| is_answered(place) && has_lease()) {
                    // The answer may have drawn neighbours to the other host (RFC 5227 §2.4).
                    let _ = Announcer::open().and_then(|announcer| announcer.announce(&place));
                    let text = format!(
                        "another host than {member} has the address {ip} of gateway {name}"
                    );
                    found.push(AlertKind::AddressConflict.of(&ip.to_string(), text));
                }
            }
        }
        if found.is_empty() {
            self.0 = Some(Instant::now());
        }
        found
    }
}

/// Probes for an address. The socket is not kept: each one delays the exit of a killed process, and
/// with it the takeover.
fn is_answered(place: &AssignedAddress) -> bool {
    const MOST_PACKETS: usize = 64;
    let Ok(Some(socket)) = ConflictSocket::open(place, AddressUse::Claim) else {
        return false;
    };
    let _ = socket.probe();
    thread::sleep(ANSWER_TIME);
    iter::from_fn(|| socket.receive().ok())
        .take(MOST_PACKETS)
        .any(|is_foreign| is_foreign)
}
