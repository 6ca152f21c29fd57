//! The controller and the operator at one door, in one process.

use super::{
    fragment::Fragment,
    in_force::InForce,
    merge::{Inputs, Merged, Rejection, ValidationContext},
    settle::{Applier, settle},
    source::{Kind, Source},
    tests::{config_map, connection, object, pool, user},
    users,
};
use crate::{files::write_private, resources::VpnAuthority};
use evergate_changes::{Change, Origin, Refused, UserChange, admit, admit_user};
use evergate_config::{NamedFiles, PolicyTable, parse_sent, schema::Defaults};
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Managed, Policy, User},
};
use evergate_model::UnixMillis;
use evergate_proto::admin::{ApplyConfigResponse, Resource, Settings, settings::Text};
use evergate_provision::pki;
use evergate_state::{Command, Entry, FormatVersion, State};
use futures::FutureExt;
use serde_json::{Value, json};
use std::{cell::RefCell, collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;

/// A member's state, and the Secret "there".
struct Cluster {
    state: RefCell<State>,
    secrets: TempDir,
}

impl Cluster {
    fn of_previous_format() -> Self {
        let cluster = Self {
            state: RefCell::new(State::new()),
            secrets: tempfile::tempdir().unwrap(),
        };
        cluster.set_key("the first key");
        cluster
    }

    fn new() -> Self {
        let cluster = Self::of_previous_format();
        cluster.finalise();
        cluster
    }

    fn set_key(&self, key: &str) {
        self.set_file("there/psk", key);
    }

    fn commit(&self, commands: Vec<Command>) {
        let at = UnixMillis(0);
        self.state.borrow_mut().apply(&Entry { at, commands });
    }

    fn finalise(&self) {
        self.commit(vec![Command::RaiseFormatVersion(FormatVersion::THIRD)]);
    }

    fn policy(&self) -> Arc<Policy> {
        Arc::clone(self.state.borrow().policy())
    }

    fn names(&self, table: PolicyTable) -> String {
        table.names(&self.policy()).join(" ")
    }

    fn set_file(&self, path: &str, contents: &str) {
        let path = self.secrets.path().join("secrets").join(path);
        write_private(&path, contents.as_bytes()).unwrap();
    }

    fn keys(&self) -> Vec<String> {
        let policy = self.policy();
        let keys = policy.secrets.iter().map(|key| key.secret.expose());
        keys.map(|key| String::from_utf8_lossy(key).into())
            .collect()
    }

    fn change(&self, given: Policy, origin: Origin) -> Change {
        let before = (self.state.borrow().policy_version(), self.policy());
        Change::whole(before, given, origin, &format!("{origin:?}"))
    }

    /// Returns the warnings.
    fn pass(&self, change: Change, is_dry_run: bool) -> Result<Vec<String>, Refused> {
        let admitted = admit(
            &*self.state.borrow(),
            change,
            KnownCrls::default(),
            UnixMillis(0),
        )?;
        if !is_dry_run && !admitted.review().changes.is_empty() {
            self.commit(admitted.commands(0));
        }
        Ok(admitted.into_review().warnings)
    }

    /// The operator applies a document.
    fn apply_file(&self, text: &str) -> Result<Vec<String>, Refused> {
        let sources = text.to_owned().into();
        let config =
            parse_sent(&sources, Path::new(""), &NamedFiles::new(), &self.policy()).unwrap();
        let change = Change {
            tables: config.present_tables,
            ..self.change(config.policy, Origin::Document)
        };
        self.pass(change, false)
    }

    /// The operator edits the policy.
    fn edit(&self, edit: impl FnOnce(&mut Policy)) -> Result<Vec<String>, Refused> {
        let mut policy = Policy::clone(&self.policy());
        edit(&mut policy);
        self.pass(self.change(policy, Origin::Edit), false)
    }

    fn resources(&self) -> Vec<Resource> {
        let policy = self.policy();
        let mut all = Vec::new();
        for table in PolicyTable::ALL {
            for (name, settings) in table.export(&policy, None, Defaults::Omitted) {
                let record = policy
                    .managed
                    .get(table.key(), &name)
                    .cloned()
                    .unwrap_or_default();
                all.push(Resource {
                    kind: table.key().to_owned(),
                    name,
                    settings: Some(Settings {
                        text: Some(Text::Toml(settings.to_string())),
                    }),
                    version: 0,
                    held_down: record.operator_disables && !record.object_disables,
                    managed_by: record.object,
                    secret_keys: record.secret_keys,
                });
            }
        }
        all
    }

    /// The controller applies these sources, and says which it has rejected.
    fn reconcile(&self, sources: &[Source]) -> BTreeMap<usize, Rejection> {
        let offers = Vec::from_iter(sources.iter().map(|source| &source.offer));
        let in_force = InForce::of(self.resources()).unwrap();
        let fragments = sources.iter().flat_map(Source::fragments);
        let missing = (fragments.flat_map(|f| f.files.clone()))
            .chain(in_force.followed_files())
            .filter(|file| !self.secrets.path().join(file.to_string()).exists())
            .map(|file| (file, "there is no such Secret".to_owned()));
        let context = ValidationContext {
            directory: self.secrets.path(),
            missing: &missing.collect(),
            api_addresses: &[],
        };
        let inputs = Inputs::new(&offers, context, &in_force);
        let (merged, _) = settle(&inputs, self).now_or_never().unwrap().unwrap();
        merged.rejections
    }
}

impl Applier for Cluster {
    async fn apply(
        &self,
        merged: &Merged,
        is_dry_run: bool,
    ) -> anyhow::Result<Result<ApplyConfigResponse, String>> {
        let files = merged.files.iter();
        let files = files.map(|file| (file.path.clone().into(), file.contents.clone().into()));
        let sources = merged.document.text.clone().into();
        let mut config = match parse_sent(
            &sources,
            self.secrets.path(),
            &files.collect(),
            &self.policy(),
        ) {
            Ok(config) => config,
            Err(all) => {
                return Ok(Err(
                    Vec::from_iter(all.iter().map(ToString::to_string)).join("\n")
                ));
            }
        };
        for entry in &merged.managed {
            let object = entry.object.clone();
            let record = Managed {
                object,
                secret_keys: entry.secret_keys.clone(),
                ..Managed::default()
            };
            config
                .policy
                .managed
                .insert(&entry.kind, &entry.name, record);
        }
        let forced = merged.managed.iter().filter(|entry| entry.force);
        let change = Change {
            force: true,
            forced: forced
                .map(|e| (e.kind.parse().unwrap(), e.name.clone()))
                .collect(),
            hook_refusal: Some("hooks are off".to_owned()),
            ..self.change(config.policy, Origin::Controller)
        };
        Ok(match self.pass(change, is_dry_run) {
            Ok(_) => Ok(ApplyConfigResponse::default()),
            Err(Refused::Faults(all)) => {
                let lines = all
                    .into_iter()
                    .map(|fault| fault.into_field_error().to_string());
                Err(Vec::from_iter(lines).join("\n"))
            }
            Err(other) => Err(other.to_string()),
        })
    }
}

const CONNECTIONS: PolicyTable = PolicyTable::Connections;

/// The tables of a site, whose network is 10.N.0.0/16.
fn tables(name: &str, n: u8) -> String {
    format!(
        "[connections.{name}]\nremote.id = '{name}.test'\nchildren.net.remote_ts = ['10.{n}.0.0/16']\n\
         children.net.local_ts = ['192.168.0.0/24']\n\
         [secrets.{name}]\nids = ['{name}.test']\nsecret_file = 'secrets/there/psk'\n"
    )
}

/// The same for the operator, who has no Secrets.
fn own_tables(name: &str, n: u8) -> String {
    tables(name, n).replace("secret_file", "secret")
}

fn site(name: &str, n: u8) -> Source {
    let spec = json!({
        "remote": { "id": format!("{name}.test") },
        "psk": { "name": "there", "key": "psk" },
        "children": { "net": { "localTs": ["192.168.0.0/24"], "remoteTs": [format!("10.{n}.0.0/16")] } },
    });
    connection(name, spec, None)
}

fn forced(mut source: Source) -> Source {
    source.offer.is_forced = true;
    source
}

#[test]
fn each_side_replaces_only_its_own_entries() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "a b x");
    cluster.reconcile(&[site("b", 2), site("c", 3)]);
    assert_eq!(cluster.names(CONNECTIONS), "b x c");
    assert_eq!(cluster.names(PolicyTable::Secrets), "psk/b x psk/c");
    let before = cluster.policy();
    cluster.reconcile(&[site("b", 2), site("c", 3)]);
    assert!(Arc::ptr_eq(&before, &cluster.policy()));
    cluster.apply_file("[connections]\n[secrets]").unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "b c");
}

