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
