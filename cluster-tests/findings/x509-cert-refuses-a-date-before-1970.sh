#!/bin/bash
# x509-cert decodes a certificate whose notBefore is a UTCTime in 1950. RFC 5280 §4.1.2.5.1 reads
# the years 50 to 99 as 1950 to 1999, and NIST's PKITS has such a certificate on a valid path
# (Validpre2000UTCnotBeforeDateTest3). Is the certificate decoded?
#
# Guess: yes, with that year.
#
# Seen with x509-cert 0.3.0 and der 0.8.3: a time is kept as a duration since 1970, so the whole
# certificate is refused. These four differ only in notBefore, and OpenSSL reads them all:
#
#   notBefore=Jan  1 00:00:00 1999 GMT: Ok(1999)
#   notBefore=Jan  1 00:00:00 1970 GMT: Ok(1970)
#   notBefore=Dec 31 23:59:59 1969 GMT: Err(Value { tag: Tag(0x17: UTCTime) })
#   notBefore=Jan  1 12:01:00 1950 GMT: Err(Value { tag: Tag(0x17: UTCTime) })
#
# Evergate therefore refuses a peer with such a certificate (cluster-tests/vectors/pkits.rs).
#
# Needs Rust and openssl. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "finding"
edition = "2024"

[dependencies]
der = "=0.8.3"
x509-cert = { version = "=0.3.0", default-features = false }
END
cat >src/main.rs <<'END'
use der::{Decode, ErrorKind, Tag};
use std::{fs, process::Command};
use x509_cert::Certificate;

/// Decodes the certificate with another notBefore, and returns its year. Decoding checks no
/// signature.
fn year(time: &str) -> Result<u16, ErrorKind> {
    let mut bytes = fs::read("now.der").unwrap();
    // The validity is a SEQUENCE of two UTCTimes.
    let at = bytes.windows(4).position(|b| b == [0x30, 30, 0x17, 13]).unwrap() + 4;
    bytes[at..at + 13].copy_from_slice(time.as_bytes());
    fs::write("then.der", &bytes).unwrap();
    let read = ["x509", "-inform", "der", "-in", "then.der", "-noout", "-startdate"];
    let openssl = Command::new("openssl").args(read).output().unwrap();
    assert!(openssl.status.success());
    let year = Certificate::from_der(&bytes)
        .map(|read| read.tbs_certificate().validity().not_before.to_date_time().year())
        .map_err(|error| error.kind());
    println!("{}: {year:?}", String::from_utf8_lossy(&openssl.stdout).trim());
    year
}

fn main() {
    let refused = Err(ErrorKind::Value { tag: Tag::UtcTime });
    assert_eq!(year("990101000000Z"), Ok(1999));
    assert_eq!(year("700101000000Z"), Ok(1970));
    assert_eq!(year("691231235959Z"), refused);
    assert_eq!(year("500101120100Z"), refused);
}
END
openssl req -x509 -newkey ed25519 -noenc -keyout key.pem -subj /CN=finding -set_serial 1 -days 1 \
    -outform der -out now.der 2>/dev/null
CARGO_TARGET_DIR=$work/target cargo run --quiet