#[test]
fn every_table_has_entries_of_both_sides() {
    let text = "retransmit.tries = 3\nalgorithms.profile = 'rfc8247'\nalerts.webhook = 'https://a.test'\n\
        gateways.g.outer = ['192.0.2.2/24']\ninterfaces.i = {}\npools.p.addrs = '10.99.0.0/24'\n\
        secrets.s.secret = 'k'\nppks.k = { ids = ['k'], secret = 'k' }\nusers.u = {}\n\
        radius.r = { servers = ['::1'], secret = 'k' }\nacme.a = { names = ['a.test'], accept_terms = true }\n\
        access.r = { everybody = true, to = ['10.1.0.0/24'] }\nconnections.c = {}";
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    let with_a = |text: &str| text.replace("connections.c = {}", "connections.c.remote.id = 'c'");
    cluster.apply_file(&with_a(text)).unwrap();
    let before = cluster.policy();
    assert_eq!(cluster.reconcile(&[site("a", 1)]), BTreeMap::new());
    assert_eq!(cluster.policy(), before);
    // All of them can be the controller's too.
    let cluster = Cluster::new();
    assert_eq!(
        cluster.reconcile(&[config_map("all", text)]),
        BTreeMap::new()
    );
    let before = cluster.policy();
    let named = PolicyTable::ALL.iter().filter(|table| table.has_names());
    let empty = String::from_iter(named.map(|table| format!("[{}]\n", table.key())));
    cluster.apply_file(&empty).unwrap();
    assert!(cluster.apply_file("[retransmit]").is_err());
    assert!(cluster.reconcile(&[config_map("all", "[broken")])[&0].fell_back);
    assert_eq!(cluster.policy(), before);
}

