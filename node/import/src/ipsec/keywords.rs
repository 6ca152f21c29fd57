//! The keywords of ipsec.conf that have no counterpart, and those that reveal its dialect.

use super::syntax::Source;
use crate::{
    Format, ImportError,
    NoteKind::{Changed, LeftOut},
    tree::Unsupported,
};

/// In `config setup`. All others are noted as changes, too.
pub(super) const SETUP: &[Unsupported] = &[
    (
        "listen listen-tcp listen-udp=yes",
        Changed,
        "listening is set in [member], and narrowed by local_addrs",
    ),
    (
        "nat-traversal=yes nat_traversal=yes charonstart=yes oe=off cachecrls",
        Changed,
        "this setting is not configurable",
    ),
    (
        "ddos-mode ddos-ike-threshold max-halfopen-ike",
        Changed,
        "set this in [limits]",
    ),
    (
        "global-redirect global-redirect-to",
        Changed,
        "peers are served here unless a connection has redirect",
    ),
    (
        "ocsp-uri ocsp-trustname",
        Changed,
        "this responder is not asked: set ocsp_uris of an authority",
    ),
];

/// In `conn`.
pub(super) const CONN: &[Unsupported] = &[
    (
        "aggressive aggrmode",
        Changed,
        "IKEv2 has no aggressive mode",
    ),
    (
        "hostaddrfamily clientaddrfamily connaddrfamily",
        Changed,
        "both families are used, unless addresses and selectors restrict that",
    ),
    (
        "initial-contact=yes",
        Changed,
        "INITIAL_CONTACT is sent unless unique = \"never\"",
    ),
    (
        "nat-keepalive=yes",
        Changed,
        "keepalives are sent from behind a NAT",
    ),
    (
        "sendca=all",
        Changed,
        "our certificate is sent with all its intermediates",
    ),
    (
        "require-id-on-certificate=yes",
        Changed,
        "a peer's certificate must confirm its identity",
    ),
    (
        "intermediate",
        Changed,
        "IKE_INTERMEDIATE is used only where it is needed",
    ),
    (
        "ignore-peer-dns",
        Changed,
        "set resolver = \"none\" in [member]",
    ),
    (
        "send-vendorid fake-strongswan cisco-unity remote-peer-type=ietf send-no-esp-tfc \
         nm-configured debug nflog nflog-group metric overlapip ms-dh-downgrade \
         pfs-rekey-workaround modecfgbanner",
        Changed,
        "there is no such setting",
    ),
    (
        "retransmit-timeout retransmit-interval",
        Changed,
        "set this for all connections in [retransmit]",
    ),
    ("mtu", Changed, "set this for all tunnels in [dataplane]"),
    (
        "modecfgdomains modecfgdns",
        Changed,
        "only pools announce anything",
    ),
    (
        "failureshunt=drop negotiationshunt=hold",
        Changed,
        "packets without a Child SA are always dropped",
    ),
    (
        "interface-ip vti-routing vti-shared",
        Changed,
        "there is no interface",
    ),
    (
        "pam-authorize dns-match-id",
        LeftOut,
        "this check of peers is not supported",
    ),
    (
        "send-redirect redirect-to",
        LeftOut,
        "set redirect by hand, or peers are served here",
    ),
    (
        "iptfs-init-delay iptfs-drop-time iptfs-max-queue-size",
        Changed,
        "packets of IP-TFS wait for no timer",
    ),
];

/// After `left` or `right`.
pub(super) const END: &[Unsupported] = &[
    (
        "nexthop=%defaultroute sourceip",
        Changed,
        "the host's routes choose next hops and source addresses",
    ),
    (
        "firewall hostaccess",
        Changed,
        "the host's firewall is left alone",
    ),
    (
        "dns",
        Changed,
        "only pools announce DNS servers, and they are asked for with every virtual address",
    ),
    (
        "xauthserver xauthclient autheap",
        LeftOut,
        "XAuth, and EAP as Libreswan sets it up, are not translated",
    ),
    ("username xauthusername", Changed, "XAuth is not supported"),
    (
        "vti interface-ip",
        Changed,
        "only our end of an interface gets an address",
    ),
    ("addresspool", LeftOut, "pools only serve the peer's end"),
    ("cat", LeftOut, "addresses are not translated"),
];

/// Keys that only one dialect has; `left` stands for both ends. Some come with a value.
const STRONGSWAN: &str = "charondebug cachecrls closeaction margintime forceencaps eap_identity \
    inactivity leftfirewall lefthostaccess leftdns leftsigkey leftauth2 lifebytes installpolicy \
    leftauth=pubkey leftauth=psk authby=pubkey authby=psk leftsourceip=%config \
    mark=%unique";
const LIBRESWAN: &str = "plutodebug protostack logfile virtual-private virtual_private ikev2 \
    salifetime phase2 phase2alg leftsubnets leftaddresspool leftmodecfgserver leftmodecfgclient \
    modecfgdns narrowing encapsulation dnssec-enable ipsec-interface vti-interface alsoflip \
    auto=ondemand auto=up auto=keep leftid=%fromcert leftrsasigkey=%cert \
    dpdaction=restart_by_peer";

/// The dialect of a file, if its keywords belong to just one. If they belong to neither, it decides
/// whether the file `has_settings` in a strongswan.conf.
pub(super) fn dialect(source: &Source, has_settings: bool) -> Result<Format, ImportError> {
    let (mut strongswan, mut libreswan) = (false, false);
    for ((kind, _), section) in &source.sections {
        strongswan |= *kind == "ca";
        for setting in &section.settings {
            let key = setting.key.replacen("right", "left", 1);
            let pair = format!("{key}={}", setting.value);
            let is_in = |list: &str| list.split(' ').any(|word| word == key || word == pair);
            let is_proposal = matches!(key.as_str(), "ike" | "esp");
            strongswan |= is_in(STRONGSWAN) || (is_proposal && pair.ends_with('!'));
            libreswan |= is_in(LIBRESWAN) || (is_proposal && pair.contains([';', '+']));
        }
    }
    match (strongswan, libreswan) {
        (true, false) => Ok(Format::StrongSwan),
        (false, false) if has_settings => Ok(Format::StrongSwan),
        (false, true) => Ok(Format::Libreswan),
        _ => Err(ImportError::UnknownDialect),
    }
}
