//! Route-based tunnels: XFRM interfaces and VTIs.

use super::{Format, Host, NoteKind::Changed, Outcome};

fn interface_of<'a>(done: &'a Outcome, connection: &str) -> Option<&'a str> {
    done.connection(connection).children[0].interface.as_deref()
}

#[test]
fn children_with_one_id_share_an_interface_and_their_networks_stay_closed() {
    let done = Host::new(Some(Format::Swanctl)).import(
        "psk { local { auth = psk }\n remote { auth = psk } }
        connections {
            a : psk { if_id_in = 7\n if_id_out = 7\n children { x { remote_ts = 10.7.0.0/16 } } }
            b : psk { children { x { remote_ts = 0.0.0.0/0\n if_id_in = 0x7\n if_id_out = 7 } } }
            c : psk { children { x { if_id_in = %unique-dir\n if_id_out = %unique-dir } } } }",
    );
    assert_eq!(
        ["a", "b"].map(|c| interface_of(&done, c)),
        [Some("ipsec7"); 2]
    );
    assert_eq!(
        (done.policy.connections.len(), done.policy.interfaces.len()),
        (2, 1)
    );
    done.has(&[r#"blackholes = ["10.7.0.0/16"]"#]);
    done.notes(Changed, "members make the device ipsec7");
}

#[test]
fn a_mark_alone_is_not_the_key_of_a_vti() {
    let with = |subnet: &str| {
        Host::new(Some(Format::StrongSwan)).import(&format!(
            "conn a\n authby=psk\n auto=add\n mark=100\n leftsubnet=0.0.0.0/0\n rightsubnet={subnet}"
        ))
    };
    let cloud = with("0.0.0.0/0");
    assert_eq!(interface_of(&cloud, "a"), Some("vti100"));
    assert!(cloud.connection("a").children[0].marks.is_none());
    assert!(with("10.7.0.0/16").policy.interfaces.is_empty());
}

#[test]
fn libreswan_gives_names_addresses_and_routes() {
    let with = |lines: &str| {
        Host::new(Some(Format::Libreswan)).import(&format!(
            "conn a\n left=192.0.2.2\n right=192.0.2.1\n authby=secret\n auto=add\n rightsubnet=10.7.0.0/16\n {lines}"
        ))
    };
    let vti = "vti-interface=vti0\n mark=5/0xffffffff\n leftvti=169.254.1.2/30";
    for (lines, name, key) in [
        (
            "ipsec-interface=yes\n leftinterface-ip=169.254.1.2/30",
            "ipsec1",
            "routes",
        ),
        (vti, "vti0", "blackholes"),
        (&format!("{vti}\n vti-routing=yes"), "vti0", "routes"),
    ] {
        let done = with(lines);
        assert_eq!(interface_of(&done, "a"), Some(name));
        assert!(done.connection("a").children[0].marks.is_none());
        let networks = format!(r#"{key} = ["10.7.0.0/16"]"#);
        done.has(&[r#"addresses = ["169.254.1.2/30"]"#, &networks]);
    }
}

#[test]
fn conns_of_libreswan_share_their_interface() {
    let done = Host::new(Some(Format::Libreswan)).import(
        "conn %default\n left=192.0.2.2\n authby=secret\n auto=add\n mark=-1\n mtu=1380
 vti-interface=vti0\n vti-shared=yes\n vti-routing=yes
conn a\n right=192.0.2.1\n rightsubnet=10.7.0.0/16
conn b\n right=192.0.2.3\n rightsubnet=10.8.0.0/16",
    );
    done.has(&[r#"routes = ["10.7.0.0/16", "10.8.0.0/16"]"#, "mtu = 1380"]);
    assert_eq!(
        ["a", "b"].map(|c| interface_of(&done, c)),
        [Some("vti0"); 2]
    );
}