#[test]
fn an_object_cannot_take_the_name_the_network_or_the_identity_of_the_operators_site() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    let thief = user("thief", "x.test", "there");
    let rejections = cluster.reconcile(&[site("x", 7), site("y", 9), thief, site("z", 8)]);
    assert!(rejections[&0].reason.contains("belongs to the operator"));
    assert!(rejections[&1].reason.contains("cannot be told apart"));
    assert!(rejections[&2].reason.contains("identity of a site"));
    assert_eq!(cluster.names(CONNECTIONS), "x z");
}

#[test]
fn the_operator_can_only_disable_a_managed_entry_and_that_lasts() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    let moved = |policy: &mut Policy| {
        let first = policy.connections.remove(0);
        policy.connections.push(first);
    };
    for refused in [
        cluster.edit(|policy| policy.connections[1].encap = true),
        cluster.edit(|policy| drop(policy.secrets.remove(1))),
        cluster.edit(moved),
        cluster.apply_file(&own_tables("b", 3)),
    ] {
        std::assert_matches!(refused, Err(Refused::Managed { .. }));
    }
    let switch = |disabled| cluster.edit(|policy| policy.connections[0].disabled = disabled);
    switch(true).unwrap();
    let invalid = connection("a", json!({ "dpdDelay": "soon" }), None);
    for sources in [[site("a", 3)], [invalid], [site("a", 1)]] {
        cluster.reconcile(&sources);
        assert_ne!(
            cluster.policy().is_disabled("connections", "a"),
            Some(false)
        );
    }
    switch(false).unwrap();
    cluster.reconcile(&[site("a", 1)]);
    assert!(!cluster.policy().connections[0].disabled);
    cluster.reconcile(&[connection("a", json!({ "disabled": true }), None)]);
    assert!(switch(false).is_err());
}

#[test]
fn an_invalid_config_map_holds_nobody_else_up_and_keeps_its_entries() {
    let good = tables("m", 5) + "[pools.p]\naddrs = '10.99.0.0/24'\n";
    let people = || {
        connection(
            "people",
            json!({ "remote": { "id": "p" }, "pools": ["p"] }),
            None,
        )
    };
    for is_finalised in [true, false] {
        for bad in [
            format!("{good}[interfaces.i]\nmtu = 'big'"),
            format!("{good}[oops"),
        ] {
            let cluster = Cluster::of_previous_format();
            if is_finalised {
                cluster.finalise();
            }
            cluster.reconcile(&[config_map("m", &good), site("acme", 1), people()]);
            let rejections = cluster.reconcile(&[config_map("m", &bad), site("b", 2), people()]);
            assert!(
                rejections.len() == 1 && rejections[&0].fell_back,
                "{rejections:?}"
            );
            assert_eq!(cluster.names(CONNECTIONS), "m b people");
            assert_eq!(cluster.names(PolicyTable::Secrets), "m psk/b");
        }
    }
}

