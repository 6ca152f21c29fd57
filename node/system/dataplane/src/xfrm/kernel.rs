//! Netlink requests for the kernel's states and policies.

use super::{
    Tag, algorithms,
    policies::{self, XfrmPolicyId, XfrmRule},
    states::{StateId, StateReport},
    thresholds::{self, FamilyThresholds},
};
use evergate_catalog::log;
use evergate_host::rtnl::{self, NetlinkClient};
use netlink_packet_core::{NLM_F_REPLACE, NetlinkMessage, NetlinkPayload};
use netlink_packet_xfrm::{
    NewAsyncEventMessage, XFRMNLGRP_SA, XfrmAttrs, XfrmMessage, policy, state,
};
use netlink_sys::{Socket, protocols::NETLINK_XFRM};
use std::io;
use zeroize::Zeroizing;

/// The kernel's side of IPsec, in one network namespace.
pub(super) struct XfrmSocket {
    requests: NetlinkClient<XfrmMessage>,
    tag: Tag,
}

/// Listens for state deletions. The listener receives every deletion, including the keys, so it
/// should be short-lived and drained after each deletion.
pub(super) struct DeletionListener(Option<Socket>);

impl DeletionListener {
    /// Opens a listener in the calling thread's network namespace. If that fails, states are still
    /// removed, but their final values are unknown.
    pub(super) fn open() -> Self {
        let opened = Self::listen();
        if let Err(error) = &opened {
            log!(XfrmCountersIncomplete, %error, "cannot subscribe to the final counters of XFRM states");
        }
        Self(opened.ok())
    }

    fn listen() -> io::Result<Socket> {
        rtnl::listen(NETLINK_XFRM, &[XFRMNLGRP_SA])
    }
}

impl XfrmSocket {
    /// Opens the socket in the network namespace of the calling thread.
    pub(super) fn open(tag: Tag) -> io::Result<Self> {
        Ok(Self {
            requests: NetlinkClient::open_for(NETLINK_XFRM)?,
            tag,
        })
    }

    /// Adds a state. Replaces an existing one of ours, which is an embryonic state created by an
    /// earlier packet.
    pub(super) fn add_state(&mut self, message: state::ModifyMessage) -> io::Result<()> {
        let id = StateId::of_info(&message.user_sa_info);
        let mut again = message.clone();
        let added = self.send_state(XfrmMessage::AddSa(message));
        let exists = |e: &io::Error| e.kind() == io::ErrorKind::AlreadyExists;
        let cleared = match added.as_ref().is_err_and(exists) {
            true => self.remove_if_ours(id),
            false => Ok(false),
        };
        if let Ok(true) = cleared {
            return self.send_state(XfrmMessage::AddSa(again));
        }
        // Wipe the keys regardless of the outcome.
        algorithms::wipe(&mut again.nlas);
        cleared.and(added)
    }

    /// Removes a state if it is ours, and returns whether it was.
    fn remove_if_ours(&mut self, id: StateId) -> io::Result<bool> {
        let ours = self.state(id)?.is_some_and(|t| self.tag.owns(t.if_id));
        if ours {
            self.remove_state(id)?;
        }
        Ok(ours)
    }

    /// Updates the limits and encapsulation ports of an existing state.
    pub(super) fn update_state(&mut self, message: state::ModifyMessage) -> io::Result<()> {
        self.send_state(XfrmMessage::UpdateSa(message))
    }

    /// Overwrites the sequence number and counters of a state, between two packets.
    pub(super) fn set_counters(&mut self, message: NewAsyncEventMessage) -> io::Result<()> {
        self.requests
            .request(XfrmMessage::NewAsyncEvent(message), NLM_F_REPLACE)
    }

    fn send_state(&mut self, message: XfrmMessage) -> io::Result<()> {
        self.requests
            .request_with(message, 0, |message| match message {
                XfrmMessage::AddSa(m) | XfrmMessage::UpdateSa(m) => algorithms::wipe(&mut m.nlas),
                _ => {}
            })
    }

    /// Removes a state; a missing state is not an error.
    pub(super) fn remove_state(&mut self, id: StateId) -> io::Result<()> {
        let request = XfrmMessage::DeleteSa(id.request());
        match self.requests.request(request, 0) {
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other,
        }
    }

    /// Removes a state and returns its final values, which the kernel reports after the last
    /// packet. `None` if the state did not exist or no report arrived.
    pub(super) fn end_state(&mut self, id: StateId) -> io::Result<Option<StateReport>> {
        self.end_state_with(&DeletionListener::open(), id)
    }

