//! Merges fragments into the best valid policy document.
//!
//! One faulty object must not hold up the others, and a faulty edit must not take a connection
//! away. A source therefore offers versions, newest first, and gets the first that is valid. After
//! its last one, a ConfigMap is taken entry by entry, with what it has [in force](super::in_force)
//! in place of each invalid one.

use super::{
    document::{Blame, Document},
    fragment::{Entry, Fragment, FragmentError, SecretFile},
    in_force::InForce,
    users::spare_sites,
};
use evergate_config::PolicyTable;
use evergate_ike::policy::Policy;
use evergate_proto::admin::{ManagedEntry, NamedFile};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};

/// The candidate contribution of one source.
#[derive(Default)]
pub(super) struct Offer {
    /// The name by which the member knows the source: `VpnConnection branch`.
    pub(super) object: String,
    /// The source's versions, newest first.
    pub(super) versions: Vec<Result<Fragment, FragmentError>>,
    /// Whether the source's new entries may end the tunnels of others.
    pub(super) is_forced: bool,
    /// The text of a ConfigMap, in lower case. It has no status that could hold an earlier version.
    pub(super) text: Option<String>,
}

impl Offer {
    /// Whether it is unknown which entries the source is meant to define.
    pub(super) fn is_unreadable(&self) -> bool {
        self.versions.iter().all(Result::is_err)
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
    /// Whether the source's valid entries are in force.
    pub(super) is_partial: bool,
}

/// What a source contributes to a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Version(usize),
    /// The valid entries of the newest version, and those in force in place of the others.
    Partial,
    /// The entries in force, with new credentials.
    Renewed,
    /// The entries in force.
    Pinned,
    Nothing,
}

/// The source, the table and the name of an entry.
type EntryKey = (usize, &'static str, String);

/// All that has been given up so far.
#[derive(Clone, Default)]
pub(super) struct Setbacks {
    /// The reasons against versions, by the index of the source and that of the version.
    versions: BTreeMap<(usize, usize), String>,
    /// The entries of ConfigMaps whose new versions are invalid.
    entries: BTreeSet<EntryKey>,
    /// The ConfigMaps in which an entry in force does not fit the new ones.
    indivisible: BTreeSet<usize>,
    /// Entries in force that have become invalid, as when their pool is deleted.
    dropped: BTreeSet<EntryKey>,
    /// The sources that stay as they are in force, with the reasons.
    pub(super) pinned: BTreeMap<usize, String>,
}

/// A refusal that no source can answer by giving a version up.
#[derive(Debug)]
pub(super) struct Conflict {
    pub(super) reason: String,
    /// The entries in force that are blamed, if any.
    blames: Vec<Blame>,
    /// By the index of the source.
    pub(super) choices: Vec<Choice>,
}

impl Setbacks {
    /// Gives up what is blamed for the `refusal` of a document with these choices.
    pub(super) fn give_up(
        &mut self,
        choices: &[Choice],
        blames: Vec<Blame>,
        refusal: &str,
    ) -> Result<(), Conflict> {
        let before = self.entries.clone();
        let mut has_given_up = false;
        for blame in &blames {
            has_given_up |= match choices[blame.source] {
                Choice::Version(version) => {
                    let reason = self.versions.entry((blame.source, version));
                    reason.or_insert_with(|| blame.reason.clone());
                    true
                }
                Choice::Partial if before.contains(&blame.key()) => {
                    self.indivisible.insert(blame.source)
                }
                Choice::Partial | Choice::Renewed => self.entries.insert(blame.key()),
                Choice::Pinned | Choice::Nothing => false,
            };
        }
        has_given_up.ok_or_else(|| Conflict {
            reason: blames.first().map_or(refusal, |b| &b.reason).to_owned(),
            choices: choices.to_vec(),
            blames,
        })
    }

    /// Leaves the entries out that a conflict blames. Returns whether there are any.
    pub(super) fn drop_blamed(&mut self, conflict: &Conflict) -> bool {
        let count = self.dropped.len();
        self.dropped.extend(conflict.blames.iter().map(Blame::key));
        self.dropped.len() > count
    }

    fn choice(&self, source: usize, offer: &Offer) -> Choice {
        let mut versions = 0..offer.versions.len();
        match versions.find(|version| !self.versions.contains_key(&(source, *version))) {
            _ if self.pinned.contains_key(&source) => Choice::Pinned,
            Some(version) => Choice::Version(version),
            None if self.indivisible.contains(&source) => Choice::Renewed,
            None if offer.text.is_some() => Choice::Partial,
            None => Choice::Nothing,
        }
    }
}

impl Blame {
    fn key(&self) -> EntryKey {
        (self.source, self.table, self.name.clone())
    }
}

/// A valid policy.
pub(super) struct Merged {
    pub(super) document: Document,
    /// The files that the document names, which a member does not read itself.
    pub(super) files: Vec<NamedFile>,
    pub(super) managed: Vec<ManagedEntry>,
    #[cfg_attr(
        not(test),
        allow(dead_code, reason = "the member parses the document itself")
    )]
    pub(super) policy: Policy,
    /// By the index of the source.
    pub(super) rejections: BTreeMap<usize, Rejection>,
    pub(super) choices: Vec<Choice>,
}

