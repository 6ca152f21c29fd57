//! Measures the per-packet cost for one site while another site has 100,000 selector pairs.

use super::gateway::Alone;
use anyhow::Context;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::{Family, Lab, PROTECTED};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::{Process, run};
use evergate_cluster_tests::{Result, millis, secs};
use serde_json::{Value, json};
use std::fmt::Write;
use std::net::{Ipv6Addr, UdpSocket};
use std::time::Instant;

/// Child SAs of the hostile site, with 64 selectors at each end: 102,400 pairs.
const CHILDREN: u32 = 25;
const SELECTORS: u32 = 64;

/// The /48 networks of a site and behind the gateway.
const SITE: u128 = 0xfd00_0200 << 96;
const BEHIND: u128 = 0xfd00_0010_0002 << 80;
const GIVEN: u32 = 48;

/// Datagrams sent per millisecond, and the sending time.
const EACH: usize = 10;
const SPAN: u64 = 5;

/// Runs the measurement and returns one result line.
pub(crate) fn measure() -> Result<Value> {
    let mut alone = Alone::start(&[1, 3])?;
    let one = site(&alone.lab, 1, 1)?;
    one.ctl(&["initiate", "c", "x0"])?;
    let before = packets(&mut alone)?;
    let other = site(&alone.lab, 3, CHILDREN)?;
    for child in 0..CHILDREN {
        other.ctl(&["initiate", "c", &format!("x{child}")])?;
    }
    let after = packets(&mut alone)?;
    drop((one, other));
    alone.lab.passed();
    Ok(json!({ "before": before, "after": after }))
}

fn network(of: u128, site: u8) -> u128 {
    of | u128::from(site) << 96
}

/// Returns a child's subnet of the given network, with prefix length `bits`.
fn part(of: u128, child: u32, bits: u32) -> String {
    let free = bits - GIVEN;
    let number = u128::from(child) & ((1 << free) - 1);
    let address = Ipv6Addr::from(of | number << (128 - bits));
    format!("\"{address}/{bits}\"")
}

/// Starts a site with either one child for its whole network, or many children that each have many
/// prefix lengths.
fn site(lab: &Lab, n: u8, children: u32) -> Result<Member> {
    let (host, own) = (format!("peer{n}"), network(SITE, n));
    lab.ip(
        &host,
        &format!("addr add {}/128 dev lo", Ipv6Addr::from(own | 1)),
    )?;
    let mut config = format!(
        "[member]\nname = \"site\"\nstate_dir = \"{{dir}}/state\"\nkey_file = \"{{dir}}/key\"\nadmin_socket = \"{{dir}}/admin.sock\"\n\
         [dataplane]\ntun = \"evergate0\"\n[secrets.s]\nids = [\"gw.test\", \"site{n}.test\"]\nsecret = \"{SECRET}\"\n\
         [connections.c]\nlocal_addrs = [\"{}\"]\nremote_addrs = [\"192.0.2.2\"]\nlocal.id = \"site{n}.test\"\nremote.id = \"gw.test\"\n",
        Family::V4.outer(n)
    );
    for child in 0..children {
        // Shift the range of prefix lengths so that all of them occur.
        let first = GIVEN + 1 + child % 17;
        let selectors = |of: u128| match children {
            1 => part(of, 0, GIVEN),
            _ => {
                let all = (first..first + SELECTORS).map(|bits| part(of, child, bits));
                all.collect::<Vec<_>>().join(", ")
            }
        };
        let (local, remote) = (selectors(own), selectors(BEHIND));
        writeln!(
            config,
            "[connections.c.children.x{child}]\nlocal_ts = [{local}]\nremote_ts = [{remote}]"
        )?;
    }
    let mut member = Member::with_config(lab, &host, &config)?;
    let key = member.dir().join("key").display().to_string();
    run(&[&binary()?, "keygen", "--out", &key])?;
    member.start_again(&[])?;
    Ok(member)
}

/// Sends to site 1 and returns the gateway's CPU time per packet.
fn packets(alone: &mut Alone) -> Result<Value> {
    let to = Ipv6Addr::from(network(SITE, 1) | 1);
    let receiver = alone.lab.on("peer1", || Ok(UdpSocket::bind((to, 7000))?))?;
    let sender = alone
        .lab
        .on("host", || Ok(UdpSocket::bind((PROTECTED[1], 7000))?))?;
    receiver.set_read_timeout(Some(millis(500)))?;
    let before = processor_time(alone.member.process()?)?;
    let (sent, received) = std::thread::scope(|scope| -> Result<_> {
        let counting = scope.spawn(|| {
            let mut buffer = [0; 128];
            std::iter::from_fn(|| receiver.recv(&mut buffer).ok()).count()
        });
        let (began, mut sent) = (Instant::now(), 0);
        while began.elapsed() < secs(SPAN) {
            for _ in 0..EACH {
                sent += usize::from(sender.send_to(&[0; 64], (to, 7000)).is_ok());
            }
            std::thread::sleep(millis(1));
        }
        let received = counting.join();
        Ok((
            sent,
            received.map_err(|_| anyhow::anyhow!("counting panicked"))?,
        ))
    })?;
    let took = processor_time(alone.member.process()?)? - before;
    anyhow::ensure!(received > 0, "nothing arrived of {sent} packets");
    Ok(json!({ "sent": sent, "received": received, "us": took * 1e6 / received as f64 }))
}

/// CPU time used by a process, in seconds, at a resolution of 10 ms.
fn processor_time(process: &Process) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.pid()))?;
    // The second field is the program's name in parentheses.
    let (_, fields) = stat.rsplit_once(')').context("stat")?;
    let mut fields = fields.split_whitespace().skip(11);
    let mut ticks = || -> Result<f64> { Ok(fields.next().context("stat")?.parse()?) };
    Ok((ticks()? + ticks()?) / 100.0)
}
