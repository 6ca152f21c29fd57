//! The files of IKE daemons.

use super::{PLACEHOLDER, Tunnel, Vendor, Written, escaped, joined};
use evergate_ike::identity::Identity;
use std::time::Duration;

pub(super) const STRONGSWAN: Vendor = Vendor {
    id: "strongswan",
    title: "strongSwan",
    cloud_address: None,
    is_tried: true,
    instructions: "Save this as a file ending in .conf in /etc/swanctl/conf.d, which only root may \
        read, and run `swanctl --load-all`.",
    write: strongswan,
};

pub(super) const EVERGATE: Vendor = Vendor {
    id: "evergate",
    title: "Evergate",
    cloud_address: None,
    is_tried: true,
    instructions: "Add these tables to the other gateway's policy: write it to a file with \
        `evergate ctl config show`, append them, and run `evergate ctl config apply`.",
    write: evergate,
};

pub(super) const LIBRESWAN: Vendor = Vendor {
    id: "libreswan",
    title: "Libreswan",
    cloud_address: None,
    is_tried: true,
    instructions: "Save this as a file ending in .conf in /etc/ipsec.d, move the line with the key \
        to a file ending in .secrets there, without its #, and run `ipsec restart`. Libreswan is \
        tested as a peer, but not with this very text.",
    write: libreswan,
};

pub(super) const OPENIKED: Vendor = Vendor {
    id: "openiked",
    title: "OpenIKED",
    cloud_address: None,
    is_tried: false,
    instructions: "Add this to /etc/iked.conf, which only root may read, and run `ikectl reload`.",
    write: openiked,
};

/// The proposals for IKE and ESP in strongSwan's keywords: the common algorithms, or else ours.
fn proposals(t: &Tunnel) -> (Vec<String>, Vec<String>) {
    let ike = t.connection.proposals.iter().map(ToString::to_string);
    let esp = t.child.esp_proposals.iter().map(ToString::to_string);
    (
        t.ike
            .map_or_else(|| ike.collect(), |suite| vec![suite.text()]),
        t.esp
            .map_or_else(|| esp.collect(), |suite| vec![suite.text()]),
    )
}

/// A comment with the settings in the terms of other makers.
fn summary(t: &Tunnel) -> String {
    let Tunnel {
        address,
        our_id,
        their_id,
        ..
    } = t;
    let mut text = format!(
        "# The other end, as a file for strongSwan's /etc/swanctl/conf.d. On any other gateway, set:
#   IKEv2 to {address}, with the pre-shared key below
#   identities  its own {their_id}, remote {our_id}\n"
    );
    for child in &t.children {
        let theirs = joined(&child.theirs, ",");
        let ours = joined(&child.ours, ",");
        text += &format!("#   networks    its own {theirs}, remote {ours}\n");
    }
    if let Ok((ike, esp)) = t.suite() {
        let bits = ike.bits;
        let hash = ike.hash;
        let group = ike.group.1;
        text += &format!("#   phase 1     AES-{bits}-CBC, SHA-{hash}, DH group {group}\n");
        let mode = if esp.is_gcm { "GCM" } else { "CBC, SHA-256" };
        let pfs = esp
            .group
            .map_or("no PFS".into(), |(_, n)| format!("PFS with DH group {n}"));
        text += &format!("#   phase 2     AES-{}-{mode}, {pfs}\n", esp.bits);
    }
    text
}

/// What follows "net" in the name of a child.
fn suffix(index: usize) -> String {
    match index {
        0 => String::new(),
        _ => (index + 1).to_string(),
    }
}

/// The `rekey_time` and `rand_time`, in seconds, with which the peer rekeys before we do. A rekey
/// by the peer is only refused in holdover, whereas ours can be interrupted.
fn earlier_rekey(rekey_time: Duration, rand_time: Duration) -> (u64, u64) {
    let our_earliest = rekey_time - rand_time.min(rekey_time / 2);
    let seconds = our_earliest.as_secs() - our_earliest.as_secs() / 10;
    (seconds, seconds / 10)
}

fn strongswan(t: &Tunnel) -> Written {
    let name = t.name();
    let address = t.address;
    let (ike, esp) = proposals(t);
    let ike = ike.join(",");
    let esp = esp.join(",");
    let hybrid = super::HYBRID_PROPOSAL;
    let hybrid = match hybrid
        .parse()
        .is_ok_and(|one| t.connection.proposals.contains(&one))
    {
        true if t.ike.is_none() => "\n        # Post-quantum: this needs strongSwan 6.".to_owned(),
        true => format!(
            "\n        # Post-quantum, for strongSwan 6; older versions refuse this line:\n        # proposals = {hybrid},{ike}"
        ),
        false => String::new(),
    };
    let their_id = escaped(&t.their_id.to_string());
    let our_id = match &t.our_id {
        Identity::Address(address) => address.to_string(),
        other => format!("\"{}\"", escaped(&other.to_string())),
    };
    let (ike_time, ike_random) = earlier_rekey(t.connection.rekey_time, t.connection.rand_time);
    let (esp_time, esp_random) = earlier_rekey(t.child.rekey_time, t.child.rand_time);
    let ike_over = t.connection.over_time.as_secs();
    let esp_life = t.child.life_time.as_secs();
    // strongSwan never repeats a failed login. If we cannot call it, its next packet must.
    let start_action = match t.connection.can_call_peer() {
        true => "start",
        false => "trap|start # before strongSwan 5.9.6: start",
    };
    let mut children = String::new();
    for (index, child) in t.children.iter().enumerate() {
        let n = suffix(index);
        let theirs = joined(&child.theirs, ",");
        let ours = joined(&child.ours, ",");
        children += &format!(
            "            net{n} {{
                local_ts = {theirs}
                remote_ts = {ours}
                esp_proposals = {esp}
                rekey_time = {esp_time}s
                rand_time = {esp_random}s
                life_time = {esp_life}s
                start_action = {start_action}
                close_action = start
                dpd_action = restart
            }}\n"
        );
    }
    let summary = summary(t);
    Ok(format!(
        r#"{summary}connections {{
    {name} {{
        version = 2
        remote_addrs = {address}
        proposals = {ike}{hybrid}
        rekey_time = {ike_time}s
        rand_time = {ike_random}s
        over_time = {ike_over}s
        dpd_delay = 30s
        keyingtries = 0
        local {{
            auth = psk
            id = "{their_id}"
        }}
        remote {{
            auth = psk
            id = {our_id}
        }}
        children {{
{children}        }}
    }}
}}
secrets {{
    ike-{name} {{
        id = {our_id}
        secret = "{PLACEHOLDER}"
    }}
}}
"#
    ))
}

