//! Shares the gateways of a release, so that every member is an endpoint of their Services.
//!
//! The chart writes each gateway once and unshared. Here it gets a sibling for each further member:
//! `main` stays, with its ID and SAs, and `main.1`, `main.2` and so on are added. Each has an
//! EndpointSlice, which leads to the pod that serves it.

use super::{
    fragment::{Entry, Fragment},
    source::Source,
};
use crate::{
    member::LocalMember,
    release::{MAX_MEMBERS, Release},
};
use evergate_proto::admin::{Member, MemberStage};
use std::collections::BTreeSet;
use tonic::Status;

/// Shares the gateways of the sources that ask for it.
/// Returns the number of pods that the siblings were made for.
pub(super) async fn share(
    sources: &mut [Source],
    member: &LocalMember,
    release: &Release,
) -> Result<Option<u32>, Status> {
    if !sources.iter().any(|source| source.shares_gateways) {
        return Ok(None);
    }
    let pods = pods(&member.members().await?, release);
    let existing = member.gateway_names().await?;
    for source in sources.iter_mut().filter(|source| source.shares_gateways) {
        for fragment in source.offer.versions.iter_mut().flatten() {
            add(fragment, pods, &existing);
        }
    }
    Ok(Some(pods))
}

/// The number of the StatefulSet's pods that are members.
pub(super) fn pods(members: &[Member], release: &Release) -> u32 {
    let admitted = members.iter().filter(|m| m.stage() != MemberStage::Invited);
    let count = admitted.filter_map(|m| release.ordinal(&m.name)).count();
    u32::try_from(count).unwrap_or(MAX_MEMBERS)
}

/// Makes each gateway shared, with a sibling for each further pod. A sibling that exists stays when
/// the cluster shrinks, because its SAs would end with it.
fn add(fragment: &mut Fragment, pods: u32, existing: &BTreeSet<String>) {
    let mut siblings = Vec::new();
    let entries = fragment.entries.iter_mut();
    for gateway in entries.filter(|entry| entry.table == "gateways") {
        let Some(keys) = gateway.value.as_table_mut() else {
            continue;
        };
        keys.insert("shared".to_owned(), true.into());
        for number in 1..MAX_MEMBERS {
            let name = format!("{}.{number}", gateway.name);
            if number < pods || existing.contains(&name) {
                siblings.push(Entry {
                    name,
                    ..gateway.clone()
                });
            }
        }
    }
    fragment.entries.extend(siblings);
}

#[cfg(test)]
mod tests {
    use super::{super::document::Document, *};
    use evergate_ike::policy::GatewayConfig;
    use std::path::Path;

    const CHART: &str = "[gateways.main]\nouter = ['192.0.2.2/32']\n\
        forwarded = { ike_port = 10500, nat_port = 14500 }";

    /// The gateways as a member reads them.
    fn gateways(fragment: &Fragment) -> Vec<GatewayConfig> {
        let document = Document::new(&[(0, fragment)]);
        document.validate(Path::new("/")).unwrap().0.gateways
    }

    fn shared(pods: u32, existing: &[&str]) -> Vec<GatewayConfig> {
        let mut fragment = Fragment::parse(CHART).unwrap();
        let existing = existing.iter().map(|name| (*name).to_owned()).collect();
        add(&mut fragment, pods, &existing);
        gateways(&fragment)
    }

    #[test]
    fn a_gateway_keeps_its_id_when_it_is_shared() {
        let before = gateways(&Fragment::parse(CHART).unwrap());
        let after = shared(3, &["main"]);
        assert_eq!(after[0].id, before[0].id);
        for sibling in &after {
            assert!(sibling.shared);
            assert_eq!(sibling.outer, before[0].outer);
            assert_eq!(sibling.forwarded, before[0].forwarded);
        }
    }

    #[test]
    fn siblings_come_with_pods_and_do_not_go_with_them() {
        let names = |pods, existing: &[&str]| {
            let names = shared(pods, existing).into_iter().map(|g| g.name);
            names.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(1, &["main"]), "main");
        assert_eq!(names(3, &["main"]), "main main.1 main.2");
        assert_eq!(names(1, &["main.1", "main.2"]), "main main.1 main.2");
        assert_eq!(names(1, &["removed.1"]), "main");
        // The chart has no EndpointSlice for more.
        assert_eq!(shared(9, &[]).len(), 7);
    }

    #[test]
    fn arbiters_invitations_and_other_hosts_get_no_sibling() {
        let names = ["vpn-0", "vpn-1", "vpn-2", "vpn-arbiter-0", "other"];
        let mut members = names.map(|name| Member {
            name: name.to_owned(),
            ..Member::default()
        });
        members[2].set_stage(MemberStage::Invited);
        assert_eq!(pods(&members, &Release::example()), 2);
    }
}
