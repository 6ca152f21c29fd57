//! The certificate of one member is revoked, and the others keep theirs.

use anyhow::{Context, bail, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

#[drill(quick)]
fn a_revoked_member_is_cut_off_and_a_new_certificate_does_not_bring_it_back() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let authority = trio.lab.dir().join("pki/ca");
    let authority = authority.to_str().context("path")?;
    let crl = format!("[cluster]\ncrl = \"{authority}/ca.crl\"\n");
    for member in &mut trio.members {
        member.reconfigure("[cluster]\n", &crl)?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    let up = trio.up(G)?;
    let stolen = trio.active(G)?;
    let name = format!("m{}", stolen + 1);
    let pki = |command| run(&[&binary()?, "pki", command, "--name", &name, authority]);

    // Its connections are open, and it goes on using them.
    pki("revoke")?;
    let others = [1, 2].map(|step| (stolen + step) % MEMBERS);
    until(secs(60), "another member serves the gateway", || {
        Ok(trio.serves(others[0], G)? || trio.serves(others[1], G)?)
    })?;
    trio.keeps(G, &up)?;
    trio.traffic(V4, 5)?.runs(20, secs(20))?;
    // The revoked member may still believe that it leads, so only the others are asked.
    let silence = || {
        for n in others {
            if trio.members[n].status()?["leads"] == true {
                let heard = trio.member(n, &name)?["acknowledged_ms"].as_u64();
                return Ok(heard.unwrap_or(u64::MAX));
            }
        }
        bail!("neither of the others leads")
    };
    until(secs(60), "it is not heard", || Ok(silence()? > 3000))?;

    pki("issue")?;
    let has_logged = |text| Ok(trio.members[stolen].log()?.contains(text));
    until(secs(60), "it names the cause", || {
        has_logged("member-key-unlisted")
    })?;
    ensure!(silence()? > 3000, "the certificate has admitted it");
    trio.lab.passed();
    Ok(())
}
