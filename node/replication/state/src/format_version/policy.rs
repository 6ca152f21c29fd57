//! The format version of each field and value of the policy.
//!
//! Every type in the policy is listed here with all its fields or variants, so a new one does not
//! compile until it is listed too. What stands in a plain list is as old as its type. A later
//! field goes behind `since`, and needs its version whenever it differs from its default.

use super::FormatVersion;
use crate::patch::{Patch, Step};
use evergate_ike::{
    crypto::{Encryption, Group, Integrity, Prf},
    identity::{DnPattern, IdPattern, Identity},
    ipseckey::{DnsKeySource, TrustAnchor},
    policy::*,
    proposal::{AlgorithmProfile, EspProposal, IkeProposal},
    signature::{Constraint, KeyKind, MlDsa},
    wire::{CfgAttrType, EncryptedResolver, GatewayIdentity},
};
use evergate_model::{
    GatewayId, HeaderPolicy, HwOffload, IptfsSettings, Mark, Marks, Secret, UnixMillis,
    alias::Aliases,
    portal::*,
    selector::{SelectorTemplate, TrafficSelector},
};
use ipnet::IpNet;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

/// A version after the oldest, and the configuration key that needs it.
pub(super) type Need = Option<(FormatVersion, String)>;

/// A part of the policy.
pub(super) trait Versioned {
    /// The latest version that a setting in this part needs, with its key below this part.
    fn needs(&self) -> Need;

    /// The version in which this part can be written.
    fn version(&self) -> FormatVersion {
        let needed = self.needs();
        needed.map_or(FormatVersion::SECOND, |(version, _)| version)
    }
}

/// Puts the name of a table, which may be empty, before a key.
fn below(table: &str) -> impl Fn((FormatVersion, String)) -> (FormatVersion, String) {
    move |(version, key)| match table.is_empty() {
        true => (version, key),
        false => (version, format!("{table}.{key}")),
    }
}

/// What a field of a later version needs: that version, unless a part of it needs an even later.
fn later<T: Versioned + Default + PartialEq>(value: &T, since: FormatVersion, key: &str) -> Need {
    let own = (*value != T::default()).then(|| (since, key.to_owned()));
    own.max(value.needs().map(below(key)))
}

/// The configuration key of a field: its name, unless another is given.
macro_rules! key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

/// `Type[field that names it] { first fields } since VERSION { later fields };`. A field is
/// followed by `= "key"` if the configuration calls it otherwise.
macro_rules! structs {
    ($(
        $type:ident $([$name:ident])? { $($first:ident $(= $table:literal)?)* }
        $(since $version:ident { $($later:ident $(= $key:literal)?)* })*;
    )*) => {$(
        impl Versioned for $type {
            fn needs(&self) -> Need {
                let Self { $($name,)? $($first,)* $($($later,)*)* } = self;
                None $(.max($first.needs().map(below(key!($first $($table)?)))))*
                    $($(.max(later($later, FormatVersion::$version, key!($later $($key)?))))*)*
                    $(.map(below($name)))?
            }
        }
    )*};
}

/// `Type { variants }`, all as old as the type. A type with a later variant gets an `impl` by
/// hand.
macro_rules! enums {
    ($($type:ident { $($variant:ident $(($value:ident))? $({ $($field:ident)* })?)* })*) => {$(
        impl Versioned for $type {
            fn needs(&self) -> Need {
                match self {$(
                    Self::$variant $(($value))? $({ $($field),* })? => {
                        None $(.max($value.needs()))? $($(.max($field.needs()))*)?
                    }
                )*}
            }
        }
    )*};
}

/// Types whose form a standard or a library fixes, and those with private fields.
macro_rules! values {
    ($($type:ty),*) => {$(
        impl Versioned for $type {
            fn needs(&self) -> Need {
                None
            }
        }
    )*};
}

