//! Access rules, quotas, the portal and OpenID providers.

use super::round_trip::{BASE, applied, changed_keys};
use crate::{
    NamedFiles, PolicyTable,
    edit::{Edit, EntryEdit},
    fast_path::inner_obstacle,
    review,
};
use evergate_ike::policy::Policy;
use evergate_model::UnixMillis;
use std::time::Duration;

const PEOPLE: &str = "secrets.key.file = 'gw.key'\npools.p.addrs = '10.9.0.0/24'\n\
    [connections.people]\naccess_rules = true\npools = ['p']\nlocal.certs = ['gw.pem']\n\
    remote.auth = 'eap-mschapv2'\nchildren.net.local_ts = ['10.1.0.0/16']\n";
const PORTAL: &str = "[portal]\nurl = 'https://Portal.test:443/'\n";
const PROVIDER: &str = "[oidc.corp]\nissuer = 'https://id.test/'\nclient_id = 'vpn'\n";
const RULE: &str = "[access.r]\neverybody = true\nto = ['10.1.0.5[tcp/443]']\n";

fn policy(text: &str) -> Policy {
    applied(text, &Policy::default()).unwrap()
}

#[test]
fn values_are_normalised() {
    let access = policy(&format!(
        "{PEOPLE}{PORTAL}{PROVIDER}client_secret = '0x00'\nscopes = ['email']\n\
         allow_domains = ['Corp.Test']\n\
         [quotas.q]\nusers = ['Carol']\nrate = '20Mbit'\nmonthly_volume = '50G'"
    ))
    .access;
    let quota = &access.quotas[0];
    let provider = &access.providers[0];
    assert_eq!(quota.audience.users, ["carol"]);
    assert_eq!(
        (quota.rate, quota.monthly_volume),
        (Some(20_000_000), Some(50 << 30))
    );
    assert_eq!(provider.issuer, "https://id.test/");
    assert_eq!(provider.client_secret.as_ref().unwrap().expose(), b"0x00");
    assert_eq!(provider.scopes, ["openid", "email"]);
    assert_eq!(provider.admission.domains, ["corp.test"]);
    let portal = access.portal.unwrap();
    assert_eq!(portal.url, "https://portal.test");
    assert_eq!(portal.sign_in_lifetime, Duration::from_secs(12 * 3600));
}

#[test]
fn what_cannot_work_is_refused() {
    let open = PEOPLE.replace("access_rules = true", "");
    let provider = format!("{PROVIDER}allow_everybody = true\n");
    let quota = "[quotas.q]\neverybody = true\n";
    for (text, expected) in [
        (PEOPLE.replace("pools = ['p']", ""), "expected pools"),
        (
            format!("{PEOPLE}children.net.remote_ts = ['10.2.0.0/16']"),
            "networks in remote_ts",
        ),
        (
            format!("{PEOPLE}children.t.mode = 'transport'"),
            "expected a tunnel",
        ),
        (format!("{open}route_all = true"), "route_all has no effect"),
        (RULE.replace("true", "false"), "applies to nobody"),
        ("[access.r]\neverybody = true".to_owned(), "allows nothing"),
        (RULE.replace("10.1.0.5", "dynamic"), "names no address"),
        (RULE.replace("443", "opaque"), "has opaque ports"),
        (format!("{RULE}sources = ['corp']"), "is not a source"),
        (format!("{RULE}expires = '2031-02-30'"), "is not a date"),
        (
            format!(
                "{PEOPLE}{PORTAL}{provider}{}",
                provider.replace("corp", "b").replace("id.", "b.")
            ) + &RULE.replace("everybody = true", "groups = ['admins']"),
            "expected sources",
        ),
        (quota.to_owned(), "limits nothing"),
        (
            format!("{quota}monthly_volume = '99999999T'"),
            "not a possible size",
        ),
        (format!("{open}{PORTAL}"), "admits no devices"),
        (
            format!("{PEOPLE}{PORTAL}connection = 'other'"),
            "does not exist",
        ),
        (
            PEOPLE.replace("mschapv2", "radius") + PORTAL,
            "passwords of devices",
        ),
        ("[portal]\ntitle = 'VPN'".to_owned(), "missing key `url`"),
        (PROVIDER.to_owned(), "nobody may sign in"),
        (provider.replace("https", "http"), "https://"),
        (
            provider.replace("corp", "other") + &provider,
            "each issuer once",
        ),
        (
            format!("{provider}client_secret = 'stored:oidc.corp'"),
            "invalid client secret",
        ),
    ] {
        let problems = applied(&text, &Policy::default()).unwrap_err();
        let is_said = problems.iter().any(|p| p.message.contains(expected));
        assert!(is_said, "{expected}: {problems:?}");
    }
    assert_eq!(inner_obstacle(&policy(PEOPLE)), None);
}

