//! What one member has verified, all know (invariant 20).

use super::*;
use rcgen::PublicKeyData;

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

/// Whether a member has a copy of this CRL, and of no other.
fn has_only(state_dir: &Path, crl: &[u8]) -> bool {
    let files = std::fs::read_dir(state_dir.join("crls"))
        .into_iter()
        .flatten()
        .flatten();
    let contents = Vec::from_iter(files.map(|file| std::fs::read(file.path()).ok()));
    contents == [Some(crl.to_vec())]
}

#[tokio::test]
async fn a_verified_list_reaches_all_members_and_outlasts_them_and_its_server() {
    let key = KeyPair::generate().unwrap();
    let [old, new] = [2024, 2025].map(|year| long_list(&key, year));
    for is_finalised in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let [published, first_dir, second_dir, third_dir] =
            ["ca.crl", "1", "2", "3"].map(|name| dir.path().join(name));
        let uris = [format!("file:{}", published.display())];
        let log = MemoryLog::default();
        if is_finalised {
            finalise(&log).await;
        }
        let [(first, first_keeper), (second, second_keeper)] =
            members(&log, &log.1, [&first_dir, &second_dir]);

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
        let version = second.uncommitted.backlog.borrow().version;
        until(|| *second.uncommitted.safe_version.borrow() >= version).await;
        assert_eq!(log.0.lock().crls().len(), usize::from(is_finalised));

        // After a restart the server replays the old list.
        drop((first_keeper, second_keeper));
        std::fs::write(&published, &old).unwrap();
        let [(restarted, _keeper)] = members(&log, &log.1, [&second_dir]);
        until(|| *restarted.is_restored.borrow()).await;
        let found = restarted.crls.at(&uris, &[], NOW).await;
        assert!(found.iter().any(|crl| crl.der() == new));

        // A member that can get the new list from nobody knows that the old one is outdated.
        finalise(&log).await;
        until(|| !log.0.lock().crls().is_empty()).await;
        let [(alone, _keeper)] = members(&log, &log.1, [&third_dir]);
        let found = alone.crls.at(&uris, &[], NOW).await;
        let in_force = alone.uncommitted.crls_in_force();
        assert!(found.len() == 1 && alone.crls.outdated(&in_force) == found);
    }
}

#[tokio::test]
async fn a_new_signer_that_one_member_has_accepted_is_no_fault_at_another() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.crl");
    let uris = [format!("file:{}", path.display())];
    let log = MemoryLog::default();
    let dirs = ["owner", "standby"].map(|name| dir.path().join(name));
    let [(owner, _first), (standby, _second)] = members(&log, &log.1, [&dirs[0], &dirs[1]]);
    for (year, failures) in [(2024, 0), (2025, 1)] {
        let key = KeyPair::generate().unwrap();
        std::fs::write(&path, long_list(&key, year)).unwrap();
        standby.crls.refresh().await;
        let fetched = standby.crls.at(&uris, &[], NOW).await.remove(0);
        assert_eq!(standby.outages(NOW).len(), failures);

        let keys = [key.subject_public_key_info()];
        owner.crls.refresh().await;
        assert!(owner.crls.at(&uris, &keys, NOW).await[0].is_signed_by(&keys[0]));
        owner.examined.notify_one();
        until(|| fetched.signer().is_some() && standby.outages(NOW).is_empty()).await;
    }
}
