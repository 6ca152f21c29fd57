//! Every import here is saved and loaded as a member would load it, and the tests look at the
//! policy that results.
#![allow(clippy::unwrap_used, reason = "the helpers are test code, too")]

mod certificates;
mod charon;
mod eap;
mod ignored;
mod interfaces;
mod keys;
mod libreswan;
mod meaning;
mod radius;
mod strongswan;
mod swanctl;
mod vendors;

use evergate_ike::policy::{Connection, Policy};
use evergate_import::{Format, Import, ImportError, NoteKind, Options, POLICY_FILE, import};
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, time::Duration};
use tempfile::TempDir;

/// A copy of a gateway's files.
struct Host {
    root: TempDir,
    options: Options,
}

struct Outcome {
    import: Import,
    policy: Policy,
}

impl Host {
    fn new(format: Option<Format>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let options = Options {
            format,
            root: Some(root.path().to_owned()),
            addresses: vec!["192.0.2.2".parse().unwrap()],
            ..Options::default()
        };
        Self { root, options }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        path
    }

    fn try_import(&self, text: &str) -> Result<Import, ImportError> {
        import(&self.write("etc/main.conf", text), &self.options)
    }

    fn import(&self, text: &str) -> Outcome {
        let import = self.try_import(text).unwrap();
        let parent = tempfile::tempdir().unwrap();
        let out = parent.path().join("out");
        import.save(&out).unwrap();
        let policy = evergate_config::load(&out.join(POLICY_FILE))
            .unwrap()
            .policy;
        Outcome { import, policy }
    }

    fn error(&self, text: &str) -> String {
        self.try_import(text).unwrap_err().to_string()
    }
}

impl Outcome {
    fn connection(&self, name: &str) -> &Connection {
        let found = self.policy.connections.iter().find(|c| c.name == name);
        found.unwrap_or_else(|| panic!("no connection {name}:\n{}", self.import.policy))
    }

    /// Checks that the policy has these lines, in effect.
    #[track_caller]
    fn has(&self, lines: &[&str]) {
        for line in lines {
            let policy = &self.import.policy;
            assert!(policy.lines().any(|l| l == *line), "{line}:\n{policy}");
        }
    }

    /// Checks that a note with these words is reported, and is a comment in the policy.
    #[track_caller]
    fn notes(&self, kind: NoteKind, words: &str) {
        let mut notes = self.import.notes.iter();
        let note = notes.find(|note| note.kind == kind && note.text.contains(words));
        let note = note.unwrap_or_else(|| panic!("no {kind}: {words}\n{}", self.import.policy));
        self.has(&[&format!("# {note}")]);
    }

    fn children(&self) -> usize {
        self.policy
            .connections
            .iter()
            .map(|c| c.children.len())
            .sum()
    }

    /// The pre-shared key for two identities.
    fn key(&self, local: &str, remote: &str) -> Option<&[u8]> {
        let local = local.parse().unwrap();
        let remote = remote.parse().unwrap();
        self.policy.secret(&local, &remote).map(|key| key.expose())
    }
}

fn minutes(count: u64) -> Duration {
    Duration::from_secs(count * 60)
}

#[test]
fn secrets_are_only_in_files_that_the_owner_alone_can_read() {
    let host = Host::new(None);
    let source = "secrets {\n\"ike-../x\" { }\n}";
    assert!(
        host.error(source)
            .ends_with(":2: expected the name of a setting or section")
    );
    let source = "secrets { ike-/../x { secret = \"hunter2\\n\" }
        ike-a { secrt = hunter2 } ike-b { secret = 0xhunter2 } eap-c { secret = hunter2 } }";
    let Outcome { import, policy } = host.import(source);
    assert_eq!(policy.secrets.len(), 1);
    assert_eq!(policy.secrets[0].secret.expose(), b"hunter2\n");
    let said = format!("{import:?}");
    assert!(
        !said.contains("hunter2") && !said.contains("68756e"),
        "{said}"
    );

    let out = host.root.path().join("out");
    import.save(&out).unwrap();
    let mode = |name| fs::metadata(out.join(name)).unwrap().permissions().mode() & 0o777;
    let modes = ["", "secrets", "secrets/ike-----x.psk"].map(mode);
    assert_eq!(modes, [0o700, 0o700, 0o600]);
    assert!(matches!(
        import.save(&out),
        Err(ImportError::Unwritable { .. })
    ));
    assert!(out.join(POLICY_FILE).exists());
}

#[test]
fn text_from_the_source_cannot_leave_a_comment() {
    let source = r#"connections { a { version = "1\n[pools.x]\naddrs = '10.0.0.0/8'"
        local { id = "\n[pools.y]\naddrs = '11.0.0.0/8'" } } }"#;
    assert_eq!(Host::new(None).import(source).policy.pools.len(), 0);
}

#[test]
fn a_dialect_is_recognised_or_asked_for() {
    let host = Host::new(None);
    let conn = |line| format!("conn a\n authby=secret\n auto=add\n {line}\n");
    let lifetime = |line| host.import(&conn(line)).connection("a").children[0].life_time;
    assert_eq!(lifetime("esp=aes128-sha256!"), minutes(60));
    assert_eq!(lifetime("ikev2=insist"), minutes(8 * 60));
    for line in ["left=%any", "ikev2=insist\n closeaction=hold"] {
        assert!(host.error(&conn(line)).contains("--from"));
    }
}

/// A file that was cut off anywhere is refused, or gives a valid policy.
#[test]
fn no_beginning_of_a_file_does_harm() {
    for (format, text) in [
        (Format::Swanctl, swanctl::SITE),
        (Format::StrongSwan, strongswan::SITE),
        (Format::Libreswan, libreswan::SITE),
    ] {
        let host = Host::new(Some(format));
        for (end, _) in text.char_indices() {
            let result = host.try_import(&text[..end]);
            assert!(matches!(result, Ok(_) | Err(ImportError::Malformed { .. })));
        }
    }
}
