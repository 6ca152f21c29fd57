//! The console and the portal in an outage.

use super::{Site, has, words};
use evergate_cluster_tests::console::Console;
use evergate_cluster_tests::member::{WITH_CONSOLE, WITH_PORTAL};
use evergate_cluster_tests::outage::{is_cleared, is_reported};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, portal};

#[drill(idle)]
fn the_console_shows_an_outage_and_traces_its_packet() -> Result<()> {
    let site = Site::start_with(Esp::InUdp, "--peer 192.0.2.1", &[WITH_CONSOLE])?;
    let console = Console::start(&site.lab, "gw", &site.member, "10.10.2.1")?;
    let client = console.person(&site.member, "olga", "operator")?;
    site.shell("gw", "iptables -P FORWARD DROP")?;
    is_reported(&site.member, || site.works())?;
    has(&client.page("/")?, "NOT passing")?;
    has(&client.page("/tunnels")?.to_lowercase(), "blocked")?;
    has(
        &client.page("/trace?source=10.10.1.1&destination=10.10.2.10:80")?,
        "chain FORWARD",
    )?;
    drop(console);
    site.finish()
}

#[drill(idle)]
fn the_portal_is_off_on_the_member_that_has_the_gateway() -> Result<()> {
    let site = Site::start_with(Esp::InUdp, "--peer 192.0.2.1", &[WITH_PORTAL])?;
    let ca = site.lab.dir().join("users-ca");
    let options = "--name 192.0.2.2 --dns 10.10.2.10 --local-net 10.10.2.0/24";
    site.member.ctl(&words(&format!(
        "remote-access enable {options} --ca-directory {}",
        ca.display()
    )))?;
    site.member
        .ctl(&["portal", "enable", "--url", portal::URL])?;
    let running = portal::start(&site.lab, "gw", &site.member)?;
    let client = portal::client(&site.lab, "")?;
    let works = || Ok(client.page("/sign-in").is_ok());
    drop(running);
    has(&is_reported(&site.member, works)?.doctor, "no portal runs")?;
    let running = portal::start(&site.lab, "gw", &site.member)?;
    is_cleared(&site.member, works)?;
    drop(running);
    site.finish()
}