#[test]
fn an_invalid_config_map_takes_access_away_all_the_same() {
    let cluster = Cluster::new();
    let [kept, disabled, removed] = [tables("k", 1), tables("d", 2), tables("r", 3)];
    cluster.reconcile(&[config_map(
        "m",
        &[&kept[..], &disabled, &removed, &tables("n", 4)].concat(),
    )]);
    cluster.set_key("the second key");
    let disabled = disabled.replacen('\n', "\ninherit = 'off'\n", 1);
    let kept = kept.replacen('\n', "\ndpd_delay = 'soon'\n", 1);
    let narrowed = tables("n", 4).replace("/16", "/24");
    let template = "[templates.off]\ndisabled = true\n";
    cluster.reconcile(&[config_map(
        "m",
        &[template, &kept, &disabled, &narrowed].concat(),
    )]);
    let policy = cluster.policy();
    assert_eq!(cluster.names(CONNECTIONS), "k d n");
    assert!(format!("{:?}", policy.connections[2]).contains("10.4.0.255"));
    assert!(policy.connections[1].disabled);
    assert_eq!(cluster.keys(), ["the second key"; 3]);

    let accepted = json!({ "remote": { "id": "c" } });
    let invalid = json!({ "disabled": true, "dpdDelay": "soon" });
    cluster.reconcile(&[connection("c", invalid, Some(&accepted))]);
    assert!(cluster.policy().connections[0].disabled);
}

#[test]
fn a_secret_is_followed_whatever_is_wrong_with_its_config_map() {
    let good = tables("m", 1) + "[users.u]\npassword_file = 'secrets/there/psk'\n";
    let displacing = "[secrets.second]\nids = ['b.test', '0.0.0.0']\nsecret = 'k'";
    for bad in [
        format!("{good}[oops"),
        "nonsense".to_owned(),
        format!("{good}[oops]"),
        format!("{good}[secrets.s]\nsecret_file = '/etc/shadow'"),
        format!("{good}{displacing}"),
        good.replace("ids =", "idz = 1\nids ="),
        good.replace("there", "misspelt"),
    ] {
        let cluster = Cluster::new();
        let other = own_tables("b", 2).replace("secrets/there/psk", "of b");
        let reconcile =
            |text: &str| cluster.reconcile(&[config_map("m", text), config_map("o", &other)]);
        reconcile(&good);
        let password = || cluster.policy().users["u"].nt_hash.clone();
        let first = password();
        for key in ["the second key", "the third key"] {
            cluster.set_key(key);
            assert!(reconcile(&bad)[&0].fell_back, "{bad}");
            assert_eq!(cluster.keys(), [key, "of b"], "{bad}");
            assert!(password().is_some() && password() != first, "{bad}");
        }
        fs::remove_dir_all(cluster.secrets.path().join("secrets/there")).unwrap();
        reconcile(&bad);
        assert_eq!(
            (cluster.keys(), password()),
            (vec!["of b".to_owned()], None),
            "{bad}"
        );
        assert_eq!(cluster.names(CONNECTIONS), "m b");
    }
}

#[test]
fn an_emptied_secret_withdraws_its_key() {
    let cluster = Cluster::new();
    let sources = [config_map("m", &tables("m", 1))];
    cluster.reconcile(&sources);
    cluster.set_key("");
    cluster.reconcile(&sources);
    assert!(cluster.keys().is_empty());
    cluster.set_key("the second key");
    assert_eq!(cluster.reconcile(&sources), BTreeMap::new());
    assert_eq!(cluster.keys(), ["the second key"]);
}

