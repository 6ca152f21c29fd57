//! ML-DSA with the OpenSSL of Debian forky: its keys, chains and CRLs, and its verdict on ours.
//!
//! Neither strongSwan 6.1 nor Libreswan 5.2 has ML-DSA, so the foreign peer is a script.

use super::openssl::Files;
use evergate_cluster_tests::{Result, lab::Lab, member::binary, secs, until};
use std::fs;

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

/// The gateway's keys are in the three forms of RFC 9881 §6, and the last in PKCS #12.
const FILES: &str = r#"
for name in root upper lower own87; do key $name -algorithm ML-DSA-87; done
for name in own44 stolen heir; do key $name -algorithm ML-DSA-44; done
key own65 -algorithm ML-DSA-65
key gw44 -algorithm ML-DSA-44 -provparam ml-dsa.output_formats=seed-only
key gw65 -algorithm ML-DSA-65 -provparam ml-dsa.output_formats=priv-only
key gw87 -algorithm ML-DSA-87 -provparam ml-dsa.output_formats=seed-priv
authority root root
authority upper root
authority lower upper
authority old old
for name in own44 own65 own87 stolen; do host $name lower; done
host heir old
for name in gw gw44 gw65 gw87; do issue $name lower /CN=gw subjectAltName=DNS:gw.test; done
openssl pkcs12 -export -in gw87.chain -inkey gw87.key -passout pass:opensesame -out gw87.p12
revoke lower stolen
list lower
"#;

const GATEWAY: &str = "
[limits]
half_open_timeout = '10m'
[authorities]
root.cacert = 'root.pem'
lower = { cacert = 'lower.pem', crl = 'lower.crl' }
old.cacert = 'old.pem'
[secrets]
gw.file = 'gw.key'
gw44.file = 'gw44.key'
gw65.file = 'gw65.key'
gw87 = { file = 'gw87.p12', secret = 'opensesame' }
[pools.people]
addrs = '10.99.0.0/24'
[connections.people]
pools = ['people']
fragment_size = 576
local = { auth = 'pubkey', id = 'gw.test', certs = ['gw.chain', 'gw44.chain', 'gw65.chain', 'gw87.p12'] }
remote.auth = 'mldsa'
children.net.local_ts = ['10.10.2.0/24']
";

/// Runs a script in which `openssl` is that of forky.
fn run(files: &Files, script: &str) -> Result<String> {
    let evergate = fs::canonicalize(binary()?)?;
    files.run(&format!(
        "openssl() {{ '{TESTS}/scripts/forky-openssl' \"$@\"; }}\n\
         evergate() {{ {evergate:?} \"$@\"; }}\n{script}"
    ))
}

#[drill]
fn openssl_makes_and_checks_the_signatures_of_a_peer() -> Result<()> {
    let files = Files::made_by("")?;
    run(&files, FILES)?;
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let gateway = files.member(&lab, "gw", GATEWAY)?;
    let connect = |name: &str, bits: &str| {
        files.run(&format!(
            "ip netns exec {} /usr/bin/python3 -B '{TESTS}/devices/ml_dsa.py' {name} {bits}",
            lab.namespace(&host)
        ))
    };
    for bits in ["44", "65", "87"] {
        assert_eq!(connect(&format!("own{bits}"), bits)?, "connected\n");
    }
    for (name, cause) in [
        ("stolen", "the certificate or an issuer was revoked"),
        ("heir", "an issuer has an ECDSA P-256 key"),
    ] {
        assert!(connect(name, "44")?.starts_with("refused"), "{name}");
        let said = format!("the certificate of {name}.test is not accepted: {cause}");
        until(secs(30), &said, || Ok(gateway.log()?.contains(&said)))?;
    }
    drop(gateway);
    lab.passed();
    Ok(())
}

/// Follows the commands of docs/reference/certificates.md, for two gateways.
const OWN_AUTHORITY: &str = r#"
evergate pki user init pki --unlimited --key-type mldsa87
for name in gw peer1 former; do evergate pki user gateway pki --name $name.test; done
evergate pki user revoke pki --name former.test
echo opensesame >password
evergate pki user issue pki --name dave --password-file password
verify() { openssl verify -x509_strict -trusted pki/ca.pem -crl_check -CRLfile pki/crl.pem "$@"; }
verify pki/gateways/gw.test.pem pki/users/dave.pem
verify pki/gateways/former.test.pem 2>&1 || true
openssl x509 -in pki/gateways/gw.test.pem -noout -ext keyUsage
openssl pkcs12 -in pki/users/dave.p12 -passin file:password -noenc | openssl pkey -noout -text_pub | sed -n 1p
"#;

#[drill]
fn members_connect_with_what_our_authority_issues_and_openssl_accepts_it() -> Result<()> {
    let files = Files::made_by("")?;
    let said = run(&files, OWN_AUTHORITY)?;
    for part in ["certificate revoked", "Digital Signature\n", "ML-DSA-87"] {
        assert!(said.contains(part), "{said}");
    }
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let member = |host: &str, n: u8| {
        let other = 3 - n;
        let policy = format!(
            "[authorities.pki]\ncacert = 'pki/ca.pem'\ncrl = 'pki/crl.pem'\n\
             [secrets.own]\nfile = 'pki/gateways/{host}.test.key'\n\
             [connections.site]\nremote_addrs = ['192.0.2.{other}']\n\
             local = {{ auth = 'mldsa', certs = ['pki/gateways/{host}.test.pem'] }}\n\
             remote = {{ auth = 'mldsa87', revocation = 'strict' }}\n\
             children.net = {{ local_ts = ['10.20.{n}.0/24'], remote_ts = ['10.20.{other}.0/24'] }}"
        );
        files.member(&lab, host, &policy)
    };
    let peer = member("peer1", 1)?;
    let gateway = member("gw", 2)?;
    peer.ctl(&["--timeout", "90", "initiate", "site", "net"])?;
    assert!(peer.ctl(&["sas"])?.contains("CN=gw.test"));
    drop((peer, gateway));
    lab.passed();
    Ok(())
}
