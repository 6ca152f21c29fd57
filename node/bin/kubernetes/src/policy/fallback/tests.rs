//! What is left of entries beside their invalid new versions.

use super::{
    Fallback, Stage, Standing,
    credentials::credentials_of,
    narrowing::{OF_ROUND, Rule, rules_of},
};
use crate::policy::{
    files::WrittenFiles,
    fragment::{Entry, Fragment, SecretFile},
};
use evergate_config::{PolicyTable, schema::Shape};
use std::path::Path;
use toml::{Table, Value};

fn entries(text: &str) -> Vec<Entry> {
    Fragment::parse(text).unwrap().entries
}

/// Entries as a table, without the empty lists and tables that mean nothing.
fn plain(entries: Vec<Entry>) -> Table {
    let mut all = Table::new();
    for mut entry in entries {
        let settings = entry.value.as_table_mut().unwrap();
        settings.retain(|_, value| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Table(keys) => !keys.is_empty(),
            _ => true,
        });
        all.insert(format!("{}.{}", entry.table, entry.name), entry.value);
    }
    all
}

/// The Secret "gone" is missing.
fn left(former: &str, new: &str, is_faulty: bool) -> Table {
    let new = Fragment::parse(new).ok();
    let fallback = Fallback::of_config_map(&entries(former), new.as_ref(), &Table::new());
    let stage = Stage::Renewed;
    let missing = ["k", "ca"].map(|key| SecretFile::parse(&format!("secrets/gone/{key}")).unwrap());
    let missing = missing.map(|file| (file, String::new())).into();
    let files = WrittenFiles::new(Path::new("/nonexistent"), &missing);
    plain(fallback.entries(|_, _| Standing { stage, is_faulty }, &files))
}

/// Checks an entry `x` of a table, with the keys that are left if the fault is in it, and if it is
/// in another entry. `None` stands for no entry.
#[track_caller]
fn check(table: &str, former: &str, new: &str, expected: [Option<&str>; 2]) {
    let whole = |keys: &str| format!("[{table}.x]\n{keys}");
    for (is_faulty, expected) in [true, false].into_iter().zip(expected) {
        let expected = plain(expected.map_or_else(Vec::new, |keys| entries(&whole(keys))));
        let found = left(&whole(former), &whole(new), is_faulty);
        assert_eq!(found, expected, "{former:?} and {new:?}, {is_faulty}");
    }
}

/// Pairs of a wider and a narrower version of an entry.
const NARROWINGS: &[(&str, &str, &str)] = &[
    ("connections", "", "disabled = true"),
    ("connections", "", "remote_addrs = ['192.0.2.1']"),
    (
        "connections",
        "remote_addrs = ['%any']",
        "remote_addrs = ['192.0.2.0/24']",
    ),
    (
        "connections",
        "remote_addrs = ['a.test', 'b.test']",
        "remote_addrs = ['a.test']",
    ),
    (
        "connections",
        "local_addrs = ['192.0.2.0/24']",
        "local_addrs = ['192.0.2.2']",
    ),
    ("connections", "pools = ['a', 'b']", "pools = ['b']"),
    ("connections", "", "access_rules = true"),
    ("connections", "", "strict_eku = true"),
    ("connections", "", "ppk_required = true"),
    ("connections", "", "downgrade_prevention = 'require'"),
    ("connections", "", "remote.id = 'a.test'"),
    (
        "connections",
        "remote.id = '*.test'",
        "remote.id = '*.a.test'",
    ),
    (
        "connections",
        "remote.id = 'O=*, CN=*'",
        "remote.id = 'O=A, CN=*'",
    ),
    (
        "connections",
        "remote.eap_id = '*@a.test'",
        "remote.eap_id = 'b@a.test'",
    ),
    (
        "connections",
        "remote.groups = ['a', 'b']",
        "remote.groups = ['a']",
    ),
    (
        "connections",
        "remote.revocation = 'ifuri'",
        "remote.revocation = 'strict'",
    ),
    (
        "connections",
        "remote = [{}, {}]",
        "remote = [{}, { groups = ['a'] }]",
    ),
    (
        "connections",
        "remote.cacerts = ['secrets/a/ca', 'secrets/b/ca']",
        "remote.cacerts = ['secrets/b/ca']",
    ),
    (
        "connections",
        "children.n.remote_ts = ['10.1.0.0/16']",
        "children.n.remote_ts = ['10.1.2.0/24']",
    ),
    (
        "connections",
        "children.n.local_ts = ['10.1.0.5']",
        "children.n.local_ts = ['10.1.0.5[tcp/443]']",
    ),
    (
        "connections",
        "children = { n = {}, m = {} }",
        "children = { n = {} }",
    ),
    ("secrets", "ids = ['gw', 'a', 'b']", "ids = ['gw', 'a']"),
    ("secrets", "ids = ['gw']", "ids = ['gw', 'a']"),
    ("secrets", "", "ids = ['a']"),
    ("ppks", "ids = ['a', 'b']", "ids = ['a']"),
    ("users", "groups = ['a']", ""),
    ("users", "password = 'a'", ""),
    ("users", "", "disabled = true"),
    ("pools", "", "groups = ['a']"),
    (
        "pools",
        "ids = ['*@a.test']\ngroups = ['a']",
        "groups = ['a']",
    ),
    (
        "oidc",
        "allow_everybody = true",
        "allow_domains = ['a.test']",
    ),
    ("oidc", "allow_groups = ['a', 'b']", "allow_groups = ['a']"),
    (
        "oidc",
        "allow_everybody = true\nconsole_readers = ['a']",
        "allow_everybody = true",
    ),
];

