//! Makes a test packet arrive on any interface, without a change to that interface: the packet is
//! written to a temporary TUN device, from which a `mirred` action of tc redirects it.

use super::Packet;
use crate::{rtnl::Rtnl, sys};
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::{
    RouteNetlinkMessage,
    link::{AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute, LinkFlags, LinkMessage},
    tc::{
        TcAction, TcActionAttribute, TcActionMirrorOption, TcActionOption, TcActionType,
        TcAttribute, TcFilterU32Option, TcHandle, TcMessage, TcMirror, TcMirrorActionType,
        TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
    },
};
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Socket, Type};
use std::{
    fs::File,
    io::{self, Write},
    net::SocketAddr,
    os::fd::AsFd,
};

const DEVICE: &str = "evergate-trace";

/// Lets a packet arrive on `input`, or else sends it as this host.
pub(super) fn inject(packet: &Packet, cookie: &[u8; 8], input: Option<&str>) -> io::Result<()> {
    let bytes = packet.bytes(cookie);
    let Some(input) = input else {
        let to = SocketAddr::new(packet.destination.ip(), 0);
        let socket = Socket::new(
            Domain::for_address(to),
            Type::RAW,
            Some(libc::IPPROTO_RAW.into()),
        )?;
        socket.bind(&SocketAddr::new(packet.source.ip(), 0).into())?;
        return socket.send_to(&bytes, &to.into()).map(drop);
    };
    let mut tun = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    sys::create_tun(tun.as_fd(), DEVICE)?;
    let device = if_nametoindex(DEVICE)?;
    let mut kernel = Rtnl::open()?;
    bring_up(&mut kernel, device)?;
    redirect(&mut kernel, device, if_nametoindex(input)?).map_err(|error| {
        io::Error::other(format!(
            "the kernel lacks sch_ingress, cls_u32 or act_mirred: {error}"
        ))
    })?;
    tun.write_all(&bytes)
}

fn bring_up(kernel: &mut Rtnl, device: u32) -> io::Result<()> {
    let mut link = LinkMessage::default();
    link.header.index = device;
    let mut quiet = link.clone();
    let no_address = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    quiet
        .attributes
        .push(LinkAttribute::AfSpecUnspec(vec![no_address]));
    // This fails on a host without IPv6.
    let _ = kernel.request(RouteNetlinkMessage::SetLink(quiet), 0);
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    kernel.request(RouteNetlinkMessage::SetLink(link), 0)
}

/// Lets all that arrives on one interface arrive on another instead.
fn redirect(kernel: &mut Rtnl, from: u32, to: u32) -> io::Result<()> {
    const ALL_PROTOCOLS: u16 = 3;
    let mut qdisc = TcMessage::with_index(from.cast_signed());
    qdisc.header.parent = TcHandle::INGRESS;
    qdisc.header.handle = TcHandle::from(0xffff_0000);
    qdisc.attributes.push(TcAttribute::Kind("ingress".into()));

    let mut mirror = TcMirror::default();
    mirror.generic.action = TcActionType::Stolen;
    mirror.eaction = TcMirrorActionType::IngressRedir;
    mirror.ifindex = to;
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind("mirred".into()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Parms(
            mirror,
        ))]),
    ];
    let mut everything = TcU32Selector::default();
    everything.flags = TcU32SelectorFlags::Terminal;
    everything.nkeys = 1;
    everything.keys = vec![TcU32Key::default()];
    let options = [
        TcFilterU32Option::Selector(everything),
        TcFilterU32Option::Action(vec![action]),
    ];

    let mut filter = TcMessage::with_index(from.cast_signed());
    filter.header.parent = qdisc.header.handle;
    filter.header.info = ALL_PROTOCOLS.to_be().into();
    filter.attributes = vec![
        TcAttribute::Kind("u32".into()),
        TcAttribute::Options(options.map(TcOption::U32).into()),
    ];
    kernel.request(RouteNetlinkMessage::NewQueueDiscipline(qdisc), NLM_F_CREATE)?;
    kernel.request(RouteNetlinkMessage::NewTrafficFilter(filter), NLM_F_CREATE)
}
