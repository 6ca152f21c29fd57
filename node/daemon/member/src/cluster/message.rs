//! Lease messages between members and the leader.

use crate::error::CoordinationError;
use evergate_model::{GatewayId, wire};
use evergate_ownership::{lease::RenewalRequest, placement::UplinkHealth, survey::Verdicts};
use evergate_state::Owner;
use serde::{Deserialize, Serialize};

/// A member's request to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LeaderRequest {
    /// Renew the member's leases, and note the state of its links and the results of its surveys.
    Leases(RenewalRequest, UplinkHealth, wire::Added<Verdicts>),
    /// Move a gateway.
    Move {
        /// The gateway to move.
        gateway: GatewayId,
        /// The member that should get it.
        member: String,
    },
    /// Hand over all gateways of a stopping process.
    Leave(Owner),
}

/// Writes a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<bytes::Bytes, CoordinationError> {
    Ok(wire::encode(message)?.into())
}

/// Reads a message.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CoordinationError> {
    Ok(wire::decode(bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ownership::{
        leadership::{HandOver, Renewal},
        lease::Grant,
        placement::{Condition, Impairment},
        survey::Verdict,
    };
    use evergate_testkit::frozen::{Sample, check_samples};
    use serde::de::DeserializeOwned;
    use std::time::Duration;

    fn sample<T: Serialize + DeserializeOwned>(name: &'static str, message: T) -> Sample {
        let bytes = encode(&message).unwrap().to_vec();
        (name, bytes, |bytes| decode::<T>(bytes).is_ok())
    }

    fn owner(member: &str) -> Owner {
        Owner {
            member: member.to_owned(),
            incarnation: u128::MAX / 3,
        }
    }

    fn request() -> LeaderRequest {
        let request = RenewalRequest {
            id: 900,
            owner: owner("m1"),
            gateways: vec![(GatewayId(5), 6)],
            unheard: Duration::from_millis(40),
            lease: Duration::from_millis(350),
        };
        let impairment = |links, is_stalled, peers| Impairment {
            links,
            is_stalled,
            peers,
        };
        let condition = Condition {
            lasting: impairment(1, false, 2),
            recent: impairment(3, true, 4),
        };
        let uplink_health = UplinkHealth {
            is_observed: true,
            gateways: [(GatewayId(5), condition)].into(),
        };
        LeaderRequest::Leases(
            request,
            uplink_health,
            wire::Added(Some([(GatewayId(5), Verdict::Abstain)].into())),
        )
    }

    #[test]
    fn a_later_release_may_add_to_its_request_for_leases() {
        let later = encode(&(request(), wire::Added(Some("more")))).unwrap();
        let read: LeaderRequest = decode(&later).unwrap();
        assert_eq!(encode(&read).unwrap(), encode(&request()).unwrap());
    }

    #[test]
    fn frozen_samples_are_compatible() {
        let renewal = Renewal {
            grant: Grant {
                id: 900,
                term: 7,
                leader: owner("m2"),
                gateways: vec![(GatewayId(5), 6)],
            },
            hand_over: vec![HandOver {
                gateway: GatewayId(5),
                epoch: 6,
                to: owner("m3"),
            }],
            contested: wire::Added(Some([GatewayId(8)].into())),
        };
        let gateway = GatewayId(5);
        let member = "m3".to_owned();
        let samples = [
            sample("request", request()),
            sample("renewal", renewal),
            sample("move", LeaderRequest::Move { gateway, member }),
            sample("leave", LeaderRequest::Leave(owner("m1"))),
        ];
        check_samples("leases", &samples).unwrap();
    }
}
