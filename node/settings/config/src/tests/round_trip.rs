//! Every key of the policy has its way back into a document, and shows in a difference.
//!
//! The tests change the keys that the schema lists, so they cover a new key without being told.

use crate::{
    NamedFiles, PolicyTable, PresentTables, Problem, changes,
    exporter::Exporter,
    file_schema, parse, parse_local, parse_sent,
    schema::{Defaults, Key, KeyRange, Shape, TableSchema},
};
use evergate_ike::policy::Policy;
use proptest::{prelude::*, sample::Index};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer,
    KeyIdMethod, KeyPair, date_time_ymd,
};
use std::{path::Path, ptr, sync::LazyLock};
use toml::{Table, Value};

/// A policy in which each key has an effect somewhere.
pub(super) const BASE: &str = r#"
retransmit = {}
algorithms = {}
alerts = { webhook = "https://hooks.test/first" }
gateways.east = { outer = ["192.0.2.2/24"], inner = ["10.9.0.1/16"] }
gateways.west = { outer = ["192.0.2.3/32"], inner = ["10.9.0.2/16"], forwarded = { ike_port = 1500, nat_port = 1501 } }
interfaces.vpc = {}
secrets.psk = { secret = "the hidden one" }
secrets.key = { file = "gw.key" }
secrets.spare = { file = "gw.key" }
ppks.q = { ids = ["a.test"], secret = "the hidden one" }
authorities.ca = { cacert = "ca.pem" }
authorities.spare = { cacert = "ca.pem" }
acme.spare = { names = ["gw.test"], directory = "https://ca.test/spare" }
users.carol = { password = "the hidden one" }
pools.v4 = { addrs = "10.9.1.0/24", encrypted_dns = [{ name = "dns.test", addrs = ["10.9.0.53"] }] }
pools.spare = { dhcp = {}, groups = ["a.test"] }
pools.people = { addrs = "10.9.5.0/24" }
access.web = { groups = ["staff"], to = ["10.9.0.80[tcp/443]"] }
quotas.fair = { groups = ["staff"], rate = "1Mbit" }
portal = { url = "https://portal.test" }
oidc.corp = { issuer = "https://id.test", client_id = "vpn", client_secret = "the hidden one", allow_groups = ["staff"] }

[pools.doh]
addrs = "10.9.2.0/24"
encrypted_dns = [{ name = "dns.test", addrs = ["10.9.0.53"], alpn = ["h2"], dohpath = "/{?dns}" }]

[radius.corp]
servers = ["192.0.2.8", { address = "192.0.2.9", secret = "the hidden other" }]
secret = "the hidden one"
dae = true
checks_certificate_name = true
tls = { cacert = "ca.pem", cert = "gw.pem" }

[connections.site]
remote_addrs = ["198.51.100.7"]
rekey_bytes = 90000
rekey_packets = 90000
local = {}
remote = {}
children.net = { rekey_bytes = 90, rekey_packets = 90 }
children.paced = { mode = "iptfs", iptfs_bandwidth = "1Mbit" }
children.mapped = { local_ts = ["10.9.0.0/16"], remote_ts = ["10.6.0.0/16"] }
children.partner = { remote_ts = ["10.5.0.0/24"] }
children.bypass = { mode = "pass", remote_ts = ["10.7.0.0/16"] }

[connections.mesh]
remote_addrs = ["203.0.113.0/25", "203.0.113.128/26"]
children.hosts = { start_action = "trap", remote_ts = ["dynamic[gre]"], pass_other_traffic = true, replay_window = 0 }

[connections.people]
access_rules = true
pools = ["people"]
local = { certs = ["gw.pem"] }
remote = { auth = "eap-mschapv2" }

[connections.spare]
access_rules = true
pools = ["people"]
local = { certs = ["gw.pem"] }
remote = { auth = "eap-mschapv2" }

[connections.rounds]
local = { certs = ["gw.pem"] }
remote = [{ auth = "pubkey" }, { auth = "eap-radius" }]

[connections.client]
local = { auth = "eap", password = "the hidden one" }
remote = { ipseckey = true, id = "gw.test" }
"#;

/// Texts of all kinds. A key with a new kind of text needs a sample here.
const TEXTS: [&str; 35] = [
    "a.test",
    "*.test",
    "Bob@A.test",
    "C=CH, CN=*",
    "dn:0x300c310a300806035504030c0161",
    "%any",
    "10.9.1.7",
    "2001:db8::7",
    "10.9.4.0/24",
    "10.9.3.3-10.9.3.9",
    "10.8.0.0/16[tcp/443]",
    "/24",
    "default",
    "aes256-sha256-x25519-ke1_mlkem768",
    "ecdsa-sha256",
    "eap-dynamic",
    "eap-tls",
    "tls",
    "load",
    "east",
    "v4",
    "vpc",
    "spare",
    "20Mbit",
    "http://ca.test/list",
    "https://ca.test/directory",
    "https://a.test",
    "/bin/true 'a b'",
    "/query{?dns}",
    "doq",
    "0x00ff",
    "two\nlines",
    "local",
    "2031-03-31",
    "prompt=consent",
];

