//! Scripted devices roam, rekey and return.

use super::{LeaderView, TESTS};
use anyhow::{Context, ensure};
use evergate_cluster_tests::crowd::Bench;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};
use std::process::Command;

const CONNECT: &str = "connect 192.0.2.2 VPN.example";
const PING: &str = "ping 10";

impl LeaderView {
    /// One of carol's phones, which is not connected yet.
    fn phone(&self, host: &str, kind: &str, identifier: &str) -> Result<Bench> {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.crowd.lab.namespace(host)]);
        command.args([
            "/usr/bin/python3",
            "-B",
            &format!("{TESTS}/devices/session.py"),
        ]);
        Bench::start(command.arg(&self.directory).args([kind, identifier]))
    }

    fn has_tunnels(&self, count: usize) -> Result<()> {
        until(secs(30), &format!("there are {count} tunnels"), || {
            let sas = Spis::of(&self.crowd.members[self.asked].sas()?);
            Ok((sas.ike.len(), sas.child.len()) == (count, count))
        })
    }

    /// Has the NAT in front of `peer3` replace its public address.
    fn renumber_nat(&self, old: u8, new: u8) -> Result<()> {
        let commands = format!(
            "ip addr del 192.0.2.{old}/24 dev up0; ip addr add 192.0.2.{new}/24 dev up0; conntrack -F"
        );
        self.crowd
            .lab
            .exec("nat3", &["sh", "-ec", &commands])
            .map(drop)
    }
}

#[drill]
fn devices_are_followed_through_roams_rekeys_a_kill_and_a_holdover() -> Result<()> {
    let mut office = LeaderView::start()?;
    let mut roaming = office.phone("peer1", "android", "roaming")?;
    for step in [
        "connect 2001:db8::2 vpn.example",
        PING,
        "roam 192.0.2.2",
        PING,
        "live 7200",
    ] {
        roaming.ask(step).context(step)?;
    }
    for (rekey, name) in [Endpoint::rekey_child, Endpoint::rekey_ike]
        .into_iter()
        .zip(["office", "people"])
    {
        office.has_tunnels(1)?;
        rekey(&office.crowd.members[office.asked], name)?;
        office.has_tunnels(1)?;
        roaming.ask(PING)?;
    }

    // Each with a time in which it rekeys its IKE SA, and one in which it next rekeys anything.
    let mut at_home = Vec::new();
    for (kind, times) in [
        ("android", [7200, 3800]),
        ("apple", [2880, 2100]),
        ("windows", [27360, 3500]),
    ] {
        let mut device = office.phone("peer3", kind, kind)?;
        for step in [CONNECT, "roam 192.0.2.2", &format!("live {}", times[0])] {
            device
                .ask(step)
                .with_context(|| format!("{kind}: {step}"))?;
        }
        at_home.push((device, format!("live {}", times[1])));
    }
    let mut ping_all = || {
        at_home
            .iter_mut()
            .try_for_each(|(device, _)| device.ask(PING).map(drop))
    };
    ping_all()?;
    office.renumber_nat(3, 33)?;
    ping_all().context("a new address of the NAT")?;

    let first = office.crowd.active()?;
    office.crowd.members[first].kill9()?;
    office.renumber_nat(33, 34)?;
    let second = office.crowd.active()?;
    ping_all().context("after the kill")?;
    roaming.ask(PING)?;

    office.crowd.members[3 - first - second].kill9()?;
    for (device, until_rekey) in &mut at_home {
        ensure!(device.ask(until_rekey)? == 1, "not one rekey was put off");
        device.ask(PING).context("in holdover")?;
    }
    office.finish();
    Ok(())
}

#[drill(everything)]
fn android_keeps_its_session_through_each_collision_of_rekeys() -> Result<()> {
    let office = LeaderView::start()?;
    let member = &office.crowd.members[office.asked];
    let mut phone = office.phone("peer3", "android", "my-phone")?;
    for (theirs, ours) in [
        ("child", "child"),
        ("child", "ike"),
        ("ike", "child"),
        ("ike", "ike"),
    ] {
        phone.ask(CONNECT)?;
        office.has_tunnels(1)?;
        phone.ask(&format!("collide {theirs}"))?;
        // The command may report the phone's refusal.
        let outcome = match ours {
            "child" => member.rekey_child("office"),
            _ => member.rekey_ike("people"),
        };
        let case = format!("its {theirs} rekey and our {ours} rekey ({outcome:?})");
        ensure!(phone.ask("collisions")? == 1, "{case} have not crossed");
        office.has_tunnels(1)?;
        phone.ask(PING).context(case)?;
    }
    office.finish();
    Ok(())
}

