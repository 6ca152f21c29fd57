//! Faults of the host and of the path, and traffic that fails without one.

use super::{DROP_ESP, Services, Site, has, trace};
use anyhow::ensure;
use evergate_cluster_tests::connection::Plane;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::outage::{
    Service, is_answered, is_cleared, is_not_reported, is_reported,
};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

fn await_probe(site: &Site) -> Result<()> {
    until(secs(30), "a probe has passed the tunnel", || {
        Ok(site
            .shell("peer1", "nstat -as IcmpOutEchoReps")?
            .contains("EchoReps"))
    })
}

/// A fault that shell commands begin and end.
struct Fault {
    on: &'static str,
    begin: &'static str,
    end: &'static str,
    /// The words by which the doctor or a trace names the place.
    named: &'static str,
    /// Whether the clients are at the head office.
    from_office: bool,
}

impl Fault {
    fn play(&self) -> Result<()> {
        let site = Site::start()?;
        let (service, ends) = match self.from_office {
            true => (&site.services.branch[0], "10.10.2.10 10.10.1.1:80"),
            false => (&site.services.office[0], "10.10.1.1 10.10.2.10:80"),
        };
        let works = || service.works(&site.lab);
        await_probe(&site)?;
        site.shell(self.on, self.begin)?;
        let doctor = is_reported(&site.member, works)?.doctor;
        has(&(doctor + &trace(&site.member, ends, false)?), self.named)?;
        site.shell(self.on, self.end)?;
        is_cleared(&site.member, works)?;
        trace(&site.member, ends, true)?;
        ensure!(
            site.branch.logged("established between")? == 1,
            "the tunnel was replaced"
        );
        site.finish()
    }
}

#[drill(idle)]
fn the_rules_of_the_former_daemon() -> Result<()> {
    Fault {
        on: "gw",
        begin: "iptables -A FORWARD -m policy --dir in --pol ipsec -j ACCEPT
            iptables -A FORWARD -j DROP",
        end: "iptables -I FORWARD -i evergate0 -j ACCEPT
            iptables -I FORWARD -m state --state ESTABLISHED -j ACCEPT",
        named: "in chain FORWARD of table ip filter",
        from_office: false,
    }
    .play()
}

#[drill(idle, everything)]
fn forwarding_is_off() -> Result<()> {
    Fault {
        on: "gw",
        begin: "sysctl net.ipv4.ip_forward=0",
        end: "sysctl net.ipv4.ip_forward=1",
        named: "forwarding is 0",
        from_office: true,
    }
    .play()
}

#[drill(idle)]
fn a_masquerade_rule_takes_packets_out_of_the_selectors() -> Result<()> {
    Fault {
        on: "gw",
        begin: "iptables -t nat -A POSTROUTING -o evergate0 -j SNAT --to 192.0.2.2",
        end: "iptables -t nat -F",
        named: "chain POSTROUTING of table ip nat",
        from_office: true,
    }
    .play()
}

#[drill(idle, everything)]
fn a_routing_rule_comes_before_ours() -> Result<()> {
    Fault {
        on: "gw",
        begin: "ip rule add to 10.10.1.0/24 blackhole priority 9",
        end: "ip rule del priority 9",
        named: "no route to 10.10.1.1",
        from_office: true,
    }
    .play()
}

#[drill(idle)]
fn the_tunnel_device_has_a_queue_without_room() -> Result<()> {
    Fault {
        on: "gw",
        begin: "tc qdisc replace dev evergate0 root pfifo limit 0",
        end: "tc qdisc del dev evergate0 root",
        named: "queueing discipline pfifo",
        from_office: true,
    }
    .play()
}

#[drill(idle, everything)]
fn the_peers_packets_are_dropped_on_arrival() -> Result<()> {
    Fault {
        on: "gw",
        begin: "iptables -A INPUT -p udp --dport 4500 -j DROP",
        end: "iptables -F",
        named: "chain INPUT of table ip filter",
        from_office: false,
    }
    .play()
}

