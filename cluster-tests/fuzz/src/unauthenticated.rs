//! Fuzzes what a stranger can send once it has the keys of an IKE SA: any series of protected
//! messages and fragments, before authentication ends. Neither end has a credential that the other
//! accepts, so no input may get anything.

use crate::{
    certificates::NOW,
    configuration::policy,
    sa::{Pair, Plaintext},
};
use arbitrary::{Result, Unstructured};
use evergate_ike::{
    policy::Policy,
    record::AnyPhase,
    wire::{Message, PayloadType},
};
use std::{path::Path, sync::LazyLock, time::Duration};

/// Opcodes of the input.
pub(crate) mod op {
    pub(crate) const DELIVER: u8 = 0;
    pub(crate) const DROP: u8 = 1;
    pub(crate) const SAY: u8 = 2;
    pub(crate) const FRAGMENT: u8 = 3;
    pub(crate) const WAIT: u8 = 4;
    pub(crate) const TAKE_OVER: u8 = 5;
    pub(crate) const ALL: u8 = 6;
}

/// Maximum number of events per input: more than the messages that an SA reassembles at once.
const MAX_EVENTS: usize = 48;

/// The unit of the zeros after a fragment's content, with which a short input fills the buffer.
const FILL: usize = 64;

/// Longer than any handshake may take.
const HANDSHAKE_TIME: Duration = Duration::from_secs(600);

/// What each end of a setup has in its connection.
struct Setup {
    initiator: &'static str,
    responder: &'static str,
    /// The credential in which the ends differ; none if the initiator lacks the right method.
    differs: Option<Credential>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Credential {
    SharedKey,
    Password,
    Ppk,
}

const LOGIN: &str = "local = { id = 'a.test', auth = 'eap', password = 'password' }";

const SETUPS: [Setup; 8] = [
    Setup {
        initiator: "",
        responder: "",
        differs: Some(Credential::SharedKey),
    },
    Setup {
        initiator: "fragment_size = 576\nproposals = ['aes128gcm16-prfsha256-x25519-ke1_mlkem512']",
        responder: "fragment_size = 576\nproposals = ['aes128gcm16-prfsha256-x25519-ke1_mlkem512']",
        differs: Some(Credential::SharedKey),
    },
    Setup {
        initiator: "ppk_id = 'ppk'\nppk_required = true",
        responder: "ppk_required = true",
        differs: Some(Credential::Ppk),
    },
    Setup {
        initiator: "ppk_id = 'ppk'\nppk_intermediate = 'no'\nppk_required = true",
        responder: "ppk_required = true",
        differs: Some(Credential::Ppk),
    },
    Setup {
        initiator: LOGIN,
        responder: "remote = { auth = 'eap' }",
        differs: Some(Credential::Password),
    },
    Setup {
        initiator: "local = [{ id = 'a.test' }, { id = 'a.test', auth = 'eap', password = 'password' }]",
        responder: "remote = [{ auth = 'psk' }, { auth = 'eap' }]",
        differs: Some(Credential::Password),
    },
    Setup {
        initiator: LOGIN,
        responder: "remote = { auth = 'eap-radius' }",
        differs: None,
    },
    Setup {
        initiator: "",
        responder: "remote = { auth = 'pubkey' }",
        differs: None,
    },
];

/// The policies of the initiator and the responder, for each setup.
pub(crate) static POLICIES: LazyLock<Vec<[Policy; 2]>> =
    LazyLock::new(|| SETUPS.iter().map(Setup::policies).collect());

impl Setup {
    fn policies(&self) -> [Policy; 2] {
        let trust = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/trust"));
        [false, true].map(|is_responder| policy(&self.document(is_responder), trust))
    }

