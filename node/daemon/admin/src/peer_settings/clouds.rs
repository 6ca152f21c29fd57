//! The shell commands for the VPN gateways of clouds.

use super::{PLACEHOLDER, Tunnel, Vendor, Written, joined};
use evergate_ike::identity::Identity;
use ipnet::IpNet;
use std::net::IpAddr;

pub(super) const AWS: Vendor = Vendor {
    id: "aws",
    title: "AWS",
    cloud_address: Some(
        "create the customer gateway and a VPN connection with static routes first, and take the \
         outside address of one of its tunnels",
    ),
    is_tried: false,
    instructions: "AWS makes its addresses and keys first, when the VPN connection is created, as \
        in the comment. Set VPN_CONNECTION to its ID, and run the commands in a shell. They give \
        one of its two tunnels this key. AWS may take either tunnel down for maintenance: the \
        manual's page on route-based tunnels shows how to add the second.",
    write: aws,
};

pub(super) const AZURE: Vendor = Vendor {
    id: "azure",
    title: "Azure",
    cloud_address: Some("create the VPN gateway first, and take its public address"),
    is_tried: false,
    instructions: "The VPN gateway comes first, and gives the peer's address. It must be \
        route-based, of any SKU but Basic. Set GROUP to its resource group and GATEWAY to its \
        name, and run the commands in a shell. The last one is needed because Evergate refuses \
        the MODP-1024 of Azure's default policy.",
    write: azure,
};

pub(super) const GOOGLE: Vendor = Vendor {
    id: "google",
    title: "Google Cloud",
    cloud_address: Some("create the HA VPN gateway first, and take the address of its interface 0"),
    is_tried: false,
    instructions: "The HA VPN gateway comes first, and its interface 0 gives the peer's address. \
        Set GATEWAY to its name and ROUTER to that of a Cloud Router, and run the commands in a \
        shell. HA VPN has no static routes: run a BGP daemon on this side, as AS 65001.",
    write: google,
};

/// Refuses what the commands cannot express, and returns the cloud's address.
fn cloud_address(t: &Tunnel) -> Result<IpAddr, String> {
    t.suite()?;
    let peer = t.peer.ok_or("the connection lacks the cloud's address")?;
    let mut networks = t.children.iter().flat_map(|child| &child.theirs);
    if !t.address.is_ipv4() || !peer.is_ipv4() || networks.any(|net| !net.addr().is_ipv4()) {
        return Err("the commands are written for IPv4 only".into());
    }
    match t.our_id == Identity::Address(t.address) && t.their_id == Identity::Address(peer) {
        true => Ok(peer),
        false => Err("the identities must be the outer addresses".into()),
    }
}

/// Our address in the tunnel and the cloud's, if the interface has a /30 for BGP.
fn bgp_link(t: &Tunnel) -> Option<(IpNet, IpAddr)> {
    let mut addresses = t.interface.iter().flat_map(|i| &i.addresses);
    let ours = addresses.find(|net| net.addr().is_ipv4() && net.prefix_len() == 30)?;
    Some((*ours, ours.hosts().find(|host| *host != ours.addr())?))
}

/// Our networks as words of a shell. Where the policy does not tell them, the shell asks.
fn routed(t: &Tunnel) -> String {
    let all = Vec::from_iter(t.routed.iter().copied().filter(|net| net.addr().is_ipv4()));
    match all.is_empty() {
        true => "${NETWORKS:?set it to the networks behind Evergate}".into(),
        false => joined(&all, " "),
    }
}

fn aws(t: &Tunnel) -> Written {
    let peer = cloud_address(t)?;
    let address = t.address;
    let link = bgp_link(t);
    let inside = link.map_or(String::new(), |(ours, _)| {
        format!(",TunnelInsideCidr={}", ours.trunc())
    });
    let is_static = link.is_none();
    let mut text = format!(
        r#"# aws ec2 create-customer-gateway --type ipsec.1 --public-ip {address} --bgp-asn 65001
# aws ec2 create-vpn-connection --type ipsec.1 --options StaticRoutesOnly={is_static} \
#     --customer-gateway-id "$CUSTOMER_GATEWAY" --vpn-gateway-id "$VPN_GATEWAY"
"#
    );
    if is_static {
        text += &format!(
            r#"for network in {}; do
    aws ec2 create-vpn-connection-route --vpn-connection-id "$VPN_CONNECTION" \
        --destination-cidr-block "$network"
done
"#,
            routed(t)
        );
    }
    text += &format!(
        r#"aws ec2 modify-vpn-tunnel-options --vpn-connection-id "$VPN_CONNECTION" \
    --vpn-tunnel-outside-ip-address {peer} \
    --tunnel-options 'PreSharedKey={PLACEHOLDER}{inside}'
"#
    );
    Ok(text)
}

fn azure(t: &Tunnel) -> Written {
    cloud_address(t)?;
    let (ike, esp) = t.suite()?;
    let name = t.name();
    let address = t.address;
    let networks = routed(t);
    let bits = ike.bits;
    let hash = ike.hash;
    let (_, esp_time) = t.lifetimes();
    let group = match ike.group {
        (_, 14) => "DHGroup14".into(),
        (name, _) => name.to_uppercase(),
    };
    let pfs = match esp.group {
        None => "None".into(),
        Some((_, 14)) => "PFS2048".into(),
        Some((name, _)) => name.to_uppercase(),
    };
    let (cipher, integrity) = match esp.is_gcm {
        true => (format!("GCMAES{}", esp.bits), format!("GCMAES{}", esp.bits)),
        false => (format!("AES{}", esp.bits), "SHA256".into()),
    };
    Ok(format!(
        r#"az network local-gateway create -g "$GROUP" -n {name} \
    --gateway-ip-address {address} --local-address-prefixes {networks}
az network vpn-connection create -g "$GROUP" -n {name} \
    --vnet-gateway1 "$GATEWAY" --local-gateway2 {name} --shared-key '{PLACEHOLDER}'
az network vpn-connection ipsec-policy add -g "$GROUP" --connection-name {name} \
    --ike-encryption AES{bits} --ike-integrity SHA{hash} --dh-group {group} \
    --ipsec-encryption {cipher} --ipsec-integrity {integrity} --pfs-group {pfs} \
    --sa-lifetime {esp_time} --sa-max-size 102400000
"#
    ))
}

fn google(t: &Tunnel) -> Written {
    cloud_address(t)?;
    if t.suite()?.1.group.is_none() {
        return Err("it needs a key exchange in esp_proposals".into());
    }
    let (ours, theirs) = bgp_link(t).ok_or("HA VPN needs BGP, and so a /30 on the interface")?;
    let name = t.name();
    let address = t.address;
    let ours = ours.addr();
    Ok(format!(
        r#"gcloud compute external-vpn-gateways create {name} --interfaces 0={address}
gcloud compute vpn-tunnels create {name} --vpn-gateway "$GATEWAY" --interface 0 \
    --router "$ROUTER" --peer-external-gateway {name} --peer-external-gateway-interface 0 \
    --ike-version 2 --shared-secret '{PLACEHOLDER}'
gcloud compute routers add-interface "$ROUTER" --interface-name {name} --vpn-tunnel {name} \
    --ip-address {theirs} --mask-length 30
gcloud compute routers add-bgp-peer "$ROUTER" --peer-name {name} --interface {name} \
    --peer-ip-address {ours} --peer-asn 65001
"#
    ))
}
