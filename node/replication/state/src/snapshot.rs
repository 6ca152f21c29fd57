//! The whole state as bytes.
//!
//! ```text
//! "EVGS" | format version (2) | number of parts (1) | for each part: its tag, and a section
//! ```
//! The version comes first, so that an earlier release can name it without decoding the rest. A
//! part that is missing is empty, so a later format can add parts.
//!
//! The bytes hold secrets in the clear: code that stores or sends them must seal them first, and
//! wipe them afterwards.

use crate::{
    format_version::FormatVersion,
    migration,
    revisions::History,
    section::{Unencodable, read_named, read_positional, write_named, write_positional},
    state::{Body, State},
};

/// The prefix of every snapshot.
const MAGIC: [u8; 4] = *b"EVGS";

/// An error decoding a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The data is not a snapshot.
    #[error("not a snapshot")]
    NotASnapshot,
    /// The data that is stored with the state has an unknown layout.
    #[error("the snapshot's header is in version {0}, which only a later release reads")]
    UnknownVersion(u16),
    /// The cluster uses a later format version.
    #[error("the state is written in {0} of the replicated format, this program knows up to {latest}", latest = FormatVersion::LATEST)]
    UnknownFormatVersion(FormatVersion),
    /// The snapshot has a part that this program does not know.
    #[error("the state has a part {0:?}, which only a later release reads")]
    UnknownPart(String),
    /// The snapshot needs a [`Migration`](crate::Migration).
    #[error("the state is from a release before 0.2.0, and was not migrated")]
    NotMigrated,
    /// The snapshot is damaged.
    #[error("snapshot is damaged: {0}")]
    Damaged(&'static str),
}

impl SnapshotError {
    /// Whether the snapshot is intact, but needs another release or a migration.
    pub fn is_of_other_release(&self) -> bool {
        !matches!(self, Self::NotASnapshot | Self::Damaged(_))
    }
}

const UNDECODABLE: SnapshotError = SnapshotError::Damaged("the content cannot be decoded");

/// The tag of the policy's earlier versions. All other tags are the names of fields.
const HISTORY: &str = "policy_history";

/// Declares the encoding of each field of [`Body`]. A new field does not compile until it is here.
macro_rules! parts {
    (named: $($named:ident)*; positional: $($positional:ident)*;) => {
        const TAGS: &[&str] = &[$(stringify!($named),)* $(stringify!($positional),)* HISTORY];

        fn write_fields(body: &Body, out: &mut Vec<u8>) -> Result<(), Unencodable> {
            let Body { format_version: _, $($named,)* $($positional,)* } = body;
            $(write_named($named, tagged(stringify!($named), out)?)?;)*
            $(write_positional($positional, tagged(stringify!($positional), out)?)?;)*
            Ok(())
        }

        fn read_field(body: &mut Body, tag: &str, rest: &mut &[u8]) -> Result<(), SnapshotError> {
            match tag {
                $(stringify!($named) => body.$named = read_named(rest).ok_or(UNDECODABLE)?,)*
                $(stringify!($positional) => {
                    body.$positional = read_positional(rest).ok_or(UNDECODABLE)?;
                })*
                _ => return Err(SnapshotError::UnknownPart(tag.to_owned())),
            }
            Ok(())
        }
    };
}

parts! {
    named:
        clock members gateways evacuations endings leases tickets sessions revisions secrets keys
        enrolments events alerts audit api_tokens api_revocations users user_changes bars logins
        acme moves console people host_keys former_owners pki last_backup exposure key_uses
        crls makers sites;
    positional: sas reservations replay_edges usage ike_usage statuses;
}

fn tagged<'a>(tag: &str, out: &'a mut Vec<u8>) -> Result<&'a mut Vec<u8>, Unencodable> {
    postcard::to_extend(&tag, out).map_err(|_| Unencodable)?;
    Ok(out)
}

fn write_parts(mut body: Body, out: &mut Vec<u8>) -> Result<(), Unencodable> {
    let history = body.revisions.take_history();
    out.push(TAGS.len().try_into().map_err(|_| Unencodable)?);
    write_fields(&body, out)?;
    write_named(&history, tagged(HISTORY, out)?)
}