structs! {
    Policy {
        connections secrets ppks private_keys acme authorities former_authorities pools interfaces
        retransmit radius gateways users access = ""
        alerts algorithms
    } since THIRD { managed };
    AlertPolicy { webhook authorities = "cacert" heartbeat };
    GatewayConfig[name] { id outer inner forwarded hook shared };
    ForwardedPorts { ike_port nat_port };
    RetransmitPolicy { timeout growth_percent tries };
    TunnelInterface[name] { addresses mtu routes blackholes table exclusive };
    User { nt_hash groups addresses disabled };

    Connection[name] {
        local_addrs remote_addrs remote_names remote_port proposals local_id remote_id auth = ""
        encap vips pools rekey_time reauth_time over_time rand_time bytes packets dpd_delay
        accounting crash_detection message_id_sync window_size keyingtries enable_tcp
        tcp_remote_port mobike return_routability childless unique max_devices redirect
        redirect_in_auth follow_redirects fragmentation fragment_size session_resumption children
        access_rules route_all local_users always_up disabled
    };
    IkeProposal { encryption integrity prf groups additional };
    IkeVolume { rekey reauth over rand };

    ChildConfig[name] {
        local_ts remote_ts mode esp_proposals wesp rekey_time life_time is_life_time_strict
        rand_time bytes packets inactivity start_action close_action dpd_action replay_window
        headers marks interface nat = "" priority per_cpu_sas max_per_cpu_sas hw_offload updown
    } since THIRD { pass_other_traffic pass_from = "local_ts" aliases = "alias" };
    ChildNat { snat netmap };
    EspProposal { encryption integrity groups additional esn responder_only };
    Volume { rekey life rand };
    HeaderPolicy { dscp_out dscp_in ecn df };
    Marks { mark_in mark_out set_mark_in set_mark_out };
    Mark { value mask };
    IptfsSettings { packet_size fragmentation reorder_window kbit_per_second max_queue_size };

    Authentication {
        local remote more_local more_remote send_cert send_certreq send_supported_auth_methods
        strict_eku ppk downgrade_prevention
    };
    LocalRound { id auth };
    RemoteRound { id auth };
    LocalEap { methods id aaa_id nt_hash credentials };
    RemoteEap { server id groups };
    PpkUse { id required intermediate };
    Credential { shown subject key private_key issuers };
    DnsKeySource { trust_anchors name_servers };
    TrustAnchor { zone algorithm key };
    SharedSecret[name] { ids secret };
    Ppk[name] { ids secret };
    PrivateKey[name] { kind pkcs8 spki };
    AcmeCertificate[name] { names directory contact accept_terms profile authorities port };
    Authority[name] {
        certificate subject issuer key_hash not_before not_after crl_uris crl ocsp_uris
    };

    Pool[name] {
        first last dhcp fixed ids groups gateway dns encrypted_dns domains nbns prefix_len subnets
        attributes proxy_arp masquerade isolated dhcp_inform
    };
    DhcpServers { addresses relay_address };
    EncryptedResolver { priority name addresses alpn port doh_path spki_sha256 };

    RadiusGroup[name] {
        servers secret source_addrs tls group_attributes returns_inner_name methods
        checks_certificate_name timeout tries conversation_timeout dead_time status_server
        nas_identifier nas_address accounting accounting_on interim_interval dae
    };
    RadiusServer { host auth_port acct_port secret };
    RadiusTls { authorities credential server_name };
    DynamicAuthorization { port clients require_timestamp };

    AccessPolicy { rules = "access" quotas portal providers = "oidc" };
    AccessRule[name] { audience = "" to from except expires before_sign_in };
    Quota[name] { audience = "" rate monthly_volume shared };
    Audience { users groups everybody sources };
    Portal {
        url title connection gateway_address sign_in_lifetime sign_in_grace max_devices
        approve_devices profile = ""
    } since THIRD { refusal_grace };
    ProfileSettings { connect trusted_ssids trusted_domains };
    OidcProvider[name] {
        issuer client_id client_secret authorities scopes name_claim groups_claim max_age
        check_interval require_refresh_token admission console domain_claim trust_email
        offline_parameters
    };
    Admission { groups domains everybody };
    ConsoleGroups { readers operators administrators };
}

impl Versioned for AccessRules {
    fn needs(&self) -> Need {
        self.iter().filter_map(Versioned::needs).max()
    }
}

