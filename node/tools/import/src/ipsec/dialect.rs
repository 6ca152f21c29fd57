//! Tells the two dialects of ipsec.conf apart.

use super::syntax::Source;
use crate::{
    Format, ImportError,
    keywords::{self, Place, Treatment},
};

/// The dialect of a file, if its keywords belong to just one. If they belong to neither, it decides
/// whether the file `has_settings` in a strongswan.conf.
pub(super) fn recognise(source: &Source, has_settings: bool) -> Result<Format, ImportError> {
    let mut strongswan = false;
    let mut libreswan = false;
    for ((kind, _), section) in &source.sections {
        strongswan |= *kind == "ca";
        for setting in &section.settings {
            let key = setting.key.replacen("right", "left", 1);
            let pair = format!("{key}={}", setting.value);
            let reveals = |format| {
                keywords::rows(format, Place::Connection)
                    .filter(|row| row.treatment == Treatment::Reveals)
                    .flat_map(|row| row.entries.split(' '))
                    .any(|entry| entry == key || entry == pair)
            };
            let is_proposal = matches!(key.as_str(), "ike" | "esp");
            strongswan |= reveals(Format::StrongSwan) || (is_proposal && pair.ends_with('!'));
            libreswan |= reveals(Format::Libreswan) || (is_proposal && pair.contains([';', '+']));
        }
    }
    match (strongswan, libreswan) {
        (true, false) => Ok(Format::StrongSwan),
        (false, false) if has_settings => Ok(Format::StrongSwan),
        (false, true) => Ok(Format::Libreswan),
        _ => Err(ImportError::UnknownDialect),
    }
}
