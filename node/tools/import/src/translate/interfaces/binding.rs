//! Whether a child is route-based, and what ties it to its device.

use super::{DEVICE, NO_ROUTES, script::Script};
use crate::{
    translate::selectors::has_everything,
    tree::{Section, Setting},
    values,
};

pub(super) const IDS: [&str; 2] = ["if_id_in", "if_id_out"];
const MARKS: [&str; 2] = ["mark_in", "mark_out"];

/// The tie of a child to a device.
pub(super) struct Binding {
    /// The setting that notes cite.
    pub(super) cause: Setting,
    /// The device's name, if it follows from the setting.
    pub(super) name: Option<String>,
    /// The fixed ID or mark.
    pub(super) number: Option<u32>,
}

/// Consumes what ties a child to a device. `is_open` says that any peer may connect, without
/// getting a virtual address.
pub(super) fn take(child: &mut Section, script: &Script, is_open: bool) -> Option<Binding> {
    let no_routes = child.get(NO_ROUTES).cloned();
    let is_tunnel = child.value("mode") != Some("transport");
    let is_wide = is_tunnel && has_everything(child, "remote_ts");
    // Marks also tell customers apart, so it takes another sign that they are the key of a VTI.
    let is_vti = is_wide || (is_tunnel && (script.makes_device || no_routes.is_some()));
    let binding = named(child)
        .or_else(|| by_id(child))
        .or_else(|| is_vti.then(|| by_mark(child))?)
        .or_else(|| is_tunnel.then(|| without_policies(child))?);
    if binding.is_some() {
        child.take("policies");
        return binding;
    }
    // The source protects what is negotiated. We would route everything into the tunnel.
    let is_unbound = IDS.iter().all(|key| child.get(key).is_none());
    let selectors = child.get("remote_ts").filter(|_| is_open).cloned();
    let cause = no_routes.or(selectors).filter(|_| is_wide && is_unbound)?;
    Some(Binding::new(cause, "", None))
}

impl Binding {
    fn new(cause: Setting, prefix: &str, number: Option<u32>) -> Self {
        let name = number.map(|number| format!("{prefix}{number}"));
        Self {
            cause,
            name,
            number,
        }
    }
}

fn named(child: &mut Section) -> Option<Binding> {
    let cause = child.take(DEVICE)?;
    let name = Some(cause.value.clone());
    Some(Binding {
        cause,
        name,
        number: None,
    })
}

/// IDs that differ by direction stand for two devices. They stay, and leave the child out.
fn by_id(child: &mut Section) -> Option<Binding> {
    let [inbound, outbound] = IDS.map(|key| child.value(key));
    let id = number(outbound?);
    let is_one = match id {
        Some(_) => number(inbound?) == id,
        None => [inbound, outbound] == [Some("%unique"); 2],
    };
    let [_, cause] = is_one.then(|| IDS.map(|key| child.take(key)))?;
    Some(Binding::new(cause?, "ipsec", id))
}

/// A VTI has a key for each direction, so the marks may differ.
fn by_mark(child: &mut Section) -> Option<Binding> {
    let text = child.value("mark_out")?;
    let mark = number(text);
    let is_set = mark.is_some() || text.starts_with("%unique") || text.starts_with("-1");
    let [_, cause] = is_set.then(|| MARKS.map(|key| child.take(key)))?;
    Some(Binding::new(cause?, "vti", mark))
}

/// On FreeBSD, as with pfSense and OPNsense, the device has the policies, and finds its SAs by
/// their `reqid`.
fn without_policies(child: &mut Section) -> Option<Binding> {
    let cause = child.get("policies")?.clone();
    let has_networks = child.value("remote_ts").is_some_and(|ts| ts.contains('/'));
    if values::boolean(&cause.value) != Some(false) || !has_networks {
        return None;
    }
    let reqid = child.take("reqid").and_then(|reqid| number(&reqid.value));
    Some(Binding::new(cause, "ipsec", reqid))
}

/// A number other than zero, without its mask.
fn number(text: &str) -> Option<u32> {
    let text = text.split('/').next()?;
    let number = match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16),
        None => text.parse(),
    };
    number.ok().filter(|number| *number != 0)
}
