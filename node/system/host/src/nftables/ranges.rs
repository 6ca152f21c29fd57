//! Prefixes as the elements of an interval set.

use evergate_model::prefix::PrefixMap;
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Returns the addresses whose narrowest enclosing prefix maps to true, as non-adjacent ranges:
/// each with its start and its exclusive end, if any.
pub(crate) fn ranges(policy: &PrefixMap<bool>) -> Vec<(IpAddr, Option<IpAddr>)> {
    // The value can change only at the start of a prefix and just past its end.
    let begins = policy.iter().map(|(net, _)| net.network());
    let ends = policy.iter().filter_map(|(net, _)| next(net.broadcast()));
    let turns: BTreeSet<IpAddr> = begins.chain(ends).collect();
    let mut ranges: Vec<(IpAddr, Option<IpAddr>)> = Vec::new();
    let mut open = false;
    for turn in turns {
        let yes = policy
            .around(turn.into())
            .next()
            .is_some_and(|(_, yes)| *yes);
        // IPv6 addresses sort after the last IPv4 address.
        let other = ranges
            .last()
            .is_some_and(|(first, _)| first.is_ipv4() != turn.is_ipv4());
        if open && (other || !yes) {
            if let Some(last) = ranges.last_mut().filter(|_| !other) {
                last.1 = Some(turn);
            }
            open = false;
        }
        if yes && !open {
            ranges.push((turn, None));
            open = true;
        }
    }
    ranges
}

/// Returns the next address.
fn next(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(a) => u32::from(a)
            .checked_add(1)
            .map(|n| Ipv4Addr::from(n).into()),
        IpAddr::V6(a) => u128::from(a)
            .checked_add(1)
            .map(|n| Ipv6Addr::from(n).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(of: &[&str]) -> Vec<String> {
        let end = |end: Option<IpAddr>| end.map_or_else(String::new, |e| e.to_string());
        let entry = |text: &&str| {
            (
                text.trim_start_matches('!').parse().unwrap(),
                !text.starts_with('!'),
            )
        };
        let all = ranges(&of.iter().map(entry).collect()).into_iter();
        all.map(|(first, behind)| format!("{first}-{}", end(behind)))
            .collect()
    }

    #[test]
    fn the_narrowest_prefix_decides() {
        assert_eq!(shown(&[]), [""; 0]);
        assert_eq!(shown(&["10.0.0.0/8"]), ["10.0.0.0-11.0.0.0"]);
        assert_eq!(
            shown(&["10.0.0.0/8", "!10.1.0.0/16", "10.1.2.0/24", "11.0.0.0/8"]),
            [
                "10.0.0.0-10.1.0.0",
                "10.1.2.0-10.1.3.0",
                "10.2.0.0-12.0.0.0"
            ]
        );
        assert_eq!(
            shown(&["0.0.0.0/0", "!224.0.0.0/3", "::/0", "!ff00::/8"]),
            ["0.0.0.0-224.0.0.0", "::-ff00::"]
        );
        assert_eq!(
            shown(&["255.0.0.0/8", "::1/128"]),
            ["255.0.0.0-", "::1-::2"]
        );
    }
}