enums! {
    CrashDetection { No Yes Always }
    EnableTcp { No Fallback Yes }
    Childless { Allow Prefer Force Never }
    Unique { No Keep Replace Never }
    RedirectPolicy { No Load Gateway(id) Outside(identity) }
    Fragmentation { Yes Accept No }
    ChildMode { Tunnel Transport Iptfs(settings) }
    Wesp { No Yes Require }
    StartAction { None Trap Start }
    HwOffload { No Auto Crypto }
    GroupAttribute { FilterId Class }
    AlgorithmProfile { None Rfc8247 Bsi PostQuantum Cnsa2 }
    ConnectMode { Manual OnDemand Always }

    Encryption {
        AesGcm16 { key_bits } AesGcm12 { key_bits } AesGcm8 { key_bits } AesCcm16 { key_bits }
        AesCcm12 { key_bits } AesCcm8 { key_bits } ChaCha20Poly1305 AesGcm16Iiv { key_bits }
        AesCcm8Iiv { key_bits } ChaCha20Poly1305Iiv AesCtr { key_bits } AesCbc { key_bits }
        AesGmac { key_bits }
    }
    Integrity { HmacSha1 HmacSha256 HmacSha384 HmacSha512 AesXcbc AesCmac }
    Prf { HmacSha1 HmacSha256 HmacSha384 HmacSha512 AesXcbc AesCmac }
    Group {
        Modp2048 Modp3072 Modp4096 Modp6144 Modp8192 Ecp256 Ecp384 Ecp521 Curve25519 Curve448
        MlKem512 MlKem768 MlKem1024
    }

    IdPattern { Any Exact(identity) FqdnSuffix(suffix) EmailDomain(domain) Dn(pattern) }
    LocalAuth { Psk Pubkey { constraint credentials acme } Eap(eap) }
    RemoteAuth {
        Psk Pubkey { constraint authorities certificates raw_keys ipseckey revocation } Eap(eap)
    }
    EapServer { Local { methods trust } Radius(group) }
    EapMethod { Mschapv2 Tls }
    PublicCredential { Chain(certificates) RawKey(key) }
    KeyKind { Rsa P256 P384 P521 Ed25519 RsaPss MlDsa(set) }
    MlDsa { P44 P65 P87 }
    SendCert { Always IfAsked Never Auto }
    RevocationPolicy { Strict IfUri Relaxed }
    PpkIntermediate { No Yes Require }
    DowngradePrevention { No Yes Require }
}

values! {
    bool, u8, u16, u32, u64, String, Duration, UnixMillis, Secret, IpAddr, Ipv4Addr, IpNet,
    GatewayId, Identity, DnPattern, GatewayIdentity, SelectorTemplate, TrafficSelector, EapType,
    Constraint, Source, (CfgAttrType, Vec<u8>), Arc<Vec<u8>>
}

impl<T: Versioned> Versioned for Option<T> {
    fn needs(&self) -> Need {
        self.as_ref()?.needs()
    }
}

impl<T: Versioned> Versioned for Box<T> {
    fn needs(&self) -> Need {
        T::needs(self)
    }
}

impl<T: Versioned> Versioned for Vec<T> {
    fn needs(&self) -> Need {
        self.iter().filter_map(T::needs).max()
    }
}

values!(ManagedEntries, Aliases);

impl Versioned for Patch {
    fn needs(&self) -> Need {
        let of_step = |step: &Step| match step {
            Step::Connection(Change::Put(connection)) => connection.needs(),
            Step::Secret(Change::Put(secret)) => secret.needs(),
            Step::Connection(_) | Step::Secret(_) => None,
            Step::User(_, user) => user.needs(),
            Step::Rest(policy) => policy.needs(),
            Step::Managed(..) => Some((FormatVersion::THIRD, "managed".to_owned())),
        };
        self.0.iter().filter_map(of_step).max()
    }
}

impl<T: Versioned> Versioned for Resources<T> {
    fn needs(&self) -> Need {
        self.iter().filter_map(T::needs).max()
    }
}

impl<T: Versioned, const N: usize> Versioned for [T; N] {
    fn needs(&self) -> Need {
        self.iter().filter_map(T::needs).max()
    }
}

impl<K, T: Versioned> Versioned for ChunkedMap<K, T> {
    fn needs(&self) -> Need {
        self.iter().filter_map(|(_, value)| value.needs()).max()
    }
}

impl<K, T: Versioned> Versioned for BTreeMap<K, T> {
    fn needs(&self) -> Need {
        self.values().filter_map(T::needs).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Site {
        name: String,
        port: u16,
        is_new: bool,
    }

    structs! {
        Site[name] { port } since THIRD { is_new = "new" };
    }

    #[test]
    fn a_later_setting_is_named_with_its_version_if_it_is_used() {
        let site = |is_new| Site {
            name: "office".into(),
            port: 500,
            is_new,
        };
        assert_eq!(site(false).version(), FormatVersion::SECOND);
        let expected = (FormatVersion::THIRD, "office.new".to_owned());
        assert_eq!(site(true).needs(), Some(expected));
    }
}
