//! Fuzzes the configuration file parser.

use evergate_config::{Severity, parse, render};
use evergate_ike::policy::Policy;
use evergate_state::Command;
use rcgen::{CertificateParams, KeyPair};
use std::{
    fs,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

/// Parses one of the harness's own configurations into a policy.
///
/// # Panics
/// If the configuration is rejected.
pub(crate) fn policy(text: &str, directory: &std::path::Path) -> Policy {
    match parse(text, directory) {
        Ok(config) => config.policy,
        Err(problems) => panic!("{}", render("our own", &problems)),
    }
}

/// Parses a configuration and checks that every problem has a source location.
///
/// # Panics
/// If a problem has no location.
pub fn configuration(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    // The parser reads the files that a configuration names. Allow only the fixtures.
    if ["/dev", "/proc", "/sys", "\\", ".."]
        .iter()
        .any(|no| text.contains(no))
    {
        return;
    }
    let problems = match parse(text, files()) {
        Ok(config) => {
            let set = Command::unguarded_policy(0, Arc::new(config.policy));
            let written = postcard::to_vec(&set).expect("plain values");
            assert_eq!(
                postcard::from_bytes(&written),
                Ok(set),
                "what is replicated is what was read"
            );
            config.warnings
        }
        Err(problems) => {
            assert!(
                problems.iter().any(|p| p.severity == Severity::Error),
                "refused for no reason"
            );
            problems
        }
    };
    let lines = text.matches('\n').count() + 1;
    for problem in &problems {
        assert!(
            (1..=lines).contains(&problem.line),
            "{problem} is in no line"
        );
        assert!(!problem.to_string().contains('\n'));
    }
    let _ = render("evergate.toml", &problems);
}

/// Returns the directory of fixture files that configurations may name.
pub(crate) fn files() -> &'static PathBuf {
    static FILES: OnceLock<PathBuf> = OnceLock::new();
    FILES.get_or_init(|| {
        let directory = PathBuf::from(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../target/fuzz/work/files"
        ));
        let made = make_files(&directory);
        made.unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
        directory
    })
}

/// Creates the fixture files atomically, because several processes may do so at once.
fn make_files(directory: &std::path::Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    let key = KeyPair::generate().expect("a key");
    let own = CertificateParams::new(vec!["gw.example".to_owned()]).expect("a name");
    let own = own.self_signed(&key).expect("a certificate");
    let all = [
        ("ca.pem", own.pem()),
        ("own.pem", own.pem()),
        ("own.key", key.serialize_pem()),
        ("psk", "a secret\n".to_owned()),
    ];
    for (name, text) in all {
        let new = directory.join(format!("{name}.{}", std::process::id()));
        fs::write(&new, text)?;
        fs::rename(new, directory.join(name))?;
    }
    Ok(())
}