/// All that a document is made from.
pub(super) struct Inputs<'a> {
    pub(super) offers: &'a [&'a Offer],
    context: ValidationContext<'a>,
    /// By the index of the source.
    kept: Vec<Vec<Entry>>,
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
        Self {
            offers,
            context,
            kept: in_force.kept_by(offers),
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

    /// The fragment of a source; the error is that of a version which cannot be read.
    fn fragment(
        &self,
        source: usize,
        choice: Choice,
        setbacks: &Setbacks,
    ) -> Result<Cow<'a, Fragment>, &'a FragmentError> {
        let offer = self.offers[source];
        let (newest, kept) = match choice {
            Choice::Version(at) => return offer.versions[at].as_ref().map(Cow::Borrowed),
            Choice::Partial | Choice::Renewed => (offer.versions.first(), &self.kept[source][..]),
            Choice::Pinned => (None, &self.kept[source][..]),
            Choice::Nothing => (None, &[][..]),
        };
        let is_in = |set: &BTreeSet<EntryKey>, entry: &Entry| {
            set.contains(&(source, entry.table, entry.name.clone()))
        };
        let is_valid = |new: &Entry| {
            let mut files = new.files();
            !is_in(&setbacks.entries, new) && files.all(|f| !self.context.missing.contains_key(&f))
        };
        let kept = kept.iter().filter(|entry| !is_in(&setbacks.dropped, entry));
        let mut left = BTreeMap::from_iter(kept.clone().map(|entry| (entry.key(), entry)));
        let mut entries = Vec::new();
        for new in newest.into_iter().flatten().flat_map(|f| &f.entries) {
            let old = left.remove(&new.key());
            let is_renewal = new.is_credential() && old.is_some_and(Entry::is_credential);
            let is_taken = (choice == Choice::Partial || is_renewal) && is_valid(new);
            entries.extend(if is_taken { Some(new) } else { old }.cloned());
        }
        let rest = kept.clone().filter(|entry| left.contains_key(&entry.key()));
        entries.extend(rest.cloned());
        Ok(Cow::Owned(Fragment {
            entries,
            // These have passed before. A group may have lost its last connection since.
            accepted_groups: kept.flat_map(Entry::groups_of_user).collect(),
            ..Fragment::default()
        }))
    }

    fn attempt(&self, choices: &[Choice], setbacks: &Setbacks) -> Result<Merged, Vec<Blame>> {
        let mut fragments = Vec::new();
        let mut blames = Vec::new();
        for (source, choice) in choices.iter().enumerate() {
            match self.fragment(source, *choice, setbacks) {
                Err(error) => blames.push(Blame::whole(source, error.to_string())),
                Ok(fragment) => {
                    let missing = fragment
                        .files
                        .iter()
                        .find_map(|f| self.context.missing.get(f));
                    blames.extend(missing.map(|why| Blame::whole(source, why.clone())));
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
            policy,
        })
    }

    /// The entries of a document with their objects. Those that are left out are listed too, so
    /// that the member remembers which of them the operator has disabled.
    fn managed(&self, fragments: &[(usize, &Fragment)]) -> Vec<ManagedEntry> {
        let offered = self.offers.iter().enumerate().flat_map(|(source, offer)| {
            let entries = offer.versions.iter().flatten().flat_map(|f| &f.entries);
            let switchable = entries.filter(|e| matches!(e.table, "connections" | "users"));
            switchable.map(move |entry| (source, entry))
        });
        let given = fragments.iter();
        let given = given.flat_map(|(source, f)| f.entries.iter().map(|entry| (*source, entry)));
        let mut all = BTreeMap::new();
        for (source, entry) in given.chain(offered) {
            // Templates are no part of the policy.
            if let Ok(table) = entry.table.parse::<PolicyTable>() {
                let name = if table.has_names() { &entry.name } else { "" };
                all.entry((entry.table, name)).or_insert(source);
            }
        }
        let listed = all.into_iter().map(|((kind, name), source)| ManagedEntry {
            kind: kind.to_owned(),
            name: name.to_owned(),
            object: self.offers[source].object.clone(),
            force: self.offers[source].is_forced,
        });
        listed.collect()
    }

    fn rejections(
        &self,
        fragments: &[(usize, &Fragment)],
        choices: &[Choice],
        setbacks: &Setbacks,
    ) -> BTreeMap<usize, Rejection> {
        let rejection = |&(source, fragment): &(usize, &Fragment)| {
            let of_newest = setbacks.versions.get(&(source, 0));
            let rejection = Rejection {
                reason: setbacks.pinned.get(&source).or(of_newest)?.clone(),
                fell_back: choices[source] != Choice::Nothing && !fragment.entries.is_empty(),
                disables: fragment.disables(),
                is_partial: choices[source] == Choice::Partial
                    && !self.offers[source].is_unreadable(),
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
                |(source, _): &(usize, _)| self.kept[*source].iter().any(|e| e.key() == key);
            let winner = all.iter().position(has_it).unwrap_or(0);
            let object = &self.offers[all[winner].0].object;
            let losers = all.iter().enumerate().filter(|(at, _)| *at != winner);
            blames.extend(
                losers.map(|(_, &(source, Entry { table, name, .. }))| Blame {
                    source,
                    table,
                    name: name.clone(),
                    reason: format!("another object defines {table}.{name}: {object}"),
                }),
            );
        }
        blames
    }
}