/// The same for a rule, which gets an audience or a destination if it has none.
const OF_RULES: &[(&str, &str)] = &[
    ("everybody = true", "groups = ['a']"),
    ("users = ['a', 'b']\ngroups = ['c']", "users = ['b']"),
    ("", "sources = ['local']"),
    ("to = ['10.1.0.0/16']", "to = ['10.1.0.5[tcp/22]']"),
    ("from = ['10.2.0.0/16']", ""),
    ("except = ['10.1.0.1']", "except = ['10.1.0.1', '10.1.0.2']"),
    ("", "expires = '2031-01-01'"),
    ("expires = '2032-01-01'", "expires = '2031-01-01'"),
];

#[test]
fn a_narrowing_is_taken_and_a_widening_waits() {
    let completed = |keys: &str| {
        let has_audience = ["every", "users", "groups"]
            .iter()
            .any(|key| keys.contains(key));
        let audience = if has_audience { "" } else { "users = ['a']" };
        let to = if keys.contains("to = ") {
            ""
        } else {
            "to = ['10.1.0.0/16']"
        };
        [keys, audience, to].join("\n")
    };
    let rules = OF_RULES
        .iter()
        .map(|(a, b)| ("access", completed(a), completed(b)));
    let others = NARROWINGS
        .iter()
        .map(|&(table, a, b)| (table, a.into(), b.into()));
    for (table, wide, narrow) in rules.chain(others) {
        check(table, &wide, &narrow, [Some(&narrow); 2]);
        check(table, &narrow, &wide, [Some(&narrow); 2]);
    }
    check(
        "pools",
        "",
        "client_to_client = false",
        [Some("client_to_client = false"); 2],
    );
    let rule = completed("before_sign_in = true");
    check(
        "access",
        &rule,
        &completed(""),
        [Some(&rule.replace("true", "false")); 2],
    );
}

#[test]
fn a_replaced_item_goes_unless_its_entry_has_the_fault() {
    let rule = |users: &str| format!("to = ['10.1.0.0/16']\nusers = [{users}]");
    let [former, new, common] = ["'a', 'b'", "'a', 'c'", "'a'"].map(rule);
    check("access", &former, &new, [Some(&former), Some(&common)]);
    check("access", &former, &rule("'c'"), [Some(&former), None]);
    let id = "remote.id = 'a.test'";
    let disabled = format!("{id}\ndisabled = true");
    check(
        "connections",
        id,
        "remote.id = 'b.test'",
        [Some(id), Some(&disabled)],
    );
    // With one identity left, the key would be for every peer.
    let key = "ids = ['gw', 'a']\nsecret = 'of a'";
    check(
        "secrets",
        key,
        "ids = ['gw', 'b']\nsecret = 'of b'",
        [Some(key), None],
    );
}

#[test]
fn what_cannot_be_understood_changes_nothing() {
    let former = "remote_addrs = ['192.0.2.1']\nremote.groups = ['a']\n\
                  children.n = { local_ts = ['10.2.0.0/16'], remote_ts = ['10.1.0.0/16'] }";
    for (right, wrong) in [
        ("'10.1.0.0/16'", "'banana'"),
        ("['10.1.0.0/16']", "7"),
        ("['10.1.0.0/16']", "[]"),
        ("remote_ts", "remote_tz"),
        ("children", "chidren"),
        ("children.n = {", "children = 1\nx = {"),
        ("remote.groups = ['a']", "remote = 1"),
        ("'192.0.2.1'", "'192.0.2.256'"),
    ] {
        check(
            "connections",
            former,
            &former.replace(right, wrong),
            [Some(former); 2],
        );
    }
    for wrong in ["remote_addrs = ['192.0.2.256']", "remote.id = ['a', 'b']"] {
        let strict = "strict_eku = true";
        check(
            "connections",
            "",
            &format!("{wrong}\n{strict}"),
            [Some(strict); 2],
        );
    }
    let user = "password = 'a'\ngroups = ['a']";
    check(
        "users",
        user,
        "pasword = 'a'\ngroup = ['a']",
        [Some(user); 2],
    );
    let whole = format!("[connections.x]\n{former}");
    for new in ["[connections", "[conections.x]"] {
        assert_eq!(left(&whole, new, false), plain(entries(&whole)));
    }
}

