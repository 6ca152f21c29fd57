//! Firewall marks and hardware offload, in swanctl.conf syntax.

use super::{
    document::{self, DataplaneTable, PlaneKind},
    values::Textual,
};
use evergate_model::{HwOffload, Mark, Marks};
use serde::{
    Deserialize, Deserializer,
    de::{self, Visitor},
};
use std::fmt;

/// A mark to set: explicit, or copied from the corresponding match key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetMark {
    /// An explicit mark.
    To(Mark),
    /// The value of `mark_in` or `mark_out`, under this mask.
    Same(u32),
}

/// A mark that is matched, as a number or a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirewallMark(pub Mark);

const EXPECTED: &str = "a number, or \"VALUE/MASK\" with numbers such as 0xe6";

impl SetMark {
    fn of(self, other: Mark) -> Mark {
        match self {
            Self::To(mark) => mark,
            Self::Same(mask) => Mark {
                value: other.value & mask,
                mask,
            },
        }
    }
}

/// Parses a mark with an optional mask.
fn read(text: &str) -> Result<SetMark, String> {
    let (value, mask) = text.split_once('/').unwrap_or((text, "0xffffffff"));
    let mask = number(mask)?;
    match value {
        "%same" => Ok(SetMark::Same(mask)),
        "%unique" | "%unique-dir" => Err(format!(
            "{value} would give a different mark on each member and after each rekey"
        )),
        value => {
            let value = number(value)?;
            if value & !mask != 0 {
                return Err(format!("mark {text:?} has bits outside of its mask"));
            }
            Ok(SetMark::To(Mark { value, mask }))
        }
    }
}

fn number(text: &str) -> Result<u32, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| format!("{text:?} is not a 32-bit number"))
}

struct MarkVisitor;

impl Visitor<'_> for MarkVisitor {
    type Value = SetMark;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<SetMark, E> {
        read(text).map_err(|e| E::custom(format_args!("{e}, expected {EXPECTED}")))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<SetMark, E> {
        let value = u32::try_from(number).map_err(|_| {
            E::custom(format_args!(
                "{number} is not a 32-bit number, expected {EXPECTED}"
            ))
        })?;
        let mask = u32::MAX;
        Ok(SetMark::To(Mark { value, mask }))
    }
}

impl<'de> Deserialize<'de> for SetMark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(MarkVisitor)
    }
}

impl<'de> Deserialize<'de> for FirewallMark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match SetMark::deserialize(deserializer)? {
            SetMark::To(mark) => Ok(Self(mark)),
            SetMark::Same(_) => Err(de::Error::custom(format_args!(
                "%same has no meaning here, expected {EXPECTED}"
            ))),
        }
    }
}

impl Textual for HwOffload {
    const EXPECTED: &'static str = "\"no\", \"auto\", \"crypto\", or \"yes\" for \"crypto\"";

    fn read(text: &str) -> Result<Self, String> {
        match text {
            "no" => Ok(Self::No),
            "auto" => Ok(Self::Auto),
            "yes" | "crypto" => Ok(Self::Crypto),
            "packet" => Err(
                "\"packet\" is not supported: the network card would assign sequence numbers, which the kernel must control"
                    .to_owned(),
            ),
            _ => Err(format!("{text:?} is not a hardware offload mode")),
        }
    }
}

/// The marks of a child.
pub(super) fn of(c: &document::ChildTable) -> Marks {
    let matched = |m: &Option<toml::Spanned<FirewallMark>>| {
        m.as_ref().map_or_else(Mark::default, |m| m.get_ref().0)
    };
    let set = |m: &Option<toml::Spanned<SetMark>>, other| {
        let set = m.as_ref().map(|m| m.get_ref().of(other));
        set.unwrap_or_default()
    };
    let (mark_in, mark_out) = (matched(&c.mark_in), matched(&c.mark_out));
    Marks {
        mark_in,
        mark_out,
        set_mark_in: set(&c.set_mark_in, mark_in),
        set_mark_out: set(&c.set_mark_out, mark_out),
    }
}

/// Settings of a child that this file's data plane does not support, with location and reason.
pub(super) fn problems(
    c: &document::ChildTable,
    plane: &DataplaneTable,
) -> Vec<(std::ops::Range<usize>, String)> {
    let mut found = Vec::new();
    if let Some(offload) = &c.hw_offload
        && plane.kind == PlaneKind::Userspace
        && offload.get_ref().0 == HwOffload::Crypto
    {
        let what = "hw_offload needs a data plane of kind xfrm, or to be \"auto\": only the kernel can offload to network cards";
        found.push((offload.span(), what.to_owned()));
    }
    if let Some(bandwidth) = &c.iptfs_bandwidth
        && plane.kind != PlaneKind::Userspace
    {
        let what =
            "iptfs_bandwidth needs a data plane of kind userspace: the kernel has no constant rate";
        found.push((bandwidth.span(), what.to_owned()));
    }
    let ours = plane.mark.0;
    if let Some(set) = &c.set_mark_out
        && of(c).set_mark_out.mask & ours.mask != 0
    {
        let what = format!(
            "set_mark_out overlaps the [dataplane] mark {:#x}/{:#x}, which identifies outer packets for routing, expected bits outside its mask",
            ours.value, ours.mask
        );
        found.push((set.span(), what));
    }
    found
}
