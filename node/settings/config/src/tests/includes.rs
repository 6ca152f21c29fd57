//! Included files and templates.

use super::*;
use std::os::unix::fs::PermissionsExt;

const MAIN: &str = "include = [
    'conf.d/*.toml',
]
[templates.base]
dpd_delay = 30
local.id = 'gw.test'
[templates.branch]
inherit = 'base'
rekey_time = '1h'
children.net = { local_ts = ['10.0.0.0/16'], rekey_time = '10m' }
[connections.first]
inherit = 'branch'
remote.id = 'first.test'
";

/// The error for a directory with `main.toml`, or else its configuration.
fn load_files(files: &[(&str, &str)]) -> Result<Config, String> {
    let dir = tempfile::Builder::new().prefix("[a]*").tempdir().unwrap();
    fs::create_dir(dir.path().join("conf.d")).unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let prefix = format!("{}/", dir.path().display());
    load(&dir.path().join("main.toml")).map_err(|e| e.to_string().replace(&prefix, ""))
}

#[test]
fn files_follow_in_order_and_inherit() {
    let b = "include = '../main.toml'\n[connections.b]\ninherit = ['slow', 'branch']\nremote.id = 'b.test'\n\
             children.net.remote_ts = ['10.2.0.0/16']\nchildren.net.inherit = 'slow'\n\
             [templates.slow]\nrekey_time = '8h'\n[secrets.b]\nsecret_file = 'b.psk'";
    let config = load_files(&[
        ("main.toml", MAIN),
        ("conf.d/b.toml", b),
        ("conf.d/b.psk", "of b"),
        ("conf.d/a.toml", "\n[connections.a]\nremote.id = 'a.test'"),
        ("conf.d/.b.toml", "an editor's"),
    ])
    .unwrap();
    let [first, a, b] = Vec::from_iter(&config.policy.connections)[..] else {
        panic!("{config:?}");
    };
    assert_eq!([&first.name, &a.name, &b.name], ["first", "a", "b"]);
    let times = |c: &evergate_ike::policy::Connection| {
        [c.dpd_delay, c.rekey_time, c.children[0].rekey_time].map(|t| t.as_secs())
    };
    assert_eq!(times(first), [30, 3600, 600]);
    assert_eq!(times(b), [30, 28_800, 28_800]);
    assert_eq!(b.local_id, first.local_id);
    assert_eq!(b.children[0].local_ts, first.children[0].local_ts);
    assert_eq!(b.children[0].remote_ts[0].to_string(), "10.2.0.0/16");
    assert_eq!(config.policy.secrets[0].secret.expose(), b"of b");
    assert_eq!(
        render("/etc/main.toml", &config.warnings),
        "/etc/conf.d/a.toml:2:14: warning: connection \"a\" has no children: it carries nothing"
    );
}

#[test]
fn errors_name_the_file_and_line_that_have_them() {
    let twice = "[templates.t]\npools = ['p']\n[connections.x]\ninherit = ['t', 'branch']\n\
                 [connections.y]\ninherit = ['t', 'branch']\n[pools]";
    for (text, expected) in [
        ("\n[connections.a\n", "2:15: error: "),
        (
            "[connections.a]\n\n  mobike = 'no'",
            "3:12: error: found a text",
        ),
        ("[connections.a]\nremotets = 1", "2:1: error: unknown key"),
        (twice, "2:10: error: there is no pool"),
        (
            "[connections.first]\nremote.id = 'x'",
            "2:8: error: `id` is already set in line 13 of the main file",
        ),
        (
            "[connections.a]\ninherit = 'brunch'",
            "2:11: error: there is no template \"brunch\": did you mean \"branch\"?",
        ),
        (
            "[templates.t]\nchildren.x.inherit = 't'\n[connections.a]\ninherit = 't'",
            "2:22: error: template \"t\" inherits from itself",
        ),
        (
            "include = ['b.toml']",
            "1:12: error: cannot read conf.d/b.toml: ",
        ),
        (
            "include = ['more/*']",
            "1:12: error: cannot read conf.d/more: ",
        ),
        ("include = 1", "1:11: error: expected a list of paths"),
        (
            "[secrets.a]\nsecret_file = 'k'",
            "2:15: error: cannot read conf.d/k: ",
        ),
    ] {
        let said = load_files(&[("main.toml", MAIN), ("conf.d/a.toml", text)]).unwrap_err();
        let is_right = said.starts_with(&format!("conf.d/a.toml:{expected}"));
        assert!(is_right && said.lines().count() == 1, "{text}: {said}");
    }
    // Removing `include` has moved nothing.
    let said = load_files(&[("main.toml", &MAIN.replace("30", "'x'"))]).unwrap_err();
    assert!(said.starts_with("main.toml:5:13: "), "{said}");
}

#[test]
fn a_text_includes_no_file() {
    let message = refused("include = ['/etc/passwd']");
    assert!(message.starts_with("1:1: error: include is followed only in files"));
}

#[test]
fn templates_that_multiply_are_stopped() {
    let level = |n: usize| {
        let names = vec![format!("t{}", n + 1); 40];
        format!("[templates.t{n}]\ninherit = {names:?}\n")
    };
    let levels: String = (0..8).map(level).collect();
    let leaf = format!("[templates.t8]\npools = {:?}\n", vec![0; 1000]);
    let message = refused(&format!("{levels}{leaf}[connections.a]\ninherit = 't0'"));
    assert!(message.contains("too much is inherited"), "{message}");
    let unused = good("[templates.t]\nnonsense = 1").warnings;
    assert!(unused[0].message.contains("nothing inherits"), "{unused:?}");
}
