//! The initiator's work among gateways that share their outer addresses.
//!
//! An IKE SA may be at any sibling, because the peer has initiated it there or it has moved. All
//! siblings therefore keep the same intents, and learn from the cluster's events why a Child SA has
//! ended elsewhere. One of them acts: the sibling that has the IKE SA, or else the connection's own
//! gateway.

use crate::{events::reason_name, initiator::down::Target, operations::is_usable};
use evergate_ike::{
    policy::{Connection, Policy},
    record::CloseReason,
};
use evergate_model::GatewayId;
use evergate_state::{Event, EventKind, State};
use std::{net::IpAddr, time::Duration};

/// Time within which a sibling's report of an ended Child SA is expected in the state.
pub(super) const REPORT_WAIT: Duration = Duration::from_secs(3);

/// The gateway that initiates SAs for a connection now. `host` is the peer, if the connection is a
/// mesh.
pub(super) fn acting(
    (policy, state): (&Policy, &State),
    connection: &Connection,
    host: Option<IpAddr>,
) -> GatewayId {
    let own = policy.gateway_of(connection);
    if !policy.is_shared(own) {
        return own;
    }
    let found = state.sas_for(&connection.name).find(|record| {
        is_usable(record)
            && host.is_none_or(|host| host == record.path.remote.ip())
            && policy.are_siblings(record.gateway, own)
    });
    found.map_or(own, |record| record.gateway)
}

/// The child and the reason, if an event says that a Child SA has ended at a sibling of `own`.
/// Reasons that lead to `close_action` are not told apart.
pub(super) fn ended(
    event: &Event,
    policy: &Policy,
    own: GatewayId,
) -> Option<(Target, CloseReason)> {
    let (gateway, _) = event.gateway?;
    if event.kind != EventKind::ChildDown || gateway == own || !policy.are_siblings(gateway, own) {
        return None;
    }
    let sa = event.sa.as_ref()?;
    let (child, _) = sa.child.as_ref()?;
    let special = [
        CloseReason::PeerSilent,
        CloseReason::PeerLostState,
        CloseReason::DeletedByUs,
    ];
    let named = special
        .into_iter()
        .find(|r| reason_name(*r) == event.reason);
    let reason = named.unwrap_or(CloseReason::DeletedByPeer);
    Some(((sa.connection.clone(), child.clone()), reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::{
        record::{Phase, Record},
        samples,
    };
    use evergate_model::{SaId, UnixMillis};
    use evergate_state::{Command, Entry, EventSa};
    use std::sync::Arc;

    /// Two siblings, and a gateway with another address.
    fn policy() -> (Policy, [GatewayId; 3]) {
        let text = "[gateways.a]\nouter = ['192.0.2.2/32']\nshared = true\n\
                    [gateways.b]\nouter = ['192.0.2.2/32']\nshared = true\n\
                    [gateways.c]\nouter = ['192.0.2.3/32']\n[connections.c.children.x]\n";
        let policy = evergate_config::parse(text, ".".as_ref()).unwrap().policy;
        let ids = [0, 1, 2].map(|n| policy.gateways[n].id);
        (policy, ids)
    }

    fn with_sa_at(gateway: GatewayId) -> State {
        let phase = Phase::Established(Box::new(samples::established(vec![])));
        let record = Record {
            gateway,
            revision: 1,
            connection: "c".into(),
            ..samples::record(1, phase)
        };
        let commands = vec![
            Command::RegisterMember {
                member: "m".into(),
                incarnation: 1,
            },
            Command::AssignGateway {
                gateway,
                member: "m".into(),
                incarnation: 1,
                expected_epoch: 0,
            },
            Command::PutSas {
                epoch: 1,
                records: vec![Arc::new(record)],
            },
        ];
        let mut state = State::new();
        let at = UnixMillis(0);
        state.apply(&Entry { at, commands });
        state
    }

    #[test]
    fn the_sibling_with_the_ike_sa_acts() {
        let (policy, [a, b, c]) = policy();
        let acts = |state: State, host| acting((&policy, &state), &policy.connections[0], host);
        assert_eq!(acts(State::new(), None), a);
        assert_eq!(acts(with_sa_at(b), None), b);
        assert_eq!(acts(with_sa_at(c), None), a);
        assert_eq!(acts(with_sa_at(b), Some([10, 9, 8, 7].into())), a);
    }

    #[test]
    fn the_end_of_a_child_sa_at_a_sibling_is_heard_with_its_reason() {
        let (policy, [a, b, c]) = policy();
        let heard = |gateway, kind| {
            let mut event = Event::new(UnixMillis(0), kind, "m", String::new())
                .because(reason_name(CloseReason::PeerSilent))
                .of_gateway(gateway, 1);
            event.sa = Some(EventSa {
                ike: SaId(1),
                connection: "c".into(),
                remote: "192.0.2.1:500".parse().unwrap(),
                remote_id: String::new(),
                peer_vips: Vec::new(),
                child: Some(("x".into(), 256)),
            });
            ended(&event, &policy, a)
        };
        let expected = (("c".to_owned(), "x".to_owned()), CloseReason::PeerSilent);
        assert_eq!(heard(b, EventKind::ChildDown), Some(expected));
        assert_eq!(heard(b, EventKind::ChildUp), None);
        assert_eq!(heard(a, EventKind::ChildDown), None);
        assert_eq!(heard(c, EventKind::ChildDown), None);
    }
}
