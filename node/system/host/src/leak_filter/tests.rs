use super::*;
use crate::nftables::{ForeignChange, NftMonitor};
use evergate_netns::in_namespace;
use std::{net::UdpSocket, process::Command};

fn map<T>(of: &[&str], yes: impl Fn(bool) -> T) -> PrefixMap<T> {
    let policy = |text: &&str| match text.strip_prefix('!') {
        Some(text) => (text.parse().unwrap(), yes(false)),
        None => (text.parse().unwrap(), yes(true)),
    };
    of.iter().map(policy).collect()
}

fn change(filter: &mut LeakFilter, changed: Option<&[IpNet]>, all: &PrefixMap<PrefixPolicy>) {
    filter
        .change_prefixes(changed, (all, &RuleSet::default()))
        .unwrap();
}

#[test]
fn what_others_take_away_is_noticed_and_made_again() {
    in_namespace(|| {
        let mut leak_filter = LeakFilter::open(&ProtectionConfig::default()).unwrap();
        // Simulate a kernel on which anyone can change the table.
        leak_filter.owned = false;
        leak_filter
            .replace(&PrefixMap::default(), &RuleSet::default())
            .unwrap();
        let changes = NftMonitor::open().unwrap();
        assert!(!leak_filter.is_gone());
        let heard = changes.of(&leak_filter.table, 0);
        assert_eq!(heard, ForeignChange::Nothing, "to look is no change");
        let mut transaction = Transaction::default();
        transaction.remove_table(Inet, &leak_filter.table);
        Nftables::open().unwrap().commit(transaction).unwrap();
        assert!(leak_filter.is_gone() && leak_filter.is_gone());
        let all = map(&["10.2.0.0/16"], |_| PrefixPolicy::Protect(None));
        leak_filter.replace(&all, &RuleSet::default()).unwrap();
        assert!(!leak_filter.is_gone());
        // Make the restore fail with a name that the kernel rejects.
        let name = std::mem::replace(&mut leak_filter.table, "x".repeat(999));
        assert!(leak_filter.replace(&all, &RuleSet::default()).is_err());
        leak_filter.table = name;
        assert!(leak_filter.is_gone(), "it may be empty");
        leak_filter.replace(&all, &RuleSet::default()).unwrap();
        assert!(!leak_filter.is_gone());
    });
}

/// No route leads into a tunnel here, as if another program had removed all of them.
#[test]
fn packets_are_dropped_by_the_narrowest_prefix_among_few_and_many() {
    in_namespace(|| {
        for line in [
            "link add out up type veth peer name far",
            "link set far up",
            "address add 192.0.2.1/24 dev out",
            "address add 2001:db8::1/64 dev out nodad",
            "route add default dev out",
            "-6 route add default dev out",
        ] {
            assert!(
                Command::new("ip")
                    .args(line.split(' '))
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let sockets = ["0.0.0.0:0", "[::]:0"].map(|any| UdpSocket::bind(any).unwrap());
        let leaves = |to: &str| {
            let to: IpAddr = to.parse().unwrap();
            sockets[usize::from(to.is_ipv6())]
                .send_to(b"?", (to, 9))
                .is_ok()
        };
        let protect = |net: String| (net.parse().unwrap(), PrefixPolicy::Protect(None));
        for count in [3, 100] {
            let mut leak_filter = LeakFilter::open(&ProtectionConfig::default()).unwrap();
            let sites =
                (0..count).flat_map(|n| [format!("10.0.{n}.0/25"), format!("fd00:{n}::/48")]);
            let mut all = PrefixMap::from_iter(sites.map(protect));
            change(&mut leak_filter, None, &all);
            for [inside, beside, outside, site] in [
                ["10.0.2.9", "10.0.2.127", "10.0.2.128", "10.0.2.0/25"],
                [
                    "fd00:2::9",
                    "fd00:2:0:ffff::1",
                    "fd00:2:1::1",
                    "fd00:2::/48",
                ],
            ] {
                let host = IpNet::from(inside.parse::<IpAddr>().unwrap());
                let mut with = |net: IpNet, policy: Option<PrefixPolicy>| {
                    all.remove(net);
                    policy.map(|policy| all.insert(net, policy));
                    change(&mut leak_filter, Some(&[net]), &all);
                    [inside, beside, outside].map(leaves)
                };
                let bypass = Some(PrefixPolicy::Bypass);
                assert_eq!(with(host, None), [false, false, true]);
                assert_eq!(with(host, bypass), [true, false, true]);
                assert_eq!(with(host, None), [false, false, true]);
                assert_eq!(with(site.parse().unwrap(), None), [true; 3]);
                let protected = Some(PrefixPolicy::Protect(None));
                assert_eq!(with(host, protected), [false, true, true]);
            }
            let listed = Command::new("nft")
                .args(["list", "ruleset"])
                .output()
                .unwrap();
            assert!(
                listed.status.success() && listed.stderr.is_empty(),
                "{listed:?}"
            );
            leak_filter.remove().unwrap();
        }
    });
}

#[test]
fn the_kernel_takes_what_is_to_be_dropped() {
    in_namespace(|| {
        let mut leak_filter = LeakFilter::open(&ProtectionConfig::default()).unwrap();
        let policy = |yes| {
            if yes {
                PrefixPolicy::Protect(None)
            } else {
                PrefixPolicy::Bypass
            }
        };
        let many =
            (0..=255_u8).flat_map(|a| (0..=20).map(move |b| format!("10.{a}.{}.0/24", b * 2)));
        let many = many.map(|net| (net.parse().unwrap(), policy(true)));
        change(&mut leak_filter, None, &many.collect());
        let mut all = map(
            &[
                "0.0.0.0/0",
                "!10.1.0.0/16",
                "10.1.0.9/32",
                "::/0",
                "fd00::1/128",
            ],
            policy,
        );
        change(&mut leak_filter, None, &all);
        change(&mut leak_filter, None, &all);
        let host: IpNet = "192.0.2.9/32".parse().unwrap();
        all.insert(host, PrefixPolicy::Protect(None));
        change(&mut leak_filter, Some(&[host]), &all);
        all.remove(host);
        change(
            &mut leak_filter,
            Some(&[host, "10.1.0.0/16".parse().unwrap()]),
            &all,
        );
        leak_filter.remove().unwrap();
        leak_filter.remove().unwrap();
    });
}
