//! The dependencies between the crates under `node`, whose folders are the layers.

use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

/// Lowest first.
const LAYERS: [&str; 8] = [
    "base",
    "protocols",
    "system",
    "replication",
    "settings",
    "daemon",
    "tools",
    "bin",
];

/// A crate of the workspace.
struct Crate {
    /// `None` outside `node`.
    layer: Option<String>,
    /// The crates that a production build links directly, libraries included.
    dependencies: Vec<String>,
}

fn workspace() -> Option<BTreeMap<String, Crate>> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let metadata: Value = serde_json::from_slice(&cargo.output().ok()?.stdout).ok()?;
    let node = Path::new(metadata["workspace_root"].as_str()?).join("node");
    let name = |item: &Value| item["name"].as_str().map(str::to_owned);
    let mut all = BTreeMap::new();
    for package in metadata["packages"].as_array()? {
        let manifest = Path::new(package["manifest_path"].as_str()?);
        let folder = manifest.strip_prefix(&node).into_iter().flatten().next();
        let declared = package["dependencies"].as_array()?.iter();
        let linked = declared.filter(|d| d["kind"].is_null() && d["optional"] == false);
        let found = Crate {
            layer: folder.map(|folder| folder.display().to_string()),
            dependencies: linked.filter_map(name).collect(),
        };
        all.insert(name(package)?, found);
    }
    Some(all)
}

/// The crates and layers that a crate links, directly or through the workspace.
fn linked_by<'a>(all: &'a BTreeMap<String, Crate>, root: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![root];
    while let Some(name) = pending.pop() {
        if found.insert(name)
            && let Some(own) = all.get(name)
        {
            found.extend(own.layer.as_deref());
            pending.extend(own.dependencies.iter().map(String::as_str));
        }
    }
    found
}

#[test]
fn no_crate_links_a_higher_layer() {
    let all = workspace().unwrap();
    for (name, own) in &all {
        let Some(layer) = &own.layer else { continue };
        let level = LAYERS.iter().position(|known| known == layer).expect(name);
        let linked = linked_by(&all, name);
        for higher in &LAYERS[level + 1..] {
            assert!(!linked.contains(higher), "{name} links {higher}");
        }
    }
}

#[test]
fn the_daemon_links_no_tool_and_no_tool_links_the_member() {
    let all = workspace().unwrap();
    let daemon = linked_by(&all, "evergated");
    assert!(!daemon.contains("tools"), "{daemon:?}");
    assert!(linked_by(&all, "evergate").contains("evergate-ctl"));
    for part in ["daemon", "evergate-dataplane", "openraft"] {
        assert!(daemon.contains(part), "{part}");
        for tool in ["evergate", "evergate-kubernetes"] {
            assert!(!linked_by(&all, tool).contains(part), "{tool} links {part}");
        }
    }
}

/// Invariant 18: a crate that could name the permit could change the policy without the door.
#[test]
fn only_the_door_and_the_state_know_the_permit() {
    let all = workspace().unwrap();
    let knowing = all
        .iter()
        .filter(|(_, own)| own.dependencies.iter().any(|d| d == "evergate-permit"))
        .map(|(name, _)| name);
    assert_eq!(
        Vec::from_iter(knowing),
        ["evergate-changes", "evergate-state"]
    );
}
