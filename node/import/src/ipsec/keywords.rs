//! The keywords of ipsec.conf that have no counterpart, and those that betray its dialect.

use super::syntax::Source;
use crate::{
    Format, ImportError,
    NoteKind::{Changed, Ignored, LeftOut},
    tree::Unsupported,
};

/// In `config setup`. All others concern the daemon's process, and are ignored.
pub(super) const SETUP: &[Unsupported] = &[
    (
        "listen listen-tcp listen-udp",
        Changed,
        "listening is set in [member], and narrowed by local_addrs",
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
        "aggressive aggrmode dpdtimeout modeconfig modecfgpull nat-ikev1-method ikepad \
         cisco-unity remote-peer-type xauth xauthby xauthfail",
        Ignored,
        "only for IKEv1",
    ),
    (
        "eap_identity aaa_identity xauth_identity",
        Ignored,
        "only for EAP and XAuth",
    ),
    (
        "hostaddrfamily clientaddrfamily connaddrfamily narrowing intermediate initial-contact \
         nat-keepalive dpdaction sendca send-no-esp-tfc pfs",
        Ignored,
        "this is automatic",
    ),
    (
        "send-vendorid fake-strongswan nm-configured ignore-peer-dns debug nflog nflog-group \
         metric overlapip ms-dh-downgrade pfs-rekey-workaround modecfgbanner vti-routing \
         vti-shared require-id-on-certificate",
        Ignored,
        "there is no such setting",
    ),
    (
        "retransmit-timeout retransmit-interval",
        Ignored,
        "set this for all connections in [retransmit]",
    ),
    ("mtu", Ignored, "set this for all tunnels in [dataplane]"),
    (
        "modecfgdomains modecfgdns",
        Changed,
        "only pools announce anything",
    ),
    (
        "failureshunt negotiationshunt",
        Changed,
        "packets without a Child SA are always dropped",
    ),
    ("interface-ip", Ignored, "there is no interface"),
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
        Ignored,
        "packets of IP-TFS wait for no timer",
    ),
];

/// After `left` or `right`.
pub(super) const END: &[Unsupported] = &[
    (
        "nexthop sourceip",
        Ignored,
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
        "EAP and XAuth are not supported",
    ),
    ("username xauthusername", Ignored, "only for XAuth"),
    (
        "vti interface-ip",
        Ignored,
        "only our end of an interface has addresses",
    ),
    ("addresspool", LeftOut, "pools only serve the peer's end"),
    ("cat", LeftOut, "addresses are not translated"),
];

/// Keys that only one dialect has; `left` stands for both ends. Some come with a value.
const STRONGSWAN: &str = "charondebug cachecrls closeaction margintime forceencaps eap_identity \
    inactivity leftfirewall lefthostaccess leftdns leftsigkey leftauth2 lifebytes installpolicy \
    leftauth=pubkey leftauth=psk authby=pubkey authby=psk leftsourceip=%config";
const LIBRESWAN: &str = "plutodebug protostack logfile virtual-private virtual_private ikev2 \
    salifetime phase2 phase2alg leftsubnets leftaddresspool leftmodecfgserver leftmodecfgclient \
    modecfgdns narrowing encapsulation dnssec-enable ipsec-interface vti-interface alsoflip \
    auto=ondemand auto=up auto=keep leftid=%fromcert leftrsasigkey=%cert";

/// The dialect of a file, if its keywords belong to just one.
pub(super) fn dialect(source: &Source) -> Result<Format, ImportError> {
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
        (false, true) => Ok(Format::Libreswan),
        _ => Err(ImportError::UnknownDialect),
    }
}
