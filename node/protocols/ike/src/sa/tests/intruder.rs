//! Every message in every state before the authentication ends.
//!
//! The intruder has taken part in IKE_SA_INIT, so its messages have valid keys and Message IDs. It
//! lets the honest peer go on up to some step, and then sends every sequence of its [`messages`],
//! up to a depth. Until the peer's last proof has arrived, the victim must grant nothing. After
//! each sequence the honest peer finishes if it can, and the victim must then know it by its own
//! name.

mod messages;
mod scene;

use super::{bench::Pair, certificates, eap, ppk, resumption, rounds};
use crate::{
    identity::IdPattern,
    policy::{EapMethod, Pool, User},
    proposal::parse_ike,
    signature::KeyKind,
};
use evergate_model::Secret;
use messages::Forgery;
use rounds::AuthKind::{Key, Psk};
use scene::{Proven, Scene};

/// The forgeries in a sequence that change the victim's SA, unless `EVERGATE_DEPTH` has a number.
/// Those that it ignores come on top.
const DEPTH: usize = 1;

/// A name that the peer cannot prove.
const OTHER: &str = "admin";

/// A search from each state of one handshake.
struct Search {
    scene: Scene,
    forgeries: Vec<Forgery>,
    /// The honest peer, as the victim comes to know it.
    honest: Proven,
    depth: usize,
    /// The honest steps before the first forgery.
    steps: usize,
    /// Whether the honest peer's last proof is among those.
    has_proof: bool,
    /// Whether a forgery has ended the handshake after those.
    has_closed: bool,
    played: usize,
}

impl Search {
    /// Sets the scene up anew, and plays these forgeries.
    fn replay(&mut self, sequence: &[usize]) {
        self.scene.begin();
        for _ in 0..self.steps {
            self.scene.step();
        }
        for &n in sequence {
            self.scene.inject(&self.forgeries[n]);
            self.scene.answer_questions();
        }
    }

    fn check(&self, may_grant: bool, sequence: &[usize]) -> Result<(), String> {
        match self.scene.granted() {
            Some(to) if !may_grant || to != self.honest => {
                let names = Vec::from_iter(sequence.iter().map(|n| &self.forgeries[*n].name));
                Err(format!(
                    "granted to {to:?}: {} steps, {names:?}",
                    self.steps
                ))
            }
            _ => Ok(()),
        }
    }

    /// Plays each forgery after a sequence, and goes on from each state that it reaches.
    fn extend(&mut self, sequence: &[usize]) -> Result<(), String> {
        self.replay(sequence);
        for n in 0..self.forgeries.len() {
            let longer = [sequence, &[n]].concat();
            let before = self.scene.progress();
            self.scene.inject(&self.forgeries[n]);
            self.played += 1;
            // The last proof may still await its verification.
            self.check(false, &longer)?;
            self.scene.answer_questions();
            self.check(self.has_proof, &longer)?;
            let is_granted = self.scene.granted().is_some();
            if self.scene.progress() == before && !is_granted {
                continue;
            }
            let goes_on = self.scene.is_authenticating() && !is_granted;
            if goes_on {
                for takes_place in [false, true] {
                    self.scene.finish(takes_place);
                    self.check(true, &longer)?;
                    self.replay(&longer);
                }
            }
            // A closed SA is the same whatever has closed it.
            let is_first_end = !goes_on && !is_granted && !self.has_closed;
            self.has_closed |= is_first_end;
            if is_first_end || (goes_on && longer.len() < self.depth) {
                self.extend(&longer)?;
            }
            self.replay(sequence);
        }
        Ok(())
    }
}

/// Searches with one end as the victim, and returns the number of forgeries that were played.
fn search(pair: Pair, victim_is_b: bool) -> Result<usize, String> {
    let mut scene = Scene::new(pair, victim_is_b);
    let transcript = scene.transcript();
    let depth = std::env::var("EVERGATE_DEPTH").map_or(DEPTH, |text| text.parse().unwrap());
    let mut search = Search {
        scene,
        forgeries: messages::all(&transcript.messages, victim_is_b),
        honest: transcript.honest,
        depth,
        steps: 0,
        has_proof: false,
        has_closed: false,
        played: 0,
    };
    for steps in transcript.states {
        (search.steps, search.has_proof) = (steps, steps >= transcript.last_proof);
        search.has_closed = false;
        search.extend(&[])?;
    }
    Ok(search.played)
}

