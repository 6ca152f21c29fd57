//! Settings that the daemon has for every peer with a virtual address, and that we have for each
//! pool.

use super::Plugins;
use crate::{
    NoteKind::Changed,
    translate::pool::PROXY_ARP,
    tree::{Section, Setting},
};

const ATTR: &str = "plugins.attr.";

/// The attributes that the plugin `attr` knows by name, in the spelling of a pool.
const NAMES: &str = "dns nbns dhcp netmask server subnet split_include split_exclude p_cscf";

/// Adds the attributes of the plugin `attr`, and the proxy ARP of `farp`, to each pool.
pub(super) fn add_to_pools(daemon: &mut Section, plugins: &Plugins, root: &mut Section) {
    let settings = daemon.settings.extract_if(.., |s| pool_key(s).is_some());
    let mut settings: Vec<Setting> = settings.collect();
    settings.sort_by(|a, b| a.key.cmp(&b.key));
    if plugins.has("attr") == Some(false) {
        for setting in settings.drain(..) {
            daemon.note(
                &setting,
                Changed,
                "not announced: the plugin attr is not loaded",
            );
        }
    }
    let connections = root.group_mut("connections");
    let mut pools = connections.filter_map(|connection| connection.get("pools"));
    let has_others = pools.any(|pools| pools.items().any(|name| name == "radius"));
    drop(pools);
    if has_others || root.group_mut("pools").next().is_none() {
        for setting in &settings {
            daemon.note(
                setting,
                Changed,
                "only peers with an address of a pool are sent this attribute",
            );
        }
    }
    for pool in root.group_mut("pools") {
        settings.iter().for_each(|setting| add(setting, pool));
        let is_ipv4 = pool.value("addrs").is_none_or(|a| !a.contains(':'));
        if is_ipv4 && plugins.has("farp") == Some(true) {
            pool.imply(PROXY_ARP, "yes");
        }
    }
}

/// The key of a pool that a setting adds to.
fn pool_key(setting: &Setting) -> Option<String> {
    let key = match setting.key.as_str() {
        "dns1" | "dns2" => "dns".to_owned(),
        "nbns1" | "nbns2" => "nbns".to_owned(),
        other => other.strip_prefix(ATTR)?.replace('-', "_"),
    };
    (key.parse::<u16>().is_ok() || NAMES.split(' ').any(|name| name == key)).then_some(key)
}

fn add(setting: &Setting, pool: &mut Section) {
    let key = pool_key(setting).unwrap_or_default();
    let value = match pool.value(&key) {
        Some(_) if key == "netmask" => return,
        Some(own) => format!("{own},{}", setting.value),
        None => setting.value.clone(),
    };
    pool.set(setting.reworded(&key, value));
}
