//! Drawn packets meet the same fate at a member as at a kernel that has the same drawn policy.
//!
//! The kernel has no SAs, so it drops what it would encrypt. It is asked twice: with the policy as
//! it is, and with the differences that the manual lists, all of which only drop more.

use super::packets::{Crossing, Fate, PEERS_TUNNEL, Packet};
use super::policies::{Policy, draw_packet};
use super::{member, unstarted};
use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::earlier::{self, PREVIOUS};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::raw::Random;
use evergate_cluster_tests::sa::Endpoint;
use std::collections::HashSet;

const PACKETS: usize = 400;
const FAST_PATH: &str = "fast_path = ['up0']\nfast_path_inner = ['in0']";

#[drill(quick)]
fn a_member_agrees_with_the_kernel() -> Result<()> {
    (1..=2).try_for_each(|seed| compare(seed, ""))
}

#[drill]
fn the_fast_path_agrees_with_the_kernel() -> Result<()> {
    compare(3, FAST_PATH)
}

#[drill(everything, guest)]
fn the_kernels_plane_agrees_with_the_kernel() -> Result<()> {
    compare(4, "kind = 'xfrm'")
}

#[drill(everything, long)]
fn many_policies_agree_with_the_kernel() -> Result<()> {
    (10..50).try_for_each(|seed| compare(seed, ["", FAST_PATH][usize::from(seed % 2 == 1)]))
}

/// Release 0.2.0 routes by the remote address alone, and checks nothing that arrives in the clear.
#[drill(everything)]
fn the_previous_release_disagrees_with_the_kernel() -> Result<()> {
    let mut random = Random(1);
    let policy = Policy::draw(&mut random).only_selective();
    let (packets, expected) = ask_the_kernel(&policy, &mut random)?;
    let mut crossing = Crossing::new()?;
    let _peer = decrypting_peer(&crossing)?;
    let children = policy.toml().replace("pass_other_traffic = true", "");
    let mut gateway = unstarted(&crossing.lab, ("gw", "192.0.2.1"), "", &children)?;
    gateway.install(&earlier::program(PREVIOUS)?.display().to_string());
    gateway.start_again(&[])?;
    for child in policy.tunnels() {
        gateway.initiate("c", &child)?;
    }
    let fates = crossing.fates(&packets, &[])?;
    let outcomes = packets.iter().zip(expected.into_iter().zip(fates));
    let found = outcomes.filter_map(|(packet, fates)| match (packet.is_inbound, fates) {
        (true, (Fate::Dropped, Fate::Passed)) => Some("cleartext is delivered"),
        (false, (Fate::Passed, Fate::Dropped)) if policy.has_hosts_of(packet) => {
            Some("another service is lost")
        }
        (false, (Fate::Passed, Fate::Dropped)) => Some("another host loses the network"),
        _ => None,
    });
    let found: HashSet<&str> = found.collect();
    ensure!(found.len() == 3, "the only faults found are {found:?}");
    crossing.lab.passed();
    Ok(())
}

