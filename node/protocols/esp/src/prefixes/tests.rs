use super::*;
use proptest::prelude::*;

fn place(address: IpAddr, len: u32) -> PrefixBits {
    let all = PrefixBits::new(address, 128);
    all.common(PrefixBits { len, ..all })
}

fn shown(tree: &Tree, address: IpAddr) -> Vec<(u32, u32)> {
    let mut all = Vec::new();
    around(tree, address, |len, other| all.push((len, other)));
    all
}

/// Addresses that often share a prefix.
fn any_address() -> impl Strategy<Value = IpAddr> {
    let v6 = (0..4_u128, 0..128_u32).prop_map(|(a, shift)| IpAddr::V6((a << shift).into()));
    let v4 = any::<u8>().prop_map(|n| IpAddr::from([10, n % 2, n / 16, n]));
    prop_oneof![v6, v4]
}

proptest! {
    #[test]
    fn those_around_an_address_are_found_and_no_others(
        added in prop::collection::vec((any_address(), 0..=128_u32, 0..3_u32), 0..60),
        removed in prop::collection::vec(any::<prop::sample::Index>(), 0..60),
        asked in prop::collection::vec(any_address(), 1..20),
    ) {
        let mut all: Vec<(PrefixBits, u32)> = added.iter().map(|(a, len, other)| (place(*a, *len), *other)).collect();
        let mut tree = None;
        for (at, other) in &all {
            tree = Some(with(&tree, *at, *other));
        }
        for index in removed {
            if !all.is_empty() {
                let (at, other) = all.swap_remove(index.index(all.len()));
                tree = without(&tree, at, other);
            }
        }
        for address in asked {
            let around = all.iter().filter(|(at, _)| place(address, at.len) == *at);
            let mut expected: Vec<(u32, u32)> = around.map(|(at, other)| (at.len, *other)).collect();
            expected.sort_unstable();
            expected.dedup();
            prop_assert_eq!(shown(&tree, address), expected);
        }
        for (at, other) in all {
            tree = without(&tree, at, other);
        }
        prop_assert!(tree.is_none());
    }
}

/// Returns the number of nodes that a lookup visits.
fn steps(tree: &Tree, address: IpAddr) -> usize {
    let mut count = 0;
    let mut next = tree.as_deref();
    while let Some(node) = next {
        count += 1;
        let inside = node.at.common(PrefixBits::new(address, 128)) == node.at;
        let below = inside && node.at.len < 128;
        next = below
            .then(|| node.below[node.at.side(bits(address))].as_deref())
            .flatten();
    }
    count
}

#[test]
fn networks_elsewhere_cost_nothing() {
    let mine: IpAddr = "2001:db8:1::1".parse().unwrap();
    let theirs: IpAddr = "2001:db8:2::".parse().unwrap();
    let mut tree = Some(with(&None, place(mine, 48), 48));
    for len in 48..=128 {
        for other in 48..=128 {
            tree = Some(with(&tree, place(theirs, len), other));
        }
    }
    assert_eq!(shown(&tree, mine), [(48, 48)]);
    assert!(steps(&tree, mine) <= 2);
}
