//! EAP rounds and passwords.

use super::{
    Format, Host,
    NoteKind::{Changed, LeftOut},
};
use evergate_ike::identity::IdPattern;

#[test]
fn swanctl_gives_users_and_our_own_password() {
    let done = Host::new(Some(Format::Swanctl)).import(
        "connections {
            people { local { auth = psk }\n remote { auth = eap-mschapv2\n eap_id = %any } }
            named { local { auth = psk }\n remote { auth = eap-mschapv2\n id = *@example.org } }
            client { local { auth = eap\n eap_id = Carol }\n remote { auth = psk } } }
        secrets { eap-1 { id = Carol\n secret = hunter2 } eap-2 { secret = hunter2 } }",
    );
    let accepted = |name| done.connection(name).remote_eap().unwrap().id.clone();
    assert_eq!(accepted("people"), IdPattern::Any);
    assert_eq!(accepted("named").to_string(), "*@example.org");
    let own = done.connection("client").auth.local.eap().unwrap();
    assert!(own.nt_hash.is_some() && own.nt_hash == done.policy.users["carol"].nt_hash);
    assert_eq!(done.policy.users.len(), 1);
    assert!(!done.import.policy.contains("hunter2"));
}

#[test]
fn ipsec_conf_gives_them_too() {
    let host = Host::new(Some(Format::StrongSwan));
    host.write("etc/ipsec.secrets", "carol : EAP \"hunter2\"\n");
    let done = host.import(
        "conn a\n leftauth=psk\n rightauth=eap-mschapv2\n rightid=*.example.org\n eap_identity=%identity\n auto=add\n",
    );
    assert_eq!(
        done.connection("a").remote_eap().unwrap().id,
        IdPattern::Any
    );
    assert!(done.policy.users["carol"].nt_hash.is_some());
}

#[test]
fn a_gateway_among_the_owners_of_a_password_is_no_user() {
    let done = Host::new(Some(Format::Swanctl)).import(
        "connections {
            people { local { auth = psk\n id = vpn.example } remote { auth = eap-mschapv2 } }
            client { local { auth = eap-mschapv2\n id = carol }
                remote { auth = psk\n id = hq.example } } }
        secrets { eap-1 { id-0 = userfqdn:john@vpn.example\n id-1 = VPN.example\n secret = hunter2 }
            eap-2 { id-0 = hq.example\n id-1 = carol\n secret = hunter2 }
            xauth-3 { id-0 = 192.0.2.2\n id-1 = dave\n id-2 = erin\n id-3 = %any
                secret = hunter2 }
            ntlm-4 { id = frank\n secret = 0x00 } }",
    );
    let users = done.policy.users.keys();
    assert!(users.eq(["carol", "dave", "erin", "john@vpn.example"]));
    done.notes(Changed, "id-1 = VPN.example: the gateway is no user");
    done.notes(LeftOut, "an NT hash must have 32");
    done.has(&["max_devices = 0"]);
}

#[test]
fn users_keep_their_passwords_with_a_hash_a_domain_or_odd_characters() {
    let host = Host::new(Some(Format::StrongSwan));
    host.write(
        "etc/ipsec.secrets",
        "frank : NTLM 0x8846f7eaee8fb117ad06bdd830b7586c\nCORP\\carol : EAP \"password\"\n\
         dave : EAP \"0x12\"\nerin : EAP \" blank \"\n",
    );
    let done = host.import("conn a\n leftauth=psk\n rightauth=eap-mschapv2\n auto=add\n");
    let typed = "[users]\nfrank.password = 'password'\ncarol.password = 'password'\n\
                 dave.password = '0x12'\nerin.password = ' blank '";
    let typed = evergate_config::parse(typed, ".".as_ref()).unwrap().policy;
    for name in ["frank", "carol", "dave", "erin"] {
        assert_eq!(
            done.policy.users[name].nt_hash, typed.users[name].nt_hash,
            "{name}"
        );
    }
    done.notes(Changed, "with any domain");
    assert!(!done.import.policy.contains("8846f7"));
}
