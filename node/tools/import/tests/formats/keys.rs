//! Every key of a connection or a child is either taken from swanctl.conf, or listed here.

use super::Host;
use evergate_config::{
    PolicyTable, changes,
    schema::{Key, KeyRange, Shape},
};

/// The keys that the importer does not take from a setting of the same name in swanctl.conf.
const NOT_FROM_SWANCTL: &str = "
    access_rules route_all local_users always_up disabled
    rekey_bytes reauth_bytes over_bytes rand_bytes rekey_packets reauth_packets over_packets
    rand_packets message_id_sync crash_detection window_size strict_eku ppk_intermediate
    downgrade_prevention return_routability redirect_in_auth max_devices
    child.iptfs_packet_size child.iptfs_fragmentation child.iptfs_reorder_window
    child.iptfs_max_queue_size child.wesp child.priority child.max_per_cpu_sas";

/// A valid value other than the default, for the keys that need no other table and no file.
fn sample(key: &Key) -> Option<String> {
    let default = key.default.as_ref();
    Some(match (&key.shape, &key.range) {
        (Shape::Boolean, _) => if default?.as_bool()? { "no" } else { "yes" }.to_owned(),
        (Shape::Keyword { words, .. }, _) => {
            let is_default =
                |word: &str| default.map_or(Some(words[0]), |d| d.as_str()) == Some(word);
            (*words.iter().find(|word| !is_default(word))?).to_owned()
        }
        (_, Some(KeyRange::Numbers(range) | KeyRange::ZeroOr(range))) => {
            (range.end() - 1).to_string()
        }
        (Shape::Integer { .. } | Shape::TextOrInteger(_), _) if key.name.starts_with("life_") => {
            "9000".to_owned()
        }
        (Shape::Integer { .. } | Shape::TextOrInteger(_), _) => "200".to_owned(),
        _ => return None,
    })
}

#[test]
fn every_key_is_imported_or_listed() {
    let host = Host::new(None);
    let policy = |of_connection: &str, of_child: &str| {
        let limits = "rekey_bytes = 5000\nrekey_packets = 5000";
        let text = format!(
            "connections {{ c {{\nremote_addrs = 192.0.2.1\n{of_connection}\n\
             local {{ auth = psk\n}}\nremote {{ auth = psk\n}}\n\
             children {{ n {{\n{limits}\n{of_child}\n}} }} }} }}"
        );
        host.import(&text).policy
    };
    let plain = policy("", "");
    let connection = PolicyTable::Connections.entry_shape();
    let child = connection
        .below("children")
        .and_then(|all| all.below("n"))
        .unwrap();
    let mut others = Vec::new();
    for (shape, is_child) in [(connection, false), (child, true)] {
        for key in &shape.table().unwrap().keys {
            let Some(line) = sample(key).map(|value| format!("{} = {value}", key.name)) else {
                continue;
            };
            let imported = if is_child {
                policy("", &line)
            } else {
                policy(&line, "")
            };
            let changed = changes::between(&plain, &imported);
            let changed = changes::keys(&plain, &imported, &changed, usize::MAX).concat();
            if !changed
                .iter()
                .any(|c| c.key.rsplit('.').next() == Some(key.name))
            {
                others.push(format!(
                    "{}{}",
                    if is_child { "child." } else { "" },
                    key.name
                ));
            }
        }
    }
    assert_eq!(others, Vec::from_iter(NOT_FROM_SWANCTL.split_whitespace()));
}
