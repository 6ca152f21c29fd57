//! The controller and the operator at one door, in one process.

use super::{
    in_force::InForce,
    merge::{Inputs, Merged, Rejection, ValidationContext},
    settle::{Applier, settle},
    source::Source,
    tests::{config_map, connection, pool, user},
};
use crate::files::write_private;
use evergate_changes::{Change, Origin, Refused, UserChange, admit, admit_user};
use evergate_config::{NamedFiles, PolicyTable, parse_sent, schema::Defaults};
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Managed, Policy, User},
};
use evergate_model::UnixMillis;
use evergate_proto::admin::{ApplyConfigResponse, Resource, Settings, settings::Text};
use evergate_state::{Command, Entry, FormatVersion, State};
use futures::FutureExt;
use serde_json::json;
use std::{cell::RefCell, collections::BTreeMap, path::Path, sync::Arc, time::Duration};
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
        write_private(
            &self.secrets.path().join("secrets/there/psk"),
            key.as_bytes(),
        )
        .unwrap();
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
                });
            }
        }
        all
    }

    /// The controller applies these sources, and says which it has rejected.
    fn reconcile(&self, sources: &[Source]) -> BTreeMap<usize, Rejection> {
        let offers = Vec::from_iter(sources.iter().map(|source| &source.offer));
        let context = ValidationContext {
            directory: self.secrets.path(),
            missing: &BTreeMap::new(),
            api_addresses: &[],
        };
        let in_force = InForce::of(self.resources()).unwrap();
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
                ..Managed::default()
            };
            config
                .policy
                .managed
                .insert(&entry.kind, &entry.name, record);
        }
        Ok(
            match self.pass(self.change(config.policy, Origin::Controller), is_dry_run) {
                Ok(_) => Ok(ApplyConfigResponse::default()),
                Err(Refused::Faults(all)) => {
                    let lines = all
                        .into_iter()
                        .map(|fault| fault.into_field_error().to_string());
                    Err(Vec::from_iter(lines).join("\n"))
                }
                Err(other) => Err(other.to_string()),
            },
        )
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
    let keys = policy.secrets.iter().map(|key| key.secret.expose());
    assert!(keys.eq([b"the second key"; 3]));

    let accepted = json!({ "remote": { "id": "c" } });
    let invalid = json!({ "disabled": true, "dpdDelay": "soon" });
    cluster.reconcile(&[connection("c", invalid, Some(&accepted))]);
    assert!(cluster.policy().connections[0].disabled);
}

#[test]
fn a_conflict_with_entries_in_force_is_the_fault_of_the_object_that_has_changed() {
    let cluster = Cluster::new();
    let staff = || config_map("b", "[pools.staff]\naddrs = '10.99.0.0/24'");
    cluster.reconcile(&[staff(), site("gone", 1)]);
    let overlapping = config_map("a", "[pools.guests]\naddrs = '10.99.0.0/25'");
    let rejections = cluster.reconcile(&[overlapping, staff(), site("new", 2)]);
    assert_eq!(Vec::from_iter(rejections.keys()), [&0]);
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
