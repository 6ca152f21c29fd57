use super::*;
use std::{cell::RefCell, rc::Rc};

/// A fake kernel that only records state.
#[derive(Clone, Default)]
struct Fake(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    routes: InstalledRoutes,
    /// Number of requests.
    asked: usize,
    addresses: BTreeSet<IpAddr>,
    refuses: bool,
    refuses_listing: bool,
    /// Whether the rules are missing.
    ruleless: bool,
    down: bool,
}

impl Fake {
    /// Returns the installed routes as text.
    fn shown(&self) -> Vec<String> {
        let inner = self.0.borrow();
        let text = |((prefix, _), target): (&(IpNet, u32), &RouteTarget)| match target {
            RouteTarget::Tun(None) => format!("{prefix}"),
            RouteTarget::Tun(Some(source)) => format!("{prefix} from {source}"),
            RouteTarget::Sink(_) => format!("{prefix} sink"),
            RouteTarget::Blackhole => format!("{prefix} closed"),
            RouteTarget::Bypass => format!("!{prefix}"),
        };
        inner.routes.iter().map(text).collect()
    }

    fn asked(&self) -> usize {
        std::mem::take(&mut self.0.borrow_mut().asked)
    }
}

impl RouteBackend for Fake {
    fn add_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        let mut inner = self.0.borrow_mut();
        inner.asked += 1;
        let known = match route.target {
            RouteTarget::Tun(Some(source)) => inner.addresses.contains(&source),
            _ => true,
        };
        if inner.refuses || !known {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        if matches!(route.target, RouteTarget::Tun(_)) {
            let below = (route.prefix, route.metric + 1000);
            assert_eq!(
                inner.routes.get(&below),
                Some(&RouteTarget::Blackhole),
                "closed first"
            );
        }
        inner
            .routes
            .insert((route.prefix, route.metric), route.target);
        Ok(())
    }

