//! Tunnels to clouds, in the shapes that their vendors and firewall distributions write.

use super::{Format, Host, NoteKind::Changed, Outcome};

/// Two tunnels for everything in both families, each with more lines.
fn two_tunnels(host: &Host, common: &str, [first, second]: [&str; 2]) -> Outcome {
    let keys = "203.0.113.9 198.51.100.1 : PSK \"the key of the first\"
203.0.113.9 198.51.100.2 : PSK \"the key of the second\"";
    host.write("etc/ipsec.secrets", keys);
    let done = host.import(&format!(
        "conn %default\n left=%defaultroute\n leftid=203.0.113.9\n leftauth=psk\n rightauth=psk
 leftsubnet=0.0.0.0/0,::/0\n rightsubnet=0.0.0.0/0, ::/0\n dpdaction=restart\n auto=start\n {common}
conn one\n right=198.51.100.1\n {first}\nconn two\n right=198.51.100.2\n {second}"
    ));
    assert!(done.import.is_complete(), "{}", done.import.policy);
    let children = Vec::from_iter(done.policy.connections.iter().flat_map(|c| &c.children));
    assert!(
        children
            .iter()
            .all(|c| c.interface.is_some() && c.updown.is_none() && c.marks.is_none())
    );
    done
}

/// Each interface with its addresses and routes.
fn interfaces(done: &Outcome) -> Vec<String> {
    let all = done.policy.interfaces.iter();
    all.map(|i| format!("{} {:?} {:?}", i.name, i.addresses, i.routes))
        .collect()
}

#[test]
fn without_a_script_the_note_says_what_to_add() {
    let done = two_tunnels(&Host::new(None), "", ["mark=100", "mark=%unique"]);
    assert_eq!(interfaces(&done), ["tunnel2 [] []", "vti100 [] []"]);
    done.notes(
        Changed,
        r#"add routes = ["NETWORK"] to [interfaces.vti100]"#,
    );
    let host = Host::new(None);
    host.write("etc/strongswan.conf", "charon { install_routes = no }");
    two_tunnels(&host, "rightsubnet=10.7.0.0/16", ["mark=1", "mark=2"]);
}

#[test]
fn addresses_are_read_from_the_part_of_a_script_for_each_tunnel() {
    let host = Host::new(None);
    let script = "case \"$PLUTO_CONNECTION\" in
        one)\n VTI_INTERFACE=vti1\n VTI_LOCALADDR=169.254.1.2/30
            VTI_REMOTEADDR=169.254.1.1/30\n ;;
        two) VTI_INTERFACE=vti2; \n VTI_LOCALADDR=\"169.254.3.2/30\"\n ;;\nesac";
    host.write("etc/up.sh", script);
    let done = two_tunnels(&host, "leftupdown=/etc/up.sh", ["mark=100", "mark=200"]);
    let expected = ["vti1 [169.254.1.2/30] []", "vti2 [169.254.3.2/30] []"];
    assert_eq!(interfaces(&done), expected);
    done.notes(Changed, "the script is not run");
}

#[test]
fn tunnels_with_the_same_static_route_stand_in_for_each_other() {
    let lines = [1, 2].map(|n| {
        format!(
            "mark={n}00\n leftupdown=\"/etc/aws.sh -ln Tunnel{n} -ll 169.254.{n}.2/30 \
             -lr 169.254.{n}.1/30 -m {n}00 -r 10.7.0.0/16\""
        )
    });
    let old = "keyexchange=ikev1\n ike=aes128-sha1-modp1024!\n esp=aes128-sha1-modp1024!";
    let done = two_tunnels(&Host::new(None), old, [&lines[0], &lines[1]]);
    let expected = "Tunnel1 [169.254.1.2/30, 169.254.2.2/30] [10.7.0.0/16]";
    assert_eq!(interfaces(&done), [expected]);
    done.has(&["priority = 100", "priority = 200"]);
    done.notes(Changed, "IKEv2 is used instead");
    done.notes(Changed, "the peer must allow aes128-sha1-modp2048");
}

#[test]
fn a_unique_mark_has_its_device_in_the_arguments() {
    let lines = [0, 1]
        .map(|n| format!("leftupdown=\"/etc/ipsec-vti.sh {n} 169.254.{n}.1/30 169.254.{n}.2/30\""));
    let done = two_tunnels(&Host::new(None), "mark=%unique", [&lines[0], &lines[1]]);
    let expected = ["vti0 [169.254.0.2/30] []", "vti1 [169.254.1.2/30] []"];
    assert_eq!(interfaces(&done), expected);
}

#[test]
fn a_file_for_openswan_is_in_effect() {
    let done = Host::new(None).import(
        "conn a\n authby=secret\n auto=start\n left=%defaultroute\n right=198.51.100.1\n auth=esp
 keyexchange=ike\n ike=aes128-sha1;modp1024\n phase2alg=aes128-sha1;modp1024\n keyingtries=%forever
 leftsubnet=10.2.0.0/16\n rightsubnet=10.7.0.0/16\n dpddelay=10\n dpdaction=restart_by_peer",
    );
    done.has(&[r#"proposals = ["aes128-sha1-modp2048"]"#]);
    assert!(done.import.is_complete() && !done.import.policy.contains("restart_by_peer"));
}

fn child(connection: &str, lines: &str) -> Outcome {
    Host::new(Some(Format::Swanctl)).import(&format!(
        "connections {{ a {{ {connection}\n local {{ auth = psk }} remote {{ auth = psk }}
         children {{ c {{ {lines}\n }} }} }} }} pools {{ p {{ addrs = 10.9.0.0/24 }} }}"
    ))
}

#[test]
fn a_child_without_policies_has_a_device() {
    let link = "local_ts = 10.6.0.1/30,0.0.0.0/0\n remote_ts = 10.6.0.2,0.0.0.0/0";
    let done = child("", &format!("policies = no\n reqid = 5001\n {link}"));
    assert_eq!(interfaces(&done), ["ipsec5001 [10.6.0.1/30] []"]);
    assert_eq!(done.policy.interfaces[0].blackholes, []);
    let ids = "if_id_in = 11\n if_id_out = 11\n updown = \"/etc/vti-up-down vti10\"";
    assert_eq!(interfaces(&child("", ids)), ["vti10 [] []"]);
}

#[test]
fn the_default_route_never_enters_a_tunnel_without_a_note() {
    for everything in ["0.0.0.0/0", "0.0.0.0/1, 128.0.0.0/1", "10.7.0.0/16, ::/0"] {
        let with = |connection| child(connection, &format!("remote_ts = {everything}"));
        with("remote_addrs = 198.51.100.1").notes(Changed, "the default route leads into");
        with("pools = p").has(&[r#"remote_ts = ["dynamic"]"#]);
        assert_eq!(interfaces(&with("")), ["tunnel1 [] []"]);
    }
}
