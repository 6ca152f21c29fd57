//! Merges fragments into the best valid policy document.
//!
//! One faulty object must not hold up the others, and a faulty edit must not take a connection
//! away. A source therefore offers versions, newest first, and gets the first that is valid.

use super::{
    fragment::{Fragment, FragmentError, SecretFile, tables},
    users::Sites,
};
use evergate_config::Severity;
use evergate_ike::policy::{Policy, TunnelInterface};
use evergate_ike::protected_prefixes::ProtectedPrefixes;
use evergate_proto::admin::NamedFile;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};
use toml::Value;

/// The kernel's main routing table.
const MAIN_TABLE: u32 = 254;

/// The candidate contribution of one source.
pub(super) struct Offer {
    /// The source's versions, newest first.
    pub(super) versions: Vec<Result<Fragment, FragmentError>>,
    /// Whether no policy may be applied without the source, because its earlier version is unknown.
    pub(super) essential: bool,
}

/// The environment that a document is validated against.
pub(super) struct ValidationContext<'a> {
    /// The directory that the paths of the document's files start from.
    pub(super) directory: &'a Path,
    /// The files that are not there, with the reason.
    pub(super) missing: &'a BTreeMap<SecretFile, String>,
    /// The addresses of the API server.
    pub(super) api_addresses: &'a [IpAddr],
    /// The versions that the member has refused, with its reasons.
    pub(super) refused: &'a Refusals,
}

/// The reason why a source's newest version is not in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) reason: String,
    /// Whether an earlier version is in force.
    pub(super) fell_back: bool,
    /// Whether the version in force is that of a disabled user.
    pub(super) disables: bool,
}

/// Reasons by the index of a source, and that of one of its versions.
pub(super) type Refusals = BTreeMap<(usize, usize), String>;

/// Problems by the index of their source.
type Problems = BTreeMap<usize, String>;

/// A valid policy.
pub(super) struct Merged {
    pub(super) document: Document,
    #[cfg_attr(
        not(test),
        allow(dead_code, reason = "the member parses the document itself")
    )]
    pub(super) policy: Policy,
    /// By the index of the source.
    pub(super) rejections: BTreeMap<usize, Rejection>,
    /// The version that the document has of each source.
    chosen: Vec<usize>,
}

impl Merged {
    /// The versions that the member blames in the lines of its refusal. Only the member knows which
    /// faults the policy in force has already, and so which entry adds one.
    pub(super) fn blamed_in(&self, refusal: &str) -> Refusals {
        let errors = refusal.lines();
        let errors = errors.filter_map(|line| self.document.attribute_problem(line, "error"));
        let blamed = errors.map(|(source, why)| ((source, self.chosen[source]), why));
        blamed.collect()
    }
}

/// An essential source is invalid.
#[derive(Debug)]
pub(super) struct Blocked {
    pub(super) source: usize,
    pub(super) reason: String,
}

/// The location of an entry in the document.
struct Place {
    line: usize,
    source: usize,
    table: &'static str,
    name: String,
}

/// A policy as text. It has every table, so what no source defines is removed.
pub(super) struct Document {
    pub(super) text: String,
    places: Vec<Place>,
}

