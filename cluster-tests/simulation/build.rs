//! Sets the linker flags that let the simulation intercept sources of randomness. Linker flags
//! do not reach dependent packages, so the scenarios use this script too.

fn main() {
    println!("cargo:rerun-if-changed=../simulation/build.rs");
    // The `getrandom` crate resolves this function at run time, so ours must be in the dynamic
    // symbol table.
    println!("cargo:rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
    // The cryptographic library has a generator of its own. Its symbols carry its version.
    println!("cargo:rustc-link-arg=-Wl,--wrap=aws_lc_0_47_0_RAND_bytes");
}
