//! The negotiation of IP-TFS (RFC 9347 §5.1).
//!
//! A Child SA is in IP-TFS mode if both ends are configured for it, and otherwise an ordinary
//! tunnel. A paced child must hide its traffic pattern, so it gets either IP-TFS or no Child SA.

use super::{
    Failure,
    context::{StepContext, find_notify, notify},
};
use crate::{
    policy::{ChildConfig, ChildMode},
    record::{ChildOffer, ChildRecord},
    wire::{NotifyType, Payload},
};
use evergate_model::{IptfsSettings, Mode};

/// The requirement flag of an end that cannot reassemble (RFC 9347 §6.1.4). The other flag asks for
/// congestion information, which we do not send.
const DONT_FRAGMENT: u8 = 0x01;

/// The notify that requests or accepts IP-TFS. We require nothing of the peer.
pub(super) fn payload() -> Payload {
    notify(NotifyType::USE_AGGFRAG, vec![0])
}

/// Selects IP-TFS instead of tunnel mode if both the child's configuration and the peer's message
/// ask for it.
///
/// # Errors
/// If the child is paced and the peer does not agree to IP-TFS.
pub(super) fn mode_with(
    config: &ChildConfig,
    payloads: &[Payload],
    mode: Mode,
) -> Result<Mode, Failure> {
    let (ChildMode::Iptfs(settings), Mode::Tunnel) = (config.mode, mode) else {
        return Ok(mode);
    };
    match requirements(payloads) {
        Some(flags) => Ok(Mode::Iptfs(IptfsSettings {
            fragmentation: settings.fragmentation && flags & DONT_FRAGMENT == 0,
            ..settings
        })),
        None if settings.is_paced() => Err(Failure::NoIptfs),
        None => Ok(Mode::Tunnel),
    }
}

/// Like [`mode_with`], for the response to our offer.
///
/// # Errors
/// If the peer has created a Child SA in a mode that we cannot use.
pub(super) fn agreed(
    config: &ChildConfig,
    offer: &ChildOffer,
    payloads: &[Payload],
    mode: Mode,
) -> Result<Mode, Failure> {
    let mode = mode_with(config, payloads, mode)?;
    let is_granted = find_notify(payloads, NotifyType::USE_AGGFRAG).is_some();
    match (is_granted, offer.aggfrag && mode.is_iptfs()) {
        (true, false) => Err(Failure::Invalid(
            "the response selects IP-TFS, which was not asked for or comes with an unsupported requirement",
        )),
        _ => Ok(mode),
    }
}

/// The flags of the peer's USE_AGGFRAG, if there is one and we can meet them.
fn requirements(payloads: &[Payload]) -> Option<u8> {
    let is_transport = find_notify(payloads, NotifyType::USE_TRANSPORT_MODE).is_some();
    match find_notify(payloads, NotifyType::USE_AGGFRAG)?.data[..] {
        [flags] if flags & !DONT_FRAGMENT == 0 && !is_transport => Some(flags),
        _ => None,
    }
}

impl<P> StepContext<'_, '_, P> {
    /// Whether to request IP-TFS for a new Child SA, or for one that replaces `old`.
    pub(super) fn asks_for_aggfrag(&self, config: &ChildConfig, old: Option<&ChildRecord>) -> bool {
        let ChildMode::Iptfs(settings) = config.mode else {
            return false;
        };
        match old {
            Some(old) if old.mode.is_transport() => false,
            _ if settings.is_paced() => true,
            Some(old) => old.mode.is_iptfs(),
            None => !self.runtime.rekey.without_aggfrag.contains(&config.name),
        }
    }

    /// Notes that a new Child SA was refused, and returns whether to ask again without IP-TFS.
    /// strongSwan agrees to IP-TFS before it finds that its kernel lacks support, and then refuses.
    pub(super) fn gives_up_aggfrag(&mut self, offer: &ChildOffer, error: NotifyType) -> bool {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let config = connection.and_then(|c| c.child(&offer.name));
        let is_optional = config.is_some_and(|c| !c.mode.is_paced());
        let is_new = offer.aggfrag && offer.replaces.is_none();
        let gives_up = is_new && is_optional && error == NotifyType::NO_PROPOSAL_CHOSEN;
        let rekey = &mut self.runtime.rekey;
        if gives_up && !rekey.without_aggfrag.contains(&offer.name) {
            rekey.without_aggfrag.push(offer.name.clone());
            rekey.group_hint = None;
        }
        gives_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sa::transport_mode;

    #[test]
    fn only_requirements_that_we_can_meet_are_accepted() {
        let with = |data: &[u8]| notify(NotifyType::USE_AGGFRAG, data.to_vec());
        assert_eq!(requirements(&[payload()]), Some(0));
        assert_eq!(requirements(&[with(&[1])]), Some(DONT_FRAGMENT));
        for data in [&[][..], &[2], &[0x80], &[0, 0]] {
            assert_eq!(requirements(&[with(data)]), None, "{data:?}");
        }
        assert_eq!(requirements(&[payload(), transport_mode::payload()]), None);
    }
}
