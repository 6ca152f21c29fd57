//! The codec against the RFCs' examples and arbitrary bytes, and the client against scripted
//! servers on loopback.

mod client;
mod codec;
mod dynamic;

use crate::{Attribute, Attributes, Network};
use evergate_model::Secret;
use futures::{FutureExt, future::BoxFuture};
use std::{io, net::IpAddr};

/// The secret of the examples in RFC 2865 §7 and RFC 5997 §6.
fn secret() -> Secret {
    Secret::new(b"xyzzy5461".to_vec())
}

fn other_secret() -> Secret {
    Secret::new(b"another".to_vec())
}

fn attributes(all: &[(Attribute, &[u8])]) -> Attributes {
    let mut attributes = Attributes::default();
    for (attribute, value) in all {
        attributes.push(*attribute, value);
    }
    attributes
}

/// A host on which one name has the addresses 127.0.0.1 and 127.0.0.2.
struct Loopback;

impl Network for Loopback {
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let found = match &name[..] {
            "both.example" => Ok(vec![[127, 0, 0, 1].into(), [127, 0, 0, 2].into()]),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        std::future::ready(found).boxed()
    }
}
