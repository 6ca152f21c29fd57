//! The policy in force, and the part of it that each source falls back to.
//!
//! A source whose new contents cannot be applied [falls back](super::fallback) to the entries that
//! it has in force. Their keys and certificates stay at the member, and the document refers to
//! them.

use super::{
    document::Document,
    fragment::{Entry, Fragment, SecretFile},
    offer::{Offer, Unreadable},
};
use crate::member::{LocalMember, within};
use evergate_config::{PolicyTable, parse_local, parse_table};
use evergate_ike::policy::Policy;
use evergate_proto::admin::{ListResourcesRequest, Resource, settings::Text};
use futures::TryStreamExt;
use std::{collections::HashMap, path::Path, slice, time::Duration};
use toml::Value;

/// The deadline for listing the policy.
const DEADLINE: Duration = Duration::from_secs(60);

/// The entries of the policy in force, each with the name of its object, which may be empty.
#[derive(Default)]
pub(super) struct InForce {
    entries: Vec<(Entry, String)>,
    /// The objects that have an entry which the operator has disabled, each with its name.
    pub(super) held_down: Vec<(String, String)>,
}

impl InForce {
    pub(super) async fn read(member: &LocalMember) -> anyhow::Result<Self> {
        let request = within(DEADLINE, ListResourcesRequest::default());
        let listed = member.admin().list_resources(request).await?;
        Self::of(listed.into_inner().try_collect().await?)
    }

    pub(super) fn of(resources: Vec<Resource>) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for resource in resources {
            let kind: PolicyTable = resource.kind.parse()?;
            let Some(Text::Toml(text)) = resource.settings.and_then(|own| own.text) else {
                anyhow::bail!("the member lists a resource without settings in TOML");
            };
            let mut settings = parse_table(&text)?;
            // The member does that by itself, and only for as long as the operator wants it.
            if resource.held_down {
                settings.remove("disabled");
                all.held_down
                    .push((resource.managed_by.clone(), resource.name.clone()));
            }
            let entries = match kind.has_names() {
                true => vec![(resource.name, settings.into())],
                false => settings.into_iter().collect(),
            };
            let table = kind.key();
            let secret_keys = parse_table(&resource.secret_keys)?;
            let owned = |(name, value): (String, Value)| {
                let entry = Entry {
                    secret_keys: secret_keys.clone(),
                    ..Entry::new(table, name, value)
                };
                (entry, resource.managed_by.clone())
            };
            all.entries.extend(entries.into_iter().map(owned));
        }
        Ok(all)
    }

    /// Whether the policy says who owns its entries. Before that, all are the controller's.
    fn is_adopted(&self) -> bool {
        self.entries.iter().any(|(_, object)| !object.is_empty())
    }

    /// The keys of Secrets that the credentials in force have come from.
    pub(super) fn followed_files(&self) -> impl Iterator<Item = SecretFile> {
        let values = self
            .entries
            .iter()
            .flat_map(|(e, _)| e.secret_keys.values());
        let paths = values.flat_map(|one| one.as_array().map_or(slice::from_ref(one), |all| all));
        paths.filter_map(|path| SecretFile::parse(path.as_str()?))
    }

    /// The entries that each source has in force. One that has moved goes to its new source.
    pub(super) fn of_sources(&self, offers: &[&Offer]) -> Vec<Vec<Entry>> {
        let mut defining = HashMap::<_, Vec<usize>>::new();
        for (source, offer) in offers.iter().enumerate() {
            for entry in offer.versions.iter().flatten().flat_map(|f| &f.entries) {
                defining.entry(entry.key()).or_default().push(source);
            }
        }
        let objects = offers.iter().map(|offer| &offer.object);
        let sources = HashMap::<&String, usize>::from_iter(objects.zip(0..));
        let is_adopted = self.is_adopted();
        let texts = offers.iter().enumerate();
        let unreadable = Vec::from_iter(texts.filter_map(|(at, o)| Some((at, o.unreadable()?))));
        let seeming = |has_entry: &dyn Fn(&Unreadable<'_>) -> bool| {
            let found = unreadable.iter().find(|(_, text)| has_entry(text));
            found.map(|(source, _)| *source)
        };
        let mut all = Vec::from_iter(offers.iter().map(|_| Vec::new()));
        for (entry, object) in &self.entries {
            if is_adopted && object.is_empty() {
                continue;
            }
            let owner = sources.get(object).copied();
            let defining = defining.get(&entry.key()).map_or(&[][..], Vec::as_slice);
            let keeper = match defining.first() {
                Some(&first) => owner.filter(|own| defining.contains(own)).or(Some(first)),
                None if !is_adopted => seeming(&|text| text.mentions(entry)),
                // The entry may have moved in the edit that has made its new source unreadable.
                None if object.starts_with("ConfigMap") => {
                    let is_unsure = |own: &usize| unreadable.iter().any(|(at, _)| at == own);
                    let heir = || seeming(&|text| text.defines(entry));
                    owner.filter(is_unsure).or_else(heir).or(owner)
                }
                None => owner,
            };
            if let Some(source) = keeper {
                all[source].push(entry.clone());
            }
        }
        all
    }

    /// The operator's entries.
    pub(super) fn of_operator(&self) -> impl Iterator<Item = &Entry> {
        let is_adopted = self.is_adopted();
        let own = self.entries.iter();
        let own = own.filter(move |(_, object)| is_adopted && object.is_empty());
        own.map(|(entry, _)| entry)
    }

    /// A policy with the operator's connections, without their keys and certificates.
    pub(super) fn operators_connections(&self) -> Policy {
        let own = self.of_operator().filter(|e| e.table == "connections");
        let mut entries = Vec::from_iter(own.cloned());
        if entries.is_empty() {
            return Policy::default();
        }
        let all = self.entries.iter().map(|(entry, _)| entry);
        let named = all.filter(|e| !matches!(e.table, "connections" | "users" | "portal"));
        entries.extend(named.cloned());
        let fragment = Fragment {
            entries,
            ..Fragment::default()
        };
        let text = Document::new(&[(0, &fragment)]).text;
        let parsed = parse_local(&text.into(), Path::new(""));
        parsed.map(|(config, _)| config.policy).unwrap_or_default()
    }
}
