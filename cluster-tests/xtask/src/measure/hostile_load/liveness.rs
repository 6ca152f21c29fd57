//! Measures latency for established and new peers while an attacker initiates IKE SAs.

use super::attacker::{Attacker, ResponseHandling, first_message, settle};
use super::gateway::Alone;
use evergate_cluster_tests::{Result, secs};
use serde_json::{Value, json};

/// Number of established peers. Each sends one liveness check per second.
const PEERS: &str = "100";
const CHECKS: &str = "check 1000 10";

/// New peers, ten in a second.
const NEW: &str = "burst 50 10";

/// The attacker's proposal, with the most expensive group that is enabled by default.
const EXPENSIVE: &str = "aes256gcm16-prfsha256-modp3072";

/// Returns one result line for three phases: idle, an attacker that ignores responses, and one that
/// reads them.
pub(crate) fn measure() -> Result<Value> {
    let mut alone = Alone::start(&[1, 3, 9])?;
    settle(&alone.lab, "peer9", 9)?;
    let message = first_message(&alone.lab, "peer9", EXPENSIVE)?;
    let own_net = ["--local-net", "10.128.0.0/10", "--timeout", "60"];
    let there = [&own_net[..], &["--count", PEERS, "--concurrency", "8"]].concat();
    let mut peers = alone.clients("peer1", "scale", &there)?;
    peers.line(secs(90))?;
    let other_net = ["--local-net", "10.192.0.0/10", "--timeout", "60"];
    let first = [&other_net[..], &["--count", "1", "--first", "1000000"]].concat();
    let mut new = alone.clients("peer3", "scale", &first)?;
    new.line(secs(90))?;
    let mut line = json!({ "idle": { "checks": peers.ask(CHECKS)? } });
    for (what, manner) in [
        ("blind", ResponseHandling::Blind),
        ("present", ResponseHandling::Present),
    ] {
        let attacker = Attacker::start(&alone.lab, "peer9", &message, manner)?;
        std::thread::sleep(secs(1));
        new.say(NEW)?;
        let checks = peers.ask(CHECKS)?;
        let came = new.line(secs(120))?;
        line[what] = json!({ "checks": checks, "new": came, "attacker": attacker.stop()? });
    }
    line["drops"] = alone.member.status()?["ike_drops"].clone();
    alone.lab.passed();
    Ok(line)
}