#[test]
fn a_narrowing_does_not_wait_for_a_mistake_in_its_own_entry() {
    let narrowed = |policy: &Policy| policy.connections[0].children[0].remote_ts[0].to_string();
    let cluster = Cluster::new();
    cluster.reconcile(&[config_map("m", &tables("m", 1))]);
    let faulty = tables("m", 1).replacen('\n', "\ndpd_delay = 'soon'\n", 1);
    cluster.reconcile(&[config_map("m", &faulty.replace("/16", "/24"))]);
    assert_eq!(narrowed(&cluster.policy()), "10.1.0.0/24");

    let spec = |network: &str, secret: &str| {
        json!({
            "remote": { "id": "c" },
            "psk": { "name": secret, "key": "psk" },
            "children": { "net": { "remoteTs": [network] } },
        })
    };
    let accepted = spec("10.2.0.0/16", "there");
    for (network, left) in [
        ("10.0.0.0/8", "10.2.0.0/16"),
        ("10.3.0.0/16", "10.2.0.0/16"),
        ("10.2.0.0/24", "10.2.0.0/24"),
        // An invalid version does not give back what another has taken.
        ("10.2.0.0/16", "10.2.0.0/24"),
    ] {
        cluster.reconcile(&[connection("c", spec(network, "misspelt"), Some(&accepted))]);
        assert_eq!(narrowed(&cluster.policy()), left);
        assert_eq!(cluster.keys(), ["the first key"]);
    }
}

#[test]
fn an_invalid_config_map_gives_nothing() {
    let former = tables("m", 1) + "[access.web]\nusers = ['a']\nto = ['192.168.0.5']\n";
    let cluster = Cluster::new();
    cluster.reconcile(&[config_map("m", &former)]);
    let before = cluster.policy();
    let wider = former
        .replace("'a'", "'a', 'b'")
        .replace("0.0/16", "0.0/16', '10.7.0.0/16");
    let invalid = wider + &tables("n", 2) + "[users.b]\n[quotas.b]\nusers = ['b']\nrate = 'slow'";
    let rejections = cluster.reconcile(&[config_map("m", &invalid)]);
    assert!(rejections[&0].reason.contains("quotas.b"));
    assert_eq!(cluster.policy(), before);
}

#[test]
fn an_objects_first_hook_that_cannot_run_needs_force() {
    let cluster = Cluster::new();
    let hooked = || config_map("m", "[connections.m.children.n]\nupdown = '/bin/true'");
    let rejections = cluster.reconcile(&[site("a", 1), hooked()]);
    assert!(rejections.len() == 1 && rejections[&1].reason.contains("hooks are off"));
    assert_eq!(cluster.names(CONNECTIONS), "a");
    assert_eq!(
        cluster.reconcile(&[site("a", 1), forced(hooked())]),
        BTreeMap::new()
    );
    assert!(cluster.policy().has_hooks());
}

#[test]
fn a_conflict_with_entries_in_force_is_the_fault_of_the_object_that_has_changed() {
    let cluster = Cluster::new();
    let staff = || config_map("b", "[pools.staff]\naddrs = '10.99.0.0/24'");
    cluster.reconcile(&[staff(), site("gone", 1)]);
    let overlapping = config_map("a", "[pools.guests]\naddrs = '10.99.0.0/25'");
    let rejections = cluster.reconcile(&[overlapping, staff(), site("new", 2)]);
    assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{rejections:?}");
    assert_eq!(cluster.names(PolicyTable::Pools), "staff");
    assert_eq!(cluster.names(CONNECTIONS), "new");

    // The member names no line for a connection outside the operator's profile.
    cluster
        .apply_file("algorithms.profile = 'post-quantum'")
        .unwrap();
    let classical = connection(
        "old",
        json!({ "proposals": ["aes128gcm16-prfsha256-x25519"] }),
        None,
    );
    let rejections = cluster.reconcile(&[staff(), classical, site("newer", 3)]);
    assert!(rejections.len() == 1 && rejections[&1].reason.contains("profile"));
    assert_eq!(cluster.names(CONNECTIONS), "newer");
}

