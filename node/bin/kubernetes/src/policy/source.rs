//! The Kubernetes objects that make up the policy.

use super::{
    document::Offer,
    fragment::{Fragment, FragmentError},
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
    /// The text of a ConfigMap that cannot be parsed, in lower case.
    pub(super) unreadable: Option<String>,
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
            Some(resource) => format!("{:?} {:?}", self.object.uid, resource.generation),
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
        keys.map(|(key, text)| {
            let fragment = Fragment::parse(text);
            Self {
                kind: Kind::ConfigMap(key.clone()),
                object: reference(map),
                unreadable: fragment.is_err().then(|| text.to_lowercase()),
                shares_gateways: map.annotations().contains_key(SHARES_GATEWAYS),
                offer: Offer {
                    versions: vec![fragment],
                    essential: true,
                },
                resource: None,
            }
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
        let resource = ResourceState {
            generation: object.meta().generation,
            spec: serde_json::to_value(object.spec()).map_or_else(|_| String::new(), compact),
            status: object.status().cloned().unwrap_or_default(),
        };
        let earlier = resource.status.last_accepted_spec.as_deref();
        let earlier = earlier.filter(|_| !resource.is_settled());
        let earlier = earlier.and_then(|json| serde_json::from_str(json).ok());
        let specs = [object.spec()].into_iter().chain(&earlier);
        Self {
            kind,
            object: reference(object),
            offer: Offer {
                versions: specs.map(|s| fragment(&object.name_any(), s)).collect(),
                essential: false,
            },
            resource: Some(resource),
            unreadable: None,
            shares_gateways: false,
        }
    }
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
    let mut pools: Vec<Source> = pools.iter().map(pool).collect();
    // Of two pools that overlap the later is refused, which must be the one that has changed.
    pools.sort_by_key(|pool| {
        !pool
            .resource
            .as_ref()
            .is_some_and(ResourceState::is_settled)
    });
    sources.extend(pools);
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
