#!/bin/bash
# dhcproto decodes a DHCPACK whose Client FQDN option (81) comes before its lease time. RFC 4702
# §2.3 lets the name be in DNS wire format or, with the E flag clear, in ASCII. Is the lease time
# there in both cases?
#
# Guess: yes, or else decoding fails.
#
# Seen with dhcproto 0.15.0: the name is read as wire format whatever the flag says. That fails for
# ASCII, decoding of the options stops there, and the message is returned as if it were whole:
#
#   wire format: Ok, 3 options, lease time Some(AddressLeaseTime(3600))
#   ASCII: Ok, 1 options, lease time None
#
# Evergate therefore gives it only the options that it needs
# (node/daemon/aaa/src/dhcp/relay.rs).
#
# Needs Rust. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "finding"
edition = "2024"

[dependencies]
dhcproto = "=0.15.0"
END
cat >src/main.rs <<'END'
use dhcproto::{Decodable, v4::{Message, OptionCode}};

/// Returns whether the lease time behind an option 81 with these flags and this name is decoded.
fn has_lease_time(what: &str, flags: u8, name: &[u8]) -> bool {
    let mut bytes = vec![0; 236];
    bytes[..3].copy_from_slice(&[2, 1, 6]);
    bytes.extend([99, 130, 83, 99, 53, 1, 5, 81, 3 + name.len() as u8, flags, 255, 255]);
    bytes.extend(name);
    bytes.extend([51, 4, 0, 0, 14, 16, 255]);
    let message = Message::from_bytes(&bytes).unwrap();
    let time = message.opts().get(OptionCode::AddressLeaseTime);
    println!("{what}: Ok, {} options, lease time {time:?}", message.opts().len());
    time.is_some()
}

fn main() {
    assert!(has_lease_time("wire format", 0b101, b"\x06laptop\x07example\x00"));
    assert!(!has_lease_time("ASCII", 0b001, b"laptop.example"));
}
END
CARGO_TARGET_DIR=$work/target cargo run --quiet
