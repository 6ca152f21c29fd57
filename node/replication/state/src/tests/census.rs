//! The numbers of SAs and of leases that the state keeps.

use super::{GW, apply, child, closed, established, ip, pool, put, set_pools, taken};
use crate::SaCounts;
use evergate_ike::{
    policy::{Connection, Policy},
    samples,
};
use evergate_model::SaId;

#[test]
fn counts_follow_the_records_and_the_pools() {
    let mut state = taken();
    let wide = pool("p", "10.0.0.1", "10.0.0.9");
    let narrow = pool("p", "10.0.0.2", "10.0.0.9");
    set_pools(&mut state, vec![wide.clone()]);
    let first = established(1, 1, "a", vec![child(0x1001, false)], vec![ip("10.0.0.1")]);
    let second = |revision, spis: &[u32]| {
        let children = spis.iter().map(|spi| child(*spi, false)).collect();
        established(2, revision, "b", children, vec![ip("10.0.0.2")])
    };
    let name = first.connection.clone();
    apply(&mut state, put(1, vec![first, second(1, &[0x1002])]));
    assert_eq!(state.leased_from(&wide), 2);
    let later = state.sas_for_after(&name, Some(SaId(1)));
    assert_eq!(Vec::from_iter(later.map(|record| record.id)), [SaId(2)]);

    // A new Child SA changes no key of the indexes.
    apply(&mut state, put(1, vec![second(2, &[0x1002, 0x1003])]));
    assert_eq!(state.sa_counts().children, 3);
    set_pools(&mut state, vec![narrow.clone()]);
    assert_eq!(state.leased_from(&narrow), 1);

    apply(&mut state, put(1, vec![closed(2, 3)]));
    let expected = SaCounts {
        established: 1,
        closed: 1,
        children: 1,
        ..SaCounts::default()
    };
    assert_eq!([state.sa_counts(), state.sa_counts_of(GW)], [expected; 2]);
    let counts = state.sa_counts_for(&name).unwrap();
    assert_eq!(counts.sas, expected);
    assert_eq!(counts.live_children.values().sum::<u32>(), 1);
    assert_eq!(state.leased_from(&narrow), 0);
    assert_eq!(super::restored(&state), state);
}

#[test]
fn a_change_of_one_connection_reconfigures_only_its_sas() {
    let mut state = taken();
    let own = established(1, 1, "a", Vec::new(), Vec::new());
    let mut other = established(2, 1, "b", Vec::new(), Vec::new());
    other.connection = "other".into();
    apply(&mut state, put(1, vec![own, other]));
    let before = Policy::default();
    let mut after = before.clone();
    after.connections.push(Connection {
        name: "other".into(),
        ..samples::connection()
    });
    let only_other = Some([SaId(2)].into());
    assert_eq!(state.sas_reconfigured(&before, &after), only_other);
    assert_eq!(state.sas_reconfigured(&after, &before), only_other);
    after.pools.push(pool("p", "10.0.0.1", "10.0.0.9"));
    assert_eq!(state.sas_reconfigured(&before, &after), None);
}
