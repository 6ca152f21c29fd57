//! Log messages for a tunnel that does not come up, and changes of the log filter.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

/// The member's lines about failures since an offset in its log.
fn failures(duo: &Duo, since: usize) -> Result<Vec<String>> {
    let log = duo.member.log()?;
    let lines = log[since..]
        .lines()
        .filter(|line| line.contains(" refused_by="));
    Ok(lines.map(str::to_owned).collect())
}

/// Has the peer make a mistake, and tries twice from each end. Each end's tries must leave one
/// line, which holds these texts; or none if there are no texts.
fn explains(
    duo: &Duo,
    mistake: impl Fn(&mut Connection),
    [by_peer, by_us]: [&[&str]; 2],
) -> Result<()> {
    let mut wrong = duo.connection.clone();
    mistake(&mut wrong);
    duo.peer.load(&[wrong])?;
    let sides: [(&dyn Endpoint, _); 2] = [(&duo.peer, by_peer), (&duo.member, by_us)];
    for (initiator, texts) in sides {
        let since = duo.member.log()?.len();
        for _ in 0..2 {
            refused(initiator.initiate(C1, C1))?;
            // An IKE SA outlives a refused Child SA; otherwise there is nothing to end.
            let _ = duo.member.terminate(C1);
            until(secs(20), "no IKE SA is left", || {
                Ok(duo.peer.sas()?.is_empty())
            })?;
        }
        let lines = failures(duo, since)?;
        let is_complete = |line: &String| {
            texts
                .iter()
                .chain(&[" advice=\""])
                .all(|t| line.contains(t))
        };
        ensure!(
            lines.len() == usize::from(!texts.is_empty()) && lines.iter().all(is_complete),
            "{texts:?}: {lines:#?}"
        );
    }
    Ok(())
}

#[drill]
fn one_line_tells_both_ends_proposals_and_selectors() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| {
        c.proposals = vec!["aes256gcm16-prfsha384-x25519".into()];
        c.esp = vec!["aes256gcm16".into()];
        c.local_ts.truncate(1);
        c.remote_ts.truncate(1);
    });
    setup.gateway.limits = "block_threshold = 0".into();
    let duo = Duo::start(&setup)?;
    let us = "refused_by=\"us\"";
    let peer = "refused_by=\"peer\"";
    let ours = "ours=\"aes256gcm16-prfsha384-x25519\"";
    let theirs = "theirs=\"aes128-sha1-prfsha1-modp1024(unsupported)\"";
    let old = |c: &mut Connection| c.proposals = vec!["aes128-sha1-modp1024".into()];
    explains(&duo, old, [&[us, theirs, ours], &[peer, ours]])?;
    let group = |c: &mut Connection| c.proposals = vec!["aes256gcm16-prfsha384-ecp256".into()];
    explains(
        &duo,
        group,
        [&[us, "differs=\"only the key exchange\""], &[]],
    )?;
    let theirs = "theirs=\"aes128gcm16-noesn\"";
    let ours = "ours=\"aes256gcm16-noesn\"";
    let esp = |c: &mut Connection| c.esp = vec!["aes128gcm16".into()];
    explains(&duo, esp, [&[us, theirs, ours], &[peer, ours]])?;
    let theirs = "theirs=\"local_ts 10.66.0.0/16 remote_ts 10.10.1.1/32\"";
    let ours = "ours=\"c1: local_ts 10.10.2.0/24 remote_ts 10.10.1.1/32\"";
    let selectors = |c: &mut Connection| c.remote_ts = vec!["10.66.0.0/16".into()];
    explains(&duo, selectors, [&[us, theirs, ours], &[peer, ours]])?;
    let theirs = "theirs=\"local.id other.test remote.id peer1.test\"";
    let ours = "ours=\"c1: local.id gw.test remote.id peer1.test\"";
    let mut wrong = duo.connection.clone();
    wrong.remote_id = "other.test".into();
    duo.peer.load(&[wrong])?;
    let since = duo.member.log()?.len();
    refused(duo.peer.initiate(C1, C1))?;
    until(secs(20), "the log names the identities", || {
        let lines = failures(&duo, since)?.concat();
        ensure!(lines.contains(theirs) && lines.contains(ours), "{lines}");
        ensure!(
            lines.contains("other.test, which it wants us to be"),
            "{lines}"
        );
        Ok(true)
    })?;
    duo.finish().map(drop)
}

#[drill]
fn one_line_tells_which_certificate_is_refused() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.certify(&pki, Key::P256, "pubkey")?;
    setup.gateway.limits = "block_threshold = 0".into();
    let duo = Duo::start(&setup)?;
    let expired = pki.issue_expired("peer1.test", Key::P256)?;
    let serial = format!("theirs=\"serial {:04x}, valid ", expired.serial);
    let texts = [
        "has expired",
        &serial,
        "to 2024-01-01T00:00:00Z, subject (C=CH, O=Drill, CN=peer1.test), issuer (C=CH, ",
        "names peer1.test",
    ];
    let present = |c: &mut Connection| c.local_auth = Auth::pubkey(expired.clone());
    // We refuse it in either role, so our own tries have no new cause.
    explains(&duo, present, [&texts, &[]])?;
    let early = pki.issue_postdated("peer1.test", Key::P256)?;
    let texts = [
        "is not valid yet",
        "2110-01-01T00:00:00Z to 2120-01-01T00:00:00Z",
        "check our clock",
    ];
    let present = |c: &mut Connection| c.local_auth = Auth::pubkey(early.clone());
    explains(&duo, present, [&texts, &[]])?;
    duo.finish().map(drop)
}

#[drill]
fn the_log_level_changes_at_run_time_and_a_wrong_one_changes_nothing() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    let level = |filter: &[&str]| duo.member.ctl(&[&["log-level"], filter].concat());
    let established = || -> Result<usize> {
        duo.member.initiate(C1, C1)?;
        duo.member.terminate(C1)?;
        Ok(duo.member.log()?.matches("ike-established").count())
    };
    assert_eq!(level(&["warn"])?, "warn (was info)\n");
    assert_eq!(established()?, 0);
    for wrong in ["verbose", "evergate=loud", "a=info,", &"info,".repeat(1000)] {
        level(&[wrong]).err().context("it was taken")?;
    }
    assert_eq!(level(&[])?, "warn\n");
    level(&["warn,evergate_gateway=info"])?;
    assert_eq!(established()?, 1);
    assert!(level(&["h2=off"])?.starts_with("info,h2=off "));
    duo.finish().map(drop)
}