fn evergate(t: &Tunnel) -> Written {
    let name = t.name();
    let address = t.address;
    let (_, esp) = proposals(t);
    let ike = Vec::from_iter(t.connection.proposals.iter().map(ToString::to_string));
    let our_id = escaped(&t.our_id.to_string());
    let their_id = escaped(&t.their_id.to_string());
    let ike_time = t.connection.rekey_time.as_secs();
    let esp_time = t.child.rekey_time.as_secs();
    let [ike_random, ike_over, esp_random, esp_life] = [
        t.connection.rand_time,
        t.connection.over_time,
        t.child.rand_time,
        t.child.life_time,
    ]
    .map(|time| time.as_secs());
    let mut text = format!(
        r#"[secrets.{name}]
ids = ["{our_id}"]
secret = "{PLACEHOLDER}"

[connections.{name}]
remote_addrs = ["{address}"]
proposals = {ike:?}
rekey_time = "{ike_time}s"
rand_time = "{ike_random}s"
over_time = "{ike_over}s"
dpd_delay = "30s"
always_up = true
local.id = "{their_id}"
remote.id = "{our_id}"
"#
    );
    for (index, child) in t.children.iter().enumerate() {
        let theirs = joined(&child.theirs, "\", \"");
        let ours = joined(&child.ours, "\", \"");
        let n = suffix(index);
        text += &format!(
            r#"
[connections.{name}.children.net{n}]
local_ts = ["{theirs}"]
remote_ts = ["{ours}"]
esp_proposals = {esp:?}
rekey_time = "{esp_time}s"
rand_time = "{esp_random}s"
life_time = "{esp_life}s"
start_action = "start"
"#
        );
    }
    Ok(text)
}

fn libreswan(t: &Tunnel) -> Written {
    // Without the @, a name would be resolved to an address.
    let id = |id: &Identity| match id {
        Identity::Fqdn(_) => format!("@{id}"),
        _ => id.to_string(),
    };
    let (ike, esp) = t.suite()?;
    let (our_id, their_id) = t.plain_ids()?;
    let name = t.name();
    let address = t.address;
    let our_id = id(our_id);
    let their_id = id(their_id);
    let bits = ike.bits;
    let hash = ike.hash;
    let group = ike.group.1;
    let (ike_time, esp_time) = t.lifetimes();
    let cipher = match esp.is_gcm {
        true => format!("aes_gcm{}", esp.bits),
        false => format!("aes{}-sha2_256", esp.bits),
    };
    let pfs = esp.group.map_or("\n    pfs=no".into(), |(_, n)| {
        format!(";dh{n}\n    pfs=yes")
    });
    let mut text = format!("# {their_id} {our_id} : PSK \"{PLACEHOLDER}\"\n");
    for (index, (theirs, ours)) in t.pairs()?.into_iter().enumerate() {
        text += &format!(
            "
conn {name}-{index}
    left=%defaultroute
    leftid={their_id}
    leftsubnet={theirs}
    right={address}
    rightid={our_id}
    rightsubnet={ours}
    authby=secret
    ike=aes{bits}-sha2_{hash};dh{group}
    esp={cipher}{pfs}
    ikelifetime={ike_time}s
    salifetime={esp_time}s
    auto=start
"
        );
    }
    Ok(text)
}

fn openiked(t: &Tunnel) -> Written {
    let (ike, esp) = t.suite()?;
    let (our_id, their_id) = t.plain_ids()?;
    let name = t.name();
    let address = t.address;
    let (ike_time, esp_time) = t.lifetimes();
    let bits = ike.bits;
    let hash = ike.hash;
    let group = ike.group.0;
    let mut flows = String::new();
    for (theirs, ours) in t.pairs()? {
        flows += &format!("    from {theirs} to {ours} \\\n");
    }
    let cipher = match esp.is_gcm {
        true => format!("enc aes-{}-gcm", esp.bits),
        false => format!("auth hmac-sha2-256 enc aes-{}", esp.bits),
    };
    let pfs = esp.group.map_or("none", |(name, _)| name);
    Ok(format!(
        r#"ikev2 "{name}" active esp \
{flows}    peer {address} \
    ikesa auth hmac-sha2-{hash} enc aes-{bits} prf hmac-sha2-{hash} group {group} \
    childsa {cipher} group {pfs} \
    srcid "{their_id}" dstid "{our_id}" \
    ikelifetime {ike_time} lifetime {esp_time} \
    psk "{PLACEHOLDER}"
"#
    ))
}
