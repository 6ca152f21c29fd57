//! A site that was added is meant to be up.

use super::{Site, has, trace, words};
use anyhow::ensure;
use evergate_cluster_tests::outage::{Story, is_cleared, is_reported};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

#[drill(idle)]
fn a_site_comes_back_unless_it_is_disabled() -> Result<()> {
    let site = Site::start()?;
    let (member, works) = (&site.member, || site.works());
    has(
        &member.ctl(&words("terminate --connection branch"))?,
        "disabled=true",
    )?;
    is_cleared(member, works)?;
    site.branch.terminate("to-192-0-2-2")?;
    is_cleared(member, works)?;

    member.ctl(&words("set connection branch disabled=true"))?;
    until(secs(30), "the branch is refused", || {
        Ok(site.branch.logged("AUTHENTICATION_FAILED")? > 0)
    })?;
    ensure!(!works()?, "a disabled site has traffic");
    has(
        &trace(member, "10.10.2.10 10.10.1.1", false)?,
        "is disabled",
    )?;
    is_cleared(member, || Ok(true))?;
    member.ctl(&words("set connection branch disabled=false"))?;
    is_cleared(member, works)?;
    site.finish()
}

/// The branch has a wrong key for a while.
fn after_a_failed_login(site: Site) -> Result<()> {
    site.branch
        .load_text(&site.file.replace("secret = \"", "secret = \"wrong"))?;
    site.member.ctl(&words("terminate --connection branch"))?;
    has(
        &is_reported(&site.member, || site.works())?.doctor,
        "should be up",
    )?;
    site.branch.load_text(&site.file)?;
    is_cleared(&site.member, || site.works())?;
    site.finish()
}

#[drill(idle)]
fn a_site_comes_back_after_a_failed_login() -> Result<()> {
    after_a_failed_login(Site::start()?)
}

#[drill(idle)]
fn so_does_a_site_that_cannot_be_called() -> Result<()> {
    after_a_failed_login(Site::start_with(Esp::Plain, "--address 192.0.2.2", &[])?)
}

#[drill(idle)]
fn a_panic_costs_one_sa_and_raises_an_alert() -> Result<()> {
    let site = Site::start_with(
        Esp::InUdp,
        "--peer 192.0.2.1",
        &[("EVERGATE_PLANT", "sa-panic")],
    )?;
    site.branch.rekey_child("net")?;
    until(secs(30), "an alert is raised", || {
        Ok(Story::of(&site.member)?
            .alerts
            .to_string()
            .contains("ike-sa on m1"))
    })?;
    until(secs(60), "the site comes back", || site.works())?;
    site.finish()
}
