//! How a batch of log entries is laid out in sled: as numbered chunks, each with a checksum.

/// sled's segment size, which a database keeps for life.
pub(super) const SEGMENT: usize = 512 * 1024;

/// The most data in a record, so that no page of sled 0.34.7 reaches [`LARGEST_PAGE`].
///
/// A page is a node of the tree, or one change to it. An inner node has only some 300 keys. A leaf
/// with more than [`LEAF`] keys is split before it is changed (`Tree::view_for_key`), so an insert
/// leaves at most one more. A leaf with fewer than [`MERGED_BELOW`] keys is merged into its
/// neighbour, which the same lookup then splits; after a crash in between, reading the log does.
const CHUNK: usize = 6 * 1024;

/// sled writes a larger page to a file of its own (`Log::reserve_inner`). It never syncs that file,
/// and its recovery skips a page whose file is missing, so a power cut would destroy the tree.
const LARGEST_PAGE: usize =
    SEGMENT / sled::MINIMUM_ITEMS_PER_SEGMENT - sled::SEG_HEADER_LEN - sled::MAX_MSG_HEADER_LEN;

/// `Node::should_split`.
const LEAF: usize = 16;

/// `Node::should_merge`.
const MERGED_BELOW: usize = 4;

const _: () = {
    // sled puts a length of at most 9 bytes before each key and each value.
    let record = 9 + size_of::<ChunkKey>() + 9 + CHUNK_HEADER + CHUNK;
    // A node also has two keys as its bounds, and a few numbers.
    let node = 128;
    assert!(node + (LEAF + 1 + MERGED_BELOW - 1) * record <= LARGEST_PAGE);
};

/// The size from which a batch is cheaper to write with empty chunks.
const PADDED_FROM: usize = 32 * 1024;

/// A log entry in a batch is preceded by its length.
const LENGTH: usize = 4;

/// A chunk begins with the checksum of the rest and the number of chunks that follow it in its
/// batch.
const CHUNK_HEADER: usize = 8;

type ChunkKey = [u8; 12];

/// A key and its value.
pub(super) type Record = (ChunkKey, Vec<u8>);

/// The key of a chunk: the first index of its batch, and which chunk of it.
pub(super) fn key(first: u64, number: u32) -> ChunkKey {
    let mut out = [0; 12];
    out[..8].copy_from_slice(&first.to_be_bytes());
    out[8..].copy_from_slice(&number.to_be_bytes());
    out
}

pub(super) fn unkey(key: &[u8]) -> Option<(u64, u32)> {
    let (first, number) = key.split_first_chunk::<8>()?;
    Some((
        u64::from_be_bytes(*first),
        u32::from_be_bytes(number.try_into().ok()?),
    ))
}

/// The records of a batch, in the order in which they must be inserted.
pub(super) fn records(first: u64, packed: &[u8]) -> impl Iterator<Item = Record> {
    padding(first, packed).chain(content(first, packed))
}

/// Empty chunks with all keys of a large batch but the final one.
///
/// Keys in ascending order go to the last leaf, and sled rewrites all values of a leaf when it
/// splits the leaf: each value is written three times. So empty chunks come first and cause the
/// splits. There are enough of them to keep the data out of the last leaf.
pub(super) fn padding(first: u64, packed: &[u8]) -> impl Iterator<Item = Record> {
    let count = padding_chunks(packed);
    (0..count).map(move |number| record(first, number, count, &[]))
}

/// The chunks with data, which replace the first of the [`padding`]. The final chunk comes last, so
/// the batch is incomplete until all its data is there.
pub(super) fn content(first: u64, packed: &[u8]) -> impl Iterator<Item = Record> {
    let padding = padding_chunks(packed);
    let last = padding.max(packed.len().saturating_sub(1) / CHUNK);
    let numbered = packed.chunks(CHUNK).enumerate();
    let data = numbered.map(move |(number, chunk)| record(first, number, last, chunk));
    data.chain((padding > 0).then(|| record(first, last, last, &[])))
}

fn padding_chunks(packed: &[u8]) -> usize {
    if packed.len() < PADDED_FROM {
        return 0;
    }
    packed.len().div_ceil(CHUNK) + LEAF
}

/// The key and value of the chunk with this number, in a batch whose final chunk is `last`.
pub(super) fn record(first: u64, number: usize, last: usize, chunk: &[u8]) -> Record {
    let follow = u32::try_from(last - number).unwrap_or(u32::MAX);
    let key = key(first, u32::try_from(number).unwrap_or(u32::MAX));
    (key, frame(&key, follow, chunk))
}

/// A chunk with its checksum (over its key too) and the number of chunks that follow.
fn frame(key: &ChunkKey, follow: u32, chunk: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHUNK_HEADER + chunk.len());
    out.extend([0_u8; 4]);
    out.extend(follow.to_be_bytes());
    out.extend(chunk);
    let sum = checksum(key, &out[4..]);
    out[..4].copy_from_slice(&sum.to_be_bytes());
    out
}

pub(super) fn unframe<'a>(key: &[u8], value: &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (header, chunk) = value.split_first_chunk::<CHUNK_HEADER>()?;
    let (sum, follow) = header.split_first_chunk::<4>()?;
    if checksum(key, &value[4..]) != u32::from_be_bytes(*sum) {
        return None;
    }
    Some((u32::from_be_bytes(follow.try_into().ok()?), chunk))
}

fn checksum(key: &[u8], rest: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(key);
    sum.update(rest);
    sum.finalize()
}

pub(super) fn pack(entries: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(entries.iter().map(|e| e.len() + LENGTH).sum());
    for entry in entries {
        out.extend(u32::try_from(entry.len()).ok()?.to_be_bytes());
        out.extend(entry);
    }
    Some(out)
}

/// The entries of a batch; there is at least one.
pub(super) fn unpack(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk::<LENGTH>()?;
        let (entry, rest) =
            rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        entries.push(entry.to_vec());
        bytes = rest;
    }
    (!entries.is_empty()).then_some(entries)
}