#[test]
fn a_config_map_cannot_take_the_name_or_the_addresses_of_a_resource_in_force() {
    let cluster = Cluster::new();
    let staff = || pool("staff", "10.99.0.0/24", Some("10.99.0.0/24"));
    cluster.reconcile(&[staff(), site("d", 1)]);
    let before = cluster.policy();
    for text in [
        "[connections.d]\ndpd_delay = 'soon'",
        "[connections.d]",
        "[pools.guests]\naddrs = '10.99.0.0/25'",
    ] {
        let rejections = cluster.reconcile(&[config_map("m", text), staff(), site("d", 1)]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{text}");
        assert_eq!(cluster.policy(), before);
    }
}

#[test]
fn an_object_cannot_take_what_a_trial_has_removed_or_a_user_of_the_api() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1)]);
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    let mut without = Policy::clone(&cluster.policy());
    without.connections.remove(1);
    let on_trial = Change {
        confirm_within: Some(Duration::from_secs(60)),
        ..cluster.change(without, Origin::Edit)
    };
    cluster.pass(on_trial, false).unwrap();
    let carol = UserChange {
        name: "carol".to_owned(),
        before: None,
        after: Some(User::default()),
        expiry: None,
    };
    let admitted = admit_user(&*cluster.state.borrow(), carol, UnixMillis(0)).unwrap();
    cluster.commit(vec![admitted.into_parts().0]);
    let sources = [
        site("x", 7),
        site("y", 9),
        user("carol", "carol", "there"),
        site("b", 2),
    ];
    let rejections = cluster.reconcile(&sources);
    assert_eq!(Vec::from_iter(rejections.keys()), [&0, &1, &2]);
}

#[test]
fn an_earlier_export_brings_no_deleted_object_back() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    cluster.reconcile(&[site("a", 1)]);
    let refused = cluster.apply_file(&own_tables("b", 2)).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("VpnConnection b no longer defines")
    );
}

#[test]
fn a_second_key_for_a_site_is_refused_whatever_else_changes() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("b", 2), site("f", 3)]);
    let second = || {
        config_map(
            "m",
            "[secrets.q]\nids = ['b.test', '0.0.0.0']\nsecret = 'another'",
        )
    };
    let rejections = cluster.reconcile(&[second(), site("b", 2)]);
    assert!(rejections[&0].reason.contains("evergate.io/force"));
    assert_eq!(cluster.names(PolicyTable::Secrets), "psk/b");
}

