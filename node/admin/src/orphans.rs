//! SAs that a policy does not provide for any more. They stay up until they are closed or rekeyed,
//! so whoever changes the policy is told of them.

use evergate_ike::{
    policy::{ChildConfig, Connection, Policy},
    record::{ChildRecord, ChildState, Record},
};
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use evergate_proto::admin::{OrphanKind, Orphans};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Maximum number of SPIs in a response.
const MAX_SPIS: usize = 10_000;

/// Finds the orphans among these SAs, by connection and child.
pub(crate) fn find(policy: &Policy, sas: &[Arc<Record>]) -> Vec<Orphans> {
    let connections = policy.connections.iter();
    let connections: HashMap<&str, &Connection> = connections.map(|c| (&c.name[..], c)).collect();
    let mut found: BTreeMap<(&str, &str), Orphans> = BTreeMap::new();
    let mut room = 0..MAX_SPIS;
    for record in sas.iter().filter(|r| r.identities().is_some()) {
        let Some(connection) = connections.get(&record.connection[..]) else {
            note(&mut found, OrphanKind::Connection, (&record.connection, ""));
            continue;
        };
        let children = record.children().iter();
        for child in children.filter(|c| c.state == ChildState::Live) {
            let kind = match connection.child(&child.name) {
                None => OrphanKind::Child,
                Some(config) if exceeds(child, &policy.local_ts(&**record, config), config) => {
                    OrphanKind::Selectors
                }
                Some(_) => continue,
            };
            let orphans = note(&mut found, kind, (&record.connection, &child.name));
            orphans.spis.extend(room.next().map(|_| child.spi_in));
        }
    }
    found.into_values().collect()
}

/// Counts an SA of a connection and child.
fn note<'a, 'f>(
    found: &'f mut BTreeMap<(&'a str, &'a str), Orphans>,
    kind: OrphanKind,
    (connection, child): (&'a str, &'a str),
) -> &'f mut Orphans {
    let orphans = found.entry((connection, child)).or_insert_with(|| Orphans {
        kind: kind.into(),
        connection: connection.to_owned(),
        child: child.to_owned(),
        count: 0,
        spis: Vec::new(),
    });
    orphans.count += 1;
    orphans
}

/// Whether a Child SA carries traffic that its child does not have. `dynamic` may be any host.
fn exceeds(child: &ChildRecord, local: &[SelectorTemplate], config: &ChildConfig) -> bool {
    let within = |carried: &[TrafficSelector], templates: &[SelectorTemplate]| {
        carried.iter().all(|ts| {
            let mut allowed = templates.iter().flat_map(|t| t.resolve(&[ts.start]));
            allowed.any(|allowed| allowed.contains(ts))
        })
    };
    let is_covered = within(&child.local_ts, local) && within(&child.remote_ts, &config.remote_ts);
    !(child.mode.is_transport() || is_covered)
}
