//! Sets the linker flag that lets a development build of both programs start quickly.

use std::env::var;

fn main() {
    println!("cargo:rerun-if-changed=../evergate/build.rs");
    let is = |name: &str, value: &str| var(name).is_ok_and(|set| set == value);
    // Unoptimised code has over 300,000 relocations. Applying them is half of the work of a call
    // of `evergate ctl`, and a drill makes dozens. All other builds stay position-independent.
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
}
