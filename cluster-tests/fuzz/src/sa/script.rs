//! Sequences of events, read from bytes: the target `sa`.

use super::{
    Pair, Plaintext,
    end::{Crash, Packet},
};
use crate::configuration::policy;
use arbitrary::{Result, Unstructured};
use evergate_ike::{
    policy::Policy,
    sa::{Displaced, Input, PathCandidates, SaCommand},
    wire::PayloadType,
};
use evergate_model::Transport;
use std::{net::SocketAddr, path::Path, sync::OnceLock, time::Duration};

/// Configurations of the two ends: TOML keys for the connection and for its child.
pub(crate) const SETUPS: [(&str, &str); 7] = [
    ("", ""),
    (
        "message_id_sync = true\ndpd_delay = '8s'",
        "rekey_time = '0'",
    ),
    (
        "proposals = ['aes128gcm16-prfsha256-x25519-ke1_mlkem512']\ndpd_delay = '10s'",
        "esp_proposals = ['aes128gcm16-x25519-ke1_mlkem512']",
    ),
    (
        "rekey_time = '40s'\nover_time = '20s'\nrand_time = '5s'",
        "rekey_time = '25s'\nlife_time = '60s'\nrand_time = '5s'",
    ),
    (
        "mobike = false\nchildless = 'prefer'\nsession_resumption = true\nfragment_size = 576",
        "esp_proposals = ['aes256gcm16-x25519']",
    ),
    (
        "dpd_delay = '5s'\nfragment_size = 576\nreturn_routability = false\nvips = ['0.0.0.0']\npools = ['v4']",
        "esp_proposals = ['aes256gcm16-esn-noesn']",
    ),
    (LOGIN, ""),
];

/// The setup in which end 1 logs in with a password.
const LOGIN: &str = "# EAP";

/// Opcodes of the input.
pub(crate) mod op {
    pub(crate) const DELIVER: u8 = 0;
    pub(crate) const SETTLE: u8 = 1;
    pub(crate) const DROP: u8 = 2;
    pub(crate) const DUPLICATE: u8 = 3;
    pub(crate) const MUTATE: u8 = 4;
    pub(crate) const TRUNCATE: u8 = 5;
    pub(crate) const REFLECT: u8 = 6;
    pub(crate) const FORGE: u8 = 7;
    pub(crate) const SAY: u8 = 8;
    pub(crate) const PASS: u8 = 9;
    pub(crate) const WAIT: u8 = 10;
    pub(crate) const COMMAND: u8 = 11;
    pub(crate) const TAKE_OVER: u8 = 12;
    pub(crate) const CRASH: u8 = 13;
    pub(crate) const INITIATE: u8 = 14;
    pub(crate) const ROAM: u8 = 15;
    pub(crate) const NAT: u8 = 16;
    pub(crate) const ESP_FROM: u8 = 17;
    pub(crate) const ALL: u8 = 18;
}

/// In place of a command to an end: its peer resists for a while.
const RESIST: u8 = u8::MAX - 1;

/// Maximum number of events per input. More are never needed, and each may cost a key exchange.
const MAX_OPS: usize = 80;

/// The first byte selects the setup and whether a tunnel already exists; the rest encodes events.
///
/// # Panics
/// If an invariant does not hold.
pub fn sa(input: &[u8]) {
    let mut input = Unstructured::new(input);
    let Ok(choice) = input.arbitrary::<u8>() else {
        return;
    };
    let mut pair = start(choice);
    for _ in 0..MAX_OPS {
        if input.is_empty() || event(&mut pair, &mut input).is_err() {
            break;
        }
        pair.check();
    }
    // No more network faults or crashes from here on. A minute is longer than any peer waits in
    // these setups.
    (pair.a.crash, pair.b.crash) = (None, None);
    pair.settle();
    pair.pass(Duration::from_secs(60), true);
    pair.settle();
    pair.check();
    if !pair.foul {
        pair.check_agreement();
    }
}

fn start(choice: u8) -> Pair {
    static CONNECTED: OnceLock<Vec<Pair>> = OnceLock::new();
    let setup = usize::from(choice) % SETUPS.len();
    if choice & 0x80 == 0 {
        return Pair::new(&policies()[setup]);
    }
    let connected = CONNECTED.get_or_init(|| policies().iter().map(connected).collect());
    connected[setup].like()
}