#[track_caller]
fn withstands(pair: impl Fn() -> Pair) {
    for victim_is_b in [true, false] {
        let played = search(pair(), victim_is_b).unwrap();
        assert!(played > 100, "{played}");
    }
}

/// A gateway that takes any name in IKE_AUTH, and knows the other user too. The client has one name
/// throughout, since its certificate would prove two.
fn with_logins(mut pair: Pair) -> Pair {
    pair.a.policy.connections[0].local_id = "carol".parse().ok();
    pair.b.policy.connections[0].remote_id = IdPattern::Any;
    let other = User {
        nt_hash: Some(Secret::new(vec![7; 16])),
        ..User::default()
    };
    pair.b.tickets.users.insert(OTHER.into(), other);
    pair
}

/// A login by password at a gateway with a raw public key, which is verified much faster than a
/// chain.
fn with_passwords() -> Pair {
    let mut usual = eap::pair(EapMethod::Mschapv2);
    let mut pair = rounds::pair((&[Psk], &[Key]));
    let [client, gateway] = [&usual.a, &usual.b].map(|end| &end.policy.connections[0].auth);
    pair.a.policy.connections[0].auth.local = client.local.clone();
    pair.b.policy.connections[0].auth.remote = gateway.remote.clone();
    pair.b.tickets.users.append(&mut usual.b.tickets.users);
    with_logins(pair)
}

#[test]
fn with_a_pre_shared_key() {
    withstands(Pair::new);
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn with_certificates() {
    withstands(|| certificates::pair(KeyKind::P256, KeyKind::P256));
}

#[test]
fn with_an_additional_key_exchange_and_a_ppk() {
    withstands(|| {
        let mut pair = ppk::pair(true, Some(true), true);
        for end in [&mut pair.a, &mut pair.b] {
            let hybrid = parse_ike("aes256gcm16-prfsha384-x25519-ke1_mlkem512").unwrap();
            end.policy.connections[0].proposals = hybrid.into();
        }
        pair
    });
}

#[test]
fn with_two_rounds() {
    withstands(|| rounds::pair((&[Key, Psk], &[Key, Psk])));
}

#[test]
fn with_a_ticket() {
    withstands(|| {
        let mut pair = resumption::connected(Pair::new(), |_| {});
        resumption::interrupt(&mut pair);
        pair
    });
}

#[test]
fn with_mschapv2() {
    withstands(with_passwords);
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn with_eap_tls() {
    withstands(|| with_logins(eap::pair(EapMethod::Tls)));
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn with_eap_only() {
    withstands(|| with_logins(eap::eap_only()));
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn with_a_login_after_the_machines_certificate() {
    withstands(|| with_logins(eap::second_round(EapMethod::Mschapv2)));
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn with_a_request_for_an_address() {
    let mut pair = with_passwords();
    let address = "10.99.0.1".parse().unwrap();
    pair.a.policy.connections[0].vips = vec!["0.0.0.0".parse().unwrap()];
    pair.b.policy.connections[0].pools = vec!["p".into()];
    pair.b.policy.pools = vec![Pool::new("p", address, address)];
    search(pair, true).unwrap();
}

/// To the search, a key that the intruder guesses is like a check that is missing.
#[test]
fn a_grant_without_the_peers_proof_is_found() {
    for victim_is_b in [true, false] {
        let mut pair = Pair::new();
        for end in [&mut pair.a, &mut pair.b] {
            end.policy.secrets[0].secret = Secret::new(vec![0; messages::MSK_LEN]);
        }
        let found = search(pair, victim_is_b).unwrap_err();
        assert!(found.contains("Zeros"), "{found}");
    }
}
