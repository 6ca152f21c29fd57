//! A site that was added is meant to be up.

use super::{ACCEPT_CALLS, DROP_CALLS, Site, has, trace, words};
use anyhow::ensure;
use evergate_cluster_tests::outage::{Story, is_cleared, is_reported};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, lab::Lab, member::Member, secs, until};

#[drill(idle)]
fn a_site_comes_back_unless_it_is_disabled() -> Result<()> {
    let site = Site::start()?;
    let member = &site.member;
    let works = || site.works();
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

#[drill(idle)]
fn a_site_that_is_set_up_late_gets_one_tunnel() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    lab.exec(&host, &["nft", DROP_CALLS])?;
    let member = Member::start_with(&lab, "gw", &[], &[], &[])?;
    let file = member.ctl(&words(
        "site add branch --peer 192.0.2.1 --remote-net 10.10.1.0/24 --local-net 10.10.2.0/24",
    ))?;
    let attempts = || {
        let sas: Vec<serde_json::Value> = serde_json::from_str(&member.ctl(&words("sas --json"))?)?;
        anyhow::Ok(
            sas.iter()
                .filter(|sa| sa["phase"] != "IKE_PHASE_ESTABLISHED")
                .count(),
        )
    };
    until(secs(30), "the member calls", || Ok(attempts()? == 1))?;

    let wrong = file.replace(" proposals = ", " proposals = aes128-sha1-modp2048 # ");
    let branch = StrongSwan::shipped(&lab, &host, Esp::InUdp, &wrong)?;
    until(secs(30), "the history has the refused proposal", || {
        Ok(member
            .ctl(&words("events --connection branch"))?
            .contains("no acceptable IKE proposal"))
    })?;

    branch.load_text(&file)?;
    let tunnels = || anyhow::Ok(Spis::of(&branch.sas()?).child.len());
    until(secs(60), "the branch has called", || Ok(tunnels()? == 1))?;
    lab.exec(&host, &["nft", ACCEPT_CALLS])?;
    until(secs(120), "the member's call ends", || Ok(attempts()? == 0))?;
    ensure!(tunnels()? == 1, "the branch has a second tunnel");
    member.ctl(&["doctor"])?;
    drop((branch, member));
    lab.passed();
    Ok(())
}

#[drill(everything)]
fn strongswan_6_gets_the_hybrid_key_exchange_by_the_line_in_its_file() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let member = Member::start_with(&lab, "gw", &[], &[], &[])?;
    let file = member.ctl(&words(
        "site add branch --peer 192.0.2.1 --remote-net 10.10.1.0/24 --local-net 10.10.2.0/24",
    ))?;
    let file = file.replace("# proposals = ", "proposals = ");
    let branch = StrongSwan::shipped(&lab, &host, Esp::Plain, &file)?;
    until(secs(60), "the tunnel is up", || {
        Ok(!Spis::of(&member.sas()?).child.is_empty())
    })?;
    has(&member.ctl(&words("sas --json"))?, "mlkem768")?;
    drop((branch, member));
    lab.passed();
    Ok(())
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
