//! Typed values parsed from TOML strings.

use crate::{advice, eap::EapSetting};
use base64ct::{Base64Unpadded, Encoding};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{
        ChildMode, Childless, CrashDetection, DowngradePrevention, EnableTcp, Fragmentation,
        MAX_ROUNDS, PpkIntermediate, RevocationPolicy, SendCert, StartAction, Unique,
    },
    proposal::{EspProposal, IkeProposal, ProposalError, parse_esp, parse_ike},
    signature::Constraint,
    wire::is_host_name,
};
use evergate_model::{IptfsSettings, Secret, selector::SelectorTemplate};
use ipnet::IpNet;
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};
use std::{
    fmt,
    marker::PhantomData,
    mem,
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use toml::Spanned;
use zeroize::Zeroizing;

/// A table, or an array of tables: the settings of each authentication round, in order.
#[derive(Debug)]
pub(super) struct RoundTables<T>(pub(super) Vec<T>);

impl<T: Default> Default for RoundTables<T> {
    fn default() -> Self {
        Self(vec![T::default()])
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for RoundTables<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Reader<T> {
            type Value = RoundTables<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a table, or an array of 1 to {MAX_ROUNDS} tables")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                let only = T::deserialize(de::value::MapAccessDeserializer::new(map))?;
                Ok(RoundTables(vec![only]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                let mut all = Vec::new();
                while let Some(round) = seq.next_element()? {
                    all.push(round);
                }
                if all.is_empty() || all.len() > MAX_ROUNDS {
                    return Err(de::Error::invalid_length(all.len(), &self));
                }
                Ok(RoundTables(all))
            }
        }
        deserializer.deserialize_any(Reader(PhantomData))
    }
}

/// A type parsed from a string.
pub(super) trait Textual: Sized {
    /// Description of valid input, for "expected …" messages.
    const EXPECTED: &'static str;

    /// Reads it; the error says what is wrong, without "expected …".
    fn read(text: &str) -> Result<Self, String>;

    /// Reads a number without quotes. The error does not show it: it may be meant as a secret.
    fn read_number(_: i64) -> Result<Self, String> {
        Err("found a number".to_owned())
    }
}

/// One text, or a list of them.
#[derive(Clone, Debug)]
pub(super) struct OneOrMore<T>(pub(super) Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for OneOrMore<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Reader<T> {
            type Value = Vec<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a text, or a list of at least one")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(vec![T::deserialize(de::value::StrDeserializer::new(text))?])
            }
            fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
                let all = Vec::deserialize(de::value::SeqAccessDeserializer::new(list))?;
                match all.is_empty() {
                    true => Err(de::Error::invalid_length(0, &self)),
                    false => Ok(all),
                }
            }
        }
        deserializer.deserialize_any(Reader(PhantomData)).map(Self)
    }
}

/// A value that is written as a text.
#[derive(Clone, Debug)]
pub struct Text<T>(pub T);

impl<'de, T: Textual> Deserialize<'de> for Text<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<T: Textual> Visitor<'_> for Reader<T> {
            type Value = Text<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(T::EXPECTED)
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
                let wrong = |e| E::custom(format_args!("{e}, expected {}", T::EXPECTED));
                T::read(text).map(Text).map_err(wrong)
            }
            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Self::Value, E> {
                let wrong = |e| E::custom(format_args!("{e}, expected {}", T::EXPECTED));
                T::read_number(number).map(Text).map_err(wrong)
            }
            fn visit_f64<E: de::Error>(self, _: f64) -> Result<Self::Value, E> {
                Err(E::custom(format_args!(
                    "found a fraction, expected {}",
                    T::EXPECTED
                )))
            }
        }
        deserializer.deserialize_str(Reader(PhantomData))
    }
}

/// A table whose keys are names that the operator chose, in the order of the document.
#[derive(Clone, Debug)]
pub(super) struct Named<T>(pub(super) Vec<(Spanned<String>, T)>);

impl<T> Default for Named<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Named<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Reader<T> {
            type Value = Named<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a table for each name")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = map.next_entry()? {
                    entries.push(entry);
                }
                Ok(Named(entries))
            }
        }
        deserializer.deserialize_map(Reader(PhantomData))
    }
}

impl Textual for Duration {
    const EXPECTED: &'static str = "a duration such as \"30s\", \"5m\", \"4h\" or \"1d\"";

