//! Texts of a bounded length and a fixed form, for the tables about people.

use crate::schema::{Shape, Textual};
use evergate_ike::{policy::user_name, wire::is_host_name};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    num::NonZeroU16,
};

/// Declares a type for the texts that a function accepts, in the form that the function returns.
macro_rules! texts {
    ($($(#[$doc:meta])* $name:ident: $noun:expr, $expected:literal, $parse:expr;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub(crate) struct $name(pub(crate) String);

        impl Textual for $name {
            const SHAPE: Shape = Shape::Text($noun);
            const EXPECTED: &'static str = $expected;

            fn parse(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Option<String> = $parse;
                parse(text).map(Self).ok_or_else(|| format!("{text:?} is not valid here"))
            }

            fn text(&self) -> String {
                self.0.clone()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.0
            }
        }
    )*};
}

texts! {
    /// A name that others have chosen, such as that of a group or of a claim.
    Label: ["text", "texts"], "1 to 255 printable bytes", |text| printable(text, 255);
    /// The name of a user, in its canonical form.
    UserName: ["user name", "user names"],
        "a user name of 1 to 253 printable bytes without a backslash or blanks around them",
        user_name;
    /// The name of a wireless network.
    Ssid: ["SSID", "SSIDs"], "an SSID of 1 to 32 printable bytes", |text| printable(text, 32);
    /// A domain, in lower case.
    Domain: ["domain", "domains"], "a domain such as \"example.org\"", domain;
    /// A host name in lower case, or an address.
    Host: ["host name or address", "host names or addresses"],
        "a host name such as \"vpn.example\", or an IP address",
        |text| text.parse::<IpAddr>().map(|ip| ip.to_string()).ok().or_else(|| domain(text));
    /// A scope of OAuth (RFC 6749 §3.3).
    Scope: ["scope", "scopes"], "one scope such as \"email\", without blanks",
        |text| printable(text, 255).filter(|text| is_ascii_without(text, "\"\\"));
    /// A further parameter of an authorisation request (RFC 6749 §8.2).
    Parameter: ["parameter", "parameters"],
        "one \"NAME=VALUE\", with a name that the request does not have anyway", parameter;
    /// An origin, as [`https_origin`] gives it.
    Origin: ["URL", "URLs"], "\"https://HOST\" or \"https://HOST:PORT\", without a path",
        |text| https_origin(text).map(|(origin, _)| origin);
    /// The URL of an issuer (OpenID Connect Core 1.0 §2). Tokens must have exactly this text.
    Issuer: ["URL", "URLs"], "\"https://…\" without a query or a fragment", issuer;
}

/// The texts of a list.
pub(crate) fn strings(list: Vec<impl Into<String>>) -> Vec<String> {
    list.into_iter().map(Into::into).collect()
}

/// The list for some texts of a policy.
pub(crate) fn typed<T>(list: Vec<String>, kind: fn(String) -> T) -> Vec<T> {
    list.into_iter().map(kind).collect()
}

fn printable(text: &str, max_len: usize) -> Option<String> {
    let fits = (1..=max_len).contains(&text.len()) && !text.contains(char::is_control);
    fits.then(|| text.to_owned())
}

fn is_ascii_without(text: &str, excluded: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_graphic() && !excluded.contains(c))
}

fn domain(text: &str) -> Option<String> {
    (is_host_name(text) && !text.ends_with('.')).then(|| text.to_ascii_lowercase())
}

fn parameter(text: &str) -> Option<String> {
    const TAKEN: [&str; 10] = [
        "",
        "response_type",
        "client_id",
        "redirect_uri",
        "scope",
        "state",
        "nonce",
        "code_challenge",
        "code_challenge_method",
        "max_age",
    ];
    let (name, value) = text.split_once('=')?;
    printable(text, 255).filter(|_| !TAKEN.contains(&name) && !value.contains('='))
}

fn issuer(text: &str) -> Option<String> {
    let authority = text.strip_prefix("https://")?.split('/').next()?;
    https_origin(&format!("https://{authority}"))?;
    printable(text, 512).filter(|text| is_ascii_without(text, "?#"))
}

/// The origin of an HTTPS URL as a browser writes it (RFC 6454 §6.2), and its host without
/// brackets. `None` if the URL has more than a host, a port and a final slash.
pub fn https_origin(url: &str) -> Option<(String, String)> {
    let url = url.to_ascii_lowercase();
    let rest = url.strip_prefix("https://")?;
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (written, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<NonZeroU16>().ok()?.get()),
        None => (rest, 443),
    };
    let host = match written.strip_prefix('[') {
        Some(inner) => inner
            .strip_suffix(']')?
            .parse::<Ipv6Addr>()
            .ok()?
            .to_string(),
        None if written.parse::<Ipv4Addr>().is_ok() => written.to_owned(),
        None => domain(written)?,
    };
    let origin = match host.contains(':') {
        true => format!("https://[{host}]"),
        false => format!("https://{host}"),
    };
    Some(match port {
        443 => (origin, host),
        _ => (format!("{origin}:{port}"), host),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_written_as_a_browser_sends_it() {
        for (url, origin) in [
            (
                "HTTPS://Portal.Example:443/",
                Some("https://portal.example"),
            ),
            ("https://192.0.2.1:8443", Some("https://192.0.2.1:8443")),
            ("https://[2001:DB8:0::1]", Some("https://[2001:db8::1]")),
            ("https://[::1]:8443/", Some("https://[::1]:8443")),
            ("http://portal.example", None),
            ("https://portal.example/vpn", None),
            ("https://portal.example:0", None),
            ("https://a@portal.example", None),
            ("https://2001:db8::1", None),
            ("https://", None),
        ] {
            let found = https_origin(url).map(|(origin, _)| origin);
            assert_eq!(found.as_deref(), origin, "{url}");
        }
    }
}
