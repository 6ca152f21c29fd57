//! The keys of strongswan.conf that have no counterpart in a policy.

use crate::{
    NoteKind::Changed,
    tree::{Setting, Unsupported},
    values,
};

/// The keys that have advice. A value after a key is the value that matches our behaviour.
#[rustfmt::skip]
pub(super) const UNSUPPORTED: &[Unsupported] = &[
    ("port=500", Changed, "set ike_port in [member]"),
    ("port_nat_t=4500", Changed, "set nat_port in [member]"),
    ("cookie_threshold=30 cookie_threshold_ip=3 block_threshold=10 half_open_timeout=30",
        Changed, "set the key of this name in [limits]"),
    ("dos_protection=yes init_limit_half_open", Changed, "see the keys of [limits]"),
    ("routing_table=220 routing_table_prio=220", Changed, "set route_table in [dataplane]"),
    ("plugins.kernel-netlink.mtu plugins.kernel-netlink.mss",
        Changed, "set mtu in [dataplane], or in [interfaces.NAME]"),
    ("interfaces_use interfaces_ignore", Changed,
        "peers are served on all interfaces, unless local_addrs restricts that"),
    ("initiator_only", Changed, "peers may initiate, too"),
    ("make_before_break=yes", Changed, "a reauthentication always overlaps with the old IKE SA"),
    ("retransmit_jitter retransmit_limit", Changed, "[retransmit] has no such key"),
    ("retry_initiate_interval", Changed, "failed attempts are repeated as keyingtries says"),
    ("rsa_pss", Changed, "to sign with PSS, set auth = \"rsa/pss\" in each local table"),
    ("install_virtual_ip=yes install_virtual_ip_on", Changed,
        "our virtual addresses are always installed, on the tunnel's device"),
    ("plugins.ext-auth.script plugins.coupling.file plugins.whitelist.enable",
        Changed, "this check of peers is not made, so more of them may be admitted"),
];

/// Defaults of the daemon that files often repeat, and that match our behaviour.
const DEFAULTS: &str = "cisco_flexvpn=no cisco_unity=no close_ike_on_child_failure=no \
    delete_rekeyed=no force_eap_only_authentication=no hash_and_url=no ignore_acquire_ts=no \
    ikesa_limit=0 inactivity_close_ike=no integrity_test=no multiple_authentication=yes \
    prefer_configured_proposals=yes rdn_matching=strict reuse_ikesa=yes send_vendor_id=no \
    signature_authentication=yes plugins.duplicheck.enable=no plugins.revocation.enable_crl=yes \
    plugins.revocation.enable_ocsp=yes";

/// Whether a setting only repeats one of [`DEFAULTS`].
pub(super) fn is_default(setting: &Setting) -> bool {
    let mut defaults = DEFAULTS.split(' ').filter_map(|pair| pair.split_once('='));
    defaults.any(|(key, value)| key == setting.key && values::are_same(value, &setting.value))
}
