//! The document that the controller applies, and the way from a problem in it to its source.

use super::fragment::{Entry, Fragment, tables};
use evergate_config::{PolicyTable, Severity, edit::parse_key, parse_local};
use evergate_ike::policy::{Policy, TunnelInterface};
use evergate_ike::protected_prefixes::ProtectedPrefixes;
use evergate_proto::admin::NamedFile;
use std::{collections::BTreeSet, net::IpAddr, path::Path};
use toml::Value;

/// The kernel's main routing table.
const MAIN_TABLE: u32 = 254;

/// A problem, and the entry that it is about.
#[derive(Clone, Debug)]
pub(super) struct Blame {
    pub(super) source: usize,
    /// Empty if the problem is about the source as a whole.
    pub(super) table: &'static str,
    pub(super) name: String,
    pub(super) reason: String,
}

impl Blame {
    pub(super) fn of(source: usize, entry: &Entry, reason: String) -> Self {
        Self {
            source,
            table: entry.table,
            name: entry.name.clone(),
            reason,
        }
    }

    /// A problem of a source as a whole.
    pub(super) fn whole(source: usize, reason: String) -> Self {
        Self {
            source,
            table: "",
            name: String::new(),
            reason,
        }
    }
}

/// The location of an entry in the document.
struct Place {
    line: usize,
    source: usize,
    table: &'static str,
    name: String,
}

impl Place {
    fn blame(&self, message: &str) -> Blame {
        Blame {
            source: self.source,
            table: self.table,
            name: self.name.clone(),
            reason: format!("{}.{}: {message}", self.table, self.name),
        }
    }
}

/// A policy as text. It has every table, so a managed entry that no source defines is removed.
pub(super) struct Document {
    pub(super) text: String,
    places: Vec<Place>,
}

impl Document {
    pub(super) fn new(fragments: &[(usize, &Fragment)]) -> Self {
        let mut text = String::new();
        let mut places = Vec::new();
        let mut line = 1;
        let named = fragments.iter().flat_map(|(_, f)| f.named_groups());
        let named: BTreeSet<&str> = named.collect();
        for table in tables() {
            // An error at the header is one of a table without names, and so of its first key.
            let mut header = Some(line);
            text += &format!("[{table}]\n");
            line += 1;
            // Of two pools or fixed addresses that overlap, the later is refused. That must not be
            // the one in force.
            let mut fragments = fragments.to_vec();
            if matches!(table, "pools" | "users") {
                fragments.sort_by_key(|(_, fragment)| !fragment.is_accepted);
            }
            for (source, fragment) in fragments {
                for entry in fragment.entries.iter().filter(|e| e.table == table) {
                    let name = entry.name.clone();
                    let value = fragment.value_of(entry, &named);
                    let rendered = format!("{} = {value}\n", Value::from(name.as_str()));
                    places.push(Place {
                        line: header.take().unwrap_or(line),
                        source,
                        table,
                        name,
                    });
                    line += rendered.matches('\n').count();
                    text += &rendered;
                }
            }
        }
        Self { text, places }
    }

    fn place(&self, line: usize) -> Option<&Place> {
        let after = self.places.partition_point(|place| place.line <= line);
        self.places.get(after.saturating_sub(1))
    }

    /// A problem of this severity, in the member's form `LINE:COLUMN: SEVERITY: TEXT`.
    pub(super) fn attribute(&self, problem: &str, severity: &str) -> Option<Blame> {
        let (place, text) = problem.split_once(&format!(": {severity}: "))?;
        let line = place.split_once(':')?.0.parse().ok()?;
        Some(self.place(line)?.blame(text))
    }

    /// A problem in the member's form `TABLE.NAME.KEY: TEXT`.
    fn attribute_by_key(&self, problem: &str) -> Option<Blame> {
        let (key, text) = problem.split_once(": ")?;
        let [table, name, ..] = &parse_key(key)?[..] else {
            return None;
        };
        let has_names = table.parse::<PolicyTable>().ok()?.has_names();
        let mut of_table = self.places.iter().filter(|place| place.table == table);
        let place = of_table.find(|place| !has_names || place.name == *name)?;
        Some(place.blame(text))
    }

