//! ESP that devices on the path can read: AES-GMAC (RFC 4543) and WESP (RFC 5840). No other
//! implementation of IKEv2 that we know has WESP, so both ends of it are members.

use crate::ike::establish::both_families;
use anyhow::{Context as _, ensure};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, now};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::Family::{self, V4, V6};
use evergate_cluster_tests::lab::{Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::collections::BTreeSet;
use std::path::Path;

const G: &str = "g1";
const DISSECTOR: &str = concat!(
    "lua_script:",
    env!("CARGO_MANIFEST_DIR"),
    "/../packaging/wireshark/wesp.lua"
);

fn wrapped(c: &mut Connection, cipher: &str, wesp: &str) {
    c.esp = vec![cipher.into()];
    c.actions += &format!("\nwesp = \"{wesp}\"");
}

fn is_wrapped(member: &Member) -> Result<bool> {
    Ok(member.ctl(&["sas", "--json"])?.contains("\"wesp\": true"))
}

/// The kinds of WESP packet that Wireshark finds with our dissector and without keys: protocols
/// from IP on, HdrLen, the P flag, and what it objects to.
fn dissected(capture: &Path) -> Result<BTreeSet<String>> {
    let file = capture.to_str().context("path")?;
    let mut command = vec!["tshark", "-n", "-X", DISSECTOR, "-r", file];
    command.extend([
        "-Y",
        "wesp.version == 0 && !icmp && !icmpv6",
        "-T",
        "fields",
    ]);
    for field in [
        "frame.protocols",
        "wesp.hdr_len",
        "wesp.padded",
        "wesp.wrong",
    ] {
        command.extend(["-e", field]);
    }
    let kind = |line: &str| {
        let (protocols, fields) = line.split_once('\t').unwrap_or((line, ""));
        // What Wireshark takes the datagrams' contents for depends on their ports.
        let known = ["ip", "ipv6", "udp", "wesp", "udpwesp", "esp"];
        let protocols = protocols
            .split(':')
            .skip(2)
            .take_while(|p| known.contains(p));
        let protocols = Vec::from_iter(protocols).join(":");
        format!("{protocols} {}", fields.trim_end().replace('\t', " "))
    };
    Ok(run(&command)?.lines().map(kind).collect())
}

/// Outer family, cipher, further settings, and what Wireshark makes of it.
type Form = (Family, &'static str, fn(&mut Connection), &'static str);

#[rustfmt::skip]
const FORMS: [Form; 7] = [
    // First, so that the gateway listens. The dissector does not look into TCP.
    (V4, "aes128gcm16", |c| c.enable_tcp = "yes", ""),
    (V4, "aes128gmac", |_| {}, "ip:wesp:ip:udp 20 0"),
    (V6, "aes256gmac-esn", |_| {}, "ipv6:wesp:ip:udp 24 1"),
    (V4, "aes192gmac", |c| c.encap = true, "ip:udp:udpwesp:ip:udp 20 0"),
    (V6, "aes128gmac", |c| c.encap = true, "ipv6:udp:udpwesp:ip:udp 20 0"),
    (V4, "aes128gmac", Connection::host_to_host, "ip:wesp:udp 20 0"),
    (V6, "aes128gcm16", |_| {}, "ipv6:wesp:esp 0 1"),
];

#[drill]
fn wireshark_reads_every_form_without_keys() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let mut peers = Vec::new();
    let mut gateway = Vec::new();
    for (n, (outer, cipher, change, _)) in (11..).zip(FORMS) {
        let mut connection = Connection::peer(n, outer);
        change(&mut connection);
        wrapped(&mut connection, cipher, "require");
        gateway.push(connection.mirrored());
        peers.push((n, lab.add_peer(n)?, connection));
    }
    let mut capture = Capture::start(&lab)?;
    capture.integrity_only = true;
    let member = Member::start(&lab, "gw", &gateway, &[])?;
    for (n, host, c) in peers {
        let peer = Member::start(&lab, &host, std::slice::from_ref(&c), &[])?;
        peer.initiate(&c.name, &c.name)?;
        ensure!(is_wrapped(&peer)?, "{host}");
        let [inner, _] = inside(n);
        let (from, to) = match c.mode {
            "transport" => (c.local.as_str(), ("gw", c.remote.as_str())),
            _ => (inner.as_str(), ("host", PROTECTED[0])),
        };
        let flow = Flow::start(&lab, (&host, from), to, millis(5), 200)?;
        flow.runs(20, secs(20)).with_context(|| host.clone())?;
        flow.stop().is_lossless()?;
    }
    let mut expected = BTreeSet::from(FORMS.map(|(.., kind)| kind.to_owned()));
    expected.remove("");
    until(secs(30), "the capture has all of it", || {
        let found = dissected(&capture.copy()?)?;
        ensure!(found == expected, "{found:#?}");
        Ok(true)
    })?;
    drop(member);
    let found = capture.check(&[])?;
    found.verdict()?;
    ensure!(found.in_tcp >= 40, "only {} in TCP", found.in_tcp);
    lab.passed();
    Ok(())
}

