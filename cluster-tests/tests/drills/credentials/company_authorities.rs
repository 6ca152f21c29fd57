//! Chains and revocation lists as companies have them, made by OpenSSL.

use super::openssl::Files;
use evergate_cluster_tests::remote::{Operator, PORT};
use evergate_cluster_tests::{Result, lab::Lab, secs, until};
use serde_json::Value;
use std::fmt::Write;

/// A peer: its name, more settings of our `remote`, and the cause of its refusal, if any.
type Case<'a> = (&'a str, &'a str, Option<&'a str>);

/// Has each peer call a gateway with these further tables. Returns the gateway's log and SAs.
fn judge(files: &Files, cases: &[Case<'_>], tables: &str) -> Result<(String, String)> {
    let common = "[limits]\nblock_threshold = 0\nhalf_open_timeout = '10m'\n[secrets.all]\nsecret = 'of the gateway'\n";
    let mut gateway = format!("{common}{tables}\n");
    let mut peers = common.to_owned();
    for (n, (name, remote, _)) in cases.iter().enumerate() {
        // Without an identity, a peer goes by the subject of its certificate.
        let (id, expected) = match remote.contains("remote.id") {
            true => Default::default(),
            false => (
                format!("id = '{name}.test'"),
                format!("remote.id = '{name}.test'"),
            ),
        };
        writeln!(
            gateway,
            "[connections.{name}]\nremote.auth = 'pubkey'\n{expected}\n{remote}\n\
             children.net = {{ local_ts = ['10.21.{n}.0/24'], remote_ts = ['10.20.{n}.0/24'] }}"
        )?;
        writeln!(
            peers,
            "[connections.{name}]\nremote_addrs = ['192.0.2.2']\nsend_cert = 'always'\n\
             children.net = {{ local_ts = ['10.20.{n}.0/24'], remote_ts = ['10.21.{n}.0/24'] }}\n\
             [connections.{name}.local]\nauth = 'pubkey'\ncerts = ['{name}.chain']\n{id}\n[secrets.{name}]\nfile = '{name}.key'"
        )?;
    }
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    let gateway = files.member(&lab, "gw", &gateway)?;
    let peers = files.member(&lab, &host, &peers)?;
    let is_up = |name: &str| -> Result<bool> {
        let all: Vec<Value> = serde_json::from_str(&gateway.ctl(&["sas", "--json"])?)?;
        let has_child = |sa: &Value| sa["children"].as_array().is_some_and(|c| !c.is_empty());
        Ok(all
            .iter()
            .any(|sa| sa["connection"] == name && has_child(sa)))
    };
    for (name, _, refusal) in cases {
        // A peer whose status is unknown gets no answer.
        let call = || drop(peers.ctl(&["--timeout", "1", "initiate", name, "net"]));
        let Some(cause) = refusal else {
            call();
            until(secs(90), name, || is_up(name))?;
            continue;
        };
        let said = format!("the certificate of {name}.test is not accepted: {cause}");
        // Lines about unauthenticated peers are limited to a few in a second, so it may take
        // another call.
        until(secs(90), &said, || {
            call();
            Ok(gateway.log()?.contains(&said))
        })?;
        assert!(!is_up(name)?, "{name}");
    }
    let told = (gateway.log()?, gateway.ctl(&["sas"])?);
    lab.passed();
    Ok(told)
}

const CHAINS: &str = r#"
authority root root
authority policies root 'certificatePolicies=critical,1.2.3.4
policyConstraints=critical,requireExplicitPolicy:0
inhibitAnyPolicy=critical,0
policyMappings=critical,1.2.3.4:1.2.3.5'
host mapped policies certificatePolicies=critical,1.2.3.5
host unmapped policies certificatePolicies=1.2.3.6
authority names root 'nameConstraints=critical,permitted;dirName:under,permitted;email:example.org
[under]
O=Example'
host inside names
issue outside names /O=Other/CN=outside subjectAltName=DNS:outside.test
issue mailbox names /O=Example/CN=mailbox subjectAltName=DNS:mailbox.test,email:a@other.org
host unknown root 1.2.3.9=critical,ASN1:NULL
for name in own twin; do
    key $name
    openssl req -x509 -key $name.key -subj /CN=own -addext subjectAltName=DNS:$name.test -out $name.chain
done
host plain plain basicConstraints=CA:FALSE
host child plain
issue ancient ancient /CN=ancient ''
host heir ancient
key pss -algorithm RSA-PSS
authority pss root
cp pss.key salted.key
host salted pss
host sha1 root '' -sha1
key short -algorithm RSA -pkeyopt rsa_keygen_bits:1024
authority short root
host shorted short
issue utf8 root '/C=US/O=Example, Inc./CN=utf8+UID=7/emailAddress=a@example.org' basicConstraints=CA:FALSE
mask=MASK:0x800
issue bmp root '/O=Zürich AG/CN=bmp' basicConstraints=CA:FALSE
"#;

#[drill]
fn chains_are_accepted_or_refused_for_the_true_reason() -> Result<()> {
    let cases: [Case<'_>; 15] = [
        ("mapped", "", None),
        (
            "unmapped",
            "",
            Some("an issuer requires a certificate policy"),
        ),
        ("inside", "", None),
        ("outside", "", Some("the name constraints of an issuer")),
        ("mailbox", "", Some("the name constraints of an issuer")),
        (
            "unknown",
            "",
            Some("the certificate or an issuer has the unknown critical extension 1.2.3.9"),
        ),
        ("own", "remote.cacerts = ['own.chain']", None),
        ("twin", "remote.cacerts = ['own.chain']", Some("")),
        ("plain", "remote.cacerts = ['plain.pem']", None),
        (
            "child",
            "remote.cacerts = ['plain.pem']",
            Some("an issuer is not a valid CA"),
        ),
        ("heir", "remote.cacerts = ['ancient.pem']", None),
        ("salted", "", None),
        (
            "sha1",
            "",
            Some("the certificate or an issuer is signed with SHA-1"),
        ),
        ("shorted", "", Some("an RSA key in the chain has 1024 bits")),
        ("bmp", "remote.id = 'O=Zürich AG, CN=*'", None),
    ];
    let files = Files::made_by(CHAINS)?;
    let printed = files.run("openssl x509 -in utf8.pem -noout -subject")?;
    let as_printed = format!("remote.id = '{}'", printed.trim());
    let cases = [&cases[..], &[("utf8", as_printed.as_str(), None)]].concat();
    let (_, sas) = judge(&files, &cases, "[authorities.root]\ncacert = 'root.pem'")?;
    for name in ["O=Zürich AG, CN=bmp", r"C=US, O=Example\, Inc., CN=utf8"] {
        assert!(sas.contains(name), "{sas}");
    }
    Ok(())
}

const LISTS: &str = r#"
authority root root
authority research root
host student research
revoke root research
list root
authority directory root
host ldap directory crlDistributionPoints=URI:ldap://dc.example/CN=directory
authority parts root
for name in covered elsewhere; do
    host $name parts crlDistributionPoints=URI:ldap://dc.example/$name
done
list parts 'issuingDistributionPoint=critical,@scope
[scope]
fullname=URI:ldap://dc.example/covered'
authority reasons root
host partly reasons crlDistributionPoints=URI:ldap://dc.example/
host stolen reasons
revoke reasons stolen
list reasons 'issuingDistributionPoint=critical,@scope
[scope]
onlysomereasons=keyCompromise'
key pss -algorithm RSA-PSS
authority pss root
host salted pss
revoke pss salted
list pss
authority large root
host employee large
host former large
seq -f $'R\t400101000000Z\t250101000000Z\t7%039.0f\tunknown\t/CN=x' 220000 >large.index
revoke large former
list large
[ "$(stat -c %s large.crl)" -gt $((8 << 20)) ]
"#;

#[drill]
fn no_kind_of_list_lets_a_revoked_peer_in() -> Result<()> {
    let revoked = Some("the certificate or an issuer was revoked");
    let unknown = Some("the revocation status is unknown");
    let if_named = "remote.revocation = 'ifuri'";
    let cases: [Case<'_>; 9] = [
        ("student", "remote.cacerts = ['research.pem']", revoked),
        ("ldap", if_named, unknown),
        ("covered", if_named, None),
        ("elsewhere", if_named, unknown),
        ("partly", if_named, unknown),
        ("stolen", "", revoked),
        ("salted", "", revoked),
        ("employee", "remote.revocation = 'strict'", None),
        ("former", "", revoked),
    ];
    let files = Files::made_by(LISTS)?;
    let uris = ["root", "parts", "reasons", "pss", "large"]
        .map(|name| format!("file:{}.crl", files.path(name).display()));
    let tables = format!("[authorities.root]\ncacert = 'root.pem'\ncrl_uris = {uris:?}");
    let (log, _) = judge(&files, &cases, &tables)?;
    let complaint = "a CRL of O=Example, CN=parts is for other certificates";
    assert_eq!(log.matches(complaint).count(), 1, "{log}");
    Ok(())
}

#[drill]
fn a_crl_that_would_undo_a_revocation_is_never_dropped_in_silence() -> Result<()> {
    const WARNING: &str = "older than the one in force";
    let files = Files::made_by(
        "authority root root; host stolen root
         list root; mv root.crl older.crl; cp older.crl own.crl
         revoke root stolen; list root",
    )?;
    let lab = Lab::new(1500)?;
    let tables = "[authorities.root]\ncacert = 'root.pem'\ncrl = 'own.crl'";
    let mut member = files.member(&lab, "gw", tables)?;
    let crl = |name: &str| format!("crl={}", files.path(name).display());
    member.ctl(&["set", "authority", "root", &crl("root.crl")])?;
    let older = crl("older.crl");
    for command in [
        &["--json", "set", "authority", "root", &older][..],
        &["--json", "set", "authority", "root", &older, "--dry-run"],
        &["--json", "config", "rollback"],
        &["reload"],
    ] {
        let said = member.ctl(command)?;
        assert_eq!(said.matches(WARNING).count(), 1, "{said}");
    }
    member.stop()?;
    let changed = format!("{tables}\n[secrets.new]\nsecret = 'a reason to read the file'");
    std::fs::write(files.path("gw.toml"), changed)?;
    member.start_again(&[])?;
    assert!(member.log()?.contains(WARNING));
    Ok(())
}

const CALLERS: &str = r#"
authority root root
host gw root
CA=$'basicConstraints=critical,CA:TRUE,pathlen:0\nkeyUsage=critical,keyCertSign,cRLSign' \
    authority flat flat
cat root.pem flat.pem >cas.pem
authority good root
authority stolen root
authority excess flat
revoke root stolen
for ca in good stolen excess root; do
    host "of-$ca" $ca
    list $ca authorityKeyIdentifier=keyid
    openssl crl -inform der -in $ca.crl >>all.crl
done
"#;

#[drill]
fn the_api_heeds_a_revoked_intermediate_and_the_path_length_of_a_root() -> Result<()> {
    let files = Files::made_by(CALLERS)?;
    let mut lab = Lab::new(1500)?;
    let admin = format!(
        "[admin]\nlisten = '127.0.0.1:{PORT}'\nca = 'cas.pem'\ncert = 'gw.pem'\nkey = 'gw.key'\n\
         crl = 'all.crl'\nreaders = ['*.test']"
    );
    let _member = files.member(&lab, "gw", &admin)?;
    let server = format!("gw.test=127.0.0.1:{PORT}");
    let anybody = Operator::on(&lab, "gw", &server, &files.path("root.pem"))?;
    let file = |ca: &str, ending: &str| files.path(&format!("of-{ca}.{ending}"));
    let of = |ca| anybody.certified(&file(ca, "chain"), &file(ca, "key"));
    of("good").ctl(&["whoami"])?;
    of("stolen").is_told(&["whoami"], "was revoked")?;
    of("excess").is_told(&["whoami"], "path length")?;
    lab.passed();
    Ok(())
}
