//! The kinds of devices, each of which has one format of profile.

use crate::failure::Failure;
use axum::http::{HeaderMap, header::USER_AGENT};
use evergate_provision::profile::Format;

/// The format with this name on the command line.
pub(crate) fn parse(label: &str) -> Result<Format, Failure> {
    Format::from_label(label).ok_or_else(|| Failure::invalid("Choose a kind of device."))
}

/// The kind as people know it.
pub(crate) fn name(format: Format) -> &'static str {
    match format {
        Format::Apple => "iPhone, iPad or Mac",
        Format::Android => "Android",
        Format::Windows => "Windows",
        Format::NetworkManager => "Linux desktop (NetworkManager)",
        Format::StrongSwan => "Linux server (strongSwan)",
    }
}

/// As [`name`], for a format's name. A newer member may know further formats.
pub(crate) fn name_of(label: &str) -> &str {
    match Format::from_label(label) {
        Some(format) => name(format),
        None => label,
    }
}

/// The kind of the device on which a browser runs; Windows if it does not say.
pub(crate) fn of_browser(headers: &HeaderMap) -> Format {
    let agent = headers
        .get(USER_AGENT)
        .and_then(|agent| agent.to_str().ok());
    let agent = agent.unwrap_or_default();
    // Android also says "Linux". An iPhone says "like Mac OS X".
    let signs = [
        ("Android", Format::Android),
        ("Mac OS X", Format::Apple),
        ("Linux", Format::NetworkManager),
    ];
    let found = signs.into_iter().find(|(sign, _)| agent.contains(*sign));
    found.map_or(Format::Windows, |(_, format)| format)
}

/// An entry of a list of kinds.
pub(crate) struct Choice {
    pub(crate) value: &'static str,
    pub(crate) name: &'static str,
    pub(crate) is_chosen: bool,
}

pub(crate) fn choices(chosen: Format) -> [Choice; 5] {
    Format::ALL.map(|format| Choice {
        value: format.label(),
        name: name(format),
        is_chosen: format == chosen,
    })
}