#[test]
fn a_partial_document_is_checked_against_the_policy_in_force() {
    let without = policy(&format!("{PEOPLE}{RULE}"));
    let with = applied(PORTAL, &without).unwrap();
    assert!(with.access.portal.is_some() && with.access.rules == without.access.rules);
    assert!(applied("[connections]", &with).is_err());
    assert!(applied(PORTAL, &Policy::default()).is_err());
    assert_eq!(applied("[portal]", &with).unwrap(), without);
}

#[test]
fn the_portal_is_created_and_deleted_as_one_entry() {
    let edit = |edit, present: &Policy| {
        let edit = EntryEdit {
            table: PolicyTable::Portal,
            name: String::new(),
            edit,
            before: None,
            files: NamedFiles::new(),
        };
        edit.apply(present, UnixMillis(0)).map(|done| done.policy)
    };
    let create = || Edit::Create("url = 'https://portal.test'".parse().unwrap());
    let without = policy(PEOPLE);
    let with = edit(create(), &without).unwrap();
    assert_eq!(changed_keys(&without, &with)[0].key, "url");
    assert!(edit(create(), &with).is_err());
    assert_eq!(edit(Edit::Delete, &with).unwrap(), without);
}

#[test]
fn no_other_secret_can_be_sent_to_a_provider() {
    let text =
        format!("{PROVIDER}allow_everybody = true\nclient_secret_file = 'stored:secrets.psk'");
    let problems = applied(&text, &policy(BASE)).unwrap_err();
    assert!(problems[0].message.contains("another kind"), "{problems:?}");
}

#[test]
fn rules_without_effect_and_ways_around_them_are_pointed_out() {
    let second = "[connections.old]\nlocal.certs = ['gw.pem']\nremote.auth = 'eap-mschapv2'";
    let public = PROVIDER.replace("id.test/", "accounts.google.com") + "allow_everybody = true";
    let acme = "[acme.portal]\nnames = ['gw.test']\naccept_terms = true";
    let sound = format!("{PEOPLE}{RULE}");
    let is_said = |text: &str, part: &str| {
        let concerns = review::policy(&policy(text), UnixMillis(0));
        concerns.iter().any(|concern| concern.text.contains(part))
    };
    for (text, part) in [
        (RULE.to_owned(), "no connection has access_rules"),
        (
            sound.replace("10.1.0.5", "10.2.0.5"),
            "outside the local_ts",
        ),
        (format!("{sound}{second}"), "bypass the rules"),
        (format!("{sound}{public}"), "anybody can get an account"),
        (
            format!("{sound}{public}\n[quotas.q]\ngroups = ['a']\nrate = '1Mbit'"),
            "has no limit",
        ),
        (format!("{sound}{acme}"), "the portal does not get"),
    ] {
        assert!(is_said(&text, part) && !is_said(&sound, part), "{part}");
    }
    let ruled = policy(PEOPLE);
    let open = policy(&PEOPLE.replace("true", "false"));
    assert_eq!(review::widenings(&ruled, &open).len(), 1);
    assert!(review::widenings(&open, &ruled).is_empty());
    assert_eq!(review::confinements(&open, &ruled).len(), 1);
    assert!(review::confinements(&open, &policy(&sound)).is_empty());
}

#[test]
fn thousands_of_rules_are_taken_up_to_the_limit() {
    let rules = |count| {
        let each = (0..count).map(|n: u32| RULE.replace("access.r", &format!("access.r{n}")));
        applied(&String::from_iter(each), &Policy::default())
    };
    assert_eq!(rules(2000).unwrap().access.rules.len(), 2000);
    assert!(rules(10_001).unwrap_err()[0].message.contains("too many"));
}