/// Draws packets, and returns them with their fates at a member whose tunnels are up.
fn ask_the_kernel(policy: &Policy, random: &mut Random) -> Result<(Vec<Packet>, Vec<Fate>)> {
    // The peer would join the datagrams of one flow, so each flow has one.
    let drawn = (0..PACKETS).map(|_| draw_packet(random));
    let mut packets = drawn.collect::<Result<Vec<_>>>()?;
    let mut flows = HashSet::new();
    packets.retain(|packet| flows.insert(*packet));
    let mut oracle = Crossing::new()?;
    let passed = vec![Fate::Passed; packets.len()];
    let is_sound = oracle.fates(&packets, &passed)? == passed;
    ensure!(is_sound, "packets are lost without any policy");
    let mut ask = |differences| {
        let commands = policy.xfrm(differences);
        let commands = Vec::from_iter(commands.iter().map(String::as_str));
        oracle.lab.ip_batch("gw", &commands)?;
        oracle.fates(&packets, &[])
    };
    let (plain, stricter) = (ask(false)?, ask(true)?);
    oracle.lab.passed();
    let mut fates = Vec::new();
    for ((packet, plain), stricter) in packets.iter().zip(plain).zip(stricter) {
        ensure!(
            plain == Fate::Passed || stricter == plain,
            "a difference opens {packet:?}"
        );
        let is_encrypted = plain == Fate::Dropped && !packet.is_inbound;
        fates.push(if is_encrypted {
            Fate::Encrypted
        } else {
            stricter
        });
    }
    for fate in [Fate::Passed, Fate::Encrypted, Fate::Dropped] {
        ensure!(fates.contains(&fate), "no packet is {fate:?}");
    }
    // The later fragments of what does not pass must not pass either.
    let held = packets.iter().zip(&fates);
    let held = held.filter(|(packet, fate)| **fate != Fate::Passed && !packet.is_own());
    let fragments = Vec::from_iter(held.map(|(packet, _)| Packet {
        is_fragment: true,
        ..*packet
    }));
    packets.extend(fragments);
    fates.resize(packets.len(), Fate::Dropped);
    Ok((packets, fates))
}

fn decrypting_peer(crossing: &Crossing) -> Result<Member> {
    let everything = format!(
        "[connections.c.children.all]\nlocal_ts = ['0.0.0.0/0', '::/0']
remote_ts = ['0.0.0.0/0', '::/0']\ninterface = '{PEERS_TUNNEL}'\n[interfaces.{PEERS_TUNNEL}]"
    );
    member(&crossing.lab, ("peer1", "192.0.2.2"), "", &everything)
}

fn compare(seed: u64, dataplane: &str) -> Result<()> {
    let mut random = Random(seed);
    let policy = Policy::draw(&mut random);
    let (packets, while_up) = ask_the_kernel(&policy, &mut random)?;
    let mut crossing = Crossing::new()?;
    let _peer = decrypting_peer(&crossing)?;
    let mut gateway = member(
        &crossing.lab,
        ("gw", "192.0.2.1"),
        dataplane,
        &policy.toml(),
    )?;
    for child in policy.tunnels() {
        gateway.initiate("c", &child)?;
    }
    let check = |crossing: &mut Crossing, state: &str, is_up: bool| {
        let now = |fate: &Fate| {
            if *fate == Fate::Encrypted && !is_up {
                Fate::Dropped
            } else {
                *fate
            }
        };
        let expected = Vec::from_iter(while_up.iter().map(now));
        let fates = crossing.fates(&packets, &expected)?;
        for ((packet, got), wanted) in packets.iter().zip(fates).zip(expected) {
            let what = || {
                format!(
                    "seed {seed}, {state}: {packet:?} is {got:?}, expected {wanted:?}\n{}",
                    policy.toml()
                )
            };
            Invariant::Secrecy.kept(got != Fate::Passed || wanted == got, what())?;
            // A fragment needs no reassembly for some tunnels, and a dead member's kernel encrypts.
            let may_be_encrypted = packet.is_fragment || (!is_up && wanted == Fate::Dropped);
            ensure!(
                got == wanted || (may_be_encrypted && got == Fate::Encrypted),
                what()
            );
        }
        Ok::<(), anyhow::Error>(())
    };
    check(&mut crossing, "running", true)?;
    ensure!(
        gateway.ctl(&["status"])?.contains("unprotected"),
        "the drops are not counted"
    );
    gateway.stop()?;
    check(&mut crossing, "stopped", false)?;
    gateway.start_again(&[])?;
    gateway.kill9()?;
    check(&mut crossing, "killed", false)?;
    for family in ["-4", "-6"] {
        crossing
            .lab
            .ip("gw", &format!("{family} route flush table 220"))?;
    }
    check(&mut crossing, "without routes", false)?;
    crossing.lab.passed();
    Ok(())
}
