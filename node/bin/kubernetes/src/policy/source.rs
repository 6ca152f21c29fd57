//! The Kubernetes objects that make up the policy.

use super::{
    fallback,
    fragment::{Fragment, FragmentError},
    offer::Offer,
    users,
};
use crate::{
    api::{ApiError, ApiServer, Namespaced},
    resources::{ResourceStatus, VpnAuthority, VpnConnection, VpnPool, VpnUser},
};
use evergate_ike::identity::Identity;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use kube::{
    ResourceExt,
    api::ListParams,
    core::object::{HasSpec, HasStatus},
};
use serde::{Serialize, de::DeserializeOwned};
use std::cmp::Reverse;

/// The annotation by which the chart asks for the gateways of its ConfigMap to be shared.
const SHARES_GATEWAYS: &str = "evergate.io/shared-gateways";

/// The annotation that stands for `--force`.
const FORCE: &str = "evergate.io/force";

/// The kind of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// This key of a ConfigMap.
    ConfigMap(String),
    Connection,
    Authority,
    Pool,
    /// A user, with its identity if that is valid.
    User(Option<Identity>),
}

/// A custom resource, or one key of a ConfigMap.
pub(super) struct Source {
    pub(super) kind: Kind,
    /// The object, in the version that was read.
    pub(super) object: ObjectReference,
    pub(super) offer: Offer,
    /// State that only custom resources have.
    pub(super) resource: Option<ResourceState>,
    /// Whether the source's gateways are to get [siblings](super::siblings).
    pub(super) shares_gateways: bool,
}

/// The spec and status of a custom resource.
pub(super) struct ResourceState {
    pub(super) generation: Option<i64>,
    /// As JSON.
    pub(super) spec: String,
    pub(super) status: ResourceStatus,
}

impl ResourceState {
    /// Whether the present spec has been accepted before.
    pub(super) fn is_settled(&self) -> bool {
        self.status.last_accepted_spec.as_ref() == Some(&self.spec)
    }
}

impl Source {
    pub(super) fn name(&self) -> &str {
        self.object.name.as_deref().unwrap_or_default()
    }

    /// A text that changes with the source's contents, but not with its status.
    pub(super) fn revision(&self) -> String {
        match &self.resource {
            Some(resource) => format!(
                "{:?}",
                (&self.object.uid, resource.generation, self.offer.is_forced)
            ),
            None => format!("{:?} {:?}", self.kind, self.object.resource_version),
        }
    }

    /// The source's versions that could be read.
    pub(super) fn fragments(&self) -> impl Iterator<Item = &Fragment> {
        self.offer.versions.iter().flatten()
    }

    pub(super) fn of_config_map(map: &ConfigMap) -> impl Iterator<Item = Self> {
        let keys = map.data.iter().flatten();
        let keys = keys.filter(|(key, _)| key.ends_with(".toml") && *key != "member.toml");
        keys.map(|(key, text)| Self {
            kind: Kind::ConfigMap(key.clone()),
            object: reference(map),
            shares_gateways: map.annotations().contains_key(SHARES_GATEWAYS),
            offer: Offer {
                object: format!("ConfigMap {} ({key})", map.name_any()),
                versions: vec![Fragment::parse(text)],
                is_forced: is_forced(map),
                text: Some(text.to_lowercase()),
            },
            resource: None,
        })
    }