    fn remove_route(&mut self, route: &KernelRoute) -> io::Result<()> {
        let mut inner = self.0.borrow_mut();
        inner.asked += 1;
        if inner.refuses {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        inner.routes.remove(&(route.prefix, route.metric));
        Ok(())
    }

    fn add_address(&mut self, address: IpAddr) -> Result<bool, HostError> {
        Ok(self.0.borrow_mut().addresses.insert(address))
    }

    fn remove_address(&mut self, address: IpAddr) -> Result<(), HostError> {
        let mut inner = self.0.borrow_mut();
        inner.addresses.remove(&address);
        let is_last = address.is_ipv4() && !inner.addresses.iter().any(IpAddr::is_ipv4);
        inner.routes.retain(|(prefix, _), target| match target {
            RouteTarget::Tun(_) if is_last && prefix.addr().is_ipv4() => false,
            other => *other != RouteTarget::Tun(Some(address)),
        });
        Ok(())
    }

    fn routes(&mut self) -> Result<Vec<KernelRoute>, HostError> {
        let inner = self.0.borrow();
        if inner.refuses_listing {
            return Err(refused("list routes", io::ErrorKind::OutOfMemory.into()));
        }
        let route = |(&(prefix, metric), &target): (&(IpNet, u32), &RouteTarget)| KernelRoute {
            prefix,
            metric,
            target,
        };
        Ok(inner.routes.iter().map(route).collect())
    }

    fn add_missing_rules(&mut self) -> Result<usize, HostError> {
        let missing = std::mem::take(&mut self.0.borrow_mut().ruleless);
        Ok(if missing { 2 } else { 0 })
    }

    fn raise_device(&mut self) -> Result<bool, HostError> {
        Ok(std::mem::take(&mut self.0.borrow_mut().down))
    }

    fn prepare_other_traffic(&mut self, _: IpNet, _: &[IpNet]) -> (Option<IpAddr>, bool) {
        (None, true)
    }

    fn filter_prefixes(&mut self, _: Option<&[IpNet]>, _: (&PrefixMap<PrefixPolicy>, &RuleSet)) {}

    fn filter_rules(&mut self, _: &RuleChange) {}

    fn restore_leak_filter(
        &mut self,
        _: (&PrefixMap<PrefixPolicy>, &RuleSet),
    ) -> Result<bool, HostError> {
        Ok(false)
    }

    fn remove_predecessors(&mut self, _: bool) -> Result<(), HostError> {
        Ok(())
    }
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn protect(text: &str) -> ProtectedPrefix {
    let (bypass, text) = text.strip_prefix('!').map_or((false, text), |t| (true, t));
    ProtectedPrefix {
        prefix: net(text),
        source: None,
        bypass,
    }
}

fn range(first: &str, last: &str) -> Vec<RangeInclusive<IpAddr>> {
    vec![first.parse().unwrap()..=last.parse().unwrap()]
}

fn empty() -> (RouteProtection<Fake>, Fake) {
    let fake = Fake::default();
    (
        RouteProtection::over(fake.clone(), Vec::new(), METRIC),
        fake,
    )
}

#[test]
fn what_comes_later_is_added_and_taken_away_alone() {
    let (mut protection, fake) = empty();
    let many: Vec<_> = (0..200)
        .map(|i| protect(&format!("10.{i}.0.0/16")))
        .collect();
    protection.protect(&many).unwrap();
    assert_eq!(fake.asked(), 400);
    protection.protect_more(&[protect("192.0.2.7/24")]).unwrap();
    assert_eq!(fake.asked(), 2);
    assert!(fake.shown().contains(&"192.0.2.0/24".to_owned()));
    protection.protect_more(&[protect("192.0.2.0/24")]).unwrap();
    assert_eq!(fake.asked(), 0, "nothing new");
    protection.unprotect(&[net("192.0.2.0/24")]).unwrap();
    assert_eq!(fake.asked(), 2);
    assert_eq!(fake.shown().len(), 400);
    protection.protect(&many[..1]).unwrap();
    assert_eq!(fake.shown(), ["10.0.0.0/16", "10.0.0.0/16 closed"]);
}

#[test]
fn a_bypass_can_be_protected_and_be_a_bypass_again() {
    let (mut protection, fake) = empty();
    protection
        .protect(&["10.0.0.0/8", "!10.1.0.0/16"].map(protect))
        .unwrap();
    protection.protect_more(&[protect("10.1.0.0/16")]).unwrap();
    let closed = [
        "10.0.0.0/8",
        "10.0.0.0/8 closed",
        "10.1.0.0/16",
        "10.1.0.0/16 closed",
    ];
    assert_eq!(fake.shown(), closed);
    protection.protect_more(&[protect("!10.1.0.0/16")]).unwrap();
    assert_eq!(
        fake.shown(),
        ["10.0.0.0/8", "10.0.0.0/8 closed", "!10.1.0.0/16"]
    );
}

#[test]
fn what_a_former_process_left_stays_until_protection_is_set() {
    let fake = Fake::default();
    let left = [
        (METRIC, RouteTarget::Tun(None)),
        (METRIC + 1000, RouteTarget::Blackhole),
    ];
    let left = left.map(|(metric, target)| KernelRoute {
        prefix: net("10.9.0.0/16"),
        metric,
        target,
    });
    for route in left.iter().rev() {
        fake.clone().add_route(route).unwrap();
    }
    let mut protection = RouteProtection::over(fake.clone(), left.to_vec(), METRIC);
    let source = "10.1.0.1".parse().unwrap();
    protection
        .add_hint(&range("0.0.0.0", "255.255.255.255"), source)
        .unwrap();
    protection.protect_more(&[protect("10.2.0.0/16")]).unwrap();
    // Without a second address, the kernel itself would flush the routes into the device.
    protection.assign("10.1.0.2".parse().unwrap()).unwrap();
    protection.assign(source).unwrap();
    protection.release(source).unwrap();
    let both = [
        "10.2.0.0/16",
        "10.2.0.0/16 closed",
        "10.9.0.0/16",
        "10.9.0.0/16 closed",
    ];
    assert_eq!(fake.shown(), both);
    protection.protect(&[]).unwrap();
    assert_eq!(fake.shown(), Vec::<String>::new());
}

#[test]
fn what_failed_is_tried_again_with_the_next_change() {
    let (mut protection, fake) = empty();
    protection.protect(&[protect("10.1.0.0/16")]).unwrap();
    fake.0.borrow_mut().refuses = true;
    assert!(protection.protect_more(&[protect("10.2.0.0/16")]).is_err());
    assert!(protection.unprotect(&[net("10.1.0.0/16")]).is_err());
    assert_eq!(
        fake.shown(),
        ["10.1.0.0/16", "10.1.0.0/16 closed"],
        "stays closed"
    );
    fake.0.borrow_mut().refuses = false;
    protection.protect_more(&[protect("10.3.0.0/16")]).unwrap();
    let all = [
        "10.2.0.0/16",
        "10.2.0.0/16 closed",
        "10.3.0.0/16",
        "10.3.0.0/16 closed",
    ];
    assert_eq!(fake.shown(), all);
}

#[test]
fn routes_that_went_with_an_address_return_after_a_failed_listing() {
    let (mut protection, fake) = empty();
    let address = "10.1.0.1".parse().unwrap();
    protection.protect(&[protect("10.2.0.0/16")]).unwrap();
    protection.assign(address).unwrap();
    fake.0.borrow_mut().refuses_listing = true;
    assert!(protection.release(address).is_err());
    assert_eq!(fake.shown(), ["10.2.0.0/16 closed"]);
    fake.0.borrow_mut().refuses_listing = false;
    protection.protect_more(&[]).unwrap();
    assert_eq!(fake.shown(), ["10.2.0.0/16", "10.2.0.0/16 closed"]);
}

#[test]
fn routes_follow_hints_and_addresses() {
    let (mut protection, fake) = empty();
    let source: IpAddr = "10.1.0.1".parse().unwrap();
    protection
        .protect(&["10.2.0.0/16", "10.3.0.0/16"].map(protect))
        .unwrap();
    fake.asked();
    let peer = range("10.2.0.9", "10.2.0.9");
    protection.add_hint(&peer, source).unwrap();
    assert_eq!(fake.asked(), 2, "with the source, and without it");
    protection.assign(source).unwrap();
    let first = |fake: &Fake| fake.shown()[0].clone();
    assert_eq!(first(&fake), "10.2.0.0/16 from 10.1.0.1");
    fake.asked();
    protection.add_hint(&peer, source).unwrap();
    protection
        .add_hint(&range("10.2.0.10", "10.2.0.10"), source)
        .unwrap();
    protection.remove_hint(&peer, source).unwrap();
    assert_eq!(fake.asked(), 0, "nothing changes");
    protection.release(source).unwrap();
    assert_eq!(first(&fake), "10.2.0.0/16");
    assert!(fake.shown().contains(&"10.3.0.0/16".to_owned()));
    protection.assign(source).unwrap();
    protection.remove_hint(&peer, source).unwrap();
    protection
        .remove_hint(&range("10.2.0.10", "10.2.0.10"), source)
        .unwrap();
    assert_eq!(first(&fake), "10.2.0.0/16", "nobody wants it");
}

#[test]
fn what_others_take_away_is_put_back() {
    let (mut protection, fake) = empty();
    let source: IpAddr = "10.1.0.1".parse().unwrap();
    let peer = range("10.2.0.9", "10.2.0.9");
    protection.add_hint(&peer, source).unwrap();
    protection.assign(source).unwrap();
    protection
        .protect(&["10.0.0.0/8", "!10.1.0.0/16", "10.2.0.0/16"].map(protect))
        .unwrap();
    let all = fake.shown();
    let restored = protection.restore();
    assert!(restored.back.is_empty() && restored.failed.is_empty());
    // Simulate a network manager that removes everything it did not create.
    {
        let mut inner = fake.0.borrow_mut();
        inner.ruleless = true;
        inner.down = true;
        inner.addresses.clear();
        inner
            .routes
            .retain(|(prefix, _), _| *prefix == net("10.0.0.0/8"));
    }
    let restored = protection.restore();
    assert_eq!(fake.shown(), all);
    let back = restored.back.join(", ");
    for what in ["rule", "device", "10.1.0.1", "3 of 5 protected routes"] {
        assert!(back.contains(what), "{back}");
    }
    // A failure is reported until the restore succeeds.
    fake.0.borrow_mut().routes.clear();
    fake.0.borrow_mut().refuses = true;
    assert_eq!(protection.restore().failed.len(), 1);
    fake.0.borrow_mut().refuses = false;
    assert!(protection.restore().failed.is_empty());
    assert_eq!(fake.shown(), all);
}