#[drill(idle)]
fn the_path_from_the_peer_is_cut() -> Result<()> {
    Fault {
        on: "peer1",
        begin: "iptables -A OUTPUT -d 192.0.2.2 -j DROP",
        end: "iptables -F",
        named: "is silent",
        from_office: false,
    }
    .play()
}

#[drill(idle)]
fn our_esp_does_not_arrive_although_ike_does() -> Result<()> {
    Fault {
        on: "peer1",
        begin: DROP_ESP,
        end: "nft delete table ip path",
        named: "none of our answers reaches it",
        from_office: false,
    }
    .play()
}

#[drill(idle)]
fn nor_at_a_site_that_only_answers() -> Result<()> {
    Fault {
        on: "peer1",
        begin: DROP_ESP,
        end: "nft delete table ip path",
        named: "the path drops ESP",
        from_office: true,
    }
    .play()
}

#[drill(idle)]
fn a_blocked_site_is_found_among_many_flows() -> Result<()> {
    let site = Site::start()?;
    let socket = site
        .lab
        .on("host", || Ok(std::net::UdpSocket::bind("0.0.0.0:0")?))?;
    site.member.ctl(&super::words("set --create connection other remote.id=other.test local.id=gw.test children.net.local_ts=10.10.2.0/24 children.net.remote_ts=10.10.3.0/24"))?;
    site.shell("gw", "iptables -A FORWARD -d 10.10.1.0/24 -j DROP")?;
    let ports = std::cell::Cell::new(1);
    is_reported(&site.member, || {
        // These take the whole share of the samples, just before each wanted packet.
        for port in ports.replace(ports.get() + 50)..ports.get() {
            socket.send_to(&[], ("10.10.3.1", port))?;
        }
        site.services.branch[0].works(&site.lab)
    })?;
    site.finish()
}

#[drill(idle, everything)]
fn a_route_leads_out_of_the_wrong_interface() -> Result<()> {
    Fault {
        on: "gw",
        begin: "ip route add 10.10.2.10 via 192.0.2.99",
        end: "ip route del 10.10.2.10",
        named: "is routed to up0",
        from_office: false,
    }
    .play()
}

#[drill(idle)]
fn connections_are_redirected_to_a_dead_proxy() -> Result<()> {
    Fault {
        on: "gw",
        begin: "iptables -t nat -A PREROUTING -i in0 -p tcp -j REDIRECT --to-ports 3128",
        end: "iptables -t nat -F",
        named: "keeps it out of its tunnel",
        from_office: true,
    }
    .play()
}

#[drill(idle, everything)]
fn a_proxy_that_works_raises_nothing() -> Result<()> {
    let site = Site::start()?;
    let mut proxy = Service::open(&site.lab, "host", ("gw", "10.10.2.1"))?;
    proxy.address.set_ip("10.10.1.1".parse()?);
    site.shell(
        "gw",
        "iptables -t nat -A PREROUTING -i in0 -p tcp -j REDIRECT",
    )?;
    ensure!(proxy.works(&site.lab)?, "the proxy gets no connection");
    is_not_reported(&site.member, || proxy.works(&site.lab))?;
    site.finish()
}

#[drill(idle, everything)]
fn a_static_neighbour_entry_is_wrong() -> Result<()> {
    Fault {
        on: "gw",
        begin: "ip neigh replace 10.10.2.10 lladdr 2:0:0:0:0:9 dev in0 nud permanent",
        end: "ip neigh del 10.10.2.10 dev in0",
        named: "static neighbour entry on in0",
        from_office: true,
    }
    .play()
}

#[drill(idle, everything)]
fn the_former_daemon_has_left_a_policy() -> Result<()> {
    Fault {
        on: "gw",
        begin: "ip xfrm policy add dst 10.10.1.0/24 dir out action block",
        end: "ip xfrm policy flush",
        named: "IPsec policy of the kernel",
        from_office: true,
    }
    .play()
}

