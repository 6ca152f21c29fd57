//! Snapshots of formats 1 and 2: the parts of the state follow each other, without tags.

use super::{
    layout::{EARLY, PREVIOUS},
    reader::{self, Reader},
    writer::{self, Writer},
};
use crate::{FormatVersion, SnapshotError, snapshot::split_version, state::Body};

const FIRST: FormatVersion = FormatVersion(1);

/// Declares parts that follow each other, as a function that reads them and one that writes them.
macro_rules! parts {
    ($read:ident, $write:ident: $($part:ident)*) => {
        fn $read(reader: &mut Reader<'_>, body: &mut Body) -> reader::Result<()> {
            $(body.$part = reader.read()?;)*
            Ok(())
        }

        fn $write(writer: &mut Writer<'_>, body: &Body) -> writer::Result<()> {
            $(writer.write(&body.$part)?;)*
            Ok(())
        }
    };
}

parts! {
    read_first, write_first:
    clock members gateways evacuations sas reservations replay_edges usage ike_usage endings leases
    tickets sessions revisions secrets keys enrolments events alerts audit api_tokens
    api_revocations users user_changes bars logins acme
}
parts!(read_early, write_early: moves console people);
parts!(read_late, write_late: host_keys former_owners pki last_backup exposure);

/// The layouts that only a migration reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    First,
    Early,
}

/// Appends what follows the version in a snapshot of the previous release.
pub(crate) fn write_snapshot(mut body: Body, out: &mut Vec<u8>) -> writer::Result<()> {
    let history = body.revisions.take_history();
    let mut writer = Writer(out);
    write_first(&mut writer, &body)?;
    write_early(&mut writer, &body)?;
    write_late(&mut writer, &body)?;
    writer.write(&history)
}

/// Reads what follows the version in a snapshot of the previous release.
pub(crate) fn read_snapshot(version: FormatVersion, rest: &[u8]) -> Result<Body, SnapshotError> {
    match read_any(version, rest)? {
        (body, None) => Ok(body),
        (_, Some(_)) => Err(SnapshotError::NotMigrated),
    }
}

/// Reads a whole snapshot that has an [`age`].
pub(super) fn read_older(bytes: &[u8]) -> Result<Body, SnapshotError> {
    let (version, rest) = split_version(bytes)?;
    read_any(version, rest).map(|(body, _)| body)
}

/// The layout of a snapshot, if it is older than the previous release's and intact.
pub(super) fn age(bytes: &[u8]) -> Option<Age> {
    let (version, rest) = split_version(bytes).ok()?;
    let is_positional = version <= FormatVersion::SECOND;
    is_positional.then(|| read_any(version, rest).ok()?.1)?
}

fn read_any(version: FormatVersion, rest: &[u8]) -> Result<(Body, Option<Age>), SnapshotError> {
    let damaged = SnapshotError::Damaged("the content cannot be decoded");
    let mut body = Body::default();
    let layout = &PREVIOUS;
    let mut reader = Reader { layout, rest };
    if version < FIRST || read_first(&mut reader, &mut body).is_err() {
        return Err(damaged);
    }
    if version == FIRST {
        // That format has not recorded who held an address.
        body.people.records.history.complete_since = body.clock;
        let is_whole = reader.rest.is_empty();
        return is_whole.then_some((body, Some(Age::First))).ok_or(damaged);
    }
    // Both layouts call themselves 2. A snapshot is in the one that uses up exactly its bytes.
    match (as_previous(reader, &body), as_early(reader, &body)) {
        (Some(body), None) => Ok((body, None)),
        (None, Some(body)) => Ok((body, Some(Age::Early))),
        (Some(_), Some(_)) => Err(SnapshotError::Damaged("it fits both layouts of format 2")),
        (None, None) => Err(damaged),
    }
}

fn as_previous(mut reader: Reader<'_>, first: &Body) -> Option<Body> {
    let mut body = first.clone();
    read_early(&mut reader, &mut body).ok()?;
    read_late(&mut reader, &mut body).ok()?;
    body.revisions.restore(reader.read().ok()?);
    reader.rest.is_empty().then_some(body)
}

fn as_early(mut reader: Reader<'_>, first: &Body) -> Option<Body> {
    let mut body = first.clone();
    reader.layout = &EARLY;
    read_early(&mut reader, &mut body).ok()?;
    reader.rest.is_empty().then_some(body)
}