/// Two ends with a tunnel.
///
/// # Panics
/// If the tunnel does not come up.
fn connected(policies: &'static [Policy; 2]) -> Pair {
    let mut pair = Pair::new(policies);
    pair.initiate(false, 0);
    pair.settle();
    pair.pass(Duration::from_secs(1), true);
    for b in [false, true] {
        let sa = pair.sa_of(b).expect("an SA");
        assert_eq!(sa.record().children().len(), 1, "a tunnel");
    }
    pair
}

/// The policies of both ends, for each setup.
pub(crate) fn policies() -> &'static [[Policy; 2]] {
    static POLICIES: OnceLock<Vec<[Policy; 2]>> = OnceLock::new();
    POLICIES.get_or_init(|| {
        SETUPS
            .iter()
            .map(|setup| {
                [document(*setup, 1), document(*setup, 2)]
                    .map(|text| policy(&text, Path::new("/nonexistent")))
            })
            .collect()
    })
}

/// The configuration of one end: 1 or 2.
pub(crate) fn document((connection, child): (&str, &str), own: u8) -> String {
    let other = 3 - own;
    let (local, remote) = match (connection, own) {
        (LOGIN, 1) => (", auth = 'eap', password = 'p'", ""),
        (LOGIN, _) => ("", ", auth = 'eap'"),
        _ => ("", ""),
    };
    // Only one end can give addresses, and only the other can ask for them.
    let lacks = if own == 1 { "pools" } else { "vips" };
    let connection: String = connection
        .lines()
        .filter(|l| !l.starts_with(lacks))
        .map(|l| format!("{l}\n"))
        .collect();
    let suite = |text: &str, key: &str, usual: &str| {
        if text.contains(key) {
            String::new()
        } else {
            format!("{key} = ['{usual}']\n")
        }
    };
    format!(
        "[connections.c]\n\
         local_addrs = ['192.0.2.{own}', '192.0.2.{}']\n\
         remote_addrs = ['192.0.2.{other}', '192.0.2.{}', '198.51.100.1']\n\
         {connection}{}\
         local = {{ id = 'e{own}.test'{local} }}\nremote = {{ id = 'e{other}.test'{remote} }}\n\
         [connections.c.children.net]\nlocal_ts = ['10.{own}.0.0/16']\nremote_ts = ['10.{other}.0.0/16']\n{child}\n{}\
         [connections.c.children.other]\nlocal_ts = ['10.{own}.0.0/16[udp/53]']\nremote_ts = ['10.{other}.0.0/16[udp]']\nesp_proposals = ['aes128gcm16']\n\
         [secrets.s]\nsecret = 'a secret of both'\n\
         [users.'e1.test']\npassword = 'p'\n\
         [pools.v4]\naddrs = '10.99.0.0/24'\n\
         [retransmit]\ntimeout = '1s'\nbase = 1.5\ntries = 4\n",
        own + 2,
        other + 2,
        suite(&connection, "proposals", "aes128gcm16-prfsha256-x25519"),
        suite(child, "esp_proposals", "aes128gcm16"),
    )
}

fn event(pair: &mut Pair, input: &mut Unstructured<'_>) -> Result<()> {
    let what = input.arbitrary::<u8>()? % op::ALL;
    trace!("event {what}");
    match what {
        op::SETTLE => pair.settle(),
        op::DELIVER..=op::FORGE => on_the_wire(pair, what, input)?,
        op::SAY => {
            let (to_b, exchange, id, first, len) = input.arbitrary::<(bool, u8, u8, u8, u8)>()?;
            let content = input.bytes(usize::from(len).min(input.len()))?;
            pair.say(Plaintext {
                to_b,
                exchange,
                id,
                first: PayloadType(first),
                content,
            });
        }
        op::PASS => pair.pass(
            Duration::from_millis(u64::from(input.arbitrary::<u16>()?)),
            true,
        ),
        op::WAIT => pair.pass(
            Duration::from_millis(u64::from(input.arbitrary::<u16>()?)),
            false,
        ),
        op::COMMAND => command(pair, input)?,
        op::TAKE_OVER => {
            let now = pair.now;
            let b = input.arbitrary()?;
            pair.end(b).take_over(now);
        }
        op::CRASH => {
            let (b, committed) = input.arbitrary::<(bool, bool)>()?;
            pair.end(b).crash = Some(if committed {
                Crash::BeforeEffects
            } else {
                Crash::BeforeCommit
            });
        }
        op::INITIATE => {
            let (b, first) = input.arbitrary()?;
            pair.initiate(b, first);
        }
        _ => network(pair, what, input)?,
    }
    Ok(())
}

