use super::*;
use crate::{pem::encode, text::tests::utf16};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, date_time_ymd,
};

/// The outline of a `.p7b` file.
const PKCS7: &[u8] = b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02\xa0\x00";

/// The files of a CA, in PEM.
struct Sample {
    certificate: String,
    key: String,
    public: String,
    request: String,
    crl: String,
}

fn sample() -> Sample {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["ca.test".to_owned()]).unwrap();
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2027, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&Issuer::from_params(&params, &key)).unwrap();
    Sample {
        certificate: params.self_signed(&key).unwrap().pem(),
        key: key.serialize_pem(),
        public: key.public_key_pem(),
        request: params.serialize_request(&key).unwrap().pem().unwrap(),
        crl: list.pem().unwrap(),
    }
}

fn der(pem: &str) -> Vec<u8> {
    parts(pem.as_bytes()).unwrap()[0].der.to_vec()
}

fn body(pem: &str) -> String {
    let lines = pem.split_inclusive('\n');
    lines.filter(|line| !line.starts_with('-')).collect()
}

/// A file in PEM as editors, shells and other programs save it.
fn forms(pem: &str) -> Vec<Vec<u8>> {
    let texts = [
        pem.to_owned(),
        pem.trim_end().to_owned(),
        format!("\u{feff}{}", pem.replace('\n', "\r\n")),
        format!("    {}", pem.replace('\n', "\n    ")),
        format!("Bag Attributes\n    friendlyName: Zürich\n{pem}\n\n"),
        format!("# the CA\n{pem}"),
        format!("\"{}\"", pem.replace('\n', "\\n")),
        format!("{pem}\x1a"),
        pem.replace('\n', " \n\n"),
        pem.replace('\n', "\r"),
        pem.replace('\n', " "),
        pem.replace('\n', ""),
    ];
    let latin1 = [b"subject=Z\xfcrich\n", pem.as_bytes()].concat();
    let texts = texts.into_iter().map(String::into_bytes);
    texts.chain([latin1]).collect()
}

#[test]
fn every_form_of_a_file_reads_like_the_clean_one() {
    type Read = fn(&[u8]) -> Result<Vec<u8>, ContentError>;
    let it = sample();
    let readers: [(&str, Read); 4] = [
        (&it.certificate, |f| Ok(certificate(f)?.to_vec())),
        (&it.crl, |f| Ok(crl(f)?.to_vec())),
        (&it.public, |f| Ok(public_key(f)?.to_vec())),
        (&it.key, |f| Ok(private_key(f)?.secret_der().to_vec())),
    ];
    for (pem, read) in readers {
        let clean = der(pem);
        let whole = format!("{}{}{}{}", it.key, it.certificate, it.crl, it.public);
        let others = [
            utf16(pem),
            clean.clone(),
            [&clean[..], b"\r\n"].concat(),
            body(pem).into_bytes(),
            format!("{pem}\0").into_bytes(),
            whole.into_bytes(),
        ];
        for file in forms(pem).into_iter().chain(others) {
            assert_eq!(read(&file), Ok(clean.clone()), "{}", file.escape_ascii());
        }
    }
    let clean = der(&it.certificate);
    assert_eq!(*encode("CERTIFICATE", &clean), it.certificate);
}

#[test]
fn joined_files_are_read_whole() {
    let [a, b] = [sample(), sample()];
    let both = [der(&a.certificate), der(&b.certificate)];
    let read = |file: &[u8]| {
        let all = certificates(file).unwrap();
        Vec::from_iter(all.iter().map(|der| der.to_vec()))
    };
    for first in forms(&a.certificate) {
        for second in forms(&b.certificate) {
            assert_eq!(read(&[&first[..], &second].concat()), both);
        }
    }
    assert_eq!(read(&both.concat()), both);
    let windows = [utf16(&a.certificate), utf16(&b.certificate)];
    assert_eq!(read(&windows.concat()), both);
    let lists = format!("{}{}", a.crl.trim_end(), b.crl);
    assert_eq!(crls(lists.as_bytes()).unwrap().len(), 2);
    assert_eq!(crl(lists.as_bytes()), Err(Fault::Several("CRLs").into()));
    let keys = a.key + &b.key;
    let several = Fault::Several("private keys").into();
    assert_eq!(private_key(keys.as_bytes()), Err(several));
}

