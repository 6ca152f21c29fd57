use crate::{
    Admitted, Change, Origin, Refused, UserChange, added_faults, admit, admit_user, faults_of,
};
use evergate_config::parse;
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Policy, User},
};
use evergate_model::UnixMillis;
use evergate_state::{Command, Entry, State};
use std::sync::Arc;

fn parsed(text: &str) -> Policy {
    parse(text, ".".as_ref()).unwrap().policy
}

/// A connection to the peer `NAME.test`. `more` are further keys of its child.
fn site(name: &str, remote: &str, more: &str) -> String {
    format!(
        "[connections.{name}]\nremote.id = '{name}.test'\nalways_up = true\n\
         [connections.{name}.children.net]\nlocal_ts = ['192.168.0.0/24']\nremote_ts = ['{remote}']\n{more}\n"
    )
}

fn blamed(before: &str, after: &str) -> Vec<String> {
    let faults = added_faults(&parsed(before), &parsed(after)).into_iter();
    faults.map(|fault| fault.into_field_error().key).collect()
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let at = UnixMillis(0);
    state.apply(&Entry { at, commands });
}

/// A state whose policy has not passed the door, like that of an earlier release.
fn state_with(text: &str) -> State {
    let mut state = State::new();
    let set = Command::unguarded_policy(0, Arc::new(parsed(text)));
    apply(&mut state, vec![set]);
    state
}

fn document(state: &State, text: &str, origin: Origin) -> Change {
    let config = parse(text, ".".as_ref()).unwrap();
    let before = (state.policy_version(), Arc::clone(state.policy()));
    Change {
        tables: config.present_tables,
        ..Change::whole(before, config.policy, origin, "test")
    }
}

fn at_door(state: &State, change: Change) -> Result<Admitted, Refused> {
    admit(state, change, KnownCrls::default(), UnixMillis(0))
}

fn effects(before: &str, after: &str) -> Vec<String> {
    let mut state = state_with(before);
    apply(
        &mut state,
        vec![Command::RaiseFormatVersion(
            evergate_state::FormatVersion::LATEST,
        )],
    );
    let admitted = at_door(&state, document(&state, after, Origin::Edit)).unwrap();
    let effects = admitted.into_review().effects.into_iter();
    effects.map(|effect| effect.text).collect()
}

const GATEWAY: &str = "[gateways.g]\nouter = ['192.0.2.2/24']\ninner = ['192.168.0.1/24']\n";

#[test]
fn two_peers_cannot_have_one_network() {
    let acme = site("acme", "10.0.0.0/24", "");
    for network in ["10.0.0.0/24", "10.0.0.64/26", "10.0.0.0/8", "10.0.0.9[tcp]"] {
        let globex = site("globex", network, "");
        for both in [format!("{acme}{globex}"), format!("{globex}{acme}")] {
            let key = "connections.globex.children.net.remote_ts";
            assert_eq!(blamed(&acme, &both), [key], "{network}");
            assert_eq!(faults_of(&parsed(&both)).len(), 1);
        }
    }
    let defaults = site("a", "0.0.0.0/0", "") + &site("b", "0.0.0.0/0", "");
    assert_eq!(blamed("", &defaults).len(), 1);
}

#[test]
fn tunnels_that_belong_together_or_are_kept_apart_may_overlap() {
    let acme = site("acme", "10.0.0.0/24", "");
    let plain = site("globex", "10.0.0.0/24", "");
    for globex in [
        site("globex", "10.0.0.0/24", "priority = 2"),
        site("globex", "10.0.0.0/24", "mark_out = '0x100/0xf00'"),
        site("globex", "10.0.0.0/24", "interface = 'i'\n[interfaces.i]"),
        site("globex", "0.0.0.0/0", ""),
        plain.replace("globex.test", "acme.test"),
        plain.replace("globex.test", "*.test"),
        plain.replace("192.168.0.0", "192.168.1.0"),
        plain.replace("always_up", "disabled"),
    ] {
        assert_eq!(
            blamed(&acme, &format!("{acme}{globex}")),
            [""; 0],
            "{globex}"
        );
    }
}

