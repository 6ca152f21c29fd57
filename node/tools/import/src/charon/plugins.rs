//! The plugins that the daemon loads.

use crate::{
    NoteKind::Changed,
    tree::{Section, Setting},
    values,
};
use std::collections::BTreeMap;

/// Plugins that act without any setting, and what is different without them.
const MISSED: [(&str, &str); 3] = [
    (
        "bypass-lan",
        "add a child with mode = \"pass\" for each local network in a remote_ts",
    ),
    (
        "whitelist",
        "peers are not checked against the list of the plugin whitelist",
    ),
    (
        "duplicheck",
        "the plugin duplicheck has no counterpart: see unique",
    ),
];

/// Plugins whose work we do even if the source has switched them off.
const BUILT_IN: [&str; 6] = [
    "constraints",
    "eap-mschapv2",
    "eap-tls",
    "resolve",
    "revocation",
    "updown",
];

/// Whether each plugin that the file mentions is loaded.
pub(super) struct Plugins {
    loaded: BTreeMap<String, bool>,
    /// Whether plugins that the file does not mention are not loaded. Otherwise the daemon's build
    /// decides.
    is_complete: bool,
}

impl Plugins {
    /// Consumes `load`, `load_modular` and the `load` of each plugin.
    pub(super) fn take(daemon: &mut Section) -> Self {
        let modular = daemon.take("load_modular");
        let is_modular = modular.is_some_and(|s| values::boolean(&s.value) == Some(true));
        let list = daemon.take("load").filter(|_| !is_modular);
        let own = daemon.settings.extract_if(.., |s| plugin_of(s).is_some());
        let own: Vec<Setting> = own.filter(|_| is_modular).collect();
        let mut loaded = BTreeMap::new();
        let mut add = |name: &str, is_loaded, setting: &Setting| {
            loaded.insert(name.to_owned(), is_loaded);
            if let Some(why) = difference(name, is_loaded) {
                daemon.note(setting, Changed, why);
            }
        };
        for setting in &own {
            let is_loaded = values::boolean(&setting.value) != Some(false);
            add(plugin_of(setting).unwrap_or_default(), is_loaded, setting);
        }
        if let Some(list) = &list {
            for name in list.value.split_whitespace() {
                add(name.trim_end_matches('!'), true, list);
            }
        }
        let is_complete = list.is_some();
        Self {
            loaded,
            is_complete,
        }
    }

    /// `None` if the file does not tell.
    pub(super) fn has(&self, name: &str) -> Option<bool> {
        let said = self.loaded.get(name).copied();
        said.or(self.is_complete.then_some(false))
    }
}

/// The plugin of a setting `plugins.NAME.load`.
fn plugin_of(setting: &Setting) -> Option<&str> {
    setting.key.strip_circumfix("plugins.", ".load")
}

fn difference(name: &str, is_loaded: bool) -> Option<&'static str> {
    match is_loaded {
        true => MISSED.iter().find(|(n, _)| *n == name).map(|(_, why)| *why),
        false => (BUILT_IN.contains(&name)).then_some("this function cannot be switched off"),
    }
}
