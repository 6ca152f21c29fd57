//! `evergate-bench cipher`.

use anyhow::{Result, ensure};
use serde_json::Value;
use std::process::Command;

/// Hides the processor's AES instructions from the cryptographic library.
const WITHOUT_AES: [(&str, &str); 2] = [
    ("OPENSSL_ia32cap", "~0x200000000000000:~0x20000000000"),
    ("OPENSSL_armcap", "~0x4"),
];

/// The number of AES instructions that a short packet takes. AWS-LC alone has this key length.
fn aes_instructions(env: &[(&str, &str)]) -> Result<u64> {
    let output = Command::new(env!("CARGO_BIN_EXE_evergate-bench"))
        .args("cipher --json --runs 1 --cipher aes192gcm16 --bytes 64".split(' '))
        .envs(env.iter().copied())
        .output()?;
    ensure!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let measured = &report["ciphers"][0];
    for figure in ["ghz", "seal", "open", "openssl"] {
        ensure!(measured[figure].as_f64() > Some(0.0), "{report}");
    }
    let counts = measured["instructions"].as_object().into_iter().flatten();
    let of_aes = counts.filter(|(name, _)| name.contains("AES"));
    Ok(of_aes.filter_map(|(_, count)| count.as_u64()).sum())
}

#[test]
fn aes_instructions_are_found_unless_they_are_hidden() -> Result<()> {
    let processor = std::fs::read_to_string("/proc/cpuinfo")?;
    let has_aes = processor.split_whitespace().any(|flag| flag == "aes");
    assert_eq!(aes_instructions(&[])? > 0, has_aes);
    assert_eq!(aes_instructions(&WITHOUT_AES)?, 0);
    Ok(())
}
