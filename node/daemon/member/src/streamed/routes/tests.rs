use super::{tunnels::Tunnel, *};
use evergate_host::routing_tables::COPY_METRIC;

const FIRST: GatewayId = GatewayId(1);
const SECOND: GatewayId = GatewayId(2);
const UPLINK: u32 = 9;

/// Devices 1 and 2 are tunnels of the first gateway, and device 3 is one of the second.
fn tunnels() -> Tunnels {
    let tunnel = |(device, gateway): (u32, GatewayId)| {
        let tunnel = Tunnel {
            name: format!("t{device}"),
            addresses: Vec::new(),
            gateway,
        };
        (device, tunnel)
    };
    Tunnels::new([(1, FIRST), (2, FIRST), (3, SECOND)].map(tunnel).into())
}

fn to(network: &str) -> Destination {
    (254, network.parse().unwrap())
}

fn route(network: &str, metric: u32, devices: &[u32]) -> TableRoute {
    TableRoute {
        to: to(network),
        metric,
        hops: devices.iter().map(|device| (*device, 0)).collect(),
        origin: Origin::Learnt,
    }
}

fn survey_of(routes: impl IntoIterator<Item = TableRoute>) -> Survey {
    let tunnels = tunnels();
    let mut survey = Survey::default();
    for route in routes {
        survey.add(route, &tunnels, true);
    }
    survey
}

fn inherited(from: &Survey, gateway: GatewayId) -> Inheritance {
    let routes = from.learnt(gateway).map(|(to, path)| (to, path.clone()));
    Inheritance::new(Instant::now(), routes.collect())
}

/// The tables of a standby of the first gateway.
fn copy_of(owner: &Survey) -> RouteTables {
    let mut tables = RouteTables::new();
    let table = tables.entry(FIRST).or_default();
    for (to, path) in owner.learnt(FIRST) {
        table.insert(Key::Route(to), Value::Route(path.clone()));
    }
    tables
}

fn planned(tables: &RouteTables, owned: &Inheritances, here: &Survey) -> Copies {
    plan::copies(tables, owned, &plan::routed(here, owned), here, &tunnels())
}

fn copies<const N: usize>(routes: [TableRoute; N]) -> Copies {
    routes.map(|r| ((r.to, r.metric), r.hops)).into()
}

#[test]
fn a_learnt_default_route_wins_on_the_successor_and_not_on_a_standby() {
    let own = || route("0.0.0.0/0", 100, &[UPLINK]);
    let multipath = |metric| route("fd07::/64", metric, &[1, 2]);
    let default = |metric| route("0.0.0.0/0", metric, &[1]);
    let owner = survey_of([own(), default(32), multipath(32)]);
    let here = survey_of([own()]);

    let standby = planned(&copy_of(&owner), &Inheritances::new(), &here);
    assert_eq!(
        standby,
        copies([default(COPY_METRIC), multipath(COPY_METRIC)])
    );
    let owned = Inheritances::from([(FIRST, inherited(&owner, FIRST))]);
    let successor = planned(&RouteTables::new(), &owned, &here);
    assert_eq!(successor, copies([default(99), multipath(COPY_METRIC)]));
    // A route that lost on the predecessor loses here too.
    assert_eq!(here.winning_metric(to("0.0.0.0/0"), 200), COPY_METRIC);
}

#[test]
fn a_standby_takes_nothing_away_from_a_tunnel_that_it_serves() {
    let owner = survey_of([
        route("10.7.1.0/24", 32, &[1]),
        route("10.8.0.0/16", 32, &[1]),
    ]);
    let here = survey_of([route("10.7.0.0/16", 32, &[3])]);
    let owned = Inheritances::from([(SECOND, inherited(&Survey::default(), SECOND))]);
    let wanted = planned(&copy_of(&owner), &owned, &here);
    assert_eq!(wanted, copies([route("10.8.0.0/16", COPY_METRIC, &[1])]));
}

#[test]
fn an_inherited_route_is_passed_on_until_it_is_learnt_or_its_time_is_up() {
    let owner = survey_of([
        route("10.7.0.0/16", 32, &[1]),
        route("10.8.0.0/16", 32, &[1]),
    ]);
    let here = survey_of([route("10.7.0.0/16", 32, &[2])]);
    let mut inheritance = inherited(&owner, FIRST);
    let since = Instant::now();
    for (age, kept, passed) in [(Duration::ZERO, 2, 2), (SETTLE, 1, 2), (INHERITANCE, 0, 1)] {
        inheritance.expire(since + age, FIRST, &here);
        assert_eq!(inheritance.routes.len(), kept);
        assert_eq!(plan::passed_on(FIRST, &here, &inheritance).count(), passed);
        assert_eq!(inheritance.due(since + age).is_some(), kept > 0);
    }
}

#[test]
fn a_copy_ends_soon_if_its_route_was_withdrawn_or_another_tunnel_covers_it() {
    let [withdrawn, covered, kept] = [("10.8.0.0/16", 1), ("10.7.6.0/24", 2), ("10.9.0.0/16", 2)]
        .map(|(network, device)| route(network, 32, &[device]));
    let mut inheritance = inherited(&survey_of([withdrawn, covered, kept]), FIRST);
    let since = Instant::now();
    let here = survey_of([route("10.7.0.0/16", 32, &[1])]);
    assert!(inheritance.is_unattended(since + SETTLE));
    for age in [Duration::ZERO, SETTLE] {
        inheritance.expire(since + age, FIRST, &here);
    }
    assert_eq!(
        Vec::from_iter(inheritance.routes.keys()),
        [&to("10.9.0.0/16")]
    );
    assert!(!inheritance.is_unattended(since + SETTLE));
}

#[test]
fn of_too_many_routes_the_widest_are_kept_and_other_gateways_lose_none() {
    let host = |n: u32| route(&format!("{}/32", std::net::Ipv4Addr::from(n)), 32, &[1]);
    let last = [
        route("200.0.0.0/8", 32, &[1]),
        route("201.0.0.1/32", 32, &[3]),
    ];
    let survey = survey_of((0..100_000).map(host).chain(last));
    assert_eq!(survey.learnt(FIRST).count(), ROUTES);
    assert!(survey.has_learnt(FIRST, to("200.0.0.0/8")));
    assert_eq!(survey.learnt(SECOND).count(), 1);
    assert_eq!(Vec::from_iter(survey.overflowed), [FIRST]);
}

#[test]
fn routes_follow_an_owned_gateway_that_has_or_had_the_sa() {
    let choose = |now: &[GatewayId], former| {
        tunnels::choose_carrier(&now.iter().copied().collect(), former, |g| g == SECOND)
    };
    assert_eq!(choose(&[], None), None);
    assert_eq!(choose(&[FIRST], None), Some(FIRST));
    assert_eq!(choose(&[FIRST, SECOND], Some(FIRST)), Some(SECOND));
    assert_eq!(choose(&[FIRST], Some(SECOND)), Some(SECOND));
    assert_eq!(choose(&[FIRST], Some(GatewayId(3))), Some(FIRST));
}
