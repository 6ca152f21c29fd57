//! NIST's Public Key Interoperability Test Suite. Each end entity whose name has the expected
//! verdict signs an AUTH payload, for a connection that trusts the suite's anchor and has
//! `revocation = "strict"`. The other tests of the suite vary the initial policies, which are fixed
//! here.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use evergate_ike::{
    certificate::{
        Certificate, CertificateError, Crl, PeerCredentials, RevocationData, Verification,
    },
    policy::{Authority, Policy, RemoteAuth, RevocationPolicy},
    samples,
    signature::{Constraint, PeerSignature},
    wire::AuthMethod,
};
use evergate_model::UnixMillis;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A day in 2020. The suite's certificates are for 2010 to 2030.
const NOW: UnixMillis = UnixMillis(1_600_000_000_000);

const ANCHOR: &str = "TrustAnchorRootCertificate";

/// The tests that get the other verdict, each group with the beginning of that verdict. All
/// are refusals.
const DEVIATIONS: [(&str, &[&str]); 7] = [
    // A CRL must be signed by the key that signed the certificate.
    (
        "Err(RevocationUnknown",
        &[
            "ValidBasicSelfIssuedCRLSigningKeyTest6",
            "ValidBasicSelfIssuedNewWithOldTest4",
            "ValidBasicSelfIssuedOldWithNewTest1",
            "ValidDNnameConstraintsTest19",
            "ValidSelfIssuedinhibitAnyPolicyTest7",
            "ValidSelfIssuedinhibitAnyPolicyTest9",
            "ValidSelfIssuedinhibitPolicyMappingTest7",
            "ValidSelfIssuedpathLenConstraintTest15",
            "ValidSelfIssuedpathLenConstraintTest17",
            "ValidSelfIssuedrequireExplicitPolicyTest6",
            "ValidSeparateCertificateandCRLKeysTest19",
        ],
    ),
    // Indirect CRLs are not read.
    (
        "Err(RevocationUnknown",
        &[
            "ValidIDPwithindirectCRLTest22",
            "ValidIDPwithindirectCRLTest24",
            "ValidIDPwithindirectCRLTest25",
            "ValidcRLIssuerTest28",
            "ValidcRLIssuerTest29",
            "ValidcRLIssuerTest30",
            "ValidcRLIssuerTest33",
        ],
    ),
    // A CRL for some reasons only, or with a relative name, can revoke but not confirm.
    (
        "Err(RevocationUnknown",
        &[
            "ValiddistributionPointTest4",
            "ValiddistributionPointTest5",
            "ValiddistributionPointTest7",
            "ValidonlySomeReasonsTest18",
            "ValidonlySomeReasonsTest19",
        ],
    ),
    // An issuer's name must be encoded as in its own certificate, as RFC 5280 §4.1.2.6 asks of CAs.
    (
        "Err(UnknownIssuer",
        &[
            "ValidNameChainingCapitalizationTest5",
            "ValidNameChainingWhitespaceTest3",
            "ValidNameChainingWhitespaceTest4",
            "ValidRolloverfromPrintableStringtoUTF8StringTest10",
            "ValidUTF8StringCaseInsensitiveMatchTest11",
        ],
    ),
    // Serial numbers have no sign (RFC 5280 §4.1.2.2), so the revocation of -1 also hits 255.
    ("Err(Revoked", &["ValidNegativeSerialNumberTest14"]),
    // DSA is not supported (RFC 8247 §3.1).
    (
        "Err(Key",
        &[
            "ValidDSAParameterInheritanceTest5",
            "ValidDSASignaturesTest4",
        ],
    ),
    // x509-cert reads no date before 1970.
    ("Err(Malformed", &["Validpre2000UTCnotBeforeDateTest3"]),
];

fn fetched() -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/pkits");
    let output = Command::new(script)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success(), "the suite cannot be fetched");
    String::from_utf8(output.stdout).unwrap().trim_end().into()
}

/// The contents of a directory's files, by their names without the extension.
fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let paths = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let named = paths.map(|path| {
        let name = path.file_stem().unwrap().to_str().unwrap();
        (name.to_owned(), fs::read(&path).unwrap())
    });
    named.collect()
}

/// Knows all intermediate CAs, also those that a configuration would refuse, so that the validation
/// has to find their faults.
fn policy(certificates: &BTreeMap<String, Vec<u8>>) -> Policy {
    let anchor = Certificate::parse(&certificates[ANCHOR]).unwrap();
    let anchor = Authority::new(ANCHOR.to_owned(), &anchor).unwrap();
    let issuers = certificates
        .iter()
        .filter(|(name, _)| !name.ends_with("EE"));
    let authorities = issuers.map(|(name, der)| Authority {
        name: name.clone(),
        certificate: der.clone(),
        ..anchor.clone()
    });
    let mut connection = samples::connection();
    connection.auth.remote = RemoteAuth::Pubkey {
        constraint: Constraint::default(),
        authorities: vec![anchor.clone()].into(),
        certificates: Vec::new(),
        raw_keys: Vec::new(),
        ipseckey: None,
        revocation: RevocationPolicy::Strict,
    };
    Policy {
        authorities: authorities.collect(),
        connections: [connection].into_iter().collect(),
        ..Policy::default()
    }
}

fn verify(policy: &Policy, crls: &[&Crl], der: &[u8], key: &[u8]) -> Result<(), CertificateError> {
    let certificate = Certificate::parse(der)?;
    let octets = b"the signed octets".to_vec();
    let key = RsaKeyPair::from_pkcs8(key).unwrap();
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        &octets,
        &mut signature,
    )
    .unwrap();
    let verification = Verification {
        id: certificate.title().unwrap(),
        credentials: PeerCredentials {
            certificates: vec![certificate.der],
            ..PeerCredentials::default()
        },
        signed: PeerSignature::parse(AuthMethod::RSA, &signature).unwrap(),
        octets,
        candidates: vec![policy.connections[0].name.clone()],
        round: 0,
    };
    let known = RevocationData {
        crls,
        ..RevocationData::default()
    };
    verification.run(policy, NOW, Some(known)).map(drop)
}

#[test]
fn only_the_listed_paths_get_another_verdict_than_nists() {
    let suite = fetched();
    let [certificates, crls, keys] = ["certs", "crls", "keys"].map(|name| files(&suite.join(name)));
    let policy = policy(&certificates);
    let crls = Vec::from_iter(crls.values().filter_map(|der| Crl::parse(der).ok()));
    let crls = Vec::from_iter(&crls);
    let mut wrong = Vec::new();
    for (name, key) in &keys {
        let verdict = match verify(&policy, &crls, &certificates[name], key) {
            Err(error) if error.is_status_unknown() => "Err(RevocationUnknown)".to_owned(),
            verdict => format!("{verdict:?}"),
        };
        let name = name.trim_end_matches("EE");
        let expected = match DEVIATIONS.iter().find(|(_, names)| names.contains(&name)) {
            Some((verdict, _)) => verdict,
            None if name.starts_with("Valid") => "Ok",
            None => "Err",
        };
        if !verdict.starts_with(expected) {
            wrong.push(format!("{name}: {verdict}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(keys.len(), 203);
}