#[test]
fn a_lost_header_or_a_misspelt_table_spares_only_what_it_may_hide() {
    let [key, site] = [
        "[secrets.a]\nsecret = 'k'\n",
        "[connections.b]\nremote.id = 'b'\n",
    ];
    let former = format!("{key}{site}[users.c]\n");
    for new in [
        format!("{key}remote.id = 'b'"),
        format!("remote.id = 'b'\n{key}"),
        format!("{key}{}", site.replace("connections", "conections")),
    ] {
        assert_eq!(
            left(&former, &new, true),
            plain(entries(&[key, site].concat())),
            "{new}"
        );
    }
    for new in ["[secret.d]", "dpd_dealy = 1"] {
        assert_eq!(
            left(&former, &[key, new].concat(), true),
            plain(entries(key))
        );
    }
}

#[test]
fn a_misspelt_group_takes_nothing_away_and_a_quoted_flag_does() {
    let rule = "groups = ['staff']\nto = ['10.1.0.0/16']";
    check(
        "access",
        rule,
        &rule.replace("staff", "stuff"),
        [Some(rule); 2],
    );
    check(
        "users",
        "",
        "disabled = 'true'",
        [Some("disabled = true"); 2],
    );
    check("users", "", "disabled = 'false'", [Some(""); 2]);
}

#[test]
fn a_credential_is_replaced_and_a_deleted_secret_withdraws_it() {
    let [a, b, gone] = ["a", "b", "gone"].map(|name| format!("secret_file = 'secrets/{name}/k'"));
    check(
        "secrets",
        "secret = 'a'",
        "secret = 'b'\nidz = 1",
        [Some("secret = 'b'"); 2],
    );
    check("secrets", &a, &b, [Some(&b); 2]);
    check("secrets", &a, &gone, [Some(&a); 2]);
    check("secrets", &a, "secret_file = '/etc/shadow'", [Some(&a); 2]);
    check("secrets", &gone, &gone, [None; 2]);
    let password = "password_file = 'secrets/gone/k'";
    check("users", password, password, [Some(""); 2]);
    let ca = "cacert = 'secrets/a/ca'";
    let with_crl = format!("{ca}\ncrl = 'secrets/a/crl'");
    check("authorities", ca, &with_crl, [Some(&with_crl); 2]);
    check("authorities", &with_crl, ca, [Some(&with_crl); 2]);
    let trusted = "remote.cacerts = ['secrets/gone/ca']";
    let disabled = format!("{trusted}\ndisabled = true");
    check("connections", trusted, trusted, [Some(&disabled); 2]);
}

#[test]
fn a_new_name_takes_nothing_away_and_unprotects_nothing() {
    let former = "[connections.a]\nremote.id = 'a.test'\nchildren.a.remote_ts = ['10.1.0.0/16']\n\
                  [secrets.a]\nids = ['a.test']\nsecret = 'k'\n\
                  [access.a]\neverybody = true\nto = ['10.2.0.0/16']";
    let renamed = former.replace(".a]", ".b]").replace(".a.", ".b.");
    assert_eq!(left(former, &renamed, false), plain(entries(former)));

    let site = |name: &str| {
        format!(
            "[connections.{name}]\nremote.id = '{name}'\nchildren.n.remote_ts = ['10.1.0.0/16']\n"
        )
    };
    let disabled = site("a") + "disabled = true";
    assert_eq!(
        left(&site("a"), &site("b"), false),
        plain(entries(&disabled))
    );
    let both = "children = { n.remote_ts = ['10.1.0.1', '10.1.0.2'], m.remote_ts = ['10.1.0.3'] }";
    let moved = "children = { n.remote_ts = ['10.1.0.1'], m.remote_ts = ['10.1.0.2', '10.1.0.3'] }";
    check("connections", both, moved, [Some(both); 2]);
}

#[test]
fn of_new_entries_only_a_bar_and_templates_are_taken() {
    let taken = "[users.a]\ndisabled = true\n[templates.t]\ndpd_delay = 1\n";
    let new = taken.replace("true", "true\npassword = 'a'")
        + "[users.b]\n[connections.c]\n[templates.u]\nlocal.certs = ['/etc/key']";
    assert_eq!(left("", &new, false), plain(entries(taken)));
}

#[test]
fn the_rules_name_keys_of_the_schema() {
    let below =
        |shape: &'static Shape, key: &str| shape.below(key).unwrap_or_else(|| panic!("{key}"));
    let round = below(PolicyTable::Connections.entry_shape(), "remote");
    let of_tables = PolicyTable::ALL
        .iter()
        .map(|t| (t.entry_shape(), rules_of(t.key())));
    for (shape, rules) in of_tables.chain([(round, OF_ROUND)]) {
        for (key, rule) in rules {
            match rule {
                Rule::Audience(lists) => lists.iter().for_each(|(key, _)| _ = below(shape, key)),
                Rule::Ranks(ranks) => std::assert_matches!(
                    below(shape, key),
                    Shape::Keyword { words, .. } if ranks.iter().all(|rank| words.contains(rank))
                ),
                _ => _ = below(shape, key),
            }
        }
    }
    for &table in PolicyTable::ALL {
        let shape = if table == PolicyTable::Connections {
            round
        } else {
            table.entry_shape()
        };
        for credential in credentials_of(table.key()) {
            for key in credential.inline.iter().chain([&credential.file]) {
                below(shape, key);
            }
        }
    }
}