    fn read(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a duration");
        let digits = text
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let unit = match unit.trim_start() {
            "ms" => 1,
            "s" | "" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(wrong()),
        };
        // A century is more than any lifetime, and leaves room to add such times.
        let millis = number
            .checked_mul(unit)
            .filter(|m| *m < 100 * 366 * 86_400_000);
        millis
            .map(Self::from_millis)
            .ok_or_else(|| format!("{text:?} is too long"))
    }

    fn read_number(seconds: i64) -> Result<Self, String> {
        Self::read(&seconds.to_string())
    }
}

impl Textual for IpAddr {
    const EXPECTED: &'static str = "an IP address";

    fn read(text: &str) -> Result<Self, String> {
        text.parse()
            .map_err(|_| format!("{text:?} is not an IP address"))
    }
}

impl Textual for SocketAddr {
    const EXPECTED: &'static str = "an IP address and a port such as \"198.51.100.1:4510\"";

    fn read(text: &str) -> Result<Self, String> {
        text.parse()
            .map_err(|_| format!("{text:?} is not an address with a port"))
    }
}

impl Textual for IpNet {
    const EXPECTED: &'static str =
        "an IP address with the length of its prefix such as \"192.0.2.2/24\"";

    fn read(text: &str) -> Result<Self, String> {
        text.parse()
            .map_err(|_| format!("{text:?} is not an address with a prefix"))
    }
}

/// Outer addresses as a connection names them: one address, a network, or anything.
#[derive(Clone, Debug)]
pub(super) struct OuterNets(pub(super) Vec<IpNet>);

impl Textual for OuterNets {
    const EXPECTED: &'static str = "an IP address, a network in CIDR notation or \"%any\"";

    fn read(text: &str) -> Result<Self, String> {
        if text == "%any" {
            return Ok(Self(vec![
                IpNet::new_assert([0, 0, 0, 0].into(), 0),
                IpNet::new_assert([0_u16; 8].into(), 0),
            ]));
        }
        let net = text
            .parse::<IpNet>()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        net.map(|net| Self(vec![net.trunc()]))
            .map_err(|_| format!("{text:?} is not an address (names are not resolved)"))
    }
}

/// A peer's outer addresses, or its DNS name.
#[derive(Clone, Debug)]
pub(super) enum Remote {
    /// Addresses.
    Nets(Vec<IpNet>),
    /// A name for the system's resolver.
    Name(String),
}

impl Textual for Remote {
    const EXPECTED: &'static str =
        "an IP address, a network in CIDR notation, the name of a host or \"%any\"";

    fn read(text: &str) -> Result<Self, String> {
        if let Ok(OuterNets(nets)) = OuterNets::read(text) {
            return Ok(Self::Nets(nets));
        }
        match is_host_name(text) {
            true => Ok(Self::Name(text.to_owned())),
            false => Err(format!("{text:?} is neither an address nor a name")),
        }
    }
}

/// One proposal, or several where the text is `default` or has commas.
#[derive(Clone, Debug)]
pub(super) struct Proposals<P>(pub(super) Vec<P>);

impl<P> Proposals<P> {
    fn split(text: &str, parse: fn(&str) -> Result<Vec<P>, ProposalError>) -> Result<Self, String> {
        let mut all = Vec::new();
        for one in text.split(',').map(str::trim) {
            all.extend(parse(one).map_err(|e| format!("{one:?}: {}", advice::for_proposal(&e)))?);
        }
        Ok(Self(all))
    }
}

impl Textual for Proposals<IkeProposal> {
    const EXPECTED: &'static str =
        "an IKE proposal such as \"aes256gcm16-prfsha384-x25519\" or \"default\"";

    fn read(text: &str) -> Result<Self, String> {
        Self::split(text, parse_ike)
    }
}

impl Textual for Proposals<EspProposal> {
    const EXPECTED: &'static str = "an ESP proposal such as \"aes256gcm16-x25519\" or \"default\"";

    fn read(text: &str) -> Result<Self, String> {
        Self::split(text, parse_esp)
    }
}

impl Textual for Identity {
    const EXPECTED: &'static str =
        "an identity such as \"gw.example.org\", \"user@example.org\" or \"192.0.2.1\"";

    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| advice::for_identity(text, &e))
    }
}

