//! Sets the linker flags that let the simulation intercept sources of randomness. Linker flags
//! do not reach dependent packages, so the scenarios use this script too.

fn main() {
    println!("cargo:rerun-if-changed=../simulation/build.rs");
    // The `getrandom` crate resolves this function at run time, so ours must be in the dynamic
    // symbol table.
    println!("cargo:rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
    // The cryptographic library has a generator of its own. Its symbols carry its version, and the
    // linker says nothing if the one to wrap does not exist.
    let symbol = format!("aws_lc_{}_RAND_bytes", aws_lc_version().replace('.', "_"));
    println!("cargo:rustc-link-arg=-Wl,--wrap={symbol}");
    println!("cargo:rustc-env=RAND_BYTES={symbol}");
}

fn aws_lc_version() -> &'static str {
    let package = "name = \"aws-lc-sys\"";
    let lines = include_str!("../../Cargo.lock").lines();
    let version = lines.skip_while(|line| *line != package).nth(1);
    version
        .and_then(|line| line.split('"').nth(1))
        .expect("Cargo.lock has aws-lc-sys")
}
