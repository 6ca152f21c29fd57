//! Peers that come back while their old tunnel still stands here, as when a laptop is closed at
//! home and opened on another network.

use super::laptop::{LOCAL, Laptop, USERS, policy};
use crate::credentials::openssl::Files;
use anyhow::ensure;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};

const FIXED: &str = "10.98.0.7";

#[drill]
fn its_user_has_the_fixed_address_again_and_may_still_use_a_second_device() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let people = policy(&format!("{LOCAL}\npools = ['p']"));
    let tables = format!("[pools.p]\naddrs = '10.99.0.0/24'\n{USERS}addresses = ['{FIXED}']");
    let member = files.member(&lab, "gw", &(people + &tables))?;
    let mut at_home = Laptop::of(&mut lab, 1, Esp::InUdp, "carol")?;
    let elsewhere = Laptop::of(&mut lab, 3, Esp::InUdp, "carol")?;
    let phone = Laptop::of(&mut lab, 4, Esp::Plain, "carol")?;
    at_home.connect();
    at_home.works(&lab, FIXED)?;
    at_home.charon.process().kill9()?;
    elsewhere.connect();
    elsewhere.works(&lab, FIXED)?;
    phone.connect();
    phone.works(&lab, "10.99.0.")?;
    elsewhere.works(&lab, FIXED)?;
    let log = member.log()?;
    let mut warnings = log.lines().filter(|line| line.contains("WARN"));
    ensure!(
        warnings.any(|line| line.contains(FIXED)),
        "the other address is not reported"
    );
    lab.passed();
    Ok(())
}

#[drill]
fn a_site_that_is_back_without_initial_contact_gets_our_packets() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let policy = format!(
        "[secrets.s]\nsecret = '{SECRET}'\n[connections.branch.children.net]\n\
         local_ts = ['10.10.2.0/24']\nremote_ts = ['10.10.1.0/24']"
    );
    let _member = files.member(&lab, "gw", &policy)?;
    // strongSwan says INITIAL_CONTACT only to a peer whose identity it is given.
    let swanctl = format!(
        "connections {{ hq {{ remote_addrs = 192.0.2.2\n local {{ auth = psk }}\n remote {{ auth = psk }}\n\
         children {{ hq {{ local_ts = 10.10.1.0/24\n remote_ts = 10.10.2.0/24 }} }} }} }}\n\
         secrets {{ ike {{ secret = \"{SECRET}\" }} }}"
    );
    let connected = || -> Result<StrongSwan> {
        let site = StrongSwan::shipped(&lab, &host, Esp::InUdp, &swanctl)?;
        site.initiate("hq", "hq").map(|()| site)
    };
    connected()?.process().kill9()?;
    let site = connected()?;
    until(secs(30), "the new SA is confirmed", || {
        Ok(site.logged("generating INFORMATIONAL response 0")? > 0)
    })?;
    // Less than the time for which a new Child SA gives way.
    lab.exec("host", &["ping", "-c1", "-i0.2", "-w3", "10.10.1.1"])?;
    lab.passed();
    Ok(())
}
