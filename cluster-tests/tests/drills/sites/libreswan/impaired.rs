//! Libreswan's `--impair` switches, with which its authors test their own daemon.

use super::{Ends, SITE, site};
use anyhow::{Context, ensure};
use evergate_cluster_tests::libreswan::{Release, Setup};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};

/// pluto's words for a tunnel that is up, and for a request without an answer.
const UP: &str = "established Child SA";
const NO_ANSWER: &str = "retransmission";

/// Switches, and what pluto then logs of its handshake.
const HANDSHAKES: &[(&str, &str)] = &[
    // What a receiver has to ignore (RFC 7296 §2.5, §3.1 to §3.5).
    ("minor_version_bump", UP),
    ("send_bogus_isakmp_flag", UP),
    ("send_bogus_payload_flag", UP),
    ("send_nonzero_reserved", UP),
    ("send_nonzero_reserved_id", UP),
    ("add_unknown_v2_payload_to:IKE_SA_INIT", UP),
    ("add_unknown_v2_payload_to:IKE_AUTH", UP),
    ("add_unknown_v2_payload_to_sk:IKE_AUTH", UP),
    ("send_no_idr", UP),
    ("v2_proposal_integ:allow-none", UP),
    ("ikev2_add_ike_transform:0x1ffff", UP),
    ("ikev2_add_child_transform:0x1ffff", UP),
    // Repetitions (RFC 7296 §2.1).
    ("jacob_two_two", UP),
    ("duplicate_outbound", UP),
    ("drop_inbound:1", UP),
    // What it has to refuse.
    ("major_version_bump", "INVALID_MAJOR_VERSION"),
    (
        "add_unknown_v2_payload_to:IKE_SA_INIT unknown_v2_payload_critical",
        "UNSUPPORTED_CRITICAL_PAYLOAD",
    ),
    (
        "add_unknown_v2_payload_to_sk:IKE_AUTH unknown_v2_payload_critical",
        "UNSUPPORTED_CRITICAL_PAYLOAD",
    ),
    ("ike_key_length_attribute:0", "NO_PROPOSAL_CHOSEN"),
    ("ike_key_length_attribute:duplicate", "NO_PROPOSAL_CHOSEN"),
    ("child_key_length_attribute:0", "NO_PROPOSAL_CHOSEN"),
    ("v2_proposal_dh:omit", "NO_PROPOSAL_CHOSEN"),
    ("number_of_TSi_selectors:0", "INVALID_SYNTAX"),
    ("number_of_TSr_selectors:2", "INVALID_SYNTAX"),
    // INVALID_SYNTAX is for protected messages only (RFC 7296 §3.10.1).
    ("ke_payload:omit", NO_ANSWER),
    ("ke_payload:empty", NO_ANSWER),
    ("ke_payload:0", NO_ANSWER),
    ("ike_initiator_spi:0", NO_ANSWER),
    // The member is none the worse for all that.
    ("", UP),
];

#[drill]
fn faulty_handshakes_are_tolerated_or_refused_as_rfc_7296_says() -> Result<()> {
    let lines = [
        &SITE[..],
        &["ike=aes_gcm256-sha2_256;dh19", "esp=aes_gcm256"],
    ]
    .concat();
    let mut ends = Ends::start(&Setup::new(Release::V5, &lines), site(), &[])?;
    let children = || -> Result<usize> { Ok(Spis::of(&ends.member.sas()?).child.len()) };
    for &(switches, expected) in HANDSHAKES {
        ends.peer
            .impair(&Vec::from_iter(switches.split_whitespace()))?;
        until(secs(30), "the last tunnel has ended", || {
            Ok(children()? == 0)
        })?;
        let earlier = ends.peer.log()?.len();
        ends.peer.whack("--initiate")?;
        until(secs(30), expected, || {
            let log = ends.peer.log()?.split_off(earlier);
            // The switches turn on debugging, whose lines name all kinds of notifies.
            let said = String::from_iter(log.split_inclusive('\n').filter(|l| !l.contains(": | ")));
            ensure!(said.contains(expected), "{said}");
            Ok(true)
        })
        .context(switches)?;
        ensure!(children()? == usize::from(expected == UP), "{switches}");
    }
    ends.lab.passed();
    Ok(())
}