    /// Like [`Self::end_state`], with a listener shared between many removals.
    pub(super) fn end_state_with(
        &mut self,
        deletions: &DeletionListener,
        id: StateId,
    ) -> io::Result<Option<StateReport>> {
        self.remove_state(id)?;
        let DeletionListener(Some(deletions)) = deletions else {
            return Ok(None);
        };
        loop {
            // The notification is sent during the request, so there is no need to wait. If this
            // socket is full, so are those of other listeners.
            let datagram = match deletions.recv_from_full() {
                Ok((datagram, from)) if from.port_number() == 0 => Zeroizing::new(datagram),
                Ok(_) => continue,
                Err(_) => return Ok(None),
            };
            let Ok(NetlinkMessage {
                payload: NetlinkPayload::InnerMessage(message),
                ..
            }) = NetlinkMessage::<XfrmMessage>::deserialize(&datagram)
            else {
                continue;
            };
            match message {
                XfrmMessage::DeleteSa(mut m) if StateId::of(&m.user_sa_id) == id => {
                    return Ok(final_report(&mut m));
                }
                XfrmMessage::DeleteSa(mut m) => algorithms::wipe(&mut m.nlas),
                XfrmMessage::AddSa(mut m) | XfrmMessage::UpdateSa(mut m) => {
                    algorithms::wipe(&mut m.nlas);
                }
                _ => {}
            }
        }
    }

    /// Returns a state's current values, or `None` if it does not exist.
    pub(super) fn state(&mut self, id: StateId) -> io::Result<Option<StateReport>> {
        match self.requests.get(XfrmMessage::GetSa(id.request())) {
            Ok(Some(XfrmMessage::AddSa(mut m))) => {
                Ok(Some(StateReport::of(&m.user_sa_info, &mut m.nlas)))
            }
            Ok(_) => Ok(None),
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Whether the kernel refuses this query for a state as invalid.
    pub(super) fn finds_invalid(&mut self, question: state::DelGetMessage) -> bool {
        let answer = self.requests.get(XfrmMessage::GetSa(question));
        answer.is_err_and(|e| e.raw_os_error() == Some(libc::EINVAL))
    }

    /// All states that are ours, including embryonic states.
    pub(super) fn states(&mut self) -> io::Result<Vec<(StateId, StateReport)>> {
        let all = XfrmMessage::GetDumpSa(state::GetDumpMessage { nlas: Vec::new() });
        let answers = self.requests.dump(all)?;
        let report = answers.into_iter().filter_map(|answer| match answer {
            XfrmMessage::AddSa(mut m) => Some((
                StateId::of_info(&m.user_sa_info),
                StateReport::of(&m.user_sa_info, &mut m.nlas),
            )),
            _ => None,
        });
        let tag = self.tag;
        Ok(report.filter(|(_, t)| tag.owns(t.if_id)).collect())
    }

    /// Sets a policy, or removes it if `rule` is `None`.
    pub(super) fn set_policy(
        &mut self,
        id: XfrmPolicyId,
        rule: Option<&XfrmRule>,
    ) -> io::Result<()> {
        match rule {
            Some(rule) => {
                let message = id.put(rule, self.tag);
                self.requests.request(XfrmMessage::UpdatePolicy(message), 0)
            }
            None => self.remove_policy(id.remove(self.tag)),
        }
    }

    fn remove_policy(&mut self, request: policy::DelGetMessage) -> io::Result<()> {
        match self.requests.request(XfrmMessage::DeletePolicy(request), 0) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// Removes all policies that are ours.
    pub(super) fn remove_policies(&mut self) -> io::Result<usize> {
        let all = XfrmMessage::GetPolicy(policy::DelGetMessage::default());
        let mut removed = 0;
        for answer in self.requests.dump(all)? {
            if let XfrmMessage::AddPolicy(found) = answer
                && let Some(request) = policies::removal_of_ours(&found, self.tag)
            {
                self.remove_policy(request)?;
                removed += 1;
            }
        }
        Ok(removed)
    }

    /// Returns the minimum prefix lengths at which policies are hashed. `None` if the kernel does
    /// not report them.
    pub(super) fn thresholds(&mut self) -> io::Result<Option<FamilyThresholds>> {
        let request = XfrmMessage::GetSpdInfo(policy::GetSpdInfoMessage::default());
        Ok(match self.requests.get(request)? {
            Some(XfrmMessage::NewSpdInfo(report)) => thresholds::from_attributes(&report.nlas),
            _ => None,
        })
    }

    /// Sets the hash thresholds for the whole network namespace.
    pub(super) fn set_thresholds(&mut self, chosen: FamilyThresholds) -> io::Result<()> {
        let message = policy::NewSpdInfoMessage {
            flags: 0,
            nlas: thresholds::to_attributes(chosen),
        };
        self.requests.request(XfrmMessage::NewSpdInfo(message), 0)
    }
}

fn final_report(message: &mut state::DelGetMessage) -> Option<StateReport> {
    let info = message.nlas.iter().find_map(|a| match a {
        XfrmAttrs::SaInfo(info) => Some(*info),
        _ => None,
    })?;
    Some(StateReport::of(&info, &mut message.nlas))
}

#[cfg(test)]
#[path = "tests/kernel.rs"]
mod tests;
