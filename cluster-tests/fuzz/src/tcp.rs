//! Fuzzes the framing of IKE and ESP in TCP (RFC 9329 §3, §4), which anybody can reach.

// The framing is private to the data plane, and needs nothing else of that crate.
#[path = "../../../node/system/dataplane/src/userspace/tcp/stream.rs"]
mod framing;

use framing::{Corrupt, Deframer, MAX_MESSAGE, PREFIX, frame};

/// The first byte gives the size of the segments in which the rest arrives. It is read as the whole
/// stream, and as what follows the prefix.
///
/// # Panics
/// If the messages depend on the segments, or are not those in the stream.
pub(crate) fn stream(input: &[u8]) {
    let Some((&size, bytes)) = input.split_first() else {
        return;
    };
    for stream in [bytes, &[PREFIX, bytes].concat()] {
        let whole = read(stream, usize::MAX);
        assert_eq!(read(stream, usize::from(size) + 1), whole);
        let mut rest = stream.strip_prefix(PREFIX).unwrap_or_default();
        for message in whole.0 {
            assert!(message.len() <= MAX_MESSAGE);
            while let Some(after_empty) = rest.strip_prefix(&[0, 2]) {
                rest = after_empty;
            }
            let mut framed = Vec::new();
            assert!(frame(&mut framed, &[], &message));
            rest = rest.strip_prefix(&framed[..]).expect("the next message");
        }
    }
}

/// The messages of a stream, and whether it has its prefix or is corrupt.
fn read(stream: &[u8], segment_size: usize) -> (Vec<Vec<u8>>, Result<bool, Corrupt>) {
    let mut deframer = Deframer::new(true);
    let mut messages = Vec::new();
    for segment in stream.chunks(segment_size) {
        deframer.put(segment);
        loop {
            match deframer.next() {
                Ok(Some(message)) => messages.push(message.to_vec()),
                Ok(None) => break,
                Err(corrupt) => return (messages, Err(corrupt)),
            }
        }
    }
    (messages, Ok(!deframer.prefix_due()))
}