#[drill(everything, long)]
fn one_login_lasts_a_day_of_each_devices_timers() -> Result<()> {
    let mut office = LeaderView::start()?;
    let mut devices = Vec::new();
    for kind in ["android", "apple", "windows"] {
        let mut device = office.phone("peer3", kind, kind)?;
        device.ask(CONNECT)?;
        devices.push((kind, device));
    }
    for hour in 0..24 {
        if hour == 12 {
            let owner = office.crowd.active()?;
            office.crowd.members[owner].kill9()?;
            office.asked = office.crowd.active()?;
        }
        for (kind, device) in &mut devices {
            let case = || format!("{kind}, hour {hour}");
            let refusals = device.ask("live 3600").with_context(case)?;
            ensure!(refusals == 0, "{}: a rekey was put off", case());
            device.ask(PING).with_context(case)?;
        }
    }
    office.has_tunnels(3)?;
    office.finish();
    Ok(())
}

#[drill]
fn apple_and_windows_return_to_their_addresses() -> Result<()> {
    let office = LeaderView::start()?;
    // Apple is first, because its INITIAL_CONTACT would displace another device of the user.
    let mut devices = Vec::new();
    for kind in ["apple", "windows"] {
        let mut device = office.phone("peer3", kind, kind)?;
        let address = device.ask(CONNECT)?;
        assert_eq!(device.ask(CONNECT)?, address, "{kind}");
        device.ask(PING).context(kind)?;
        devices.push(device);
        office.has_tunnels(devices.len())?;
    }
    office.finish();
    Ok(())
}

#[drill]
fn a_phone_that_returns_has_its_address_and_evicts_no_living_device() -> Result<()> {
    let office = LeaderView::start()?;
    office.run("evergate ctl set connection people max_devices=3")?;
    let connected = |identifier| {
        let mut phone = office.phone("peer3", "android", identifier)?;
        anyhow::Ok((phone.ask(CONNECT)?, phone))
    };
    let (_, mut oldest) = connected("tablet")?;
    let (address, mut phone) = connected("my-phone")?;
    for _ in 0..2 {
        assert_eq!(phone.ask(CONNECT)?, address);
        office.has_tunnels(2)?;
    }

    // Two living devices with one identifier both stay.
    let (other, twin) = connected("my-phone")?;
    assert_ne!(other, address);
    office.has_tunnels(3)?;

    // At the limit, the silent tunnel goes although it is the newest.
    drop(twin);
    let (_, mut third) = connected("third")?;
    office.has_tunnels(3)?;
    for device in [&mut oldest, &mut phone, &mut third] {
        device.ask(PING)?;
    }
    let _fourth = connected("fourth")?;
    office.has_logged(&["max-devices"])?;
    office.has_tunnels(3)?;

    for (change, warning) in [
        (
            "connection people children.office.local_ts=10.10.2.0/24[tcp/443]",
            "refuses a protocol",
        ),
        ("connection people reauth_time=8h", "ignores reauth_time"),
        ("connection people send_cert=ifasked", "needs send_cert"),
        ("connection machines reauth_time=8h", "ignores reauth_time"),
        ("connection keys reauth_time=8h", "ignores reauth_time"),
        ("pool people dns=10.20.0.53", "outside local_ts"),
        ("pool people domains=[]", "Apple's devices"),
    ] {
        let said = office.run(&format!("evergate ctl set {change} --dry-run"))?;
        ensure!(said.contains(warning), "{change}: {said}");
    }

    office.run(
        "evergate ctl set connection people children.office.local_ts=10.10.2.0/24[icmp] --force",
    )?;
    ensure!(connected("fifth").is_err());
    office.has_logged(&["has left at once", "Android needs a local_ts"])?;
    office.finish();
    Ok(())
}