    /// The entries that the member blames in the lines of its refusal. Only the member knows the
    /// operator's entries, and which faults the policy in force has already.
    pub(super) fn blamed_in(&self, refusal: &str) -> Vec<Blame> {
        let blame = |line| {
            self.attribute(line, "error")
                .or_else(|| self.attribute_by_key(line))
        };
        refusal.lines().filter_map(blame).collect()
    }

    /// Validates the document as a member will, and reads the files that it names. Only the first
    /// table with errors is blamed, because those of later tables may follow from them.
    pub(super) fn validate(
        &self,
        directory: &Path,
    ) -> Result<(Policy, Vec<NamedFile>), Vec<Blame>> {
        let mut errors = match parse_local(&self.text.clone().into(), directory) {
            Ok((config, files)) => {
                let files = files.into_iter().map(|(path, contents)| NamedFile {
                    path: path.display().to_string(),
                    contents: contents.to_vec(),
                });
                return Ok((config.policy, files.collect()));
            }
            Err(problems) => problems,
        };
        errors.retain(|problem| problem.severity == Severity::Error);
        // The objects name their files without this directory.
        let prefix = format!("{}/", directory.display());
        for error in &mut errors {
            error.message = error.message.replace(&prefix, "");
        }
        let blames = errors.iter();
        let mut blames =
            Vec::from_iter(blames.filter_map(|e| Some(self.place(e.line)?.blame(&e.message))));
        let first = blames.first().map(|blame| blame.table);
        blames.retain(|blame| Some(blame.table) == first);
        Err(blames)
    }

    /// Refuses entries that route the API server into a tunnel. Their deletion would never be seen,
    /// and on the host's network the kubelet would be cut off too.
    pub(super) fn leaves_reachable(&self, policy: &Policy, api: IpAddr) -> Result<(), Vec<Blame>> {
        let takes = |i: &&TunnelInterface| {
            let mut networks = i.routes.iter().chain(&i.blackholes).chain(&i.addresses);
            i.table == MAIN_TABLE && networks.any(|net| net.contains(&api))
        };
        if let Some(interface) = policy.interfaces.iter().find(takes) {
            let name = &interface.name;
            let reason = format!(
                "the interface would take the route to the Kubernetes API server ({api}), \
                 expected narrower networks, or another table"
            );
            let places = self.places.iter();
            let its = places.filter(|place| place.table == "interfaces" && place.name == *name);
            return Err(its.map(|place| place.blame(&reason)).collect());
        }
        if !ProtectedPrefixes::of(policy).has_some(api.into()) {
            return Ok(());
        }
        let covers = |place: &&Place| {
            let mut alone = Policy::default();
            let mut connections = policy.connections.iter();
            match place.table {
                "connections" => {
                    alone.connections = policy
                        .connection(&place.name)
                        .cloned()
                        .into_iter()
                        .collect();
                    let listed = alone.connections.iter().flat_map(|c| &c.pools);
                    alone.pools = listed
                        .filter_map(|name| policy.pool(name))
                        .cloned()
                        .collect();
                }
                // A pool is protected even if no connection lists it.
                "pools" if !connections.any(|c| c.pools.contains(&place.name)) => {
                    alone.pools.extend(policy.pool(&place.name).cloned());
                }
                _ => {}
            }
            ProtectedPrefixes::of(&alone).has_some(api.into())
        };
        let reason = format!(
            "the entry would route the Kubernetes API server ({api}) into a tunnel, expected \
             narrower remote networks and pools, or a child with mode = \"pass\" for the cluster's \
             networks"
        );
        let covering = self.places.iter().filter(covers);
        Err(covering.map(|place| place.blame(&reason)).collect())
    }
}
