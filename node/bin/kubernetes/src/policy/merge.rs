//! Merges fragments into the best valid policy document.
//!
//! One faulty object must not hold up the others, and a faulty edit must not take a connection
//! away. A source therefore offers versions, newest first, and gets the first that is valid. But
//! what it has in force comes before its earlier versions, and it [falls back](super::fallback) to
//! that. If even that is invalid, the cause is in another source.

use super::{
    document::{Blame, Document},
    fallback::{self, Fallback},
    files::WrittenFiles,
    fragment::{Entry, Fragment, FragmentError, SecretFile},
    in_force::InForce,
    offer::Offer,
    setbacks::{Choice, Conflict, Setbacks},
    users::spare_sites,
};
use evergate_config::{PolicyTable, TEMPLATES};
use evergate_ike::policy::Policy;
use evergate_proto::admin::{ManagedEntry, NamedFile};
use std::{
    borrow::Cow,
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};
use toml::Table;

/// The environment that a document is validated against.
pub(super) struct ValidationContext<'a> {
    /// The directory that the paths of the document's files start from.
    pub(super) directory: &'a Path,
    /// The files that are not there, with the reason.
    pub(super) missing: &'a BTreeMap<SecretFile, String>,
    /// The addresses of the API server.
    pub(super) api_addresses: &'a [IpAddr],
}

/// The reason why a source's newest version is not in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) reason: String,
    /// Whether an earlier version is in force.
    pub(super) fell_back: bool,
    /// Whether the version in force is that of a disabled user.
    pub(super) disables: bool,
    /// Whether the source is a ConfigMap that is not TOML.
    pub(super) is_unreadable: bool,
    /// The entries that stay although they are missing from the newest version.
    pub(super) spared: Vec<String>,
    /// The connections that admit nobody, although the newest version does not disable them.
    pub(super) closed: Vec<String>,
}

/// A valid policy.
pub(super) struct Merged {
    pub(super) document: Document,
    /// The files that the document names, which a member does not read itself.
    pub(super) files: Vec<NamedFile>,
    pub(super) managed: Vec<ManagedEntry>,
    /// By the index of the source.
    pub(super) rejections: BTreeMap<usize, Rejection>,
    pub(super) choices: Vec<Choice>,
}

