//! strongswan.conf. What it sets for the whole daemon is added to the connections and pools of the
//! source, so that `translate` sees one tree.

mod attributes;
mod dhcp;
mod keys;
mod plugins;

use crate::{
    Format, ImportError,
    NoteKind::Changed,
    files::{self, Files},
    ignored,
    keywords::Place,
    swanctl,
    translate::{interfaces::NO_ROUTES, radius, retransmit},
    tree::{Section, Setting},
    values,
};
use plugins::Plugins;
use std::path::{Path, PathBuf};

/// The strongswan.conf of a source: beside it, or one directory above a swanctl.conf.
pub(crate) fn find(source: &Path, format: Format) -> Option<PathBuf> {
    let places = match format {
        Format::Swanctl => 2,
        Format::StrongSwan => 1,
        Format::Libreswan => 0,
    };
    let directories = files::directory_of(source).ancestors().take(places);
    let mut candidates = directories.map(|directory| directory.join("strongswan.conf"));
    candidates.find(|path| path.exists())
}

/// Reads a strongswan.conf with its includes, and adds its settings to a source.
pub(crate) fn apply(
    files: &Files,
    file: &Path,
    format: Format,
    root: &mut Section,
) -> Result<(), ImportError> {
    let mut nested = read(files, file, format)?;
    if radius::is_used(root) {
        let plugins = nested.section("plugins", &root.origin);
        root.sections.extend(plugins.take_sections(radius::PLUGIN));
    }
    let mut daemon = Section::new("charon", &nested.origin);
    flatten(nested, "", &mut daemon);
    let plugins = Plugins::take(&mut daemon);
    dhcp::add_pool(&mut daemon, root);
    attributes::add_to_pools(&mut daemon, &plugins, root);
    connections(&mut daemon, root);
    retransmission(&mut daemon, root);
    ignored::take(&mut daemon, Format::Swanctl, Place::Daemon);
    daemon.settings.retain(|setting| !keys::is_default(setting));
    let unknown = (Changed, "this setting of strongswan.conf is not translated");
    root.notes
        .extend(daemon.finish_or(keys::UNSUPPORTED, unknown));
    Ok(())
}

/// The sections that the daemon reads, as one. The others belong to other programs.
fn read(files: &Files, file: &Path, format: Format) -> Result<Section, ImportError> {
    // Each overrides those before it. charon-systemd cannot read an ipsec.conf.
    let layers: &[&str] = match format {
        Format::Swanctl => &["libstrongswan", "charon", "charon-systemd"],
        _ => &["libstrongswan", "charon"],
    };
    let mut all = swanctl::read_groups(files, file, layers)?;
    let position = |section: &Section| layers.iter().position(|name| *name == section.name);
    all.sections.sort_by_key(position);
    for layer in std::mem::take(&mut all.sections) {
        overlay(&mut all, layer);
    }
    Ok(all)
}

fn overlay(lower: &mut Section, upper: Section) {
    lower.notes.extend(upper.notes);
    upper.settings.into_iter().for_each(|s| lower.set(s));
    for section in upper.sections {
        overlay(lower.section(&section.name, &section.origin), section);
    }
}

/// Gives each setting its path as its key, such as `plugins.attr.dns`.
fn flatten(section: Section, path: &str, into: &mut Section) {
    into.notes.extend(section.notes);
    for Setting {
        key, value, origin, ..
    } in section.settings
    {
        into.set(Setting::new(&format!("{path}{key}"), &value, origin));
    }
    for inner in section.sections {
        let path = format!("{path}{}.", inner.name);
        flatten(inner, &path, into);
    }
}

/// Moves the settings that belong to each connection or child here.
fn connections(daemon: &mut Section, root: &mut Section) {
    let of_connection = ["fragment_size", "follow_redirects"].map(|key| daemon.take(key));
    let routes = daemon.take("install_routes");
    let routes = routes.filter(|routes| values::boolean(&routes.value) == Some(false));
    let of_child = [
        daemon.take("replay_window"),
        routes.map(|routes| routes.reworded(NO_ROUTES, "yes")),
    ];
    for connection in root.group_mut("connections") {
        connection.inherit(of_connection.iter().flatten());
        for child in connection.group_mut("children") {
            child.inherit(of_child.iter().flatten());
        }
    }
}

/// One setting of retransmission makes the daemon's defaults for the others count, too.
fn retransmission(daemon: &mut Section, root: &mut Section) {
    let defaults = [("timeout", "4"), ("base", "1.8"), ("tries", "5")];
    let given = defaults.map(|(key, _)| {
        let setting = daemon.take(&format!("retransmit_{key}"))?;
        Some(setting.reworded(key, &setting.value))
    });
    if let Some(first) = given.iter().flatten().next() {
        let section = root.section(retransmit::SECTION, &first.origin);
        section.inherit(given.iter().flatten());
        for (key, default) in defaults {
            section.imply(key, default);
        }
    }
}
