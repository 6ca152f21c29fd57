//! Outages and panics that only a cluster can have.

use super::{Services, has, words};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, host, place};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::ecmp::{Ecmp, Gateways};
use evergate_cluster_tests::outage::{is_answered, is_cleared, is_not_reported, is_reported};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use rcgen::SanType;

pub(super) const G: &str = "g1";

pub(super) fn start(env: &[(&str, &str)]) -> Result<(Trio, Services)> {
    let mut trio = Trio::start_with(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {}, env)?;
    trio.up(G)?;
    let services = Services::open(&trio.lab)?;
    is_cleared(&trio.members[0], || services.office[0].works(&trio.lab))?;
    Ok((trio, services))
}

#[drill(long)]
fn another_host_takes_the_gateways_address() -> Result<()> {
    let (mut trio, services) = start(&[])?;
    let thief = trio.lab.add_peer(3)?;
    trio.lab.ip(&thief, "addr add 192.0.2.2/24 dev up0")?;
    // The two hosts take turns in their neighbours' caches, so some traffic passes.
    has(
        &is_reported(&trio.members[0], || Ok(false))?.doctor,
        "has the address 192.0.2.2",
    )?;
    trio.lab.ip(&thief, "addr del 192.0.2.2/24 dev up0")?;
    is_cleared(&trio.members[0], || services.office[0].works(&trio.lab))?;
    trio.finish().map(drop)
}

#[drill(long)]
fn the_last_member_tells_the_webhook_of_a_total_outage() -> Result<()> {
    let (mut trio, services) = start(&[])?;
    let pki = Pki::new("webhook", Key::P256)?;
    let own = pki.issue_with("webhook.test", Key::P256, |c| {
        c.subject_alt_names = vec![SanType::IpAddress([10, 10, 2, 10].into())]
    })?;
    let [chain, key, root] =
        [&own.chain, &own.key, &own.root].map(|path| path.display().to_string());
    let log = trio.lab.dir().join("webhook.log");
    let on = trio.lab.namespace("host");
    let receiver = Process::start(
        &[
            "ip",
            "netns",
            "exec",
            &on,
            "python3",
            "-c",
            include_str!("webhook.py"),
            &chain,
            &key,
        ],
        &[],
        &log,
    )?;
    let gets = |part: &str, count| {
        until(secs(60), part, || {
            Ok(std::fs::read_to_string(&log)?.matches(part).count() >= count)
        })
    };
    trio.members[0].ctl(&words(&format!(
        "set alerts webhook=https://10.10.2.10/hidden cacert={root} heartbeat=3s"
    )))?;
    ensure!(
        !trio.members[0]
            .ctl(&words("config show"))?
            .contains("hidden"),
        "the URL is shown"
    );
    gets("heartbeat", 2)?;

    let last = (trio.active(G)? + 1) % MEMBERS;
    let others = [(last + 1) % MEMBERS, (last + 2) % MEMBERS];
    others.iter().try_for_each(|n| trio.members[*n].kill9())?;
    is_reported(&trio.members[last], || services.office[0].works(&trio.lab))?;
    has(&trio.members[last].ctl(&["sas"])?, "established  unknown")?;
    has(&trio.members[last].ctl(&["gateways"])?, "NOT passing")?;
    gets("gateway-unowned", 1)?;
    gets("no-majority", 1)?;
    others.iter().try_for_each(|n| trio.start_again(*n))?;
    is_cleared(&trio.members[last], || services.office[0].works(&trio.lab))?;
    drop(receiver);
    trio.finish().map(drop)
}

#[drill(long)]
fn a_foreign_masquerade_rule_leaves_ike_and_esp_alone() -> Result<()> {
    let (mut trio, services) = start(&[])?;
    trio.peer.terminate(C1)?;
    trio.on_all_hosts(&words(
        "iptables -t nat -A POSTROUTING -d 192.0.2.1 -j MASQUERADE",
    ))?;
    until(secs(30), "the members notice", || {
        Ok(trio
            .on_all_hosts(&words("nft list table inet evergate-outer-evergate0"))
            .is_ok())
    })?;
    trio.members[0].initiate(C1, C1)?;
    let standby = (trio.active(G)? + 1) % MEMBERS;
    trio.move_to(standby, G, standby)?;
    is_cleared(&trio.members[0], || services.branch[0].works(&trio.lab))?;
    ensure!(
        trio.peer.logged("from 192.0.2.11")?
            + trio.peer.logged("from 192.0.2.12")?
            + trio.peer.logged("from 192.0.2.13")?
            == 0,
        "IKE came from a member's own address"
    );
    trio.finish().map(drop)
}

