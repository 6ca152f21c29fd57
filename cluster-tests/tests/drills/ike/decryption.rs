//! The capture decrypted by Wireshark with the member's key log: every message
//! decodes, and nothing that was secret is at rest in the clear.

use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::decrypt::{Decoded, decode};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::{Family::V4, walk};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::secrets::{Search, keys};
use evergate_cluster_tests::{Result, secs, until};

#[drill(key_log, finds("log", Invariant::Keys))]
fn wireshark_opens_everything_with_the_key_log() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    let flow = duo.traffic(V4, 10)?;
    flow.runs(50, secs(20))?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&first.child))?;
    duo.peer.rekey_ike(C1)?;
    duo.agree_on(1, |now| now.ike.is_disjoint(&first.ike))?;
    flow.runs(50, secs(20))?;
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    flow.runs(50, secs(20))?;
    duo.agree(1)?;
    let report = flow.stop();
    let keys = duo.member.key_log()?;
    // The capture may lag.
    let mut decoded = Decoded::default();
    until(secs(30), "the capture has all of it", || {
        decoded = decode(&duo.capture.copy()?, &keys)?;
        anyhow::ensure!(decoded.ike >= 8 && decoded.esp >= 300, "{decoded:?}");
        Ok(true)
    })?;
    assert_eq!(
        (decoded.ike_failed, decoded.esp_failed),
        (0, 0),
        "{decoded:?}"
    );
    report.has_no_duplicate()?;
    nothing_at_rest(&duo)?;
    duo.finish()?;
    Ok(())
}

/// Neither the pre-shared key nor a key of the key log is in the state or the log.
fn nothing_at_rest(duo: &Duo) -> Result<()> {
    let mut secrets = keys(&duo.member)?;
    assert!(secrets.len() > 4, "the key log is empty");
    secrets.insert(SECRET.as_bytes().to_vec());
    let search = Search::new(secrets);
    let mut files = walk(&duo.member.dir().join("state"))?;
    files.push(duo.member.log_path());
    assert!(files.len() > 1);
    for file in files {
        let found = search.finds(&std::fs::read(&file)?);
        Invariant::Keys.kept(!found, format_args!("a secret is in {}", file.display()))?;
    }
    Ok(())
}
