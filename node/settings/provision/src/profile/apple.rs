//! A configuration profile for iOS, iPadOS and macOS.

use super::{
    ProfileError, ProfileFile, ProfileLogin,
    algorithms::{ClientAlgorithms, Named},
    plan::{Plan, bare},
};
use evergate_ike::certificate::Certificate;
use evergate_ike::signature::KeyKind;
use evergate_model::portal::ConnectMode;
use plist::{Dictionary, Value};

const CIPHERS: &[Named] = &[
    ("aes256gcm16", "AES-256-GCM"),
    ("aes128gcm16", "AES-128-GCM"),
    ("aes256", "AES-256"),
    ("aes128", "AES-128"),
    ("chacha20poly1305", "ChaCha20Poly1305"),
];

const HASHES: &[Named] = &[
    ("sha256", "SHA2-256"),
    ("sha384", "SHA2-384"),
    ("sha512", "SHA2-512"),
];

const GROUPS: &[Named] = &[
    ("ecp256", "19"),
    ("x25519", "31"),
    ("ecp384", "20"),
    ("modp3072", "15"),
    ("modp2048", "14"),
    ("ecp521", "21"),
    ("x448", "32"),
    ("modp4096", "16"),
    ("modp6144", "17"),
    ("modp8192", "18"),
];

pub(super) const ALGORITHMS: ClientAlgorithms = ClientAlgorithms {
    ike_ciphers: CIPHERS,
    ike_hashes: HASHES,
    groups: GROUPS,
    hybrids: &[("mlkem768", "36"), ("mlkem1024", "37")],
    esp_ciphers: CIPHERS,
    esp_hashes: HASHES,
    pfs_groups: GROUPS,
};

pub(super) fn files(plan: &Plan<'_>) -> Result<Vec<ProfileFile>, ProfileError> {
    let mut vpn = payload(plan, "com.apple.vpn.managed", &plan.title);
    set(&mut vpn, "UserDefinedName", plan.title.as_str());
    set(&mut vpn, "VPNType", "IKEv2");
    set(&mut vpn, "IKEv2", ikev2(plan)?);
    if plan.has_split_dns() {
        set(&mut vpn, "DNS", split_dns(plan));
    }
    let mut payloads = vec![Value::from(vpn)];
    // An authority inside a PKCS #12 file is not installed.
    if let Some(authority) = &plan.gateway.authority {
        let name = format!("Authority of {}", plan.title);
        let mut root = payload(plan, "com.apple.security.root", &name);
        set(
            &mut root,
            "PayloadContent",
            Value::Data(authority.der.clone()),
        );
        payloads.push(root.into());
    }
    if let Some(own) = plan.certificate {
        let mut identity = payload(plan, PKCS12, plan.user);
        set(
            &mut identity,
            "PayloadContent",
            Value::Data(own.pkcs12.clone()),
        );
        if let Some(password) = plan.password {
            set(&mut identity, "Password", password);
        }
        payloads.push(identity.into());
    }
    let mut profile = payload(plan, "Configuration", &plan.title);
    set(&mut profile, "PayloadContent", payloads);
    let mut xml = Vec::new();
    Value::from(profile).to_writer_xml(&mut xml)?;
    Ok(vec![ProfileFile::new(plan.stem() + ".mobileconfig", xml)])
}

/// The type of the payload with the user's certificate and key.
const PKCS12: &str = "com.apple.security.pkcs12";

fn set(dictionary: &mut Dictionary, key: &str, value: impl Into<Value>) {
    dictionary.insert(key.to_owned(), value.into());
}

fn payload(plan: &Plan<'_>, kind: &str, name: &str) -> Dictionary {
    let mut payload = Dictionary::new();
    let uuid = plan.uuid(kind);
    set(&mut payload, "PayloadType", kind);
    set(&mut payload, "PayloadVersion", 1_u8);
    set(
        &mut payload,
        "PayloadIdentifier",
        format!("io.evergate.{uuid}"),
    );
    set(&mut payload, "PayloadUUID", uuid);
    set(&mut payload, "PayloadDisplayName", name);
    payload
}