fn read_parts(bytes: &[u8]) -> Result<Body, SnapshotError> {
    let (&count, mut rest) = bytes.split_first().ok_or(UNDECODABLE)?;
    let mut body = Body::default();
    let mut history: Option<History> = None;
    for _ in 0..count {
        let tag;
        (tag, rest) = postcard::take_from_bytes(rest).map_err(|_| UNDECODABLE)?;
        match tag {
            HISTORY => history = Some(read_named(&mut rest).ok_or(UNDECODABLE)?),
            _ => read_field(&mut body, tag, &mut rest)?,
        }
    }
    if !rest.is_empty() {
        return Err(SnapshotError::Damaged("there is trailing data"));
    }
    if let Some(history) = history {
        body.revisions.restore(history);
    }
    Ok(body)
}

/// The format version of a snapshot, and what follows it.
pub(crate) fn split_version(bytes: &[u8]) -> Result<(FormatVersion, &[u8]), SnapshotError> {
    let rest = bytes.strip_prefix(&MAGIC);
    let split = rest.and_then(<[u8]>::split_first_chunk);
    let (version, rest) = split.ok_or(SnapshotError::NotASnapshot)?;
    Ok((FormatVersion(u16::from_be_bytes(*version)), rest))
}

/// A copy of the part of a state that a snapshot holds. It shares the policy and the large maps
/// with the state, because commits wait while it is made. It lacks the indexes of SAs.
#[derive(Default)]
pub struct SnapshotSource(Body);

impl SnapshotSource {
    /// The snapshot. Equal states give equal bytes.
    ///
    /// # Panics
    /// Never: all that the state holds can be encoded.
    pub fn encode(self) -> Vec<u8> {
        let Self(body) = self;
        let mut out = MAGIC.to_vec();
        out.extend(body.format_version.0.to_be_bytes());
        let written = if body.format_version < FormatVersion::THIRD {
            migration::write_snapshot(body, &mut out).map_err(|_| Unencodable)
        } else {
            write_parts(body, &mut out)
        };
        written.expect("plain values into memory");
        out
    }
}

impl State {
    /// Copies what a snapshot needs, so that it can be encoded while the state changes.
    pub fn snapshot_source(&self) -> SnapshotSource {
        SnapshotSource(self.body.clone())
    }

    /// The whole state, [encoded](SnapshotSource::encode).
    pub fn to_snapshot(&self) -> Vec<u8> {
        self.snapshot_source().encode()
    }

    /// The state that a snapshot holds.
    ///
    /// # Errors
    /// If the bytes are not a whole snapshot of the known format, or contradict themselves.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        Self::from_snapshot_up_to(bytes, FormatVersion::LATEST)
    }

    /// Decodes a snapshot, accepting only format versions up to the given one.
    ///
    /// # Errors
    /// As for [`State::from_snapshot`].
    pub fn from_snapshot_up_to(bytes: &[u8], known: FormatVersion) -> Result<Self, SnapshotError> {
        let (version, rest) = split_version(bytes)?;
        if version > known {
            return Err(SnapshotError::UnknownFormatVersion(version));
        }
        let mut body = if version < FormatVersion::THIRD {
            migration::read_snapshot(version, rest)?
        } else {
            read_parts(rest)?
        };
        body.format_version = version;
        Self::from_body(body)
    }

    /// Completes what a snapshot holds with what is derived from it.
    pub(crate) fn from_body(mut body: Body) -> Result<Self, SnapshotError> {
        let policy = &body.revisions.current.policy;
        body.leases.restore(policy, body.users.values());
        let mut state = Self {
            body,
            ..Self::default()
        };
        state.reindex()?;
        Ok(state)
    }

    /// Rebuilds the indexes from the records.
    fn reindex(&mut self) -> Result<(), SnapshotError> {
        for record in self.body.sas.values() {
            self.index.add(record);
            for used in crate::apply::spis_of(record) {
                let owner = self.spis.insert(used.spi, record.id);
                if owner.is_some_and(|o| o != record.id) {
                    return Err(SnapshotError::Damaged("two SAs have the same SPI"));
                }
                if used.esn.is_some() && !self.body.reservations.contains_key(&used.spi) {
                    return Err(SnapshotError::Damaged("a Child SA has no reservation"));
                }
            }
        }
        Ok(())
    }
}