#[test]
fn no_object_takes_a_site_that_is_offline_unless_it_is_forced() {
    let own = own_tables("m", 1).replace("secrets/there/psk", "of m");
    let first = "[connections.first]\nremote.id = 'first.test'\n";
    let former = first.to_owned() + &own;
    for taking in [
        former.replace("['m.test']", "['m.test', 'b.test', '0.0.0.0']"),
        format!("{former}[secrets.q]\nids = ['b.test', '%any']\nsecret = 'another'"),
        former.replace("first.test", "b.test"),
        format!("{former}[connections.anybody]"),
    ] {
        let cluster = Cluster::new();
        cluster.reconcile(&[config_map("m", &former), site("b", 2)]);
        // That the site changes in the same round is no consent.
        let rejections = cluster.reconcile(&[config_map("m", &taking), site("b", 3)]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{taking}");
        assert!(rejections[&0].reason.contains("evergate.io/force"));
        let sources = [forced(config_map("m", &taking)), site("b", 3)];
        assert_eq!(cluster.reconcile(&sources), BTreeMap::new());
    }
}

#[test]
fn a_site_may_trade_the_key_of_its_group_for_its_own() {
    let cluster = Cluster::new();
    let group = || config_map("m", "[secrets.group]\nids = ['*.test']\nsecret = 'of all'");
    let keyless = connection("b", json!({ "remote": { "id": "b.test" } }), None);
    cluster.reconcile(&[group(), keyless]);
    assert_eq!(cluster.reconcile(&[group(), site("b", 2)]), BTreeMap::new());
}

#[test]
fn no_side_ends_up_behind_the_others_catch_all() {
    let cluster = Cluster::new();
    let anybody = || connection("any", json!({}), None);
    cluster.reconcile(&[site("d", 1), site("f", 2)]);
    cluster
        .apply_file(&(own_tables("e", 9) + "[connections.rest]"))
        .unwrap();
    cluster.reconcile(&[site("f", 2), site("d", 1), site("g", 3)]);
    assert_eq!(cluster.names(CONNECTIONS), "f d e g rest");
    cluster.apply_file(&own_tables("e", 9)).unwrap();
    let sources = [site("f", 2), site("d", 1), anybody()];
    cluster.reconcile(&sources);
    let earlier = Policy::clone(&cluster.policy());
    assert_eq!(cluster.names(CONNECTIONS), "f d e any");
    cluster.apply_file("[connections]").unwrap();
    cluster
        .pass(cluster.change(earlier, Origin::Rollback), false)
        .unwrap();
    assert_eq!(cluster.names(CONNECTIONS), "f d e any");
}

#[test]
fn a_deleted_pool_takes_only_the_controllers_connections_with_it() {
    let cluster = Cluster::new();
    let text = tables("site", 1) + "[connections.people]\nremote.id = 'p'\npools = ['p']";
    let both = [config_map("m", &text), pool("p", "10.99.0.0/24", None)];
    cluster.reconcile(&both);
    cluster
        .apply_file("[connections.own]\nremote.id = 'o'\npools = ['p']")
        .unwrap();
    cluster.reconcile(&both[..1]);
    assert_eq!(cluster.names(CONNECTIONS), "site own");
    assert_eq!(cluster.names(PolicyTable::Pools), "p");
    cluster.apply_file("[connections]").unwrap();
    cluster.reconcile(&both[..1]);
    assert_eq!(cluster.names(PolicyTable::Pools), "");
}

#[test]
fn the_controller_adopts_what_it_has_applied_before_the_upgrade() {
    let cluster = Cluster::of_previous_format();
    cluster.reconcile(&[site("a", 1), site("deleted", 2)]);
    let unowned = Policy::clone(&cluster.policy());
    assert!(unowned.managed.is_empty());
    cluster.finalise();
    let own = evergate_config::parse(&own_tables("x", 9), Path::new(""))
        .unwrap()
        .policy;
    cluster
        .edit(|policy| policy.take_entries(&own, |_, name| name == "x"))
        .unwrap();
    cluster.reconcile(&[site("a", 1)]);
    assert_eq!(cluster.names(CONNECTIONS), "x a");
    let policy = cluster.policy();
    assert!(policy.managed.has("connections", "a") && !policy.managed.has("connections", "x"));
    let rollback = cluster.pass(cluster.change(unowned, Origin::Rollback), false);
    std::assert_matches!(rollback, Err(Refused::BeforeAdoption));
}

#[test]
fn a_rollback_undoes_only_what_the_operator_has_done() {
    let cluster = Cluster::new();
    cluster.reconcile(&[site("a", 1), site("b", 2)]);
    let earlier = Policy::clone(&cluster.policy());
    let roll_back = || cluster.pass(cluster.change(earlier.clone(), Origin::Rollback), false);
    cluster.reconcile(&[site("a", 1)]);
    assert!(
        roll_back()
            .unwrap_err()
            .to_string()
            .contains("VpnConnection b")
    );
    cluster
        .edit(|policy| policy.connections[0].disabled = true)
        .unwrap();
    cluster.apply_file(&own_tables("x", 9)).unwrap();
    assert!(roll_back().unwrap()[0].contains("not rolled back"));
    assert_eq!(cluster.names(CONNECTIONS), "a");
    cluster.reconcile(&[site("a", 1)]);
    assert!(!cluster.policy().connections[0].disabled);
}

/// A connection whose spec has been accepted.
fn settled(name: &str, spec: Value) -> Source {
    connection(name, spec.clone(), Some(&spec))
}

#[test]
fn a_newcomer_that_would_make_a_resource_invalid_is_refused_in_its_place() {
    let cluster = Cluster::new();
    let spec = json!({ "id": "alice@staff.test", "psk": { "name": "there", "key": "psk" } });
    let alice = || users::source(&object("alice", spec.clone(), Some(&spec)));
    let branch = || settled("branch", json!({ "remote": { "id": "b.test" } }));
    cluster.reconcile(&[alice(), branch()]);
    let before = cluster.policy();
    for (text, victim) in [
        ("algorithms.profile = 'cnsa2'", "VpnConnection branch"),
        (
            "secrets.k = { ids = ['alice@staff.test'], secret = 'k' }",
            "VpnUser alice",
        ),
        (
            "connections.c.remote.id = 'alice@staff.test'",
            "VpnUser alice",
        ),
    ] {
        let rejections = cluster.reconcile(&[config_map("m", text), alice(), branch()]);
        assert_eq!(Vec::from_iter(rejections.keys()), [&0], "{text}");
        assert!(rejections[&0].reason.contains(victim), "{rejections:?}");
        assert_eq!(cluster.policy(), before);
    }
}

#[test]
fn a_resource_whose_pool_or_secret_is_deleted_is_left_out_as_a_whole() {
    let cluster = Cluster::new();
    let psk = json!({ "name": "there", "key": "psk" });
    let people = || {
        settled(
            "people",
            json!({ "remote": { "id": "p" }, "pools": ["p"], "psk": psk }),
        )
    };
    let both = || [pool("p", "10.99.0.0/24", Some("10.99.0.0/24")), people()];
    cluster.reconcile(&both());
    assert!(!cluster.reconcile(&[people()])[&0].fell_back);
    assert!(cluster.keys().is_empty() && cluster.policy().connections.is_empty());
    assert_eq!(cluster.reconcile(&both()), BTreeMap::new());
    fs::remove_dir_all(cluster.secrets.path().join("secrets/there")).unwrap();
    assert!(!cluster.reconcile(&both())[&1].fell_back);
    assert!(cluster.keys().is_empty() && cluster.policy().connections.is_empty());
}

#[test]
fn a_bad_certificate_ends_nothing_a_further_ca_waits_and_a_replaced_one_goes() {
    let [first, second] = [(); 2].map(|()| pki::authority().unwrap());
    let own = pki::issue(&first, "gw.example").unwrap();
    let crl = pki::extend_list(&first, None, &[]).unwrap();
    let file = |key: &str| json!({ "name": "tls", "key": key });
    let spec = json!({ "cacert": file("ca.crt"), "crl": file("ca.crl") });
    let as_resource = |is_valid: bool| {
        let mut new = spec.clone();
        if !is_valid {
            new["crlUris"] = json!(["htp:/x"]);
        }
        let authority: VpnAuthority = object("ca", new, Some(&spec));
        Source::of_resource(&authority, Kind::Authority, Fragment::authority)
    };
    let in_config_map = |is_valid: bool| {
        let text = "[authorities.ca]\ncacert = 'secrets/tls/ca.crt'\ncrl = 'secrets/tls/ca.crl'\n";
        config_map("m", &[text, if is_valid { "" } else { "[oops" }].concat())
    };
    let peers = json!({
        "local": { "auth": "pubkey", "tlsSecret": "tls" },
        "remote": { "auth": "pubkey" },
    });
    let both = first.certificate.clone() + &second.certificate;
    for authority in [&as_resource as &dyn Fn(bool) -> Source, &in_config_map] {
        let cluster = Cluster::new();
        let reconcile =
            |is_valid| cluster.reconcile(&[authority(is_valid), settled("peers", peers.clone())]);
        let restore = || {
            cluster.set_file("tls/ca.crt", &first.certificate);
            cluster.set_file("tls/ca.crl", &crl);
            cluster.set_file("tls/tls.crt", &own.certificate);
            cluster.set_file("tls/tls.key", &own.key);
            assert_eq!(reconcile(true), BTreeMap::new());
        };
        for (key, contents, is_valid) in [
            ("ca.crl", "garbage", true),
            ("ca.crt", "garbage", true),
            ("tls.crt", "garbage", true),
            ("tls.key", &second.key, true),
            ("ca.crt", &both, false),
        ] {
            restore();
            let before = cluster.policy();
            cluster.set_file(&format!("tls/{key}"), contents);
            assert_eq!(reconcile(is_valid).len(), 1, "{key}");
            assert_eq!(cluster.policy(), before, "{key}");
        }
        // The CRL is still that of the first CA.
        for contents in [&second.certificate, ""] {
            restore();
            cluster.set_file("tls/ca.crt", contents);
            reconcile(true);
            assert!(cluster.policy().authorities.is_empty());
        }
    }
}

#[test]
fn a_site_stays_while_the_config_map_that_it_moves_to_is_not_toml() {
    let cluster = Cluster::new();
    let former = tables("a", 1) + &tables("b", 2) + &tables("bb", 3);
    cluster.reconcile(&[config_map("m", &former), site("acme", 4)]);
    let broken = tables("b", 2) + "# [connections.bb]\n[connections.acme]\n[oops";
    let rejections =
        cluster.reconcile(&[config_map("m", &tables("a", 1)), config_map("n", &broken)]);
    assert!(rejections[&1].is_unreadable);
    assert_eq!(cluster.names(CONNECTIONS), "a b");
    assert_eq!(cluster.names(PolicyTable::Secrets), "a b");
    let misspelt = tables("b", 2).replace("connections", "conections");
    assert_eq!(
        cluster.reconcile(&[config_map("n", &misspelt)])[&0].spared,
        ["connections.b"]
    );
}
