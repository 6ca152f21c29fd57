//! RADIUS servers, from strongswan.conf.

use super::{
    Format, Host,
    NoteKind::{Changed, LeftOut},
};

const PEOPLE: &str = "connections { a { pools = radius
    local { auth = psk }\n remote { auth = eap-radius\n groups = staff } } }";

#[test]
fn servers_become_a_group() {
    let host = Host::new(Some(Format::Swanctl));
    host.import(PEOPLE).notes(LeftOut, "no strongswan.conf");
    host.write(
        "strongswan.conf",
        "charon { plugins { include strongswan.d/*.conf\n } }
         charon-systemd { plugins { eap-radius { accounting = yes } } }",
    );
    let plugin = "eap-radius { load = yes\n secret = 0xhunter2\n filter_id = yes
        dae { enable = yes\n secret = 0xhunter2 } forward { }
        servers { a { address = 10.1.0.1\n sockets = 20 } b { address = 10.1.0.2\n preference = 9 }
                  c { address = 10.1.0.3\n secret = hunter3 } } }";
    host.write("strongswan.d/radius.conf", plugin);
    let done = host.import(PEOPLE);
    let group = done.policy.radius_group("eap-radius").unwrap();
    let servers = group.servers.iter();
    let servers: Vec<_> = servers
        .map(|s| (&s.host[..], s.secret.as_ref().unwrap().expose()))
        .collect();
    let shared = &b"0xhunter2"[..];
    let own = &b"hunter3"[..];
    assert_eq!(
        servers,
        [
            ("10.1.0.2", shared),
            ("10.1.0.1", shared),
            ("10.1.0.3", own)
        ]
    );
    assert!(group.accounting && group.dae.is_some() && group.nas_identifier == "strongSwan");
    assert_eq!(done.connection("a").remote_eap().unwrap().groups, ["staff"]);
    done.notes(Changed, "only MSCHAPv2 is relayed");
    done.notes(Changed, "EAP-MD5");
    done.notes(Changed, "sockets");
    assert!(!format!("{:?}", done.import).contains("hunter"));

    host.write(
        "strongswan.d/radius.conf",
        plugin.replace("filter_id", "class_group"),
    );
    host.import(PEOPLE)
        .has(&[r#"group_attributes = ["class"]"#]);
    // Without an attribute for groups, the source admits nobody.
    host.write(
        "strongswan.d/radius.conf",
        plugin.replace("filter_id = yes", ""),
    );
    host.import(PEOPLE).notes(LeftOut, "groups = staff");
}

#[test]
fn ipsec_conf_has_its_single_server_beside_it() {
    let host = Host::new(Some(Format::StrongSwan));
    host.write(
        "etc/strongswan.conf",
        "charon { plugins { eap-radius { server = aaa.example\n port = 1645\n secret = s } } }",
    );
    let done = host.import(
        "conn a\n leftauth=psk\n rightauth=eap-radius\n rightsourceip=%radius\n eap_identity=%any\n auto=add",
    );
    assert!(done.import.is_complete() && done.connection("a").pools.is_empty());
    done.has(&[r#"servers = ["aaa.example"]"#, "auth_port = 1645"]);
}
