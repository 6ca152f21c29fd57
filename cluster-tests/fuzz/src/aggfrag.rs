//! Fuzzes the decoder of AGGFRAG payloads (RFC 9347).

use evergate_esp::{
    aggfrag::{Block, Decoder},
    packet::{self, PacketError},
};

/// Treats the bytes as payloads of one SA. Each follows a byte that moves the sequence number, as a
/// signed step, and a byte that is its length.
///
/// # Panics
/// If more bytes come out than went in, or a packet is not as long as its header says.
pub(crate) fn payloads(window: u8, mut input: &[u8]) {
    let mut decoder = Decoder::new(window);
    let mut seq = 1000_u64;
    let mut given = 0;
    let mut passed = 0;
    while let Some((&[step, len], rest)) = input.split_first_chunk() {
        let (payload, rest) = rest.split_at(rest.len().min(len.into()));
        seq = seq.wrapping_add_signed(step.cast_signed().into());
        given += payload.len();
        let _ = decoder.decode(seq, &mut payload.to_vec(), |block| match block {
            Block::Whole(packet) => passed += checked_len(packet),
            Block::Joined(packet) => passed += checked_len(packet),
            Block::Lost => {}
        });
        assert!(passed + decoder.kept() <= given, "bytes from nowhere");
        input = rest;
    }
}

fn checked_len(bytes: &[u8]) -> usize {
    match packet::parse(bytes) {
        Ok(parsed) => assert_eq!(parsed.total_len, bytes.len()),
        Err(error) => assert!(!matches!(error, PacketError::Version(_))),
    }
    bytes.len()
}