#[test]
fn a_certificate_that_is_commented_out_does_not_count() {
    let [a, b] = [sample().certificate, sample().certificate];
    let file = format!("{a}# {}", b.replace('\n', "\n# "));
    assert_eq!(certificates(file.as_bytes()).unwrap().len(), 1);
}

#[test]
fn a_part_that_cannot_be_read_refuses_the_file_with_its_line() {
    let [a, b] = [sample().certificate, sample().certificate];
    let next = a.lines().count() + 1;
    let mut short = Vec::from_iter(b.split_inclusive('\n'));
    short.remove(2);
    let trusted = b.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    let cases: [(Vec<u8>, Fault, usize); 10] = [
        (der(&b), Fault::Mixed, 0),
        (utf16(&b), Fault::Mixed, 0),
        (body(&b).into(), Fault::NoBegin, 0),
        (format!("#{b}").into(), Fault::NoBegin, 1),
        (b.replace("-----", "—–").into(), Fault::NoBegin, 1),
        (b[..200].into(), Fault::NoEnd, 0),
        (b.replace("\nMI", "\n> MI").into(), Fault::Base64, 0),
        (short.concat().into(), Fault::Damaged, 0),
        (trusted.into(), Fault::Unread(Kind::TrustedCertificate), 0),
        (
            encode("CERTIFICATE", PKCS7).as_bytes().into(),
            Fault::Unread(Kind::Pkcs7),
            0,
        ),
    ];
    for (second, fault, further) in cases {
        let file = [a.as_bytes(), &second].concat();
        assert_eq!(certificates(&file), Err(fault.at(Some(next + further))));
    }
    for first in [der(&a), utf16(&a)] {
        let file = [&first[..], b.as_bytes()].concat();
        assert_eq!(certificates(&file).unwrap_err().fault, Fault::Mixed);
    }
}

#[test]
fn a_file_of_another_kind_is_named() {
    let it = sample();
    let cases: [(&[u8], &str); 9] = [
        (b"\r\n", "the file is empty"),
        (b"<html>", "no certificate, key or CRL"),
        (&der(&it.certificate)[..200], "cut off"),
        (&utf16(&it.certificate)[2..], "not in UTF-8"),
        (it.key.as_bytes(), "is a private key, expected a cert"),
        (&der(&it.request), "is a certificate signing request"),
        (&der(&it.crl), "is a CRL"),
        (PKCS7, "is PKCS #7"),
        (&utf16(&encode("CERTIFICATE", PKCS7)), "openssl pkcs7"),
    ];
    for (file, cause) in cases {
        let said = certificates(file).unwrap_err().to_string();
        assert!(said.contains(cause), "{cause}: {said}");
    }
}

#[test]
fn a_file_that_is_cut_off_in_its_last_part_is_refused() {
    let it = sample();
    let file = format!("{}{}", it.certificate, it.key).replace('\n', " ");
    let has_begun = it.certificate.len() + 1;
    for end in has_begun..file.trim_end().len() {
        let error = certificates(&file.as_bytes()[..end]).unwrap_err();
        assert_eq!(error, Fault::NoEnd.at(Some(1)));
    }
}

#[test]
fn what_follows_the_last_part_is_not_dropped_if_it_may_be_another() {
    let it = sample();
    for (tail, fault) in [
        (format!("MI{}==\n", "A".repeat(600)), Fault::NoBegin),
        ("\0".repeat(600), Fault::Mixed),
    ] {
        let file = format!("{}{tail}", it.certificate);
        assert_eq!(certificates(file.as_bytes()).unwrap_err().fault, fault);
    }
}