impl Document {
    fn new(fragments: &[(usize, &Fragment)]) -> Self {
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
            for &(source, fragment) in fragments {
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

    /// The source of a line, and a message about that line with the name of its entry.
    fn attribute(&self, line: usize, message: &str) -> Option<(usize, String)> {
        let Place {
            source,
            table,
            name,
            ..
        } = self.place(line)?;
        Some((*source, format!("{table}.{name}: {message}")))
    }

    /// The same for a problem of this severity, in the member's form `LINE:COLUMN: SEVERITY: TEXT`.
    pub(super) fn attribute_problem(
        &self,
        problem: &str,
        severity: &str,
    ) -> Option<(usize, String)> {
        let (place, text) = problem.split_once(&format!(": {severity}: "))?;
        self.attribute(place.split_once(':')?.0.parse().ok()?, text)
    }

    /// The files that the document names, which a member does not read itself. It has been
    /// validated.
    pub(super) fn files(&self, directory: &Path) -> Vec<NamedFile> {
        let parsed = evergate_config::parse_local(&self.text.clone().into(), directory);
        let files = parsed.into_iter().flat_map(|(_, files)| files);
        let files = files.map(|(path, contents)| NamedFile {
            path: path.display().to_string(),
            contents: contents.to_vec(),
        });
        files.collect()
    }

    /// Validates the document as a member will. Only the first table with errors is blamed, because
    /// those of later tables may follow from them.
    fn validate(&self, directory: &Path) -> Result<Policy, Problems> {
        let mut errors = match evergate_config::parse(&self.text, directory) {
            Ok(config) => return Ok(config.policy),
            Err(problems) => problems,
        };
        errors.retain(|problem| problem.severity == Severity::Error);
        let table = |line| self.place(line).map(|place| place.table);
        let first = errors.first().and_then(|error| table(error.line));
        let errors = errors.iter().filter(|error| table(error.line) == first);
        let blamed = errors.filter_map(|error| self.attribute(error.line, &error.message));
        // In reverse, so that a source's first error is the one that stays.
        Err(blamed.rev().collect())
    }

    /// Refuses entries that route the API server into a tunnel. Their deletion would never be seen,
    /// and on the host's network the kubelet would be cut off too.
    fn leaves_reachable(&self, policy: &Policy, api: IpAddr) -> Result<(), Problems> {
        let takes = |i: &&TunnelInterface| {
            let mut networks = i.routes.iter().chain(&i.blackholes).chain(&i.addresses);
            i.table == MAIN_TABLE && networks.any(|net| net.contains(&api))
        };
        if let Some(interface) = policy.interfaces.iter().find(takes) {
            let name = &interface.name;
            let reason = format!(
                "interfaces.{name}: the interface would take the route to the Kubernetes API \
                 server ({api}), expected narrower networks, or another table"
            );
            let places = self.places.iter();
            let its = places.filter(|place| place.table == "interfaces" && place.name == *name);
            return Err(its.map(|place| (place.source, reason.clone())).collect());
        }
        if !ProtectedPrefixes::of(policy).has(api.into()) {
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
            ProtectedPrefixes::of(&alone).has(api.into())
        };
        let blame = |place: &Place| {
            let reason = format!(
                "{}.{}: the entry would route the Kubernetes API server ({api}) into a tunnel, \
                 expected narrower remote networks and pools, or a child with mode = \"pass\" \
                 for the cluster's networks",
                place.table, place.name
            );
            (place.source, reason)
        };
        Err(self.places.iter().filter(covers).map(blame).collect())
    }
}

/// Merges the offers. Among entries of the same name, that of the earlier offer wins.
pub(super) fn merge(
    offers: &[&Offer],
    validation_context: &ValidationContext<'_>,
) -> Result<Merged, Blocked> {
    let mut chosen = vec![0; offers.len()];
    let mut rejections = BTreeMap::<usize, Rejection>::new();
    loop {
        let problems = match attempt(offers, &chosen, validation_context) {
            Ok((document, policy)) => {
                return Ok(Merged {
                    document,
                    policy,
                    rejections,
                    chosen,
                });
            }
            Err(problems) => problems,
        };
        if problems.is_empty() {
            let reason = "the policy is invalid as a whole".to_owned();
            return Err(Blocked { source: 0, reason });
        }
        for (source, reason) in problems {
            if offers[source].essential {
                return Err(Blocked { source, reason });
            }
            chosen[source] += 1;
            let next = offers[source].versions.get(chosen[source]);
            let first = rejections.remove(&source);
            let rejection = Rejection {
                reason: first.map_or(reason, |first| first.reason),
                fell_back: next.is_some(),
                disables: matches!(next, Some(Ok(fragment)) if fragment.disables()),
            };
            rejections.insert(source, rejection);
        }
    }
}

fn attempt(
    offers: &[&Offer],
    chosen: &[usize],
    validation_context: &ValidationContext<'_>,
) -> Result<(Document, Policy), Problems> {
    let mut fragments = Vec::new();
    let mut problems = Problems::new();
    let mut names = BTreeSet::new();
    for (source, offer) in offers.iter().enumerate() {
        let problem = match offer.versions.get(chosen[source]) {
            None => None,
            Some(Err(error)) => Some(error.to_string()),
            Some(Ok(fragment)) => {
                fragments.push((source, fragment));
                let missing = fragment
                    .files
                    .iter()
                    .find_map(|f| validation_context.missing.get(f));
                let mut entries = fragment.entries.iter();
                let twice = entries.find(|entry| !names.insert((entry.table, &entry.name)));
                let twice = twice.map(|e| format!("another object defines {}.{}", e.table, e.name));
                let refused = validation_context.refused.get(&(source, chosen[source]));
                missing.or(refused).cloned().or(twice)
            }
        };
        problems.extend(problem.map(|problem| (source, problem)));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let document = Document::new(&fragments);
    let policy = document.validate(validation_context.directory)?;
    for address in validation_context.api_addresses {
        document.leaves_reachable(&policy, *address)?;
    }
    spares_sites(&fragments, &policy)?;
    Ok((document, policy))
}

/// Refuses users who have the identity of a gateway or a site.
fn spares_sites(fragments: &[(usize, &Fragment)], policy: &Policy) -> Result<(), Problems> {
    let users = fragments.iter().filter(|(_, f)| f.user.is_some());
    let entries = users.clone().flat_map(|(_, fragment)| &fragment.entries);
    let keys = entries.filter(|entry| entry.table == "secrets");
    let sites = Sites::of(policy, &keys.map(|entry| entry.name.as_str()).collect());
    let blame = |&(source, fragment): &(usize, &Fragment)| {
        let id = fragment.user.as_ref().filter(|id| sites.contains(id))?;
        let reason = format!(
            "{id} is the identity of a site or a gateway, expected that of a user; a site's key is the psk of its connection"
        );
        Some((source, reason))
    };
    let problems: Problems = users.filter_map(blame).collect();
    match problems.is_empty() {
        true => Ok(()),
        false => Err(problems),
    }
}
