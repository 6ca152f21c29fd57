//! The Secret by which a cluster tells pods whether they belong to it.

use crate::api::{ApiError, ApiServer};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{ResourceExt, api::PostParams};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The key of the roster in its Secret.
const KEY: &str = "roster.json";

/// The members of a cluster and those invited to it. Empty until the cluster has formed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// The members that need no token.
    pub(super) members: BTreeSet<String>,
    /// The tokens of the invited members, by name.
    pub(super) invitations: BTreeMap<String, Invitation>,
}

/// A join token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Invitation {
    pub(super) token: String,
    /// Issue time, in seconds since the Unix epoch.
    pub(super) issued: i64,
}

/// The roster's Secret in the version that was read.
pub(super) struct RosterSecret(Secret);

impl RosterSecret {
    pub(super) async fn read(api: &ApiServer) -> Result<Self, ApiError> {
        let secrets = api.objects();
        let name = api.release.object("membership");
        let read = api.call("read the roster", secrets.get(&name));
        read.await.map(Self)
    }

    /// The Secret's contents. Anything unreadable counts as empty, and the leader overwrites it.
    pub(super) fn roster(&self) -> Roster {
        let bytes = self.0.data.as_ref().and_then(|data| data.get(KEY));
        let roster = bytes.and_then(|bytes| serde_json::from_slice(&bytes.0).ok());
        roster.unwrap_or_default()
    }

    /// Replaces this version.
    pub(super) async fn replace(mut self, api: &ApiServer, roster: &Roster) -> anyhow::Result<()> {
        self.0.data = Some([(KEY.to_owned(), ByteString(serde_json::to_vec(roster)?))].into());
        let secrets = api.objects();
        let name = self.0.name_any();
        let options = PostParams::default();
        let replaced = secrets.replace(&name, &options, &self.0);
        api.call("write the roster", replaced).await?;
        Ok(())
    }
}