#[drill(idle, everything)]
fn a_bridge_has_an_address_of_the_branch() -> Result<()> {
    Fault {
        on: "gw",
        begin: "ip link add br9 up type bridge; ip addr add 10.10.1.1/25 dev br9",
        end: "ip link del br9",
        named: "br9 of this host",
        from_office: false,
    }
    .play()
}

#[drill(idle)]
fn the_packets_that_would_start_a_tunnel_are_dropped() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions = "start_action = 'trap'".into();
    let duo = Duo::start(&setup)?;
    let works = || is_answered(&duo.lab);
    duo.lab.exec("gw", &["iptables", "-P", "FORWARD", "DROP"])?;
    has(&is_reported(&duo.member, works)?.doctor, "chain FORWARD")?;
    duo.lab
        .exec("gw", &["iptables", "-P", "FORWARD", "ACCEPT"])?;
    is_cleared(&duo.member, works)?;
    duo.finish().map(drop)
}

#[drill(idle)]
fn the_path_drops_large_packets() -> Result<()> {
    let site = Site::start()?;
    await_probe(&site)?;
    let works = || {
        Ok(site
            .shell("host", "ping -c 1 -W 1 -s 1300 10.10.1.1")
            .is_ok())
    };
    site.shell(
        "peer1",
        "iptables -A INPUT -p udp -m length --length 1200: -j DROP",
    )?;
    has(
        &is_reported(&site.member, works)?.doctor,
        "drops large packets",
    )?;
    site.shell("peer1", "iptables -F")?;
    is_cleared(&site.member, works)?;
    site.finish()
}

#[drill(idle)]
fn two_hosts_that_call_each_other_raise_nothing() -> Result<()> {
    let site = Site::start()?;
    let story = is_not_reported(&site.member, || {
        Ok(site.works()? & site.services.branch[0].works(&site.lab)?)
    })?;
    has(&story.doctor, "traffic is passing")?;
    site.finish()
}

#[drill(idle)]
fn denied_traffic_and_a_far_server_that_is_down_raise_nothing() -> Result<()> {
    let site = Site::start()?;
    let [denied, down] = &site.services.branch;
    site.shell(
        "gw",
        &format!(
            "iptables -A FORWARD -p tcp --dport {} -j DROP",
            denied.address.port()
        ),
    )?;
    site.shell("peer1", "ip6tables -A INPUT -p tcp -j DROP")?;
    let story = is_not_reported(&site.member, || {
        Ok(denied.works(&site.lab)? | down.works(&site.lab)?)
    })?;
    has(&story.doctor, "sent, nothing came back")?;
    has(
        &trace(
            &site.member,
            &format!("10.10.2.10 {}", denied.address),
            false,
        )?,
        "chain FORWARD",
    )?;
    site.finish()
}

/// The comment makes the member keep quiet, as a blind one would.
#[drill(idle, breaks(Invariant::Verdicts))]
fn the_checker_notices_an_outage_that_is_not_reported() -> Result<()> {
    let site = Site::start()?;
    site.shell(
        "gw",
        "iptables -A FORWARD -m comment --comment intended -j DROP",
    )?;
    is_reported(&site.member, || site.works())?;
    site.finish()
}

#[drill(everything, guest)]
fn a_block_is_found_on_the_kernels_data_plane() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.plane = Plane::Kernel;
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let services = Services::open(&duo.lab)?;
    let works = || services.office[0].works(&duo.lab);
    is_cleared(&duo.member, works)?;
    trace(&duo.member, "10.10.1.1 10.10.2.10:80", true)?;
    let rules = "table inet other { chain pass { type filter hook forward priority 0; drop; }; }";
    duo.lab.exec("gw", &["nft", rules])?;
    has(&is_reported(&duo.member, works)?.doctor, "table inet other")?;
    duo.lab.exec("gw", &["nft", "delete table inet other"])?;
    is_cleared(&duo.member, works)?;
    duo.finish().map(drop)
}