#[test]
fn pools_routes_and_the_gateways_network_are_claims_too() {
    let acme = site("acme", "10.0.0.0/16", "");
    let pool = "[pools.p]\naddrs = '10.0.9.0/24'\n";
    let routed = "[interfaces.i]\nroutes = ['10.0.8.0/21']\n";
    let remote_ts = "connections.acme.children.net.remote_ts";
    for (before, added, key) in [
        (&acme[..], pool, "pools.p.addrs"),
        (pool, &acme[..], remote_ts),
        (&acme[..], routed, "interfaces.i.routes"),
        (routed, &acme[..], remote_ts),
        (routed, pool, "pools.p.addrs"),
        (
            routed,
            &routed.replace(".i]", ".j]").replace("/21", "/24")[..],
            "interfaces.j.routes",
        ),
        (GATEWAY, &site("acme", "192.168.0.64/26", "")[..], remote_ts),
    ] {
        assert_eq!(blamed(before, &format!("{before}{added}")), [key]);
    }
    let hub = site("acme", "10.0.0.0/16", "priority = 1") + pool + routed;
    assert_eq!(blamed("", &hub), ["interfaces.i.routes"]);
}

#[test]
fn a_stored_fault_stands_in_the_way_of_no_other_change() {
    let with = |network, more| site("acme", "10.0.0.0/16", more) + &site("globex", network, "");
    let stored = with("10.0.0.0/23", "");
    assert!(blamed(&stored, &with("10.0.0.0/23", "rekey_time = '2h'")).is_empty());
    assert!(blamed(&stored, &with("10.0.0.0/24", "")).is_empty());
    assert_eq!(blamed(&stored, &with("10.0.0.0/22", "")).len(), 1);
}

#[test]
fn a_fixed_address_is_no_servers() {
    let base = format!(
        "{GATEWAY}[pools.p]\naddrs = '192.168.0.200-192.168.0.250'\ndns = ['10.1.0.53']\n\
         [access.r]\neverybody = true\nto = ['10.1.0.10[tcp/22]', '192.168.0.201']\n"
    );
    let with = |address| format!("{base}[users.Carol]\naddresses = ['{address}']\n");
    for server in ["10.1.0.53", "10.1.0.10", "192.168.0.10"] {
        assert_eq!(blamed(&base, &with(server)), ["users.carol.addresses"]);
        let config = parse(&with(server), ".".as_ref()).unwrap();
        assert_eq!(
            faults_of(&config.policy)[0]
                .located_in(&config)
                .unwrap()
                .line,
            10
        );
    }
    for free in ["192.168.0.201", "10.98.0.7"] {
        assert!(blamed(&base, &with(free)).is_empty());
    }
}

#[test]
fn a_rule_must_be_able_to_match() {
    let rule =
        |except| format!("[access.r]\neverybody = true\nto = ['10.1.0.0/23']\nexcept = {except}");
    let void = rule("['10.1.0.0/24', '10.1.1.0/24']");
    assert_eq!(blamed("", &void), ["access.r.except"]);
    assert!(blamed(&void, &void).is_empty());
    assert!(blamed("", &rule("['10.1.0.0/24']")).is_empty());
}

#[test]
fn a_site_that_is_only_left_out_needs_force() {
    let state = state_with(&site("acme", "10.0.0.0/24", ""));
    let other = site("globex", "10.1.0.0/24", "");
    let needs_force = |origin, force| {
        let change = Change {
            force,
            ..document(&state, &other, origin)
        };
        matches!(at_door(&state, change), Err(Refused::Unforced { .. }))
    };
    for origin in [Origin::Document, Origin::Reload] {
        assert!(needs_force(origin, false) && !needs_force(origin, true));
    }
    assert!(!needs_force(Origin::Edit, false) && !needs_force(Origin::Start, false));

    // An idle connection may be left out, but not by a file that was meant to be added.
    let state = state_with("[connections.people]\nremote.id = 'p'");
    let verdict = |text| at_door(&state, document(&state, text, Origin::Document));
    assert!(verdict("[connections]").is_ok() && verdict(&other).is_err());
}

#[test]
fn networks_that_lose_or_get_protection_are_named() {
    let said = effects(&site("a", "10.0.0.0/24", ""), &site("b", "10.1.0.0/24", ""));
    let expected = [
        "packets to 10.0.0.0/24 lose their protection, and can leave in the clear",
        "packets to 10.1.0.0/24 are routed into tunnels",
    ];
    assert_eq!(said, expected);
    let said = effects("", "[pools.p]\naddrs = '10.99.0.0/24'");
    assert_eq!(
        said,
        ["packets to 10.99.0.1-10.99.0.254 are routed into tunnels"]
    );
    assert!(effects(&site("a", "10.0.0.0/24", ""), &site("b", "10.0.0.0/24", "")).is_empty());
}