impl Textual for IdPattern {
    const EXPECTED: &'static str =
        "an identity such as \"gw.example.org\", \"*.example.org\", \"*@example.org\" or \"%any\"";

    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| advice::for_identity(text, &e))
    }
}

impl Textual for SelectorTemplate {
    const EXPECTED: &'static str =
        "a traffic selector such as \"10.1.0.0/16\", \"10.1.0.1[tcp/80]\" or \"dynamic\"";

    fn read(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| format!("{e}"))
    }
}

/// An authentication method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AuthSetting {
    /// With a pre-shared key.
    Psk,
    /// With a signature.
    Pubkey(Constraint),
    /// By EAP.
    Eap(EapSetting),
}

impl Textual for AuthSetting {
    const EXPECTED: &'static str = "\"psk\", \"pubkey\", a kind of signature such as \"ecdsa\" or \"rsa/pss-sha256\", \"eap-mschapv2\", \"eap-tls\", \"eap-dynamic\" or \"eap-radius\"";

    fn read(text: &str) -> Result<Self, String> {
        if let Some(setting) = EapSetting::read(text) {
            return Ok(Self::Eap(setting));
        }
        match text {
            "psk" => Ok(Self::Psk),
            text => text
                .parse()
                .map(Self::Pubkey)
                .map_err(|_| format!("{text:?} is not a supported authentication method")),
        }
    }
}

/// The handling of a child's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModeSetting {
    /// Protected in this mode.
    Protect(ChildMode),
    /// Exempt from protection by other children.
    Pass,
}

impl Textual for ModeSetting {
    const EXPECTED: &'static str = "\"tunnel\", \"transport\", \"iptfs\" or \"pass\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "tunnel" => Ok(Self::Protect(ChildMode::Tunnel)),
            "transport" => Ok(Self::Protect(ChildMode::Transport)),
            "iptfs" => Ok(Self::Protect(ChildMode::Iptfs(IptfsSettings::default()))),
            "pass" => Ok(Self::Pass),
            _ => Err(format!("{text:?} is not a mode")),
        }
    }
}

impl Textual for Childless {
    const EXPECTED: &'static str = "\"allow\", \"prefer\", \"force\" or \"never\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "allow" => Ok(Self::Allow),
            "prefer" => Ok(Self::Prefer),
            "force" => Ok(Self::Force),
            "never" => Ok(Self::Never),
            _ => Err(format!("{text:?} is not a childless mode")),
        }
    }
}

impl Textual for CrashDetection {
    const EXPECTED: &'static str = "\"no\", \"yes\" or \"always\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "yes" => Ok(Self::Yes),
            "always" => Ok(Self::Always),
            _ => Err(format!("{text:?} is not a mode of crash detection")),
        }
    }
}

impl Textual for DowngradePrevention {
    const EXPECTED: &'static str = "\"no\", \"yes\" or \"require\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "yes" => Ok(Self::Yes),
            "require" => Ok(Self::Require),
            _ => Err(format!("{text:?} is not a mode of downgrade prevention")),
        }
    }
}

impl Textual for PpkIntermediate {
    const EXPECTED: &'static str = "\"no\", \"yes\" or \"require\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "yes" => Ok(Self::Yes),
            "require" => Ok(Self::Require),
            _ => Err(format!("{text:?} is not a use of IKE_INTERMEDIATE")),
        }
    }
}

impl Textual for EnableTcp {
    const EXPECTED: &'static str = "\"no\", \"fallback\" or \"yes\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "fallback" => Ok(Self::Fallback),
            "yes" => Ok(Self::Yes),
            _ => Err(format!("{text:?} does not say when to use TCP")),
        }
    }
}

impl Textual for SendCert {
    const EXPECTED: &'static str = "\"auto\", \"always\", \"ifasked\" or \"never\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "always" => Ok(Self::Always),
            "auto" => Ok(Self::Auto),
            "ifasked" => Ok(Self::IfAsked),
            "never" => Ok(Self::Never),
            _ => Err(format!("{text:?} does not say when to send certificates")),
        }
    }
}

impl Textual for Unique {
    const EXPECTED: &'static str = "\"no\", \"keep\", \"replace\" or \"never\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "keep" => Ok(Self::Keep),
            "replace" => Ok(Self::Replace),
            "never" => Ok(Self::Never),
            _ => Err(format!("{text:?} is not a uniqueness policy")),
        }
    }
}

