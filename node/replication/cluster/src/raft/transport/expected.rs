//! The calling end's check of the member that it has reached (invariant 15).

use super::client::Purpose;
use crate::raft::{
    member_list::{KnownMembers, MemberList, Peer},
    types::RaftNode,
};
use evergate_interconnect::{BoxStream, UntilRevoked, enrolment::KeyPin, tls::Tls};
use rustls::pki_types::ServerName;
use std::{io, sync::Arc};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Placeholder for an unknown member name.
pub(super) const UNKNOWN_NAME: &str = "member.invalid";

/// What the other end of a connection must be, beyond having a certificate of the cluster CA.
#[derive(Clone)]
pub(super) struct Expected {
    /// The member's name, or [`UNKNOWN_NAME`].
    pub(super) name: String,
    pub(super) purpose: Purpose,
    /// The keys that a join token vouches for, which count while this host is no member.
    pub(super) pins: Vec<KeyPin>,
}

impl Expected {
    /// Runs the handshake. Nothing is sent to a host that is not the expected one, and the
    /// connection ends when the host no longer is.
    pub(super) async fn secure(
        self,
        link: BoxStream,
        tls: &Tls,
        known: &KnownMembers,
    ) -> io::Result<UntilRevoked<TlsStream<BoxStream>>> {
        let configs = tls.configs();
        let config = match self.purpose {
            _ if self.name == UNKNOWN_NAME => &configs.any_member_client,
            Purpose::Lease => &configs.lease_client,
            Purpose::Relay => &configs.relay_client,
            _ => &configs.client,
        };
        let name = ServerName::try_from(self.name.clone()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::clone(config))
            .connect(name, link)
            .await?;
        let chain = stream.get_ref().1.peer_certificates();
        let chain = chain.unwrap_or_default().to_vec();
        let peer = Peer::of(&chain)?;
        let check_key = known.key_check(move |list| self.judge(&peer, list));
        UntilRevoked::new(stream, chain, tls, check_key)
    }

    fn judge(&self, peer: &Peer, list: &MemberList) -> Result<(), &'static str> {
        let is_meant = |node: &&RaftNode| [UNKNOWN_NAME, &node.name].contains(&&*self.name);
        let is_listed = list.nodes.iter().filter(is_meant).any(|node| peer.is(node));
        if peer.key.is_arbiter && !self.purpose.suits_arbiter() {
            Err("it is an arbiter's")
        } else if list.has_keys() {
            is_listed.ok_or("the cluster does not list its key for that member")
        } else if self.pins.is_empty() || self.pins.contains(&peer.key.digest.into()) {
            Ok(())
        } else {
            Err(
                "the join token does not vouch for its key; a member that has joined before needs no join_token_file",
            )
        }
    }
}
