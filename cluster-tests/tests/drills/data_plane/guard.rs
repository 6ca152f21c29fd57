//! A peer is not a member: it reaches neither the members' ports nor link-local addresses.

use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, GATEWAY_INSIDE, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::net::{SocketAddr, TcpListener, TcpStream};

/// Whether peer 1 gets a TCP connection.
fn connects(lab: &Lab, to: SocketAddr) -> Result<bool> {
    lab.on("peer1", || {
        Ok(TcpStream::connect_timeout(&to, millis(150)).is_ok())
    })
}

pub(crate) fn is_reached(lab: &Lab, address: &str, port: u16) -> Result<()> {
    let to = SocketAddr::new(address.parse()?, port);
    until(secs(20), &format!("{to} is reached"), || connects(lab, to))
}

/// Waits until the member drops peer 1's attempts to connect, and counts them for this reason.
pub(crate) fn is_dropped(lab: &Lab, member: &Member, to: (&str, u16), reason: &str) -> Result<()> {
    let to = SocketAddr::new(to.0.parse()?, to.1);
    let count = || -> Result<u64> {
        let status = member.status()?;
        Ok(status["data_plane"]["drops"][reason].as_u64().unwrap_or(0))
    };
    let before = count()?;
    until(secs(20), &format!("{to} is dropped as {reason}"), || {
        Ok(!connects(lab, to)? && count()? > before)
    })
}

const MASQUERADED: &str = "[pools.v4]\naddrs = '172.20.0.0/24'\nmasquerade = true\n\
                           [pools.v6]\naddrs = 'fd00:20::/112'\nmasquerade = true\n";

#[drill]
fn a_masqueraded_user_reaches_no_port_of_any_member_and_no_metadata() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |c| {
        c.local_ts.clear();
        let more = ["10.77.0.0/24", "169.254.169.0/24", "fd00:ec2::/64"];
        c.remote_ts.extend(more.map(Into::into));
        c.vips = vec!["0.0.0.0".into(), "::".into()];
        c.pools = vec!["v4".into(), "v6".into()];
        c.tables = MASQUERADED.into();
    })?;
    let health = [4601, 4602, 4603];
    for (n, port) in health.into_iter().enumerate() {
        trio.configure_member(n, &format!("health_listen = \"[::]:{port}\""))?;
        let allowed = "[dataplane]\nallow_link_local = ['169.254.169.123/32']\n";
        trio.members[n].reconfigure("[dataplane]\n", allowed)?;
        trio.lab
            .ip(&host(n), "route add 169.254.169.0/24 via 10.10.2.10")?;
        trio.members[n].spawn(&[])?;
    }
    trio.all_serve()?;
    trio.up("g1")?;
    let active = trio.active("g1")?;
    let lab = &trio.lab;
    let member = &trio.members[active];
    let other = (active + 1) % MEMBERS;
    let at = |network: &str, n: usize| format!("{network}{}", 11 + n);

    // The port that is this member's is free for another service on the other member's host.
    let any = ("::", health[active]);
    let _service = lab.on(&host(other), || Ok(TcpListener::bind(any)?))?;
    for network in ["10.77.0.", "fd00:10:2::"] {
        is_reached(lab, &at(network, other), health[active])?;
    }
    lab.ip(&host(other), "addr add 10.10.2.99/24 dev in0")?;
    for (address, port) in [
        (at("10.77.0.", other), 4510),
        (at("10.77.0.", active), 4510),
        (at("fd00:10:2::", other), health[other]),
        (GATEWAY_INSIDE[0].to_owned(), health[active]),
        ("10.10.2.99".to_owned(), health[other]),
    ] {
        is_dropped(lab, member, (&address, port), "member_port")?;
    }

    let _metadata = lab.on("host", || Ok(TcpListener::bind("0.0.0.0:80")?))?;
    for address in ["169.254.169.123", "169.254.169.254"] {
        lab.ip("host", &format!("addr add {address}/32 dev lo"))?;
    }
    is_reached(lab, "169.254.169.123", 80)?;
    // A firewall reload removes the rules, where the kernel lets it.
    lab.exec(&host(active), &["nft", "flush ruleset"])?;
    for address in ["169.254.169.254", "fd00:ec2::254"] {
        is_dropped(lab, member, (address, 80), "link_local")?;
    }
    trio.finish().map(drop)
}

#[drill]
fn a_site_manages_a_member_only_if_allowed_and_is_answered_through_its_tunnel() -> Result<()> {
    let pki = Pki::new("Root", Key::P256)?;
    let own = pki.issue("m1.test", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.gateway.admin = format!(
        "listen = '[::]:4512'\nca = {:?}\ncert = {:?}\nkey = {:?}",
        own.root, own.chain, own.key
    );
    setup.gateway.tables = "[telemetry]\nmetrics = '[::]:4513'\n".into();
    let mut duo = Duo::start(&setup)?;
    // An answer in the clear would take this route, and the capture would show it.
    duo.lab.ip("gw", "route add 10.10.1.0/24 via 192.0.2.1")?;
    duo.peer.initiate(C1, C1)?;
    let [v4, v6] = GATEWAY_INSIDE;
    for port in [4512, 4513] {
        is_dropped(&duo.lab, &duo.member, (v4, port), "member_port")?;
    }
    duo.member.stop()?;
    let allowed = "[dataplane]\nmanagement_from = ['10.10.1.0/24']\n";
    duo.member.reconfigure("[dataplane]\n", allowed)?;
    duo.member
        .start_again(&[("EVERGATE_CONSOLE_LISTEN", "[::]:8443")])?;
    let _console = duo.lab.on("gw", || Ok(TcpListener::bind("[::]:8443")?))?;
    for port in [4512, 4513, 8443] {
        is_reached(&duo.lab, v4, port)?;
    }
    is_dropped(&duo.lab, &duo.member, (v6, 8443), "member_port")?;
    is_dropped(&duo.lab, &duo.member, (v6, 4512), "member_port")?;
    duo.finish().map(drop)
}
