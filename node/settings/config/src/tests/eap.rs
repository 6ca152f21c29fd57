//! Users, and the EAP settings of connections.

use super::good;
use evergate_ike::policy::EapMethod;

#[test]
fn a_password_becomes_its_hash_and_a_name_has_no_case() {
    let users = good(
        "[users.Carol]\npassword = 'clientPass'\ngroups = ['staff']\n\
         [users.dave]\nnt_hash = '44EBBA8D5312B8D611474411F56989AE'\n[users.erin]\npassword = '0xg'",
    )
    .policy
    .users;
    assert_eq!(users["carol"].nt_hash, users["dave"].nt_hash);
    assert_eq!(users["carol"].groups, ["staff"]);
    assert!(users["erin"].nt_hash.is_some());
}

#[test]
fn without_a_ca_a_gateway_offers_only_a_password() {
    let text = "[connections.a]\nremote = { auth = 'eap-dynamic', eap_id = '*@example.org', groups = ['g'] }";
    let policy = good(text).policy;
    let eap = policy.connections[0].remote_eap().unwrap();
    assert_eq!(eap.server.methods(), [EapMethod::Mschapv2]);
    let carol = "carol@example.org".parse().unwrap();
    assert!(eap.admits(&carol, &["g".into()]) && !eap.admits(&carol, &[]));
}

#[test]
fn an_id_holds_for_the_user_unless_there_is_an_eap_id() {
    for (more, admits_dave) in [("", false), (", eap_id = '%any'", true)] {
        let text = format!("[connections.a]\nremote = {{ auth = 'eap', id = 'carol'{more} }}");
        let policy = good(&text).policy;
        let eap = policy.connections[0].remote_eap().unwrap();
        assert_eq!(eap.admits(&"dave".parse().unwrap(), &[]), admits_dave);
    }
}

#[test]
fn what_cannot_work_is_refused() {
    for (text, expected) in [
        ("[users.a]\n[users.A]", "only in case"),
        ("[users.'d\\a']", "without a backslash"),
        ("[users.'a ']", "blanks around"),
        ("[users.a]\npassword = ''", "not empty"),
        ("[users.a]\nnt_hash = 'hunter2'", "32 hexadecimal digits"),
        (
            "[users.a]\naddresses = ['10.0.0.1', '10.0.0.2']",
            "one of each family",
        ),
        ("[connections.a]\nremote.groups = ['g']", "are for EAP"),
        ("[connections.a]\nlocal.password = 'hunter2'", "are for EAP"),
        (
            "[connections.a]\nlocal.auth = 'eap-mschapv2'",
            "needs a password",
        ),
        ("[connections.a]\nlocal.auth = 'eap'", "needs credentials"),
        (
            "[connections.a]\nremote.auth = 'eap-tls'",
            "needs our certificate",
        ),
        ("[connections.a]\nremote.auth = 'eap-tls'", "remote.cacerts"),
        (
            "[connections.a]\nremote = [{ auth = 'eap' }, { auth = 'psk' }]",
            "in the last",
        ),
        (
            "[connections.a]\nlocal = { auth = 'eap', password = 'hunter2' }\nremote.auth = 'eap'",
            "RFC 5998",
        ),
    ] {
        let Err(problems) = crate::parse(text, std::path::Path::new(".")) else {
            panic!("{text}");
        };
        let said = crate::render("", &problems);
        assert!(
            said.contains(expected) && !said.contains("hunter2"),
            "{text}: {said}"
        );
    }
}

#[test]
fn a_group_that_nothing_names_is_refused() {
    let with = |group: &str| {
        let text = format!(
            "[connections.a]\nremote = {{ auth = 'eap-mschapv2', groups = ['contractors'] }}\n\
             [pools.p]\naddrs = '10.9.0.0/24'\ngroups = ['it']\n[users.judy]\ngroups = ['{group}']"
        );
        crate::parse(&text, ".".as_ref()).err()
    };
    assert!(with("contractors").is_none() && with("it").is_none());
    let problems = with("contractor").unwrap();
    let meant = |p: &crate::Problem| p.message.contains("did you mean \"contractors\"?");
    assert!(problems.iter().any(meant), "{problems:?}");
}

#[test]
fn people_have_ten_devices_and_sites_any_number() {
    for (lines, limit) in [
        ("remote.auth = 'eap-mschapv2'\nunique = 'never'", 10),
        ("pools = ['p']", 10),
        ("pools = ['p']\nunique = 'never'", 0),
        ("pools = ['p']\nunique = 'never'\nmax_devices = 3", 3),
        ("", 0),
    ] {
        let text = format!("[pools.p]\naddrs = '10.9.0.0/24'\n[connections.a]\n{lines}");
        assert_eq!(good(&text).policy.connections[0].max_devices, limit);
    }
}