fn ikev2(plan: &Plan<'_>) -> Result<Dictionary, ProfileError> {
    let ike = plan.ike;
    let esp = plan.esp;
    let login = plan.gateway.login;
    let mut all = Dictionary::new();
    set(&mut all, "RemoteAddress", plan.address.as_str());
    set(
        &mut all,
        "RemoteIdentifier",
        bare(&plan.remote_id).unwrap_or_default(),
    );
    set(
        &mut all,
        "LocalIdentifier",
        plan.local_id().unwrap_or_default(),
    );
    // "None" would have the gateway authenticate by EAP alone.
    set(&mut all, "AuthenticationMethod", "Certificate");
    set(
        &mut all,
        "ExtendedAuthEnabled",
        u8::from(login != ProfileLogin::Signature),
    );
    match plan.certificate {
        Some(own) => {
            set(&mut all, "PayloadCertificateUUID", plan.uuid(PKCS12));
            // RSA is the default. Naming any type requires the common name of a CA of the gateway.
            if own.certificate.key != KeyKind::Rsa {
                let kind = match own.certificate.key {
                    KeyKind::P256 => "ECDSA256",
                    KeyKind::P384 => "ECDSA384",
                    KeyKind::P521 => "ECDSA521",
                    other => return Err(ProfileError::Key(other)),
                };
                // A renewal may bring another intermediate CA, so this is the root.
                let authority = plan.gateway.authority.as_ref();
                let issuer = authority.and_then(Certificate::issuer_common_name);
                set(&mut all, "CertificateType", kind);
                set(
                    &mut all,
                    "ServerCertificateIssuerCommonName",
                    issuer.ok_or(ProfileError::NoIssuerName)?,
                );
            }
        }
        None => {
            set(&mut all, "AuthName", plan.user);
            if let Some(password) = plan.password {
                set(&mut all, "AuthPassword", password);
            }
        }
    }
    let mut of_ike = parameters(ike.cipher, ike.hash, ike.group);
    if let Some(method) = ike.hybrid {
        set(
            &mut of_ike,
            "PostQuantumKeyExchangeMethods",
            vec![number(method)],
        );
        set(
            &mut all,
            "AllowPostQuantumKeyExchangeFallback",
            u8::from(!ike.needs_hybrid),
        );
    }
    let hash = esp.hash.unwrap_or(ike.hash);
    let group = esp.group.unwrap_or(ike.group);
    set(&mut all, "IKESecurityAssociationParameters", of_ike);
    set(
        &mut all,
        "ChildSecurityAssociationParameters",
        parameters(esp.cipher, hash, group),
    );
    set(&mut all, "EnablePFS", u8::from(esp.group.is_some()));
    if let Some(rules) = on_demand_rules(plan) {
        set(&mut all, "OnDemandEnabled", 1_u8);
        set(&mut all, "OnDemandRules", rules);
    }
    Ok(all)
}

/// Without these domains, a split tunnel's DNS servers are asked for no name.
fn split_dns(plan: &Plan<'_>) -> Dictionary {
    let mut all = Dictionary::new();
    set(&mut all, "DNSProtocol", "Cleartext");
    set(&mut all, "ServerAddresses", texts(&plan.gateway.dns));
    set(&mut all, "SearchDomains", texts(&plan.gateway.domains));
    if !plan.is_full_tunnel() {
        set(
            &mut all,
            "SupplementalMatchDomains",
            texts(&plan.gateway.domains),
        );
    }
    all
}

/// The device follows the first rule that matches its network.
fn on_demand_rules(plan: &Plan<'_>) -> Option<Vec<Value>> {
    let rule = |action: &str| {
        let mut rule = Dictionary::new();
        set(&mut rule, "Action", action);
        rule
    };
    let elsewhere = match plan.connect() {
        ConnectMode::Manual => return None,
        ConnectMode::Always => rule("Connect"),
        ConnectMode::OnDemand => {
            let mut evaluate = rule("EvaluateConnection");
            let mut names = Dictionary::new();
            set(&mut names, "Domains", texts(&plan.gateway.domains));
            set(&mut names, "DomainAction", "ConnectIfNeeded");
            set(&mut evaluate, "ActionParameters", vec![Value::from(names)]);
            evaluate
        }
    };
    let trusted = [
        ("SSIDMatch", &plan.settings.trusted_ssids),
        ("DNSDomainMatch", &plan.settings.trusted_domains),
    ];
    let mut rules = Vec::new();
    for (key, names) in trusted.into_iter().filter(|(_, names)| !names.is_empty()) {
        let mut disconnect = rule("Disconnect");
        set(&mut disconnect, key, texts(names));
        rules.push(Value::from(disconnect));
    }
    rules.push(Value::from(elsewhere));
    Some(rules)
}

fn texts(items: &[impl ToString]) -> Vec<Value> {
    items
        .iter()
        .map(|item| Value::String(item.to_string()))
        .collect()
}

fn parameters(cipher: Named, hash: Named, group: Named) -> Dictionary {
    let mut all = Dictionary::new();
    set(&mut all, "EncryptionAlgorithm", cipher.1);
    set(&mut all, "IntegrityAlgorithm", hash.1);
    set(&mut all, "DiffieHellmanGroup", number(group));
    all
}

/// The IANA number of a key exchange method.
fn number(method: Named) -> Value {
    method.1.parse::<u16>().unwrap_or_default().into()
}
