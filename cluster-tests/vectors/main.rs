//! Test vectors that others have written. They enter by the functions that a peer's messages reach,
//! so they test our wrappers and encodings together with the libraries.

#![allow(clippy::unwrap_used, reason = "all of this is a test")]

mod pkits;
mod wycheproof;
