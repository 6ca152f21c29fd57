use super::*;
use crate::xfrm::flows::{PolicyDirection, PolicyFlow};
use evergate_model::Mark;
use evergate_netns::in_namespace;

const OURS: Tag = Tag {
    if_id: 0xe6,
    mark: Mark {
        value: 0xe6,
        mask: u32::MAX,
    },
};
const OTHERS: Tag = Tag {
    if_id: 7,
    mark: Mark {
        value: 7,
        mask: u32::MAX,
    },
};

fn policy(direction: PolicyDirection) -> XfrmPolicyId {
    XfrmPolicyId {
        flow: PolicyFlow::everything(true),
        direction,
    }
}

#[test]
fn policies_are_replaced_and_removed_and_those_of_others_stay() {
    in_namespace(|| {
        let mut ours = XfrmSocket::open(OURS).unwrap();
        let mut others = XfrmSocket::open(OTHERS).unwrap();
        let trap = XfrmRule::Trap(1);
        others
            .set_policy(policy(PolicyDirection::Out), Some(&trap))
            .unwrap();
        for reqids in [vec![5], vec![5, 6], vec![1, 2, 3, 4, 5, 6, 7, 8]] {
            let rule = XfrmRule::Receive(reqids);
            for direction in [PolicyDirection::In, PolicyDirection::Forward] {
                ours.set_policy(policy(direction), Some(&rule)).unwrap();
            }
        }
        for rule in [&XfrmRule::Closed, &trap, &XfrmRule::Closed] {
            ours.set_policy(policy(PolicyDirection::Out), Some(rule))
                .unwrap();
        }
        ours.set_policy(policy(PolicyDirection::In), None).unwrap();
        ours.set_policy(policy(PolicyDirection::In), None).unwrap();
        assert_eq!(ours.remove_policies().unwrap(), 2);
        assert_eq!(ours.remove_policies().unwrap(), 0);
        assert_eq!(others.remove_policies().unwrap(), 1);
    });
}

#[test]
fn a_state_that_is_not_there_has_nothing_to_say() {
    in_namespace(|| {
        let mut kernel = XfrmSocket::open(OURS).unwrap();
        let id = StateId {
            destination: [192, 0, 2, 1].into(),
            spi: 0x1234,
        };
        assert!(kernel.state(id).unwrap().is_none());
        assert!(kernel.end_state(id).unwrap().is_none());
        kernel.remove_state(id).unwrap();
        assert!(kernel.states().unwrap().is_empty());
    });
}

#[test]
fn policies_of_single_peers_are_hashed_unless_somebody_has_chosen() {
    in_namespace(|| {
        let mut kernel = XfrmSocket::open(OURS).unwrap();
        thresholds::choose(&mut kernel).unwrap();
        let (ipv4, ipv6) = kernel.thresholds().unwrap().expect("it tells");
        assert_eq!((ipv4.local, ipv4.remote), (0, 32));
        assert_eq!((ipv6.local, ipv6.remote), (0, 128));
        let mut theirs = (ipv4, ipv6);
        theirs.0.remote = 24;
        kernel.set_thresholds(theirs).unwrap();
        thresholds::choose(&mut kernel).unwrap();
        assert_eq!(kernel.thresholds().unwrap(), Some(theirs));
    });
}