/// Delivers, drops or tampers with one of the messages in flight.
fn on_the_wire(pair: &mut Pair, what: u8, input: &mut Unstructured<'_>) -> Result<()> {
    let which = usize::from(input.arbitrary::<u8>()?);
    if pair.wire.is_empty() {
        return Ok(());
    }
    let index = which % pair.wire.len();
    let mut packet: Packet = pair.wire[index].clone();
    match what {
        op::DELIVER => drop(pair.wire.remove(index)),
        op::DROP => {
            pair.wire.remove(index);
            return Ok(());
        }
        op::DUPLICATE => {}
        op::MUTATE => {
            let (at, change) = input.arbitrary::<(u16, u8)>()?;
            let at = usize::from(at) % packet.bytes.len();
            packet.bytes[at] ^= change;
        }
        op::TRUNCATE => {
            let len = usize::from(input.arbitrary::<u16>()?) % packet.bytes.len();
            packet.bytes.truncate(len);
            if let Some(length) = packet.bytes.get_mut(24..28) {
                length.copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
            }
        }
        op::REFLECT => {
            packet.to_b = !packet.to_b;
            (packet.from, packet.to) = (packet.to, packet.from);
        }
        _ => {
            // Keep the header and replace the rest with arbitrary bytes.
            let len = usize::from(input.arbitrary::<u8>()?).min(input.len());
            packet.bytes.truncate(28);
            packet.bytes.extend(input.bytes(len)?);
            let len = u32::try_from(packet.bytes.len()).unwrap_or(u32::MAX);
            packet.bytes[24..28].copy_from_slice(&len.to_be_bytes());
        }
    }
    pair.deliver(&packet);
    Ok(())
}

fn command(pair: &mut Pair, input: &mut Unstructured<'_>) -> Result<()> {
    let (b, what, which) = input.arbitrary::<(bool, u8, u8)>()?;
    if what == RESIST {
        pair.resist(b, which % 16);
        return Ok(());
    }
    let children = pair
        .sa_of(b)
        .map(|sa| sa.record().children())
        .unwrap_or_default();
    let child = children
        .get(usize::from(which) % children.len().max(1))
        .map_or(0, |c| c.spi_in);
    let command = match what % 9 {
        _ if what == u8::MAX => SaCommand::Reauthenticate,
        0 => SaCommand::RekeyIke,
        1 => SaCommand::RekeyChild(child),
        2 => SaCommand::DeleteChild(child),
        3 => SaCommand::CreateChild("net".to_owned()),
        4 => SaCommand::CreateChild("other".to_owned()),
        5 => SaCommand::Delete,
        6 => SaCommand::End(Displaced::DeleteNow.deadline(pair.now)),
        7 => SaCommand::End(Displaced::Forgotten.deadline(pair.now)),
        _ => SaCommand::CreateChild("unknown".to_owned()),
    };
    pair.command(b, command);
    Ok(())
}

/// Applies an address change.
fn network(pair: &mut Pair, what: u8, input: &mut Unstructured<'_>) -> Result<()> {
    let (b, which) = input.arbitrary::<(bool, u8)>()?;
    match what {
        op::ROAM => {
            let other = pair.end(!b).addresses.clone();
            let end = pair.end(b);
            let mut own = end.addresses.clone();
            let len = own.len();
            own.rotate_left(usize::from(which) % len);
            if which & 4 != 0 {
                own.truncate(1);
            }
            if which & 8 != 0 {
                own.clear();
            }
            let mut pairs: Vec<_> = own
                .iter()
                .flat_map(|x| other.iter().map(|y| (*x, *y)))
                .collect();
            let len = pairs.len().max(1);
            pairs.rotate_left(usize::from(which >> 4) % len);
            pair.input(b, Input::Roam(PathCandidates { own, pairs }));
        }
        op::NAT => {
            // Add, remap or remove a NAT in front of this end.
            let port = 1024 + u16::from(which);
            let nat = SocketAddr::from(([198, 51, 100, 1], port));
            pair.end(b).nat = (which != 0).then_some(nat);
        }
        _ => {
            let port = 1024 + u16::from(which);
            let from = if which == 0 {
                pair.end(!b).address
            } else {
                SocketAddr::from(([198, 51, 100, 1], port))
            };
            pair.input(b, Input::EspFrom(from, Transport::Udp));
        }
    }
    Ok(())
}