    fn document(&self, is_responder: bool) -> String {
        let (own, other, keys) = match is_responder {
            false => (1, 2, self.initiator),
            true => (2, 1, self.responder),
        };
        let twist = |credential| match is_responder && self.differs == Some(credential) {
            true => " of the responder alone",
            false => "",
        };
        let proposals = match keys.contains("proposals") {
            true => "",
            false => "proposals = ['aes128gcm16-prfsha256-x25519']",
        };
        format!(
            "[connections.c]\n\
             local_addrs = ['192.0.2.{own}']\nremote_addrs = ['192.0.2.{other}']\n\
             {keys}\n{proposals}\n\
             [connections.c.children.net]\n\
             local_ts = ['10.{own}.0.0/16']\nremote_ts = ['10.{other}.0.0/16']\n\
             [secrets.s]\nsecret = 'a pre-shared key{}'\n\
             [users.'a.test']\npassword = 'password{}'\n\
             [ppks.p]\nids = ['ppk']\nsecret = 'a post-quantum pre-shared key of some length{}'\n\
             [radius.r]\nservers = ['192.0.2.9']\nsecret = 'a secret of the RADIUS server'\n\
             methods = ['mschapv2', 'tls', 'peap']\nreturns_inner_name = true\n\
             checks_certificate_name = true\n\
             [authorities.root]\ncacert = 'root.der'\n",
            twist(Credential::SharedKey),
            twist(Credential::Password),
            twist(Credential::Ppk),
        )
    }
}

enum Event<'a> {
    /// The oldest message in flight arrives.
    Deliver,
    /// That message is lost.
    Drop,
    /// A message with any payloads arrives.
    Say(Plaintext<'a>),
    /// A fragment arrives, with this number of that total, and so many zeros after its content.
    Fragment(Plaintext<'a>, (u16, u16), usize),
    Wait(Duration),
    /// Another member takes over the responder, or else the initiator.
    TakeOver(bool),
}

impl<'a> Event<'a> {
    fn read(input: &mut Unstructured<'a>) -> Result<Self> {
        Ok(match input.arbitrary::<u8>()? % op::ALL {
            op::DELIVER => Self::Deliver,
            op::DROP => Self::Drop,
            op::SAY => Self::Say(plaintext(input)?),
            op::FRAGMENT => {
                let (number, total, fill) = input.arbitrary::<(u8, u8, u8)>()?;
                let place = (number.into(), total.into());
                Self::Fragment(plaintext(input)?, place, FILL * usize::from(fill))
            }
            op::WAIT => Self::Wait(Duration::from_millis(input.arbitrary::<u16>()?.into())),
            op::TAKE_OVER.. => Self::TakeOver(input.arbitrary()?),
        })
    }

    /// A gateway passes no IKE_SA_INIT request to an SA that exists.
    fn reaches_sa(&self) -> bool {
        match self {
            Self::Say(message) | Self::Fragment(message, ..) => !message.is_first_request(),
            _ => true,
        }
    }

    /// Whether the event can leave a message incomplete. A first fragment that names an Encrypted
    /// payload as its content is refused, and the others stay.
    fn leaves_fragments(&self) -> bool {
        match self {
            Self::Say(message) => [PayloadType::SK, PayloadType::SKF].contains(&message.first),
            other => matches!(other, Self::Fragment(..)),
        }
    }
}

fn is_fragment(datagram: &[u8]) -> bool {
    let protected = Message::parse(datagram).ok().and_then(|m| m.protected);
    protected.is_some_and(|protected| protected.fragment.is_some())
}

fn plaintext<'a>(input: &mut Unstructured<'a>) -> Result<Plaintext<'a>> {
    let (to_b, exchange, id, first, len) = input.arbitrary::<(bool, u8, u8, u8, u16)>()?;
    Ok(Plaintext {
        to_b,
        exchange,
        id,
        first: PayloadType(first),
        content: input.bytes(usize::from(len).min(input.len()))?,
    })
}