pub(super) static FILES: LazyLock<NamedFiles> = LazyLock::new(|| {
    let mut all = vec![
        ("text", "another hidden one".to_owned()),
        ("url", "https://hooks.test/third".to_owned()),
        ("anchors", ". DNSKEY 257 3 13 AQID".to_owned()),
    ];
    let key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name
        .push(rcgen::DnType::OrganizationName, "Root");
    let ca_key = KeyPair::generate().unwrap();
    let other_key = KeyPair::generate().unwrap();
    let issuer = Issuer::from_params(&ca, &ca_key);
    let root = ca.self_signed(&ca_key).unwrap().pem();
    let issue = |name: &str| {
        let own = CertificateParams::new([name.to_owned()]).unwrap();
        own.signed_by(&key, &issuer).unwrap().pem()
    };
    let crl = CertificateRevocationListParams {
        this_update: date_time_ymd(2030, 1, 1),
        next_update: date_time_ymd(2031, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    all.extend([
        ("gw.key", key.serialize_pem()),
        ("other.key", other_key.serialize_pem()),
        ("gw.pub", key.public_key_pem()),
        ("gw.pem", issue("gw.test")),
        ("with-root.pem", issue("other.test") + &root),
        (
            "two-cas.pem",
            ca.self_signed(&other_key).unwrap().pem() + &root,
        ),
        ("ca.crl", crl.signed_by(&issuer).unwrap().pem().unwrap()),
        ("ca.pem", root),
    ]);
    let all = all.into_iter();
    all.map(|(name, text)| (name.into(), text.into_bytes().into()))
        .collect()
});

/// The policy that a document makes of the `present` one.
pub(super) fn applied(text: &str, present: &Policy) -> Result<Policy, Vec<Problem>> {
    let config = parse_sent(&text.to_owned().into(), Path::new(""), &FILES, present)?;
    Ok(config.present_tables.merge(&config.policy, present))
}

pub(super) fn changed_keys(before: &Policy, after: &Policy) -> Vec<changes::KeyChange> {
    changes::keys(before, after, &changes::between(before, after), usize::MAX).concat()
}

/// Values of a type.
fn samples(shape: &Shape, range: Option<&KeyRange>) -> Vec<Value> {
    let texts = |all: &[&str]| all.iter().copied().map(Value::from).collect();
    match shape {
        Shape::Boolean => vec![true.into(), false.into()],
        Shape::Integer { max, .. } => match range {
            Some(KeyRange::Numbers(range) | KeyRange::ZeroOr(range)) => {
                [0, *range.start(), *range.end()].map(Value::from).into()
            }
            _ => [0, 7, 200, *max].map(Value::from).into(),
        },
        Shape::Fraction => vec![1.234.into()],
        Shape::Text(_) => texts(&TEXTS),
        Shape::TextOrInteger(_) => texts(&["0", "15ms", "7s", "90m", "0x700/0xf00", "%same"]),
        Shape::Keyword { words, aliases } => texts(&[*words, *aliases].concat()),
        Shape::Secret => texts(&[
            "another hidden one",
            "https://hooks.test/second",
            &"0f".repeat(16),
        ]),
        Shape::Path => FILES
            .keys()
            .map(|path| path.display().to_string().into())
            .collect(),
        Shape::List(item) => {
            let items = samples(item, None);
            let lists = items.chunks(1).chain(items.windows(2));
            lists.map(|list| list.to_vec().into()).collect()
        }
        Shape::Map(entry) => {
            let table = |name: &str, value| Table::from_iter([(name.to_owned(), value)]).into();
            let values = samples(entry, None).into_iter();
            values
                .flat_map(|v| ["a.test", "28672", "10.5.0.0/24"].map(|name| table(name, v.clone())))
                .collect()
        }
        // Their keys are changed one by one.
        Shape::OneOrMore(_) | Shape::Table(_) | Shape::TextOrTable(_) => Vec::new(),
    }
}

/// The tables of a schema in a value.
fn tables_in<'v>(value: &'v mut Value, shape: &Shape, wanted: &TableSchema) -> Vec<&'v mut Table> {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .flat_map(|v| tables_in(v, shape, wanted))
            .collect(),
        Value::Table(table) => match shape.table().is_some_and(|own| ptr::eq(own, wanted)) {
            true => vec![table],
            false => table
                .iter_mut()
                .filter_map(|(name, v)| Some(tables_in(v, shape.below(name)?, wanted)))
                .flatten()
                .collect(),
        },
        _ => Vec::new(),
    }
}

/// The keys of the policy that hold no tables, each with its header and its table.
fn policy_keys() -> Vec<(String, &'static TableSchema, &'static Key)> {
    let is_of_policy = |header: &str| {
        let top = header.trim_matches(['[', ']']).split('.').next();
        top.is_some_and(|top| top.parse::<PolicyTable>().is_ok())
    };
    let tables = file_schema()
        .tables()
        .into_iter()
        .filter(|(header, _)| is_of_policy(header));
    let keys = tables.flat_map(|(header, table)| {
        table
            .keys
            .iter()
            .map(move |key| (header.clone(), table, key))
    });
    keys.filter(|(.., key)| !samples(&key.shape, None).is_empty())
        .collect()
}