    pub(super) fn of_resource<K>(
        object: &K,
        kind: Kind,
        fragment: fn(&str, &K::Spec) -> Result<Fragment, FragmentError>,
    ) -> Self
    where
        K: Namespaced + HasStatus<Status = ResourceStatus>,
        K: HasSpec<Spec: Serialize + DeserializeOwned>,
    {
        let is_user = matches!(kind, Kind::User(_));
        let resource = ResourceState {
            generation: object.meta().generation,
            spec: serde_json::to_value(object.spec()).map_or_else(|_| String::new(), compact),
            status: object.status().cloned().unwrap_or_default(),
        };
        let earlier = resource.status.last_accepted_spec.as_deref();
        let earlier = earlier.filter(|_| !resource.is_settled());
        let earlier = earlier.and_then(|json| last_accepted(json, &resource.spec));
        let version = |spec, is_accepted| {
            let fragment = fragment(&object.name_any(), spec)?;
            Ok(Fragment {
                is_accepted,
                ..fragment
            })
        };
        let mut versions = vec![version(object.spec(), resource.is_settled())];
        if let Some(Ok(accepted)) = earlier.as_ref().map(|spec| version(spec, true)) {
            let fallbacks = fallback::versions(&accepted, versions[0].as_ref().ok());
            versions.extend(fallbacks.into_iter().map(Ok));
        }
        Self {
            kind,
            object: reference(object),
            offer: Offer {
                versions,
                // A user's key names the tunnels that it takes over.
                is_forced: is_user || is_forced(object),
                object: format!("{} {}", K::kind(&()), object.name_any()),
                text: None,
            },
            resource: Some(resource),
            shares_gateways: false,
        }
    }
}

/// The spec that was accepted last, and disabled if the `new` one is.
fn last_accepted<S: DeserializeOwned>(accepted: &str, new: &str) -> Option<S> {
    let [accepted, new] = [accepted, new].map(serde_json::from_str::<serde_json::Value>);
    let mut accepted = accepted.ok()?;
    if new.is_ok_and(|new| new["disabled"] == true) {
        accepted
            .as_object_mut()?
            .insert("disabled".to_owned(), true.into());
    }
    serde_json::from_value(accepted).ok()
}

fn is_forced(object: &impl ResourceExt) -> bool {
    object
        .annotations()
        .get(FORCE)
        .is_some_and(|value| value == "true")
}

fn reference<K: Namespaced>(object: &K) -> ObjectReference {
    ObjectReference {
        resource_version: object.resource_version(),
        ..object.object_ref(&())
    }
}

/// JSON without the fields that are not set, so that a release with more fields writes the same.
fn compact(mut value: serde_json::Value) -> String {
    fn strip(value: &mut serde_json::Value) {
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(strip);
        }
    }
    strip(&mut value);
    value.to_string()
}

/// Reads the sources in the order in which they take effect, the release's own ConfigMap first.
/// There are none while that is missing: it holds the gateways, and an uninstallation removes it.
///
/// The lists are consistent reads. A cache could be behind the previous leader's, and bring back
/// what that has replaced.
pub(super) async fn read(api: &ApiServer, custom_resources: bool) -> Result<Vec<Source>, ApiError> {
    let mut maps = list::<ConfigMap>(api).await?;
    let is_own = |map: &ConfigMap| map.name_any() == api.release.name;
    maps.sort_by_key(|map| !is_own(map));
    if !maps.first().is_some_and(is_own) {
        return Ok(Vec::new());
    }
    let mut sources: Vec<Source> = maps.iter().flat_map(Source::of_config_map).collect();
    if !custom_resources {
        return Ok(sources);
    }
    let authority = |a| Source::of_resource(a, Kind::Authority, Fragment::authority);
    let authorities = list::<VpnAuthority>(api).await?;
    sources.extend(authorities.iter().map(authority));
    let pool = |pool| Source::of_resource(pool, Kind::Pool, Fragment::pool);
    let pools = list::<VpnPool>(api).await?;
    sources.extend(pools.iter().map(pool));
    sources.extend(list::<VpnUser>(api).await?.iter().map(users::source));
    let mut connections = list::<VpnConnection>(api).await?;
    connections.sort_by_key(|connection| Reverse(connection.spec.priority.unwrap_or(0)));
    let connection = |c| Source::of_resource(c, Kind::Connection, Fragment::connection);
    sources.extend(connections.iter().map(connection));
    Ok(sources)
}

/// The release's objects of a kind, by name.
async fn list<K: Namespaced + DeserializeOwned>(api: &ApiServer) -> Result<Vec<K>, ApiError> {
    let which = ListParams::default().labels(&api.release.selector());
    let mut items = api.list::<K>("list the policy's objects", which).await?;
    items.sort_by_key(ResourceExt::name_any);
    Ok(items)
}