/// The first byte selects the setup, the second how messages are cut into fragments, and the rest
/// encodes events. The input is also read as a TCP stream.
///
/// # Panics
/// If an end establishes an SA or keeps one for ever, or if a message has another effect in
/// fragments than whole.
pub fn unauthenticated(input: &[u8]) {
    crate::tcp::stream(input);
    let Some((&[setup, cut], events)) = input.split_first_chunk() else {
        return;
    };
    let policies = &POLICIES[usize::from(setup) % SETUPS.len()];
    let mut rest = Unstructured::new(events);
    let next = || (!rest.is_empty()).then(|| Event::read(&mut rest).ok())?;
    let events = std::iter::from_fn(next).take(MAX_EVENTS);
    let events = Vec::from_iter(events.filter(Event::reaches_sa));
    let whole = play(policies, &events, 0);
    // Other fragments could displace those of a message, or complete it with other bytes.
    let has_others =
        events.iter().any(Event::leaves_fragments) || whole.iter().any(|d| is_fragment(d));
    if cut != 0 && !has_others {
        let in_fragments = play(policies, &events, cut);
        assert!(whole == in_fragments, "fragments have another effect");
    }
}

/// Two ends, of which the first has sent its first message.
pub(crate) fn start(policies: &'static [Policy; 2]) -> Pair {
    let mut pair = Pair::new(policies);
    pair.now = NOW;
    pair.initiate(false, 0);
    pair
}

/// Returns all that the two ends have sent.
fn play(policies: &'static [Policy; 2], events: &[Event<'_>], cut: u8) -> Vec<Vec<u8>> {
    let mut pair = start(policies);
    for event in events {
        match event {
            Event::Deliver => {
                if let Some(packet) = pair.wire.pop_front() {
                    pair.deliver(&packet);
                }
            }
            Event::Drop => drop(pair.wire.pop_front()),
            Event::Say(message) if cut == 0 => pair.say(*message),
            Event::Say(message) => say_in_fragments(&mut pair, *message, cut),
            Event::Fragment(message, place, fill) => {
                let content = &[message.content, &vec![0; *fill]].concat();
                let message = Plaintext {
                    content,
                    ..*message
                };
                pair.say_fragment(message, *place);
            }
            Event::Wait(time) => pair.pass(*time, false),
            Event::TakeOver(b) => {
                let now = pair.now;
                pair.end(*b).take_over(now);
            }
        }
        check_nothing_is_granted(&pair);
    }
    pair.settle();
    check_nothing_is_granted(&pair);
    pair.pass(HANDSHAKE_TIME, false);
    assert!(pair.b.sas.is_empty(), "a stranger's SA stays");
    pair.heard
}

/// Sends a message in up to 16 fragments. The low bits of `cut` give their number, and the high
/// bits the one that is sent first.
fn say_in_fragments(pair: &mut Pair, message: Plaintext<'_>, cut: u8) {
    let total = u16::from(cut % 16) + 1;
    let bound = |count| message.content.len() * usize::from(count) / usize::from(total);
    for turn in 0..total {
        let index = (turn + u16::from(cut / 16)) % total;
        let content = &message.content[bound(index)..bound(index + 1)];
        pair.say_fragment(Plaintext { content, ..message }, (index + 1, total));
    }
}

fn check_nothing_is_granted(pair: &Pair) {
    for end in [&pair.a, &pair.b] {
        let mut records = end.committed.values();
        let is_granted = records.any(|record| record.phase.established().is_some());
        assert!(!is_granted && end.plane.is_empty(), "a stranger has an SA");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    /// So each setup fails for its credential alone, and the check can fail.
    #[test]
    fn with_the_right_credential_the_stranger_is_noticed() {
        for setup in SETUPS.iter().filter(|s| s.differs.is_some()) {
            let open = Setup {
                differs: None,
                ..*setup
            };
            let policies = &*Box::leak(Box::new(open.policies()));
            let panic = catch_unwind(AssertUnwindSafe(|| play(policies, &[], 0))).unwrap_err();
            assert_eq!(panic.downcast_ref(), Some(&"a stranger has an SA"));
        }
    }
}
