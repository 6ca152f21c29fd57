//! Merges fragments into the best valid policy document.
//!
//! One faulty object must not hold up the others, and a faulty edit must not take a connection
//! away. A source therefore offers versions, newest first, and gets the first that is valid. After
//! its last one, a ConfigMap [falls back](super::fallback) to what it has in force.

use super::{
    document::{Blame, Document},
    fallback::{self, Fallback},
    fragment::{Entry, Fragment, FragmentError, SecretFile},
    in_force::InForce,
    setbacks::{Choice, Conflict, Setbacks},
    users::spare_sites,
};
use evergate_config::{PolicyTable, TEMPLATES};
use evergate_ike::policy::Policy;
use evergate_proto::admin::{ManagedEntry, NamedFile};
use std::{borrow::Cow, cell::OnceCell, collections::BTreeMap, net::IpAddr, path::Path};
use toml::Table;

/// The candidate contribution of one source.
#[derive(Default)]
pub(super) struct Offer {
    /// The name by which the member knows the source: `VpnConnection branch`.
    pub(super) object: String,
    /// The source's versions, newest first.
    pub(super) versions: Vec<Result<Fragment, FragmentError>>,
    /// Whether the source's entries may cut off the peers of others, or have a hook that cannot run.
    pub(super) is_forced: bool,
    /// The text of a ConfigMap, in lower case. It has no status that could hold an earlier version.
    pub(super) text: Option<String>,
}

impl Offer {
    /// The newest version, if it can be read.
    fn newest(&self) -> Option<&Fragment> {
        self.versions.first()?.as_ref().ok()
    }

    /// Whether it is unknown which entries the source is meant to define.
    fn is_unreadable(&self) -> bool {
        let newest = self.newest();
        newest.is_none_or(|own| matches!(own.fault, Some(FragmentError::UnknownTable(_))))
    }

    /// Whether the source is unreadable, and has the name of an entry in its text.
    pub(super) fn may_define(&self, entry: &Entry) -> bool {
        let text = self.text.as_ref().filter(|_| self.is_unreadable());
        text.is_some_and(|text| text.contains(&entry.name.to_lowercase()))
    }
}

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
    /// The entries in force, by the index of the source.
    former: Vec<Vec<Entry>>,
    /// By the index of the source. Most sources never need theirs.
    fallbacks: Vec<OnceCell<Fallback>>,
    /// The templates of all ConfigMaps.
    templates: Table,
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
        let templates = (fragments.clone().flat_map(|fragment| &fragment.entries))
            .filter(|entry| entry.table == TEMPLATES)
            .map(|entry| (entry.name.clone(), entry.value.clone()));
        Self {
            offers,
            context,
            former: in_force.of_sources(offers),
            fallbacks: offers.iter().map(|_| OnceCell::new()).collect(),
            templates: templates.collect(),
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
            let offers = self.offers.iter().enumerate();
            let choices = Vec::from_iter(offers.map(|(at, offer)| setbacks.choice(at, offer)));
            match self.attempt(&choices, &setbacks) {
                Ok(merged) => return Ok(merged),
                Err(blames) => setbacks.give_up(&choices, blames, "the policy is invalid")?,
            }
        }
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
        let mut entries = match choice {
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
                    None => Fallback::of_resource(former, offer.newest()),
                });
                let is_usable = |path: &str| {
                    SecretFile::parse(path).is_some_and(|f| !self.context.missing.contains_key(&f))
                };
                fallback.entries(|old, new| setbacks.standing(source, old, new), &is_usable)
            }
            Choice::Nothing => Vec::new(),
        };
        entries.retain(|entry| !setbacks.is_dropped(source, entry));
        Ok(Cow::Owned(Fragment {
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
            rejections: self.rejections(&fragments, choices, setbacks),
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
            if self.offers[source].text.is_some() {
                for entry in fallback::resolved(&fragment.entries, &self.templates) {
                    list(source, &entry, fallback::secret_keys(&entry));
                }
            } else {
                // A resource has the version that was accepted last in its status.
                for entry in &fragment.entries {
                    list(source, entry, Table::new());
                }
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
        choices: &[Choice],
        setbacks: &Setbacks,
    ) -> BTreeMap<usize, Rejection> {
        let rejection = |&(source, fragment): &(usize, &Fragment)| {
            let rejection = Rejection {
                reason: setbacks.reason(source)?.clone(),
                fell_back: choices[source] != Choice::Nothing && !fragment.entries.is_empty(),
                disables: fragment.disables(),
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