#[test]
fn a_change_that_lets_some_packets_pass_says_so() {
    let with = |remote, passes| site("a", remote, &format!("pass_other_traffic = {passes}"));
    let (whole, all_ports) = (with("10.0.0.0/24", false), with("10.0.0.0/24", true));
    let one_port = with("10.0.0.0/24[tcp/80]", true);
    let ssh = "[connections.a.children.ssh]\nmode = 'pass'\nremote_ts = ['10.0.0.0/24[tcp/22]']";
    let opened =
        ["some packets to and from 10.0.0.0/24 lose their protection, and can travel in the clear"];
    assert_eq!(effects(&whole, &all_ports), opened);
    assert_eq!(effects(&all_ports, &one_port), opened);
    assert_eq!(effects(&whole, &format!("{whole}{ssh}")), opened);
    assert_eq!(effects(&one_port, &all_ports), [""; 0]);
    let closed =
        ["other traffic to and from 10.0.0.0/24, which has travelled in the clear, is dropped"];
    assert_eq!(effects(&one_port, &whole), closed);
}

#[test]
fn a_pool_that_shrinks_loses_only_the_addresses_that_it_gives_up() {
    let pool = |first| format!("[pools.p]\naddrs = '10.99.0.{first}-10.99.0.15'");
    assert_eq!(
        effects(&pool(8), &pool(9)),
        ["packets to 10.99.0.8/32 lose their protection, and can leave in the clear"]
    );
    assert_eq!(
        effects(&pool(9), &pool(8)),
        ["packets to 10.99.0.8/32 are routed into tunnels"]
    );
}

#[test]
fn people_who_reach_less_or_more_are_counted() {
    let with = |rules: &str| {
        format!(
            "[connections.people]\npools = ['p']\naccess_rules = true\nremote.auth = 'eap-mschapv2'\n\
             children.net.local_ts = ['10.1.0.0/16']\n[pools.p]\naddrs = '10.99.0.0/24'\n\
             [users.alice]\ngroups = ['staff']\n[users.bob]\n[users.eve]\ndisabled = true\n\
             [access.staff]\ngroups = ['staff']\nto = ['10.1.1.0/24']\n{rules}"
        )
    };
    let everybody = |to| with(&format!("[access.all]\neverybody = true\nto = ['{to}']"));
    let (narrow, wide) = (everybody("10.1.1.0/24"), everybody("10.1.0.0/16"));
    assert_eq!(
        effects(&wide, &with("")),
        ["2 users will reach less: alice, bob"]
    );
    assert_eq!(effects(&narrow, &with("")), ["1 user will reach less: bob"]);
    assert_eq!(effects(&with(""), &narrow), ["1 user will reach more: bob"]);
    let excepted = wide.clone() + "\nexcept = ['10.1.2.0/24']";
    assert_eq!(
        effects(&wide, &excepted),
        ["2 users will reach less: alice, bob"]
    );
}

#[test]
fn a_rule_that_everybody_shadows_is_refused_with_the_cost_of_the_remedy() {
    let people = "[connections.people]\npools = ['p']\naccess_rules = true\nremote.auth = 'eap-mschapv2'\n\
                  children.net.local_ts = ['10.1.0.0/16']\n[pools.p]\naddrs = '10.99.0.0/24'\n[users.bob]\n";
    let wide = |more| {
        format!("{people}[access.everybody]\neverybody = true\nto = ['10.1.0.0/17']\n{more}\n")
    };
    let wiki =
        |more| format!("[access.wiki]\ngroups = ['staff']\nto = ['10.1.0.5[tcp/443]']\n{more}\n");
    let both = wide("") + &wiki("");
    let state = state_with(&wide(""));
    let refused = at_door(&state, document(&state, &both, Origin::Edit)).unwrap_err();
    let said = refused.to_string();
    assert!(said.contains("--replace everybody"), "{said}");
    assert!(said.ends_with("then 1 user will reach less: bob"), "{said}");
    assert_eq!(
        blamed(&format!("{people}{}", wiki("")), &both),
        ["access.wiki.to"]
    );
    assert!(blamed(&both, &format!("{both}expires = '2040-01-01'")).is_empty());
    for after in [
        format!("{people}{}", wiki("")),
        wide("except = ['10.1.0.0/24']") + &wiki(""),
        wide("expires = '2040-01-01'") + &wiki(""),
        wide("sources = ['local']") + &wiki("sources = ['radius:corp']"),
        wide("") + &wiki("from = ['10.1.0.5']"),
        wide("") + &wiki("before_sign_in = true"),
        both.replace("10.1.0.5", "10.1.200.5"),
    ] {
        assert_eq!(blamed(&wide(""), &after), [""; 0], "{after}");
    }
}