/// All that a document is made from.
pub(super) struct Inputs<'a> {
    pub(super) offers: &'a [&'a Offer],
    context: ValidationContext<'a>,
    files: WrittenFiles<'a>,
    /// The entries in force, by the index of the source.
    former: Vec<Vec<Entry>>,
    /// By the index of the source. Most sources never need theirs.
    fallbacks: Vec<OnceCell<Fallback>>,
    /// The templates of all ConfigMaps.
    templates: Table,
    /// The names of the pools that any source offers.
    pools: BTreeSet<&'a str>,
    in_force: &'a InForce,
    operators_connections: Policy,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(
        offers: &'a [&'a Offer],
        context: ValidationContext<'a>,
        in_force: &'a InForce,
    ) -> Self {
        let mut fragments = offers.iter().flat_map(|o| o.versions.iter().flatten());
        let entries = fragments.clone().flat_map(|fragment| &fragment.entries);
        let pools = entries.clone().filter(|entry| entry.table == "pools");
        let templates = entries
            .filter(|entry| entry.table == TEMPLATES)
            .map(|entry| (entry.name.clone(), entry.value.clone()));
        Self {
            offers,
            files: WrittenFiles::new(context.directory, context.missing),
            context,
            former: in_force.of_sources(offers),
            fallbacks: offers.iter().map(|_| OnceCell::new()).collect(),
            templates: templates.collect(),
            pools: pools.map(|entry| &entry.name[..]).collect(),
            in_force,
            // Only users are compared with them.
            operators_connections: match fragments.any(|fragment| fragment.user.is_some()) {
                true => in_force.operators_connections(),
                false => Policy::default(),
            },
        }
    }

    /// Merges the offers.
    pub(super) fn merge(&self, setbacks: &Setbacks) -> Result<Merged, Conflict> {
        let mut setbacks = setbacks.clone();
        loop {
            let sources = 0..self.offers.len();
            let choices = Vec::from_iter(sources.map(|source| self.choice(source, &setbacks)));
            match self.attempt(&choices, &setbacks) {
                Ok(merged) => return Ok(merged),
                Err(blames) => setbacks.give_up(&choices, blames, "the policy is invalid")?,
            }
        }
    }

    fn choice(&self, source: usize, setbacks: &Setbacks) -> Choice {
        let offer = self.offers[source];
        // The entries of a resource stay or go together.
        let is_left_out = offer.text.is_none() && setbacks.has_dropped(source);
        match setbacks.version(source, offer.versions.len()) {
            _ if setbacks.pinned.contains_key(&source) && is_left_out => Choice::Nothing,
            _ if setbacks.pinned.contains_key(&source) => Choice::Pinned,
            Some(0) => Choice::Version(0),
            _ if self.can_fall_back(source) && !is_left_out => Choice::Fallback,
            version => version.map_or(Choice::Nothing, Choice::Version),
        }
    }

    /// Whether a source may keep what it has in force. A resource may not if its Secret is deleted,
    /// or if only one of its versions can tell what it takes away.
    pub(super) fn can_fall_back(&self, source: usize) -> bool {
        let offer = self.offers[source];
        let has_secrets = |own: &Fragment| {
            // The CRL in force stands in for one that is missing.
            let crls = own.entries.iter().filter_map(|e| e.value.get("crl"));
            let crls = Vec::from_iter(crls.filter_map(|path| SecretFile::parse(path.as_str()?)));
            let is_lacking = |file| self.context.missing.contains_key(file) && !crls.contains(file);
            !own.files.iter().any(is_lacking)
        };
        offer.text.is_some()
            || (!self.former[source].is_empty()
                && offer.newest().is_some_and(|new| !new.disables())
                && offer.accepted().or(offer.newest()).is_some_and(has_secrets))
    }

    /// The fragment of a source; the error is that of a version which cannot be part of a document.
    fn fragment(
        &self,
        source: usize,
        choice: Choice,
        setbacks: &Setbacks,
    ) -> Result<Cow<'a, Fragment>, &'a FragmentError> {
        let offer = self.offers[source];
        let former = &self.former[source];
        let entries = match choice {
            Choice::Version(at) => {
                let version = offer.versions[at].as_ref()?;
                return version
                    .fault
                    .as_ref()
                    .map_or(Ok(Cow::Borrowed(version)), Err);
            }
            Choice::Fallback | Choice::Pinned => {
                let fallback = self.fallbacks[source].get_or_init(|| match offer.text {
                    Some(_) => Fallback::of_config_map(former, offer.newest(), &self.templates),
                    None => Fallback::of_resource(former, offer.accepted(), offer.newest()),
                });
                fallback.entries(|old, new| setbacks.standing(source, old, new), &self.files)
            }
            Choice::Nothing => former.clone(),
        };
        let entries = Vec::from_iter(entries.into_iter().filter_map(|entry| {
            match choice == Choice::Nothing || setbacks.is_dropped(source, &entry) {
                true if setbacks.is_abandoned(source, &entry) => None,
                true => fallback::placeholder(&entry, &self.pools),
                false => Some(entry),
            }
        }));
        let is_user = offer.newest().is_some_and(|new| new.user.is_some());
        let user = entries
            .iter()
            .find(|entry| is_user && entry.table == "users");
        Ok(Cow::Owned(Fragment {
            user: user.and_then(|entry| entry.name.parse().ok()),
            // A ConfigMap keeps its place, or both sides of an overlap would be blamed in turn.
            is_accepted: offer.text.is_none(),
            entries,
            // These have passed before. A group may have lost its last connection since.
            accepted_groups: former.iter().flat_map(Entry::groups_of_user).collect(),
            ..Fragment::default()
        }))
    }

    /// Blames the entries of a fragment whose Secrets are missing.
    fn lacking_secrets(&self, source: usize, fragment: &Fragment) -> Vec<Blame> {
        let blame = |entry: &Entry| {
            let why = entry.files().find_map(|f| self.context.missing.get(&f))?;
            Some(Blame::of(source, entry, why.clone()))
        };
        fragment.entries.iter().filter_map(blame).collect()
    }

    fn attempt(&self, choices: &[Choice], setbacks: &Setbacks) -> Result<Merged, Vec<Blame>> {
        let mut fragments = Vec::new();
        let mut blames = Vec::new();
        for (source, choice) in choices.iter().enumerate() {
            match self.fragment(source, *choice, setbacks) {
                Err(error) => blames.push(Blame::whole(source, error.to_string())),
                Ok(fragment) => {
                    blames.extend(self.lacking_secrets(source, &fragment));
                    fragments.push((source, fragment));
                }
            }
        }
        let fragments = Vec::from_iter(fragments.iter().map(|(source, f)| (*source, &**f)));
        if blames.is_empty() {
            blames = self.defined_twice(&fragments);
        }
        if !blames.is_empty() {
            return Err(blames);
        }
        let document = Document::new(&fragments);
        let (policy, files) = document.validate(self.context.directory)?;
        for address in self.context.api_addresses {
            document.leaves_reachable(&policy, *address)?;
        }
        let policies = [&policy, &self.operators_connections];
        spare_sites(&fragments, policies, self.in_force.of_operator())?;
        Ok(Merged {
            managed: self.managed(&fragments),
            rejections: self.rejections(&fragments, setbacks),
            choices: choices.to_vec(),
            document,
            files,
        })
    }

    /// The entries of a document with their objects. Those that are left out are listed too, so
    /// that the member remembers which of them the operator has disabled.
    fn managed(&self, fragments: &[(usize, &Fragment)]) -> Vec<ManagedEntry> {
        let mut all = BTreeMap::new();
        let mut list = |source: usize, entry: &Entry, secret_keys: Table| {
            // Templates are no part of the policy.
            let Ok(table) = entry.table.parse::<PolicyTable>() else {
                return;
            };
            let name = if table.has_names() {
                entry.key().1
            } else {
                String::new()
            };
            all.entry((table, name.clone()))
                .or_insert_with(|| ManagedEntry {
                    kind: entry.table.to_owned(),
                    name,
                    object: self.offers[source].object.clone(),
                    force: self.offers[source].is_forced,
                    secret_keys: secret_keys.to_string(),
                });
        };
        for &(source, fragment) in fragments {
            for entry in fallback::resolved(&fragment.entries, &self.templates) {
                list(source, &entry, fallback::secret_keys(&entry, &self.files));
            }
        }
        for (source, offer) in self.offers.iter().enumerate() {
            let offered = offer.versions.iter().flatten().flat_map(|f| &f.entries);
            for entry in offered.filter(|entry| entry.can_be_disabled()) {
                list(source, entry, Table::new());
            }
        }
        all.into_values().collect()
    }

    fn rejections(
        &self,
        fragments: &[(usize, &Fragment)],
        setbacks: &Setbacks,
    ) -> BTreeMap<usize, Rejection> {
        let rejection = |&(source, fragment): &(usize, &Fragment)| {
            let offer = self.offers[source];
            let closed = closed(fragment, offer.newest());
            let rejection = Rejection {
                reason: setbacks.reason(source)?.clone(),
                fell_back: fragment.entries.len() > closed.len(),
                disables: fragment.disables(),
                is_unreadable: offer.text.is_some() && offer.newest().is_none(),
                spared: offer
                    .newest()
                    .map_or_else(Vec::new, |new| spared(fragment, new)),
                closed,
            };
            Some((source, rejection))
        };
        fragments.iter().filter_map(rejection).collect()
    }

    /// Blames the entries whose names another source has: the one that has the entry in force, or
    /// else the first.
    fn defined_twice(&self, fragments: &[(usize, &Fragment)]) -> Vec<Blame> {
        let mut defining = BTreeMap::<_, Vec<(usize, &Entry)>>::new();
        for &(source, fragment) in fragments {
            for entry in &fragment.entries {
                defining
                    .entry(entry.key())
                    .or_default()
                    .push((source, entry));
            }
        }
        let mut blames = Vec::new();
        for (key, all) in defining.into_iter().filter(|(_, all)| all.len() > 1) {
            let has_it =
                |(source, _): &(usize, _)| self.former[*source].iter().any(|e| e.key() == key);
            let winner = all.iter().position(has_it).unwrap_or(0);
            let object = &self.offers[all[winner].0].object;
            let losers = all.iter().enumerate().filter(|(at, _)| *at != winner);
            blames.extend(losers.map(|(_, &(source, entry))| {
                let Entry { table, name, .. } = entry;
                let reason = format!("another object defines {table}.{name}: {object}");
                Blame::of(source, entry, reason)
            }));
        }
        blames
    }
}

/// The entries of a fragment that admit somebody, and that the `newest` version lacks.
fn spared(fragment: &Fragment, newest: &Fragment) -> Vec<String> {
    let present = BTreeSet::from_iter(newest.entries.iter().map(Entry::key));
    (fragment.entries.iter())
        .filter(|e| e.grants_access() && !e.is_disabled() && !present.contains(&e.key()))
        .map(|entry| format!("{}.{}", entry.table, entry.name))
        .collect()
}

/// The disabled connections of a fragment that the `newest` version does not disable.
fn closed(fragment: &Fragment, newest: Option<&Fragment>) -> Vec<String> {
    let disabled = |fragment: &Fragment| {
        let entries = fragment.entries.iter();
        let own = entries.filter(|e| e.table == "connections" && e.is_disabled());
        BTreeSet::from_iter(own.map(|entry| format!("connections.{}", entry.name)))
    };
    let meant = newest.map(disabled).unwrap_or_default();
    disabled(fragment).difference(&meant).cloned().collect()
}
