//! Words of ipsec.conf, swanctl.conf and other programs, and their equivalents here.

/// Keys, separated by blanks, and the advice for each of them.
#[rustfmt::skip]
const KEYS: &[(&str, &str)] = &[
    ("ike ike_proposals", "here this is `proposals`"),
    ("esp phase2alg", "here this is `esp_proposals` of a child"),
    ("left", "here this is `local_addrs`"),
    ("right", "here this is `remote_addrs`"),
    ("leftsubnet leftsubnets", "here this is `local_ts` of a child"),
    ("rightsubnet rightsubnets", "here this is `remote_ts` of a child"),
    ("leftprotoport rightprotoport", "here this is part of a selector: \"10.1.0.0/16[udp/1701]\""),
    ("leftid local_id", "here this is `local.id`"),
    ("rightid remote_id", "here this is `remote.id`"),
    ("authby leftauth rightauth", "here this is `local.auth` and `remote.auth`"),
    ("leftcert", "here this is `local.certs`"),
    ("rightcert", "here this is `remote.certs`"),
    ("rightca ca_id", "here this is `remote.cacerts`"),
    ("leftrsasigkey leftsigkey", "here this is `local.pubkeys`"),
    ("rightrsasigkey rightsigkey", "here this is `remote.pubkeys`"),
    ("leftsendcert", "here this is `send_cert`"),
    ("leftsourceip", "here this is `vips`"),
    ("rightsourceip rightaddresspool", "here this is `pools`, with `addrs` in [pools.NAME]"),
    ("rightdns modecfgdns", "here this is `dns` in [pools.NAME]"),
    ("leftupdown", "here this is `updown` of a child"),
    ("leftfirewall lefthostaccess hostaccess", "the firewall is left alone: allow the tunnel device in it"),
    ("auto", "here this is `start_action` of a child"),
    ("type", "here this is `mode` of a child"),
    ("ikelifetime", "here this is `rekey_time` of a connection"),
    ("lifetime keylife salifetime", "here this is `life_time` of a child"),
    ("margintime rekeymargin", "here this is the time between `rekey_time` and `life_time`"),
    ("rekeyfuzz", "here this is `rand_time`"),
    ("rekey", "here `rekey_time = 0` turns rekeying off"),
    ("reauth", "here this is `reauth_time`"),
    ("dpddelay", "here this is `dpd_delay`"),
    ("dpdaction", "here this is `dpd_action` of a child"),
    ("closeaction", "here this is `close_action` of a child"),
    ("dpd_timeout dpdtimeout", "in IKEv2, [retransmit] decides when a peer is dead: leave it out"),
    ("forceencaps encapsulation", "here this is `encap`"),
    ("uniqueids", "here this is `unique`"),
    ("strictcrlpolicy", "here this is `remote.revocation`"),
    ("pfs pfsgroup", "here this is a key exchange in `esp_proposals`: \"aes256gcm16-x25519\""),
    ("also", "here this is `inherit`, with the name of a [templates.NAME]"),
    ("psk", "here this is `secret` in [secrets.NAME]"),
    ("local_port", "here this is `ike_port` in [member]"),
    ("version keyexchange ikev2 aggressive pull", "only IKEv2 is supported: leave it out"),
    ("ah ah_proposals", "AH is not supported: use `esp_proposals`"),
    ("ipcomp compress", "packets are not compressed: leave it out"),
    ("reqid priority policies_fwd_out", "policies are not configured one by one: leave it out"),
];

/// Keys, their values, and the advice.
#[rustfmt::skip]
const VALUES: &[(&str, &str, &str)] = &[
    ("keyingtries", "-1 %forever", "write keyingtries = 0, which means without end"),
    ("start_action close_action dpd_action", "route hold ondemand", "here this is \"trap\""),
    ("start_action close_action", "add ignore clear", "here this is \"none\""),
    ("start_action close_action", "restart up trap|start start|trap", "here this is \"start\""),
    ("auth", "secret", "here this is \"psk\""),
    ("auth", "rsasig ecdsasig cert", "here this is \"pubkey\""),
    ("mode", "passthrough", "here this is \"pass\""),
    ("hw_offload", "packet", "packet offload is not supported: the network card would assign sequence numbers, which the kernel must control"),
    ("unique", "yes", "here this is \"replace\""),
    ("send_cert", "yes", "here this is \"always\""),
    ("send_cert", "no", "here this is \"never\""),
    ("vips", "%config %config4", "write vips = [\"0.0.0.0\"]"),
    ("vips", "%config6", "write vips = [\"::\"]"),
    ("local_addrs", "%defaultroute", "leave it out, and the route to the peer decides"),
    ("id", "%fromcert %any", "leave it out: the default is the subject of our certificate"),
    ("local_ts remote_ts", "%dynamic", "here this is \"dynamic\""),
];

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// Advice for another program's key.
pub(super) fn key(key: &str) -> Option<&'static str> {
    let found = KEYS.iter().find(|(keys, _)| has(keys, key));
    found.map(|(_, advice)| *advice)
}

/// Advice for another program's value of one of our keys.
pub(super) fn value(key: &str, value: &str) -> Option<&'static str> {
    let mut all = VALUES.iter();
    let found = all.find(|(keys, values, _)| has(keys, key) && has(values, value));
    found.map(|(.., advice)| *advice)
}
