//! Declares events and limits as another crate would, and checks what is derived from them.

use evergate_catalog::{EventDeclaration, LimitDeclaration, log};
use std::{fs, time::Duration};

mod log_events {
    evergate_catalog::events! {
        /// The link is up.
        INFO LinkUp = "link-up",
        /// The link
        /// is down.
        /// Remedy: Check the cable.
        WARN LinkDown = "link-down",
    }
}

evergate_catalog::limits! {
    /// Time to wait. Peers
    /// retransmit.
    const WAIT: Duration = Duration::from_millis(1500);
    /// Bytes of a frame. It bounds memory.
    const MAX_FRAME: usize = 1 << 10;
}

#[test]
fn a_line_has_the_declared_name_and_level() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let lines = tracing_subscriber::fmt().with_writer(file.reopen().unwrap());
    let lines = lines.with_ansi(false).with_target(false).without_time();
    tracing::subscriber::with_default(lines.finish(), || {
        let link = "eth0";
        log!(LinkDown, link, "{link} is down");
        log!(LinkUp, "up again");
    });
    assert_eq!(
        fs::read_to_string(file).unwrap(),
        " WARN eth0 is down event=\"link-down\" link=\"eth0\"\n INFO up again event=\"link-up\"\n"
    );
}

#[test]
fn events_are_listed_with_meaning_and_remedy() {
    let table = EventDeclaration::table(&EventDeclaration::all()).to_string();
    let expected = [
        "| `link-down` | warn | The link is down. | Check the cable. |",
        "| `link-up` | info | The link is up. |  |",
    ];
    assert_eq!(table.lines().skip(2).collect::<Vec<_>>(), expected);
}

#[test]
#[should_panic(expected = "declared twice")]
fn a_name_belongs_to_one_event() {
    EventDeclaration::table(&EventDeclaration::all().repeat(2));
}

#[test]
#[should_panic(expected = "has no remedy")]
fn a_warning_needs_a_remedy() {
    EventDeclaration::table(&[&EventDeclaration {
        file: file!(),
        name: "link-slow",
        level: "WARN",
        doc: "The link is slow.",
    }]);
}

#[test]
fn limits_are_listed_with_value_and_reason() {
    assert_eq!((MAX_FRAME, WAIT.as_millis()), (1024, 1500));
    let table = LimitDeclaration::table(&LimitDeclaration::all()).to_string();
    let file = "`node/base/catalog/tests/declarations.rs`";
    let expected = [
        format!("| Bytes of a frame | 1024 | It bounds memory. | {file} `MAX_FRAME` |"),
        format!("| Time to wait | 1500 ms | Peers retransmit. | {file} `WAIT` |"),
    ];
    assert_eq!(table.lines().skip(2).collect::<Vec<_>>(), expected);
}
