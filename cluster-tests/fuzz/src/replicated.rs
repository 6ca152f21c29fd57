//! Fuzzes decrypted data from the log, a snapshot or another member. Producing it requires the
//! cluster key, but it may be corrupt or from a different version.

use evergate_ike::record::Record;
use evergate_state::{Command, DecodeError, Entry, FormatVersion, State};

/// Reads bytes as a snapshot, as an entry of the log, and as a record.
///
/// # Panics
/// If a value does not round-trip, or applying an entry is not deterministic.
pub fn replicated(input: &[u8]) {
    if let Ok((record, _)) = postcard::take_from_bytes::<Record>(input) {
        let bytes = postcard::to_vec(&record).expect("plain values");
        assert_eq!(postcard::from_bytes(&bytes), Ok(record));
    }
    let mut state = State::new();
    if let Ok(read) = State::from_backup(input) {
        let bytes = read.to_snapshot();
        let again = State::from_snapshot(&bytes).expect("we read what we write");
        assert_eq!(again.to_snapshot(), bytes);
        state = read;
    }
    if let Ok(entry) = Entry::decode(input, FormatVersion::LATEST) {
        survives_the_log(&entry);
    }
    let Ok((entry, _)) = postcard::take_from_bytes::<Entry>(input) else {
        return;
    };
    survives_the_log(&entry);
    let mut other = State::from_snapshot(&state.to_snapshot()).expect("we read what we write");
    assert_eq!(state.apply(&entry), other.apply(&entry), "other outcomes");
    assert_eq!(state.to_snapshot(), other.to_snapshot(), "other states");
}

/// Checks that an entry is read as it was written, in each format that has its commands.
pub(crate) fn survives_the_log(entry: &Entry) {
    for format in [FormatVersion::SECOND, FormatVersion::THIRD] {
        if entry.commands.iter().any(|c| c.format_version() > format) {
            continue;
        }
        let mut bytes = Entry::head(entry.at, entry.commands.len());
        for command in &entry.commands {
            command.encode(format, &mut bytes).expect("plain values");
        }
        let read = Entry::decode(&bytes, format);
        let expected = match format {
            FormatVersion::SECOND => in_second_format(entry),
            _ => entry.clone(),
        };
        let is_same = read == Ok(expected) || read == Err(DecodeError::NotMigrated);
        assert!(is_same, "an entry is another after it was stored");
    }
}

/// An entry without those parts of its records that format 2 has no place for.
fn in_second_format(entry: &Entry) -> Entry {
    let mut entry = entry.clone();
    for command in &mut entry.commands {
        if let Command::PutSas { records, .. } = command {
            for record in records {
                if let Some(reduced) = record.in_second_format() {
                    *record = reduced.into();
                }
            }
        }
    }
    entry
}
