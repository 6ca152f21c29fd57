//! Tests of the settings chosen and the messages given. The drills have other programs read the
//! files.

use super::*;
use evergate_ike::proposal::{default_esp, default_ike};
use evergate_model::portal::ConnectMode;
use evergate_proto::admin::{ClientSettings, LoginMethod};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

/// 2026-01-01.
const NOW_MS: u64 = 1_767_225_600_000;

fn certificate(names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Certificate {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    (params.not_before, params.not_after) = (date_time_ymd(2025, 6, 1), date_time_ymd(2026, 6, 1));
    change(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let signed = params.self_signed(&key).unwrap();
    Certificate::parse(signed.der()).unwrap()
}

fn gateway() -> Gateway {
    Gateway {
        connection: "people".to_owned(),
        login: ProfileLogin::Password,
        any_peer: true,
        id: None,
        certificate: certificate(&["vpn.example"], |_| {}),
        authority: Some(certificate(&[], |_| {})),
        proposals: default_ike(),
        esp_proposals: default_esp(),
        networks: vec!["10.1.0.0/16".parse().unwrap()],
        domains: vec!["corp.example".to_owned()],
        dns: vec!["10.1.0.53".parse().unwrap()],
    }
}

fn request() -> Request {
    Request {
        user: "carol".to_owned(),
        title: None,
        address: None,
        certificate: None,
        password: None,
        settings: ProfileSettings::default(),
    }
}

/// The main file and the warnings, or the error.
fn made(format: Format, gateway: &Gateway, request: &Request) -> Result<(String, String), String> {
    let profile = make(format, gateway, request, NOW_MS).map_err(|error| error.to_string())?;
    let text = String::from_utf8(profile.files[0].content.to_vec()).unwrap();
    Ok((text, profile.warnings.join("\n")))
}

#[test]
fn algorithms_are_those_that_both_sides_have() {
    let with = |format, ike: &str, esp: &str| {
        let mut gateway = gateway();
        gateway.proposals = vec![ike.parse().unwrap()];
        gateway.esp_proposals = vec![esp.parse().unwrap()];
        made(format, &gateway, &request())
    };
    let (script, _) = with(
        Format::Windows,
        "aes128-sha384-x25519-ecp384",
        "aes256-sha1-modp2048",
    )
    .unwrap();
    assert!(script.contains("AES128 -IntegrityCheckMethod SHA384 -DHGroup ECP384"));
    assert!(script.contains("AES256 -AuthenticationTransformConstants SHA196 -PfsGroup PFS2048"));

    let refusal = with(Format::Windows, "aes256-sha256-x25519", "aes256gcm16").unwrap_err();
    assert!(
        refusal.ends_with("add \"aes256-sha256-ecp256\" to its proposals"),
        "{refusal}"
    );
    let refusal = with(Format::Apple, "aes256-sha256-x25519", "aes256gcm16-esn").unwrap_err();
    assert!(
        refusal.ends_with("add \"aes256gcm16\" to its esp_proposals"),
        "{refusal}"
    );

    let hybrid = "aes256gcm16-prfsha256-ecp256-ke1_mlkem768";
    assert!(with(Format::Windows, hybrid, "aes256gcm16").is_err());
    let (text, warnings) = with(Format::StrongSwan, hybrid, "aes256gcm16").unwrap();
    assert!(text.contains(hybrid) && warnings.contains("requires ML-KEM"));
    let (text, _) = made(Format::StrongSwan, &gateway(), &request()).unwrap();
    assert!(text.contains("proposals = aes256gcm16-prfsha384-x25519\n"));
}

#[test]
fn a_certificate_that_a_client_refuses_is_a_warning() {
    let warnings = |format, certificate, address: &str| {
        let gateway = Gateway {
            certificate,
            ..gateway()
        };
        let address = Some(address.to_owned());
        made(
            format,
            &gateway,
            &Request {
                address,
                ..request()
            },
        )
        .unwrap()
        .1
    };
    let by_address = || certificate(&["192.0.2.2"], |_| {});
    assert_eq!(warnings(Format::Apple, by_address(), "192.0.2.2"), "");
    assert!(warnings(Format::Windows, by_address(), "192.0.2.2").contains("does not name"));
    let wildcard = || certificate(&["*.example.org"], |_| {});
    let said = warnings(Format::Windows, wildcard(), "vpn.example.org");
    assert!(said.contains("only as a wildcard") && !said.contains("will refuse"));
    assert!(warnings(Format::Windows, wildcard(), "a.vpn.example.org").contains("does not name"));
    let plain = || certificate(&["a.test"], |p| p.extended_key_usages.clear());
    let for_android = warnings(Format::Android, plain(), "a.test");
    assert!(for_android.contains("no RSA key") && !for_android.contains("serverAuth"));
    assert!(warnings(Format::Windows, plain(), "a.test").contains("serverAuth"));
    let until = |year| certificate(&["a.test"], |p| p.not_after = date_time_ymd(year, 12, 1));
    assert!(warnings(Format::Apple, until(2030), "a.test").contains("825 days"));
    assert!(warnings(Format::Android, until(2025), "a.test").contains("has expired"));
}

#[test]
fn what_cannot_work_is_an_error() {
    let mut by_subject = gateway();
    by_subject.id = Some("CN=gw".parse().unwrap());
    assert!(
        made(Format::Apple, &by_subject, &request())
            .unwrap_err()
            .contains("local.id")
    );
    assert!(
        made(Format::Android, &by_subject, &request())
            .unwrap()
            .0
            .contains("asn1dn:#30")
    );

    let by_certificate = Gateway {
        login: ProfileLogin::EapTls,
        ..gateway()
    };
    let others = Some(UserCertificate {
        certificate: certificate(&["dave"], |_| {}),
        pkcs12: Vec::new(),
    });
    let refusal = made(
        Format::Windows,
        &by_certificate,
        &Request {
            certificate: others,
            ..request()
        },
    );
    assert!(refusal.unwrap_err().contains("that has carol"));

    for format in Format::ALL {
        let address = Some("a.test'; reboot".to_owned());
        assert!(
            made(
                format,
                &gateway(),
                &Request {
                    address,
                    ..request()
                }
            )
            .is_err()
        );
        let title = Some("two\nlines".to_owned());
        assert!(made(format, &gateway(), &Request { title, ..request() }).is_err());
    }
}

#[test]
fn no_name_leads_out_of_a_directory_or_a_string() {
    let request = Request {
        user: "../../x".to_owned(),
        title: Some("/etc/it\u{2019}s'$(x)".to_owned()),
        ..request()
    };
    for format in Format::ALL {
        for file in make(format, &gateway(), &request, NOW_MS).unwrap().files {
            let is_plain = |part| matches!(part, std::path::Component::Normal(_));
            assert!(file.path.components().all(is_plain), "{:?}", file.path);
        }
    }
    let (script, _) = made(Format::Windows, &gateway(), &request).unwrap();
    assert!(script.contains("$name = '/etc/it\u{2019}\u{2019}s''$(x)'\r\n"));
}

fn automatic(connect: ConnectMode) -> Request {
    let settings = ProfileSettings {
        connect,
        trusted_ssids: vec!["Office".to_owned()],
        trusted_domains: vec!["lan.example".to_owned()],
    };
    Request {
        settings,
        ..request()
    }
}

#[test]
fn apple_connects_by_itself_outside_trusted_networks() {
    let compact = |request: &Request| {
        let (text, _) = made(Format::Apple, &gateway(), request).unwrap();
        text.split_whitespace().collect::<String>()
    };
    let manual = compact(&request());
    assert!(manual.contains("SupplementalMatchDomains</key><array><string>corp.example<"));
    assert!(!manual.contains("OnDemand"));
    for (mode, last) in [
        (ConnectMode::Always, ">Connect<"),
        (ConnectMode::OnDemand, ">ConnectIfNeeded<"),
    ] {
        let text = compact(&automatic(mode));
        let parts = [
            "Disconnect</string><key>SSIDMatch</key><array><string>Office<",
            "Disconnect</string><key>DNSDomainMatch</key><array><string>lan.example<",
            last,
        ];
        assert!(parts.map(|part| text.find(part).unwrap()).is_sorted());
    }
}

#[test]
fn a_setting_that_a_client_lacks_is_a_warning() {
    let always = automatic(ConnectMode::Always);
    let (script, warnings) = made(Format::Windows, &gateway(), &always).unwrap();
    assert!(script.contains("-DnsSuffix '.corp.example'") && script.contains("'10.1.0.53'"));
    assert!(script.contains("TrustedNetwork -ConnectionName $name -DnsSuffix 'lan.example'"));
    assert!(!script.contains("-SplitTunneling -AllUserConnection"));
    assert!(warnings.contains("connects on demand") && warnings.contains("trusted SSIDs"));
    let (text, warnings) = made(Format::StrongSwan, &gateway(), &always).unwrap();
    assert!(text.contains("start_action = start") && warnings.contains("trusted domains"));
    let without_dns = Gateway {
        dns: Vec::new(),
        ..gateway()
    };
    for format in Format::ALL {
        let (text, warnings) =
            made(format, &without_dns, &automatic(ConnectMode::OnDemand)).unwrap();
        assert!(warnings.contains("only by hand") && !text.contains("lan.example"));
    }
}

#[test]
fn scripts_save_a_given_password() {
    let password = Some(Zeroizing::new("it's,mine".to_owned()));
    let request = Request {
        password,
        ..request()
    };
    let (script, warnings) = made(Format::Windows, &gateway(), &request).unwrap();
    assert!(script.contains("$name, 'carol', 'it''s,mine')") && warnings.is_empty());
    let (script, _) = made(Format::NetworkManager, &gateway(), &request).unwrap();
    assert!(script.contains(r"vpn.secrets 'password=it'\''s\,mine'"));
    assert!(script.contains("password-flags=0"));
}

#[test]
fn a_members_settings_are_parsed() {
    let mut settings = ClientSettings {
        login: LoginMethod::Password.into(),
        certificate: gateway().certificate.der.clone(),
        dns: vec!["10.1.0.53".to_owned()],
        ..ClientSettings::default()
    };
    assert_eq!(Gateway::try_from(&settings).unwrap().dns, gateway().dns);
    settings.dns.push("none".to_owned());
    assert!(Gateway::try_from(&settings).is_err());
    assert_eq!(Format::from_label("windows"), Some(Format::Windows));
}

#[test]
fn no_profile_depends_on_an_intermediate_ca_unnoticed() {
    let [root, intermediate] = ["Our root", "Our R11"].map(|name| {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params
    });
    let key = KeyPair::generate().unwrap();
    let signed = |own: &CertificateParams, by| {
        let made = own.signed_by(&key, &rcgen::Issuer::from_params(by, &key));
        Certificate::parse(made.unwrap().der()).unwrap()
    };
    let own = CertificateParams::new(["vpn.example".to_owned()]).unwrap();
    let with = |format, authority| {
        let gateway = Gateway {
            login: ProfileLogin::Signature,
            certificate: signed(&own, &intermediate),
            authority,
            ..gateway()
        };
        let certificate = Some(UserCertificate {
            certificate: certificate(&["carol"], |_| {}),
            pkcs12: Vec::new(),
        });
        made(
            format,
            &gateway,
            &Request {
                certificate,
                ..request()
            },
        )
    };
    let (text, _) = with(Format::Apple, Some(signed(&root, &root))).unwrap();
    assert!(
        text.contains(">ECDSA256<") && text.contains(">Our root<"),
        "{text}"
    );
    assert!(
        with(Format::Apple, None)
            .unwrap_err()
            .contains("--authority")
    );
    for format in Format::ALL {
        let (text, warnings) = with(format, Some(signed(&root, &root))).unwrap();
        assert!(!text.contains("Our R11") && !warnings.contains("intermediate"));
        let (_, warnings) = with(format, Some(signed(&intermediate, &root))).unwrap();
        assert!(warnings.contains("is an intermediate CA"), "{warnings}");
    }
}

#[test]
fn dns_that_would_bypass_the_tunnel_is_prevented_or_named() {
    let with = |format, change: fn(&mut Gateway)| {
        let mut gateway = gateway();
        change(&mut gateway);
        made(format, &gateway, &request()).unwrap()
    };
    let (split, _) = with(Format::NetworkManager, |_| {});
    let (full, _) = with(Format::NetworkManager, |g| {
        g.networks = vec!["0.0.0.0/0".parse().unwrap()]
    });
    assert!(split.contains("'corp.example'") && full.contains("'corp.example,~.'"));
    let (_, warnings) = with(Format::Apple, |g| g.domains.clear());
    assert!(warnings.contains("for no name"));
    let (_, warnings) = with(Format::Windows, |g| {
        g.dns = vec!["10.2.0.53".parse().unwrap()]
    });
    assert!(warnings.contains("outside local_ts"));
}
