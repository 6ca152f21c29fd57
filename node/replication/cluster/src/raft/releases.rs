//! The releases that the members run. They are asked by a greeting, which arbiters answer too.

use super::{MemberStatus, bootstrap::key_check, generation_guard::to_proto};
use crate::Replica;
use bytes::Bytes;
use evergate_proto::cluster::HelloRequest;
use evergate_state::FormatVersion;
use futures::future::join_all;
use std::collections::BTreeMap;

/// The release of this program.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The program that a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its version number, such as `0.3.0`.
    pub number: String,
    /// The highest version of the replicated format that it supports.
    pub format_version: FormatVersion,
}

impl Replica {
    /// Asks all members for their release. Returns it by the member's name, or `None` for a member
    /// that does not answer within a second.
    pub async fn releases(&self) -> BTreeMap<String, Option<Release>> {
        let members = self.cluster().members();
        let releases = join_all(members.iter().map(|member| self.release_of(member))).await;
        let names = members.into_iter().map(|member| member.name);
        names.zip(releases).collect()
    }

    async fn release_of(&self, member: &MemberStatus) -> Option<Release> {
        let cluster = self.cluster();
        if member.name == cluster.name() {
            return Some(Release {
                number: RELEASE.to_owned(),
                format_version: self.format_version(),
            });
        }
        let peers = cluster.0.peers.clone()?;
        let node = member.node();
        let request = HelloRequest {
            key_check: key_check(&self.keys().0),
            members: Bytes::new(),
            node: cluster.id(),
            generation: Some(to_proto(cluster.generation())),
        };
        let asked = async move {
            let mut peer = peers.member(&node);
            Ok(peer.hello(request).await.ok())
        };
        let reply = cluster.spawn(asked).await.ok()??;
        Some(Release {
            number: reply.release,
            format_version: FormatVersion(u16::try_from(reply.format_version).ok()?),
        })
    }
}