#[drill(long)]
fn the_end_of_an_essential_task_leads_to_a_takeover() -> Result<()> {
    let (mut trio, services) = start(&[("EVERGATE_PLANT", "supervisor-panic")])?;
    let sas = trio.agree(G, 1)?;
    for task in ["supervisor", "data-plane"] {
        let owner = trio.active(G)?;
        match task {
            "supervisor" => drop(trio.members[owner].ctl(&[
                "move",
                G,
                &format!("m{}", (owner + 1) % MEMBERS + 1),
            ])),
            _ => trio.lab.ip(&host(owner), "link del evergate0")?,
        }
        trio.members[owner].wait_for_end()?;
        has(
            &trio.members[owner].log()?.replace('\\', ""),
            &format!("essential task \"{task}"),
        )?;
        trio.lab.exec(
            &host(owner),
            &words("nft list table inet evergate-clear-evergate0"),
        )?;
        until(secs(60), "a successor carries the traffic", || {
            services.office[0].works(&trio.lab)
        })?;
        trio.keeps(G, &sas)?;
        trio.start_again(owner)?;
    }
    trio.finish().map(drop)
}

#[drill(long)]
fn a_block_at_a_member_that_only_relays() -> Result<()> {
    let mut ecmp = Ecmp::unstarted(
        Pace::Patient,
        MEMBERS,
        Gateways::Shared,
        Esp::InUdp,
        |_, served| {
            *served = Ecmp::peer(1).mirrored();
            Ok(())
        },
    )?;
    ecmp.start(&[])?;
    ecmp.route_outer(&[0])?;
    ecmp.route_inner("10.0.0.0/8", &[1])?;
    let trio = ecmp.trio;
    trio.peer.initiate(C1, C1)?;
    let asked = &trio.members[2];
    let works = || is_answered(&trio.lab);
    is_cleared(asked, works)?;
    trio.lab
        .exec(&host(1), &words("iptables -P FORWARD DROP"))?;
    has(&is_reported(asked, works)?.doctor, "on m2, ")?;
    trio.lab
        .exec(&host(1), &words("iptables -P FORWARD ACCEPT"))?;
    is_cleared(asked, works)?;
    trio.finish().map(drop)
}

#[drill(everything)]
fn a_block_in_the_holdover_of_a_pair_with_an_arbiter() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    trio.make_arbiter(true)?;
    trio.start_members(&[])?;
    trio.up(G)?;
    let owner = trio.active(G)?;
    let asked = &trio.members[owner];
    let works = || is_answered(&trio.lab);
    is_cleared(asked, works)?;
    trio.lab.ip("gw", "link set raft down")?;
    trio.doctor_says(owner, &["is in holdover", "traffic is passing"])?;
    trio.lab
        .exec(&host(owner), &words("iptables -P FORWARD DROP"))?;
    has(&is_reported(asked, works)?.doctor, "chain FORWARD")?;
    trio.lab
        .exec(&host(owner), &words("iptables -P FORWARD ACCEPT"))?;
    trio.lab.ip("gw", "link set raft up")?;
    is_cleared(asked, works)?;
    trio.finish().map(drop)
}

#[drill(idle)]
fn rare_renewals_are_no_loss_of_the_majority() -> Result<()> {
    let mut trio = Trio::with_defaults()?;
    for member in &trio.members {
        member.reconfigure("[cluster]\n", "[cluster]\nlease = '20s'\nrenew = '3s'\n")?;
    }
    trio.start_members(&[])?;
    // The leader's own lease is the shortest.
    place(&mut trio.members, G, true)?;
    trio.up(G)?;
    let follower = (trio.leader()? + 1) % MEMBERS;
    let asked = &trio.members[follower];
    let works = || is_answered(&trio.lab);
    is_cleared(asked, works)?;
    is_not_reported(asked, works)?;
    trio.finish().map(drop)
}