/// The document with a key set in one of the tables that may have it; `None` if there is no table
/// at `place`.
fn with_key(
    document: &Value,
    table: &TableSchema,
    place: usize,
    key: &Key,
    value: &Value,
) -> Option<Value> {
    let mut document = document.clone();
    let mut tables = tables_in(&mut document, &Shape::Table(file_schema()), table);
    let settings = tables.get_mut(place)?;
    settings.retain(|other, _| !(table.gives_secret(other) && table.gives_secret(key.name)));
    settings.insert(key.name.to_owned(), value.clone());
    Some(document)
}

fn policy_of(document: &Value) -> Option<Policy> {
    applied(&document.as_table()?.to_string(), &Policy::default()).ok()
}

/// Checks that a policy's document shows no secret, passes `evergate check`, and changes nothing.
pub(super) fn assert_round_trip(policy: &Policy) {
    for defaults in [Defaults::Omitted, Defaults::Included] {
        let text = Exporter::new(policy, defaults).document().to_string();
        assert!(!text.contains("hidden"), "{text}");
        let checked = parse_local(&text.clone().into(), Path::new("/nonexistent"));
        let (config, _) = checked.unwrap_or_else(|problems| panic!("{problems:?}\n{text}"));
        assert_eq!(config.present_tables, PresentTables::all());
        let again =
            applied(&text, policy).unwrap_or_else(|problems| panic!("{problems:?}\n{text}"));
        assert!(
            again == *policy,
            "{:?}\n{text}",
            changed_keys(policy, &again)
        );
    }
}

#[test]
fn a_difference_names_every_key_and_no_secret() {
    let before = applied(BASE, &Policy::default()).unwrap();
    let base = Value::Table(BASE.parse().unwrap());
    let keys = policy_keys();
    let mut unnamed = Vec::new();
    assert!(keys.len() > 150, "only {} keys were found", keys.len());
    for (header, table, key) in keys {
        let name = match key.name {
            "nt_hash" => "password",
            name => name.trim_end_matches("_file"),
        };
        let is_named = |after: &Policy| {
            let changes = changed_keys(&before, after);
            assert!(!format!("{changes:?}").contains("hidden "), "{changes:?}");
            let mut changed = changes.iter();
            changed.any(|change| change.key.split('.').any(|part| part == name))
        };
        let values = samples(&key.shape, key.range.as_ref());
        let in_table = |place| {
            Option::from_iter(
                values
                    .iter()
                    .map(|value| with_key(&base, table, place, key, value)),
            )
        };
        let documents = (0..).map_while::<Vec<Value>, _>(in_table).flatten();
        match documents
            .filter_map(|document| policy_of(&document))
            .find(is_named)
        {
            Some(after) => assert_round_trip(&after),
            None => unnamed.push(format!("{header} {}", key.name)),
        }
    }
    assert_eq!(unnamed, [""; 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn applying_the_document_of_a_policy_changes_nothing(
        steps in prop::collection::vec((any::<Index>(), 0..4_usize, any::<Index>()), 0..80),
    ) {
        let keys = policy_keys();
        let mut document = Value::Table(BASE.parse().unwrap());
        for (key, place, value) in steps {
            let (_, table, key) = key.get(&keys);
            let values = samples(&key.shape, key.range.as_ref());
            let changed = with_key(&document, table, place, key, value.get(&values));
            let changed = changed.or_else(|| with_key(&document, table, 0, key, value.get(&values)));
            document = changed.filter(|changed| policy_of(changed).is_some()).unwrap_or(document);
        }
        assert_round_trip(&policy_of(&document).unwrap());
    }
}

#[test]
fn a_reference_leads_only_to_a_value_of_its_kind_in_the_policy_in_force() {
    let present = applied(BASE, &Policy::default()).unwrap();
    for (settings, expected) in [
        (
            "secrets.a.secret_file = 'stored:secrets.gone'",
            "is not in the policy",
        ),
        (
            "secrets.a.secret_file = 'stored:secrets.key'",
            "another kind",
        ),
        (
            "authorities.a.cacert = 'stored:secrets.psk'",
            "another kind",
        ),
    ] {
        let problems = applied(settings, &present).unwrap_err();
        assert!(problems[0].message.contains(expected), "{problems:?}");
        let problems = parse(settings, Path::new(".")).unwrap_err();
        assert!(problems[0].message.contains("config apply"), "{problems:?}");
    }
}

#[test]
fn every_table_of_a_file_is_local_or_part_of_the_policy() {
    let names = file_schema().keys.iter().map(|key| key.name);
    let local: Vec<&str> = names
        .filter(|name| name.parse::<PolicyTable>().is_err())
        .collect();
    assert_eq!(
        local,
        [
            "member",
            "cluster",
            "admin",
            "dataplane",
            "limits",
            "telemetry"
        ]
    );
}
