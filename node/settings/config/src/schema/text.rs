//! Values that are written as texts, and those of them that many tables have.

use super::{Defaults, Reader, Shape, Value};
use crate::tree::{self, Node};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// A type that is written as a text.
pub(crate) trait Textual: Sized {
    /// The type, for the schema.
    const SHAPE: Shape;

    /// Description of valid input, for "expected …" messages.
    const EXPECTED: &'static str;

    /// Parses a text. The error says what is wrong, without "expected …".
    fn parse(text: &str) -> Result<Self, String>;

    /// The text that parses to this value.
    fn text(&self) -> String;
}

impl<T: Textual> Value for T {
    fn shape() -> Shape {
        T::SHAPE
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let value = node.get_ref();
        let parsed = match (value.as_str(), tree::integer(value), T::SHAPE) {
            (Some(text), ..) => T::parse(text),
            (_, Some(number), Shape::TextOrInteger(_)) => T::parse(&number.to_string()),
            _ => return reader.mismatch(node, T::EXPECTED),
        };
        parsed.map_or_else(|why| reader.refuse(node, &why, T::EXPECTED), Some)
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        Some(self.text().into())
    }
}

/// Declares the words of an enum without data: `"word" | "alias" => Variant`. The text after the
/// type names it in errors.
macro_rules! keywords {
    ($type:ty, $what:literal: $($word:literal $(| $alias:literal)* => $variant:ident),+ $(,)?) => {
        impl $crate::schema::Value for $type {
            fn shape() -> $crate::schema::Shape {
                $crate::schema::Shape::Keyword {
                    words: &[$($word),+],
                    aliases: &[$($($alias,)*)+],
                }
            }

            fn read(
                node: &$crate::tree::Node<'_>,
                reader: &mut $crate::schema::Reader,
            ) -> Option<Self> {
                $crate::schema::read_keyword(node, reader, $what, &[$($word),+], |text| match text {
                    $($word $(| $alias)* => Some(Self::$variant),)+
                    _ => None,
                })
            }

            fn write(&self, _: $crate::schema::Defaults) -> Option<toml::Value> {
                Some(toml::Value::from(match self {
                    $(Self::$variant => $word,)+
                }))
            }
        }
    };
}
pub(crate) use keywords;

/// Reads a value for [`keywords!`].
pub(crate) fn read_keyword<T>(
    node: &Node<'_>,
    reader: &mut Reader,
    what: &str,
    words: &[&str],
    parse: fn(&str) -> Option<T>,
) -> Option<T> {
    let text = node.get_ref().as_str();
    text.and_then(parse).or_else(|| {
        let mut quoted: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
        let last = quoted.pop().unwrap_or_default();
        let expected = format!("{} or {last}", quoted.join(", "));
        match text {
            Some(text) => reader.refuse(node, &format!("{text:?} is not {what}"), &expected),
            None => reader.mismatch(node, &expected),
        }
    })
}

impl Textual for String {
    const SHAPE: Shape = Shape::Text(["text", "texts"]);
    const EXPECTED: &'static str = "a text";

    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }

    fn text(&self) -> String {
        self.clone()
    }
}

/// The units of durations in milliseconds, the longest first.
const UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];

impl Textual for Duration {
    const SHAPE: Shape = Shape::TextOrInteger(["duration", "durations"]);
    const EXPECTED: &'static str = "a duration such as \"30s\", \"5m\", \"4h\" or \"1d\"";

    fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a duration");
        let digits = text.find(|c: char| !c.is_ascii_digit());
        let (number, unit) = digits.map_or((text, "s"), |at| text.split_at(at));
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let unit = UNITS.iter().find(|(name, _)| *name == unit.trim_start());
        // A century is more than any lifetime, and leaves room to add such times.
        let millis = number.checked_mul(unit.ok_or_else(wrong)?.1);
        let millis = millis.filter(|millis| *millis < 100 * 366 * 86_400_000);
        let duration = millis.map(Self::from_millis);
        duration.ok_or_else(|| format!("{text:?} is too long"))
    }

    fn text(&self) -> String {
        let millis = self.as_millis();
        let mut units = UNITS.iter().map(|(name, unit)| (name, u128::from(*unit)));
        match units.find(|(_, unit)| millis > 0 && millis.is_multiple_of(*unit)) {
            Some((name, unit)) => format!("{}{name}", millis / unit),
            None => "0s".to_owned(),
        }
    }
}

/// Implements [`Textual`] by `FromStr` and `Display`.
macro_rules! standard {
    ($($type:ty: $noun:expr, $what:literal, $expected:literal;)*) => {$(
        impl Textual for $type {
            const SHAPE: Shape = Shape::Text($noun);
            const EXPECTED: &'static str = $expected;

            fn parse(text: &str) -> Result<Self, String> {
                text.parse().map_err(|_| format!("{text:?} is not {}", $what))
            }

            fn text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

standard! {
    IpAddr: ["address", "addresses"], "an IP address", "an IP address";
    std::net::Ipv4Addr: ["IPv4 address", "IPv4 addresses"], "an IPv4 address", "an IPv4 address";
    SocketAddr: ["address and port", "addresses and ports"], "an address with a port",
        "an IP address and a port such as \"198.51.100.1:4510\"";
    ipnet::IpNet: ["address with prefix", "addresses with prefixes"], "an address with a prefix",
        "an IP address with the length of its prefix such as \"192.0.2.2/24\"";
}
