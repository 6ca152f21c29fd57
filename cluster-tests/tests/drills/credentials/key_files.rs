//! Our own keys and certificates, in the files that people are given.

use super::openssl::Files;
use evergate_cluster_tests::{
    Result,
    connection::{Auth, Connection},
    lab::{Family::V4, Lab},
    pki::Certificate,
    sa::Endpoint,
    strongswan::{Esp, StrongSwan},
};

const FILES: &str = r#"
authority root root
authority between root
host gw between
echo passphrase >passphrase
encrypt() { openssl pkcs8 -topk8 -in gw.key -passout file:passphrase "$@"; }
encrypt -v2 des3 -out des3.key
encrypt -v1 PBE-SHA1-3DES -out pbe.key
encrypt -v2 aes256 -v2prf hmacWithSHA512 -outform DER -out aes.der
openssl ec -in gw.key -des3 -passout file:passphrase -out traditional.key 2>/dev/null
bundle() { openssl pkcs12 -export -inkey gw.key -in gw.chain "$@"; }
bundle -passout file:passphrase -out new.p12
bundle -passout file:passphrase -legacy -out old.p12
bundle -passout pass: -out open.p12
openssl pkcs12 -in new.p12 -passin file:passphrase -passout pass:passphrase -out unpacked.pem
cat des3.key gw.chain >both.pem
cat root.pem between.pem gw.pem >reversed.pem
for file in gw.key gw.chain; do sed '1s/^/\xef\xbb\xbf/; s/$/\r/' $file >windows-$file; done
openssl crl2pkcs7 -nocrl -certfile gw.chain -outform DER -out chain.p7b
openssl req -new -key gw.key -subj /CN=gw -out gw.csr
touch empty.pem
install -m 644 gw.key public.key
host expired between '' -days -1
host soon between
touch dated.index && echo 01 >dated.serial
printf '[ca]\ndefault_ca=it\n[it]\ndatabase=dated.index\nserial=dated.serial\npolicy=any\n[any]\nCN=supplied\n' >dated.cnf
openssl req -new -key soon.key -subj /CN=soon -out soon.csr
openssl ca -batch -notext -config dated.cnf -cert between.pem -keyfile between.key -md sha256 \
    -outdir . -startdate 250101000000Z -days 3 -extfile soon.ext -in soon.csr 2>/dev/null |
    cat - between.chain >soon.chain
"#;

/// A policy with this certificate and key. `key` may go on with further lines.
fn policy(certificate: &str, key: &str) -> String {
    format!(
        "[connections.c1]\nlocal = {{ id = 'gw.test', certs = ['{certificate}'] }}\n\
         remote = {{ id = 'peer1.test', cacerts = ['root.pem'] }}\n\
         children.c1 = {{ local_ts = ['10.10.2.0/24'], remote_ts = ['10.10.1.1'] }}\n\
         [secrets.gw]\nfile = '{key}'\nsecret_file = 'passphrase'\n"
    )
}

#[drill]
fn every_usual_file_is_read_and_every_other_is_named() -> Result<()> {
    let files = Files::made_by(FILES)?;
    for (certificate, key) in [
        ("gw.chain", "des3.key"),
        ("gw.chain", "pbe.key"),
        ("gw.chain", "aes.der"),
        ("gw.chain", "traditional.key"),
        ("gw.chain", "new.p12"),
        ("new.p12", "new.p12"),
        ("old.p12", "old.p12"),
        ("open.p12", "gw.key"),
        ("unpacked.pem", "unpacked.pem"),
        ("both.pem", "both.pem"),
        ("reversed.pem", "gw.key"),
        ("windows-gw.chain", "windows-gw.key"),
    ] {
        let (good, said) = files.check(&policy(certificate, key))?;
        assert!(
            good && said.lines().count() == 1,
            "{certificate}, {key}: {said}"
        );
    }
    let (good, said) = files.check(&policy("gw.chain", "public.key"))?;
    assert!(
        good && said.contains("everybody may read public.key"),
        "{said}"
    );
    files.run("echo wrong >passphrase")?;
    for (certificate, key, cause) in [
        ("new.p12", "new.p12", "the passphrase is wrong"),
        ("gw.chain", "pbe.key", "the passphrase is wrong"),
        ("gw.chain", "gw.pem", "the file holds only a certificate"),
        ("gw.chain", "missing.key", "cannot read missing.key"),
        (
            "new.p12",
            "gw.key",
            "the file is PKCS #12, expected a [secrets.NAME]",
        ),
        (
            "between.pem",
            "gw.key",
            "only certificates of authorities (O=Example, CN=between)",
        ),
        ("empty.pem", "gw.key", "the file is empty"),
        (
            "gw.csr",
            "gw.key",
            "the file is a certificate signing request",
        ),
        ("chain.p7b", "gw.key", "the file is PKCS #7"),
        ("gw.key", "gw.key", "the file is a private key"),
    ] {
        // What follows from the cause is left out.
        let (good, said) = files.check(&policy(certificate, key))?;
        let is_right = !good && said.contains(cause) && said.lines().count() == 1;
        assert!(is_right, "{certificate}, {key}: {said}");
    }
    Ok(())
}

#[drill]
fn a_certificate_of_ours_that_peers_will_refuse_is_warned_of_everywhere() -> Result<()> {
    let files = Files::made_by(FILES)?;
    let second = policy("soon.chain", "soon.key").replace("c1", "c2");
    let second = second.replace("secrets.gw", "secrets.soon");
    let both = policy("expired.chain", "expired.key") + &second;
    let mut lab = Lab::new(1500)?;
    let member = files.member(&lab, "gw", &both)?;
    // It fails because it has found something.
    let doctor = member.ctl(&["doctor"]).unwrap_or_else(|e| format!("{e:#}"));
    for said in [files.check(&both)?.1, member.log()?, doctor] {
        for words in [
            "certificate expired",
            "expires in 2 days",
            "does not name gw.test",
        ] {
            assert!(said.contains(words), "{words}: {said}");
        }
    }
    lab.passed();
    Ok(())
}

#[drill]
fn strongswan_and_we_sign_with_keys_for_pss_and_ours_is_in_pkcs12() -> Result<()> {
    let files = Files::made_by(
        "authority root root; authority between root; echo passphrase >passphrase
        for name in gw peer1; do key $name -algorithm RSA-PSS; host $name between; done
        openssl pkcs12 -export -inkey gw.key -in gw.chain -passout file:passphrase -out gw.p12",
    )?;
    let certificate = Certificate {
        own: files.path("peer1.pem"),
        chain: files.path("peer1.chain"),
        between: files.path("between.pem"),
        key: files.path("peer1.key"),
        public: files.path("peer1.pem"),
        root: files.path("root.pem"),
        serial: 0,
    };
    let mut connection = Connection::peer(1, V4);
    let auth = "rsa/pss-sha256".to_owned();
    connection.local_auth = Auth::Certificate { auth, certificate };
    connection.remote_auth = connection.local_auth.clone();
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let _member = files.member(&lab, "gw", &policy("gw.p12", "gw.p12"))?;
    let peer = StrongSwan::start(&lab, &host, Esp::InUdp, &[connection])?;
    peer.initiate("c1", "c1")?;
    let log = peer.log()?;
    assert!(
        log.contains("'gw.test' with RSA_EMSA_PSS_SHA2_256"),
        "{log}"
    );
    lab.passed();
    Ok(())
}
