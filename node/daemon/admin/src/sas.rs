//! Lists of IKE SAs: filters, pages and field masks. A list is made as fast as it is read, and
//! holds one piece of the state at a time.

use crate::{forward, listing, observed::ClusterView};
use evergate_api::{
    AdminError,
    search::{self, Search},
    walk,
};
use evergate_ike::{
    identity::IdPattern,
    policy::{barred_user, user_name},
    record::{Phase, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_monitor::Monitor;
use evergate_proto::{
    FieldMask,
    admin::{ChildSa, IkeSa, ListSasRequest},
    forward::ObserveRequest,
};
use evergate_state::State;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

/// Parses a field that holds an address or a network.
pub(crate) fn network(field: &'static str, text: &str) -> Result<IpNet, AdminError> {
    let parsed = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| AdminError::field(field, format_args!("{text:?} is no address or network")))
}

/// Parses the field `identity`.
pub(crate) fn pattern(text: Option<&str>) -> Result<Option<IdPattern>, AdminError> {
    let parsed = text.map(str::parse).transpose();
    parsed.map_err(|error| AdminError::field("identity", error))
}

/// The conditions of a request.
struct Filter {
    request: ListSasRequest,
    identity: Option<IdPattern>,
    address: Option<IpNet>,
    gateways: Option<BTreeSet<GatewayId>>,
    search: Search,
    /// The name by which the cluster knows the user.
    user: Option<String>,
}

impl Filter {
    fn new(node: &MemberContext, request: ListSasRequest) -> Result<Self, AdminError> {
        let address = request.address.as_deref();
        let user = request.user.as_deref();
        search::check_length("user", user.unwrap_or_default())?;
        Ok(Self {
            search: Search::new(&request.search)?,
            user: user.map(|name| user_name(name).unwrap_or_else(|| name.to_owned())),
            identity: pattern(request.identity.as_deref())?,
            address: address.map(|text| network("address", text)).transpose()?,
            gateways: gateways(node, &request)?,
            request,
        })
    }

    fn admits(&self, record: &Record, buffer: &mut String) -> bool {
        let request = &self.request;
        let of_phase = match &record.phase {
            Phase::Established(_) => true,
            Phase::Closed(_) => request.closed && !request.established_only,
            _ => !request.established_only,
        };
        let is_peer = |id: &IdPattern| {
            record
                .identities()
                .is_some_and(|(_, peer)| id.matches(peer))
        };
        let is_in = |net: IpNet| {
            net.contains(&record.path.remote.ip())
                || record.peer_vips().iter().any(|a| net.contains(a))
        };
        of_phase
            && request.after.is_none_or(|id| record.id.0 > id)
            && request
                .connection
                .as_ref()
                .is_none_or(|name| record.connection == *name)
            && self
                .gateways
                .as_ref()
                .is_none_or(|all| all.contains(&record.gateway))
            && self.identity.as_ref().is_none_or(is_peer)
            && self.address.is_none_or(is_in)
            && self
                .user
                .as_deref()
                .is_none_or(|name| is_of_user(record, name))
            && self.search.finds_sa(record, buffer)
    }
}

/// Whether an SA has a login under this name, or would end if this user were disabled.
fn is_of_user(record: &Record, name: &str) -> bool {
    let Phase::Established(e) = &record.phase else {
        return false;
    };
    let login = e.login.as_deref();
    login.is_some_and(|login| login.user == name)
        || barred_user(&e.remote_id, login, &e.proof, |n| n == name).is_some()
}

/// The gateways that a request is limited to, by their name and by their owner.
fn gateways(
    node: &MemberContext,
    request: &ListSasRequest,
) -> Result<Option<BTreeSet<GatewayId>>, AdminError> {
    let name = request.gateway.as_ref();
    let member = request.member.as_ref();
    if name.is_none() && member.is_none() {
        return Ok(None);
    }
    node.replica.read(|state| {
        let named = name.map(|name| {
            let found = state.policy().gateways.iter().find(|g| g.name == *name);
            found.ok_or_else(|| AdminError::NotFound(format!("there is no gateway {name:?}")))
        });
        let named = named.transpose()?;
        if let Some(member) = member.filter(|member| state.member(member).is_none()) {
            return Err(AdminError::NotFound(format!(
                "there is no member {member:?}"
            )));
        }
        let wanted = state.gateways().filter(|(id, gateway)| {
            let owner = gateway.owner.as_ref().map(|owner| &owner.member);
            named.is_none_or(|g| g.id == *id) && (member.is_none() || member == owner)
        });
        Ok(Some(wanted.map(|(id, _)| id).collect()))
    })
}

/// Moves one field from a message to another.
type Move<T> = fn(&mut T, &mut T);

/// A message whose fields a mask can name.
trait Maskable: Default {
    fn field(name: &str) -> Option<Move<Self>>;

    /// The message with only these fields.
    fn masked(mut self, fields: &[Move<Self>]) -> Self {
        let mut kept = Self::default();
        fields.iter().for_each(|take| take(&mut self, &mut kept));
        kept
    }
}

macro_rules! maskable {
    ($message:ident: $($field:ident)*) => {
        impl Maskable for $message {
            fn field(name: &str) -> Option<Move<Self>> {
                // A field that is added to the message but not to the list fails to compile here.
                let _ = |Self { $($field: _),* }| ();
                match name {
                    $(stringify!($field) => Some(|from, to| to.$field = std::mem::take(&mut from.$field)),)*
                    _ => None,
                }
            }
        }
    };
}

maskable! {
    IkeSa: id remote_spi initiator connection phase local remote local_id remote_id suite nat_local
    nat_remote created_ms authenticated_ms rekey_at_ms expires_at_ms peer_vips our_vips revision
    inbound_next outbound_next children member tcp downgrade_prevention crash_detection redirectable
    resumed ticket_expires_at_ms user groups observed
}

maskable! {
    ChildSa: name spi_in spi_out state suite local_ts remote_ts created_ms rekey_at_ms expires_at_ms
    stats transport iptfs per_cpu cpu wesp aliases
}

/// The fields that a caller wants. An empty list stands for all.
#[derive(Default)]
struct Mask {
    ike: Vec<Move<IkeSa>>,
    child: Vec<Move<ChildSa>>,
    /// Whether statistics are wanted. They cost a request to the data plane, or to another member.
    has_stats: bool,
    /// Whether observations are wanted. They cost a request to each member.
    has_observed: bool,
}

impl Mask {
    fn new(mask: Option<&FieldMask>) -> Result<Self, AdminError> {
        let paths = mask.iter().flat_map(|mask| &mask.paths);
        let paths: BTreeSet<&str> = paths.map(String::as_str).collect();
        let unknown =
            |path| AdminError::field("read_mask", format_args!("IkeSa has no field {path:?}"));
        let mut mask = Self::default();
        let mut own = BTreeSet::new();
        mask.has_stats =
            paths.is_empty() || paths.contains("children") || paths.contains("children.stats");
        mask.has_observed = paths.is_empty() || paths.contains("observed");
        for path in paths.iter().copied() {
            own.insert("id");
            let Some(name) = path.strip_prefix("children.") else {
                own.insert(path);
                continue;
            };
            let field = ChildSa::field(name).ok_or_else(|| unknown(path))?;
            own.insert("children");
            if !paths.contains("children") {
                mask.child.push(field);
            }
        }
        for name in own {
            mask.ike
                .push(IkeSa::field(name).ok_or_else(|| unknown(name))?);
        }
        Ok(mask)
    }

    fn apply(&self, mut sa: IkeSa) -> IkeSa {
        if !self.child.is_empty() {
            let children = sa.children.into_iter();
            sa.children = children.map(|child| child.masked(&self.child)).collect();
        }
        if self.ike.is_empty() {
            sa
        } else {
            sa.masked(&self.ike)
        }
    }
}

/// A listing in progress.
struct Listing {
    node: Arc<MemberContext>,
    monitor: Arc<Monitor>,
    pieces: BoxStream<'static, Vec<Arc<Record>>>,
    filter: Filter,
    mask: Mask,
    /// Room left on the page.
    left: usize,
    /// Members whose counters are not waited for again.
    silent: BTreeSet<String>,
    /// Likewise for observations.
    unobserved: BTreeSet<String>,
}

impl Listing {
    async fn next_piece(&mut self) -> Option<Vec<IkeSa>> {
        if self.left == 0 {
            return None;
        }
        let mut records = self.pieces.next().await?;
        let mut buffer = String::new();
        records.retain(|record| self.filter.admits(record, &mut buffer));
        if records.is_empty() {
            return Some(Vec::new());
        }
        records.truncate(self.left);
        self.left -= records.len();
        let mut counters = match self.filter.request.count_everywhere && self.mask.has_stats {
            true => forward::counters(&self.node, &records, &mut self.silent).await,
            false => HashMap::new(),
        };
        let mut view = None;
        if self.mask.has_observed {
            let request = ObserveRequest {
                sas: records.iter().map(|record| record.id.0).collect(),
                connections: Vec::new(),
            };
            view = Some(
                ClusterView::details(&self.node, &self.monitor, request, &mut self.unobserved)
                    .await,
            );
        }
        let mut sas = Vec::with_capacity(records.len());
        let owners = walk::piece(&self.node.replica, owners).await;
        for record in &records {
            let mut sa = listing::ike_sa(&self.node, record);
            sa.observed = view.as_ref().map(|view| view.sa(sa.id));
            sa.member = owners.get(&record.gateway).cloned().unwrap_or_default();
            for child in sa.children.iter_mut().filter(|_| self.mask.has_stats) {
                let elsewhere = counters.remove(&child.spi_in);
                child.stats = elsewhere.or_else(|| listing::counted(&self.node, child.spi_in));
            }
            sas.push(self.mask.apply(sa));
            tokio::task::consume_budget().await;
        }
        Some(sas)
    }
}

/// The member that owns each gateway.
fn owners(state: &State) -> BTreeMap<GatewayId, String> {
    let all = state.gateways();
    all.filter_map(|(id, gateway)| Some((id, gateway.owner.as_ref()?.member.clone())))
        .collect()
}

/// The IKE SAs that a request asks for.
pub(crate) fn list(
    node: &Arc<MemberContext>,
    monitor: &Arc<Monitor>,
    request: ListSasRequest,
) -> Result<BoxStream<'static, IkeSa>, AdminError> {
    let after = request.after.map(SaId);
    let pieces = match (request.ike, request.connection.clone()) {
        (Some(id), _) => {
            let only = node.replica.read(|state| state.sa(SaId(id)).cloned());
            stream::iter([Vec::from_iter(only)]).boxed()
        }
        (None, Some(connection)) => walk::sas_for(node, connection, after).boxed(),
        (None, None) => walk::sas(node, after).boxed(),
    };
    let listing = Listing {
        node: Arc::clone(node),
        monitor: Arc::clone(monitor),
        pieces,
        mask: Mask::new(request.read_mask.as_ref())?,
        unobserved: BTreeSet::new(),
        left: walk::page(request.page_size),
        filter: Filter::new(node, request)?,
        silent: BTreeSet::new(),
    };
    let pieces = stream::unfold(listing, |mut listing| async move {
        Some((listing.next_piece().await?, listing))
    });
    Ok(pieces.flat_map(stream::iter).boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ID, the remote address, and the name and SPI of each child.
    type Kept = (u64, String, Vec<(String, u32)>);

    fn masked(paths: &[&str]) -> Result<Kept, AdminError> {
        let paths = paths.iter().map(|path| (*path).to_owned()).collect();
        let child = ChildSa {
            name: "net".into(),
            spi_in: 9,
            ..ChildSa::default()
        };
        let sa = IkeSa {
            id: 7,
            remote: "r".into(),
            children: vec![child],
            ..IkeSa::default()
        };
        let sa = Mask::new(Some(&FieldMask { paths }))?.apply(sa);
        let children = sa.children.into_iter().map(|c| (c.name, c.spi_in));
        Ok((sa.id, sa.remote, children.collect()))
    }

    #[test]
    fn an_sa_belongs_to_the_user_whose_name_is_its_identity() {
        use evergate_ike::{identity::Identity, record::Established, samples};
        let phase = Phase::Established(Box::new(Established {
            remote_id: Identity::Email("ada@example.org".into()),
            ..samples::established(vec![])
        }));
        let record = samples::record(1, phase);
        assert!(is_of_user(&record, "ada@example.org"));
        assert!(!is_of_user(&record, "da@example.org"));
    }

    #[test]
    fn statistics_are_fetched_only_if_they_are_kept() {
        let has_stats = |paths: &[&str]| {
            let paths = paths.iter().map(|path| (*path).to_owned()).collect();
            Mask::new(Some(&FieldMask { paths })).unwrap().has_stats
        };
        assert!(has_stats(&[]) && has_stats(&["children"]) && has_stats(&["children.stats"]));
        assert!(!has_stats(&["remote", "children.name"]));
    }

    #[test]
    fn a_mask_keeps_the_id_and_what_it_names() {
        let whole = vec![("net".to_owned(), 9)];
        assert_eq!(masked(&[]), Ok((7, "r".into(), whole.clone())));
        assert_eq!(
            masked(&["remote", "remote", "id"]),
            Ok((7, "r".into(), vec![]))
        );
        assert_eq!(
            masked(&["children.spi_in"]),
            Ok((7, String::new(), vec![(String::new(), 9)]))
        );
        assert_eq!(
            masked(&["children.name", "children"]),
            Ok((7, String::new(), whole))
        );
        for wrong in [
            "",
            "key",
            "children.",
            "remote.port",
            "children.stats.bytes_in",
        ] {
            assert!(masked(&[wrong]).is_err(), "{wrong}");
        }
    }
}
