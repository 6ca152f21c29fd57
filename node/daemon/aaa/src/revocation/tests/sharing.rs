//! What one member has verified, all know (invariant 20).

use super::*;
use rcgen::PublicKeyData;
use std::path::Path;
use tokio_util::task::AbortOnDropHandle;

/// A CRL of several pieces.
fn long_list(key: &KeyPair, year: i32) -> Vec<u8> {
    let revoked = (1..20_000_u64).map(|serial| RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let crl = CertificateRevocationListParams {
        this_update: date_time_ymd(year, 1, 1),
        next_update: date_time_ymd(2030, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let authority = CertificateParams::default();
    let signed = crl.signed_by(&Issuer::from_params(&authority, key));
    signed.unwrap().der().to_vec()
}

fn member(
    log: &MemoryLog,
    directory: &Path,
    other: Option<&Arc<Revocations>>,
) -> (Arc<Revocations>, AbortOnDropHandle<()>) {
    let connections = Arc::new(Loopback(other.cloned()));
    let own = Revocations::new(ReplicatedLog::new(log.clone()), connections, 1 << 20);
    let own = Arc::new(own);
    let (keeper, directory, applied) = (Arc::clone(&own), directory.to_owned(), log.1.subscribe());
    let keeper = tokio::spawn(async move { keeper.keep_copies(directory, applied).await });
    (own, AbortOnDropHandle::new(keeper))
}

/// Whether a directory has this CRL, and no other.
fn has_only(directory: &Path, crl: &[u8]) -> bool {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let contents = Vec::from_iter(files.map(|file| std::fs::read(file.path()).ok()));
    contents == [Some(crl.to_vec())]
}

#[tokio::test]
async fn a_verified_list_reaches_all_members_and_outlasts_them_and_its_server() {
    let dir = tempfile::tempdir().unwrap();
    let [published, first_dir, second_dir, third_dir] =
        ["ca.crl", "1", "2", "3"].map(|name| dir.path().join(name));
    let uris = [format!("file:{}", published.display())];
    let key = KeyPair::generate().unwrap();
    let [old, new] = [2024, 2025].map(|year| long_list(&key, year));
    let log = MemoryLog::default();
    let (first, first_keeper) = member(&log, &first_dir, None);
    let (_second, second_keeper) = member(&log, &second_dir, Some(&first));

    // Nothing is shared before a login has verified the list. That one vouches for the next.
    std::fs::write(&published, &old).unwrap();
    let found = first.crls.at(&uris, &[], NOW).await;
    assert!(first.crls.verified().is_empty());
    assert!(found[0].is_signed_by(&key.subject_public_key_info()));
    first.examined.notify_one();
    until(|| has_only(&second_dir, &old)).await;
    std::fs::write(&published, &new).unwrap();
    first.refresh(NOW).await;
    first.crls.at(&uris, &[], NOW).await;
    until(|| has_only(&first_dir, &new) && has_only(&second_dir, &new)).await;

    // After a restart the server replays the old list.
    drop((first_keeper, second_keeper));
    std::fs::write(&published, &old).unwrap();
    let (restarted, _keeper) = member(&log, &second_dir, None);
    restarted
        .is_restored
        .subscribe()
        .wait_for(|so| *so)
        .await
        .unwrap();
    let found = restarted.crls.at(&uris, &[], NOW).await;
    assert!(found.iter().any(|crl| crl.der() == new));

    // A member that can get the new list from nobody knows that the old one is outdated.
    let (alone, _keeper) = member(&log, &third_dir, None);
    let found = alone.crls.at(&uris, &[], NOW).await;
    let in_force = log.0.lock().crls().to_vec();
    assert!(found.len() == 1 && alone.crls.outdated(&in_force) == found);
}
