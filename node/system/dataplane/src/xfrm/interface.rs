//! The XFRM interface. Packets routed into it match only kernel policies with the same `if_id`.
//!
//! The interface is limited to single segments, so each counted packet uses exactly one sequence
//! number.

use evergate_host::{HostError, refused, rtnl::Rtnl};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    RouteNetlinkMessage,
    link::{InfoData, InfoKind, InfoXfrm, LinkAttribute, LinkInfo, LinkMessage},
};
use std::io;

/// Creates the interface in the calling thread's network namespace, or adopts one left by an
/// earlier process.
pub(super) fn make(name: &str, if_id: u32) -> Result<(), HostError> {
    let mut rtnl = Rtnl::open().map_err(|e| refused("open netlink socket", e))?;
    let mut link = LinkMessage::default();
    link.attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Xfrm),
            LinkInfo::Data(InfoData::Xfrm(vec![InfoXfrm::IfId(if_id)])),
        ]),
    ];
    let made = rtnl.request(
        RouteNetlinkMessage::NewLink(link),
        NLM_F_CREATE | NLM_F_EXCL,
    );
    let what = format!("create XFRM interface {name}");
    match made {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
            ensure_ours(&mut rtnl, name, if_id)?;
        }
        other => other.map_err(|e| refused(&what, e))?,
    }
    let mut limit = LinkMessage::default();
    limit.header.index = nix::net::if_::if_nametoindex(name)
        .map_err(|e| refused(&format!("find device {name}"), e.into()))?;
    limit.attributes = vec![LinkAttribute::GsoMaxSegs(1)];
    rtnl.request(RouteNetlinkMessage::SetLink(limit), 0)
        .map_err(|e| refused(&format!("limit {name} to single segments"), e))
}

/// Removes the interface. A device of this name that is not ours stays.
pub(super) fn remove(name: &str, if_id: u32) -> Result<(), HostError> {
    let mut rtnl = Rtnl::open().map_err(|e| refused("open netlink socket", e))?;
    if ensure_ours(&mut rtnl, name, if_id).is_err() {
        return Ok(());
    }
    let mut link = LinkMessage::default();
    link.attributes = vec![LinkAttribute::IfName(name.to_owned())];
    rtnl.request(RouteNetlinkMessage::DelLink(link), 0)
        .map_err(|e| refused(&format!("remove XFRM interface {name}"), e))
}

/// Checks that an existing device matches the one we would create.
fn ensure_ours(rtnl: &mut Rtnl, name: &str, if_id: u32) -> Result<(), HostError> {
    let mut question = LinkMessage::default();
    question.attributes = vec![LinkAttribute::IfName(name.to_owned())];
    let there = rtnl.get(RouteNetlinkMessage::GetLink(question));
    let there = there.map_err(|e| refused(&format!("query device {name}"), e))?;
    let attributes = match there {
        Some(RouteNetlinkMessage::NewLink(link)) => link.attributes,
        _ => Vec::new(),
    };
    let ours = |info: &LinkInfo| matches!(info, LinkInfo::Data(InfoData::Xfrm(data)) if data.contains(&InfoXfrm::IfId(if_id)));
    let is_ours = attributes
        .iter()
        .any(|a| matches!(a, LinkAttribute::LinkInfo(infos) if infos.iter().any(ours)));
    if is_ours {
        return Ok(());
    }
    let what =
        format!("create XFRM interface {name} with if_id {if_id}: another device has the name");
    Err(refused(&what, io::ErrorKind::AlreadyExists.into()))
}