impl Textual for RevocationPolicy {
    const EXPECTED: &'static str = "\"strict\", \"ifuri\" or \"relaxed\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "strict" => Ok(Self::Strict),
            "ifuri" => Ok(Self::IfUri),
            "relaxed" => Ok(Self::Relaxed),
            _ => Err(format!("{text:?} is not a revocation policy")),
        }
    }
}

impl Textual for Fragmentation {
    const EXPECTED: &'static str = "\"yes\", \"no\", \"accept\" or \"force\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            // Forcing applies only to IKEv1: IKEv2 never fragments the first messages (RFC
            // 7383 §2.1).
            "yes" | "force" => Ok(Self::Yes),
            "accept" => Ok(Self::Accept),
            "no" => Ok(Self::No),
            _ => Err(format!("{text:?} is not a fragmentation mode")),
        }
    }
}

/// The URI of a CRL.
#[derive(Clone, Debug)]
pub(super) struct CrlUri(pub(super) String);

impl Textual for CrlUri {
    const EXPECTED: &'static str = "\"http://…\" or \"file:/…\" with an absolute path";

    fn read(text: &str) -> Result<Self, String> {
        let file = text
            .strip_prefix("file:")
            .map(|p| p.strip_prefix("//").unwrap_or(p));
        let good = text.starts_with("http://") || file.is_some_and(|path| path.starts_with('/'));
        good.then(|| Self(text.to_owned()))
            .ok_or_else(|| format!("{text:?} is not a CRL URI"))
    }
}

/// The URI of an OCSP responder.
#[derive(Clone, Debug)]
pub(super) struct OcspUri(pub(super) String);

impl Textual for OcspUri {
    const EXPECTED: &'static str = "\"http://…\"";

    fn read(text: &str) -> Result<Self, String> {
        let good = text.starts_with("http://");
        good.then(|| Self(text.to_owned()))
            .ok_or_else(|| format!("{text:?} is not an OCSP responder URI"))
    }
}

impl Textual for StartAction {
    const EXPECTED: &'static str = "\"none\", \"trap\" or \"start\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self::None),
            "trap" => Ok(Self::Trap),
            "start" => Ok(Self::Start),
            _ => Err(format!("{text:?} is not a start action")),
        }
    }
}

/// The action on a DPD timeout, in swanctl's terms.
#[derive(Clone, Copy, Debug)]
pub(super) struct DpdAction(pub(super) StartAction);

impl Textual for DpdAction {
    const EXPECTED: &'static str = "\"clear\", \"trap\" or \"restart\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "clear" | "none" => Ok(Self(StartAction::None)),
            "trap" => Ok(Self(StartAction::Trap)),
            "restart" | "start" => Ok(Self(StartAction::Start)),
            _ => Err(format!("{text:?} is not a DPD action")),
        }
    }
}

impl Textual for Secret {
    const EXPECTED: &'static str = "a text, \"0x\" and hexadecimal digits, or \"0s\" and Base64";

    /// The messages show nothing of the secret.
    fn read(text: &str) -> Result<Self, String> {
        let bytes = if let Some(hex) = text.strip_prefix("0x") {
            unhex(hex).ok_or("the secret is not hexadecimal")?
        } else if let Some(base64) = text.strip_prefix("0s") {
            unbase64(base64).ok_or("the secret is not Base64")?
        } else {
            text.as_bytes().to_vec()
        };
        if bytes.is_empty() {
            return Err("the secret is empty".to_owned());
        }
        Ok(Self::new(bytes))
    }
}

/// Decodes pairs of hexadecimal digits.
fn unhex(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Zeroizing::new(vec![0; text.len() / 2]);
    base16ct::mixed::decode(text, &mut bytes).ok()?;
    Some(mem::take(&mut *bytes))
}

/// Decodes Base64 (RFC 4648 §4), with or without padding.
fn unbase64(text: &str) -> Option<Vec<u8>> {
    let body = text.trim_end_matches('=');
    if text.len() - body.len() > 2 {
        return None;
    }
    let mut bytes = Zeroizing::new(vec![0; body.len() * 3 / 4]);
    Base64Unpadded::decode(body, &mut bytes).ok()?;
    Some(mem::take(&mut *bytes))
}