#[drill]
fn it_outlasts_a_kill_a_handover_and_rekeys() -> Result<()> {
    let change = |c: &mut Connection| wrapped(c, "aes256gmac-esn", "require");
    let mut trio: Trio<Member> =
        Trio::start_against_member(Pace::Patient, &[Gateway::usual()], change)?;
    trio.capture.integrity_only = true;
    let mut spis = trio.up(G)?;
    let established = now();
    let flow = trio.traffic(V6, 10)?;
    flow.runs(30, secs(20))?;
    let killed = trio.active(G)?;
    trio.members[killed].kill9()?;
    trio.active(G)?;
    flow.runs(30, secs(20))?;
    trio.start_again(killed)?;
    let drained = trio.active(G)?;
    trio.members[drained].ctl(&["drain", &format!("m{}", drained + 1)])?;
    flow.runs(30, secs(20))?;
    ensure!(trio.active(G)? != drained, "it was drained");
    trio.keeps(G, &spis)?;
    for by_peer in [false, true] {
        let active = trio.active(G)?;
        let end = if by_peer {
            &trio.peer
        } else {
            &trio.members[active]
        };
        end.rekey_child(C1)?;
        spis = trio.agree_on(G, 1, |now| now.child.is_disjoint(&spis.child))?;
        flow.runs(30, secs(20))?;
    }
    ensure!(is_wrapped(&trio.peer)?);
    flow.stop().has_no_duplicate()?;
    let found = trio.finish()?;
    ensure!(found.esp_plain > 200, "the checker has seen too little");
    found.nobody_authenticated_after(established)?;
    Ok(())
}

#[drill]
fn strongswan_gets_esp_unless_wesp_is_required() -> Result<()> {
    let start = |wesp| {
        let mut setup = Setup::new(V4);
        wrapped(&mut setup.gateway, "aes256gcm16", wesp);
        Duo::start(&setup)
    };
    let duo = start("yes")?;
    duo.member.initiate(C1, C1)?;
    duo.agree(1)?;
    both_families(&duo)?;
    ensure!(!is_wrapped(&duo.member)?);
    duo.finish()?;

    let duo = start("require")?;
    let refusal = duo.member.initiate(C1, C1).err().context("it came up")?;
    let refusal = format!("{refusal:#}");
    ensure!(refusal.contains("requires WESP"), "{refusal}");
    duo.finish()?;
    Ok(())
}

/// AES-GMAC against the kernel's, which strongSwan's ESP in user space lacks.
fn gmac_with_the_kernel(plane: Plane, outer: Family, proposal: &str) -> Result<()> {
    let mut setup = Setup::new(outer).both(|c| c.esp = vec![proposal.into()]);
    setup.esp = Esp::Kernel;
    setup.gateway.plane = plane;
    let mut duo = Duo::start(&setup)?;
    duo.capture.integrity_only = true;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    both_families(&duo)?;
    let states = |host| duo.lab.exec(host, &["ip", "xfrm", "state"]);
    ensure!(states("peer1")?.contains("rfc4543(gcm(aes))"));
    ensure!(states("gw")?.contains("rfc4543(gcm(aes))") == (plane == Plane::Kernel));
    ensure!(duo.finish()?.esp_plain > 0);
    Ok(())
}

#[drill(everything, guest)]
fn gmac_in_user_space_is_the_kernels() -> Result<()> {
    gmac_with_the_kernel(Plane::Userspace, V4, "aes256gmac-esn")
}

#[drill(everything, guest)]
fn gmac_in_the_kernels_plane() -> Result<()> {
    gmac_with_the_kernel(Plane::Kernel, V6, "aes128gmac")
}