#[test]
fn a_rule_that_everybody_shadows_in_part_gets_a_warning() {
    let wide = "[access.everybody]\neverybody = true\nto = ['10.1.0.0/24']\n";
    let both = format!("{wide}[access.r]\ngroups = ['staff']\nto = ['10.1.0.5', '10.2.0.5']");
    let state = state_with(wide);
    let admitted = at_door(&state, document(&state, &both, Origin::Edit)).unwrap();
    let warnings = admitted.into_review().warnings;
    assert!(
        warnings.concat().contains("a part of rule \"r\""),
        "{warnings:?}"
    );
}

#[test]
fn a_user_beside_the_policy_has_the_same_effects() {
    let state = state_with(
        "[connections.people]\npools = ['p']\nremote = { auth = 'eap-mschapv2', groups = ['staff'] }\n\
         children.net.local_ts = ['10.1.0.0/16']\n[pools.p]\naddrs = '10.99.0.0/24'",
    );
    let change = UserChange {
        name: "bob".to_owned(),
        before: None,
        after: Some(User {
            groups: vec!["staff".to_owned()],
            ..User::default()
        }),
        expiry: None,
    };
    let (_, review) = admit_user(&state, change, UnixMillis(0))
        .unwrap()
        .into_parts();
    assert_eq!(review.effects[0].text, "1 user will reach more: bob");
}

#[test]
fn a_first_hook_that_cannot_run_needs_force() {
    let plain = site("acme", "10.0.0.0/24", "");
    let hooked = site("acme", "10.0.0.0/24", "updown = '/bin/true'");
    let verdict = |before: &str, after: &str, force| {
        let state = state_with(before);
        let change = Change {
            force,
            hook_refusal: Some("restart it".to_owned()),
            ..document(&state, after, Origin::Edit)
        };
        at_door(&state, change).map(|admitted| admitted.into_review().warnings)
    };
    std::assert_matches!(
        verdict(&plain, &hooked, false),
        Err(Refused::Unforced { .. })
    );
    assert!(verdict(&plain, &hooked, true).unwrap()[0].ends_with("restart it"));
    assert!(verdict(&hooked, &hooked.replace("true'", "false'"), false).is_ok());
}

#[test]
fn the_refusal_of_an_overlap_proposes_a_free_alias_that_lifts_it() {
    for (network, taken, free) in [
        ("10.0.0.0/24", "100.64.1.0/25", "100.64.2.0/24"),
        ("10.0.0.0/16", "100.65.0.9", "100.66.0.0/16"),
        ("fd00:1::/64", "fd64:0:0:1::/64", "fd64:0:0:2::/64"),
    ] {
        let before = site("acme", network, "") + &site("other", taken, "");
        let with = |more: &str| before.clone() + &site("globex", network, more);
        let fault = added_faults(&parsed(&before), &parsed(&with(""))).remove(0);
        let said = fault.into_field_error().message;
        let key = format!("alias = {{ \"{network}\" = \"{free}\" }}");
        assert!(said.contains(&key), "{said}");
        assert!(blamed(&before, &with(&key)).is_empty());
    }
}

#[test]
fn a_proposal_mentions_the_aliases_that_a_child_has() {
    let before = site("acme", "10.0.0.0/24", "");
    let kept = "alias.'10.1.0.0/24' = '100.64.1.0/24'";
    let after = before.clone() + &site("globex", "10.0.0.0/24', '10.1.0.0/24", kept);
    let fault = added_faults(&parsed(&before), &parsed(&after)).remove(0);
    let said = fault.into_field_error().message;
    assert!(
        said.contains("\"100.64.2.0/24\" }, beside its other aliases"),
        "{said}"
    );
}

#[test]
fn a_route_based_site_gets_a_proposal_too() {
    let before = site("acme", "10.0.0.0/24", "");
    let cloud = site("cloud", "0.0.0.0/0", "interface = 'cloud'");
    let after = format!("{before}{cloud}[interfaces.cloud]\nroutes = ['10.0.0.0/24']");
    let fault = added_faults(&parsed(&before), &parsed(&after)).remove(0);
    let said = fault.into_field_error().message;
    assert!(said.contains("--alias 10.0.0.0/24=100.64.1.0/24"), "{said}");
}
