//! What members have verified about peers' certificates.

use super::{announce, apply, register, restored};
use crate::{Command, CrlRecord, MAX_CRL_RECORDS, State};
use evergate_ike::{
    certificate::{Certificate, CertificateRef, CertificateStatus, StatusSource},
    signature::KeyKind,
};
use evergate_model::UnixMillis;

pub(super) fn revocation() -> CertificateStatus {
    let certificate = Certificate {
        der: Vec::new(),
        subject: Vec::new(),
        issuer: Vec::new(),
        serial: vec![7],
        spki: Vec::new(),
        key: KeyKind::P256,
        key_id: None,
        names: Vec::new(),
        principals: Vec::new(),
        not_before: UnixMillis(0),
        not_after: UnixMillis(9),
        is_ca: true,
        may_sign: true,
        may_certify: true,
        may_revoke: true,
        names_status_source: true,
        announces_delta: false,
        crl_uris: Vec::new(),
        ocsp_uris: Vec::new(),
    };
    CertificateStatus {
        of: CertificateRef::of(&certificate, &certificate),
        source: StatusSource::Crl,
        revoked: true,
        as_of: UnixMillis(1),
        until: UnixMillis(2),
        checked: UnixMillis(1),
        not_after: certificate.not_after,
    }
}

pub(super) fn crl(uri: &str, signer: u8, date: u8) -> Command {
    Command::NoteCrl(Box::new(CrlRecord {
        uri: uri.to_owned(),
        signer: vec![signer],
        digest: [date; 32],
        this_update: UnixMillis(date.into()),
    }))
}

pub(super) fn latest_format() -> State {
    let mut state = State::new();
    apply(&mut state, register("a", 1));
    apply(&mut state, announce("a", 1, 3));
    state
}

#[test]
fn a_revocation_outlasts_snapshots_restores_and_dates() {
    let mut state = latest_format();
    apply(&mut state, Command::NoteStatuses(vec![revocation()]));
    apply(&mut state, crl("http://ca/", 1, 1));
    super::apply_at(&mut state, u64::MAX / 4, Command::NoteStatuses(Vec::new()));
    let next = restored(&state).next_generation();
    assert!(next.statuses().about(revocation().of).eq([revocation()]));
    assert_eq!(next.crls().len(), 1);
}

#[test]
fn a_crl_gives_way_only_to_a_later_one_of_its_signer() {
    let mut state = latest_format();
    for (signer, date) in [(1, 5), (1, 4), (2, 3), (2, 6)] {
        apply(&mut state, crl("http://ca/", signer, date));
    }
    assert!(state.crls().iter().map(|crl| crl.digest[0]).eq([5, 6]));
    for n in 0..MAX_CRL_RECORDS {
        apply(&mut state, crl(&n.to_string(), 1, 1));
    }
    assert_eq!(state.crls().len(), MAX_CRL_RECORDS);
}
