//! Capture files in pcapng format (draft-ietf-opsawg-pcapng): one section, one interface each for
//! cleartext and ciphertext, the packets, and final statistics.

use evergate_dataplane::{Frame, FrameNote, TapSide};
use std::time::{Duration, SystemTime};

/// Linux "cooked" packets. Raw IP would need no header, but libpcap 1.10.3 reads no file with two
/// such interfaces (cluster-tests/findings/tcpdump-refuses-two-raw-ip-interfaces.sh).
const LINKTYPE_LINUX_SLL: u16 = 113;
/// Length of the header of that link type, in bytes.
const COOKED_LEN: u32 = 16;
/// The hardware type of a device without a link layer.
const ARPHRD_NONE: u16 = 0xfffe;

const SECTION_HEADER: u32 = 0x0a0d_0d0a;
const INTERFACE_DESCRIPTION: u32 = 1;
const INTERFACE_STATISTICS: u32 = 5;
const ENHANCED_PACKET: u32 = 6;

const OPT_COMMENT: u16 = 1;
const SHB_USERAPPL: u16 = 4;
const IF_NAME: u16 = 2;
const IF_DESCRIPTION: u16 = 3;
const IF_TSRESOL: u16 = 9;
const EPB_FLAGS: u16 = 2;
const ISB_IFRECV: u16 = 4;
const ISB_IFDROP: u16 = 5;

/// Names and descriptions of the two sides, in interface order.
const INTERFACES: [(&str, &str); 2] = [
    ("clear", "packets of the protected networks"),
    ("encrypted", "ESP and IKE, with reconstructed outer headers"),
];

/// Writes a capture file to a buffer that is drained in chunks.
#[derive(Debug, Default)]
pub(super) struct PcapngWriter {
    out: Vec<u8>,
    /// Packet count per interface.
    packets: [u64; INTERFACES.len()],
}

impl PcapngWriter {
    /// Starts a file with at most `snaplen` bytes of each IP packet.
    pub(super) fn begin(snaplen: u32) -> Self {
        let mut writer = Self::default();
        writer.block(SECTION_HEADER, |out| {
            out.extend(0x1a2b_3c4d_u32.to_le_bytes());
            out.extend([1, 0, 0, 0]);
            // The section length is unknown.
            out.extend((-1_i64).to_le_bytes());
            let name = concat!("evergate ", env!("CARGO_PKG_VERSION"));
            option(out, SHB_USERAPPL, name.as_bytes());
            end_of_options(out);
        });
        for (name, description) in INTERFACES {
            writer.block(INTERFACE_DESCRIPTION, |out| {
                out.extend(LINKTYPE_LINUX_SLL.to_le_bytes());
                out.extend([0, 0]);
                out.extend(snaplen.saturating_add(COOKED_LEN).to_le_bytes());
                option(out, IF_NAME, name.as_bytes());
                option(out, IF_DESCRIPTION, description.as_bytes());
                // Nanoseconds.
                option(out, IF_TSRESOL, &[9]);
                end_of_options(out);
            });
        }
        writer
    }

    /// Adds a packet.
    pub(super) fn packet(&mut self, frame: &Frame) {
        let interface: u32 = match frame.side {
            TapSide::Clear => 0,
            TapSide::Encrypted => 1,
        };
        self.packets[interface as usize] += 1;
        self.block(ENHANCED_PACKET, |out| {
            out.extend(interface.to_le_bytes());
            timestamp(out, frame.at);
            for len in [frame.bytes.len(), frame.len] {
                let len = u32::try_from(len).unwrap_or(u32::MAX);
                out.extend(len.saturating_add(COOKED_LEN).to_le_bytes());
            }
            cooked_header(out, frame);
            padded(out, &frame.bytes);
            let direction: u32 = if frame.outbound { 2 } else { 1 };
            option(out, EPB_FLAGS, &direction.to_le_bytes());
            match frame.note {
                Some(FrameNote::Dropped(reason)) => {
                    option(
                        out,
                        OPT_COMMENT,
                        format!("dropped: {}", reason.label()).as_bytes(),
                    );
                }
                Some(FrameNote::InTcp) => {
                    option(out, OPT_COMMENT, b"TCP-encapsulated, shown as UDP")
                }
                None => {}
            }
            end_of_options(out);
        });
    }

    /// Returns the number of packets written.
    pub(super) fn count(&self) -> u64 {
        self.packets.iter().sum()
    }

    /// Ends the file with the counts of captured and lost packets. Losses cannot be attributed to a
    /// side.
    pub(super) fn end(&mut self, at: SystemTime, lost: u64) {
        for (interface, packets) in (0_u32..).zip(self.packets) {
            self.block(INTERFACE_STATISTICS, |out| {
                out.extend(interface.to_le_bytes());
                timestamp(out, at);
                option(out, ISB_IFRECV, &packets.to_le_bytes());
                option(out, ISB_IFDROP, &lost.to_le_bytes());
                option(out, OPT_COMMENT, b"the drop count covers both interfaces");
                end_of_options(out);
            });
        }
    }

    /// Returns the number of buffered bytes.
    pub(super) fn len(&self) -> usize {
        self.out.len()
    }

    /// Takes the bytes written since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    fn block(&mut self, kind: u32, body: impl FnOnce(&mut Vec<u8>)) {
        let begin = self.out.len();
        self.out.extend(kind.to_le_bytes());
        self.out.extend([0; 4]);
        body(&mut self.out);
        let len = u32::try_from(self.out.len() - begin + 4).unwrap_or(u32::MAX);
        self.out[begin + 4..begin + 8].copy_from_slice(&len.to_le_bytes());
        self.out.extend(len.to_le_bytes());
    }
}

/// The direction, the hardware type, an empty link-layer address and the EtherType.
fn cooked_header(out: &mut Vec<u8>, frame: &Frame) {
    // PACKET_OUTGOING or PACKET_HOST.
    let direction: u16 = if frame.outbound { 4 } else { 0 };
    let is_v6 = frame.bytes.first().is_some_and(|first| first >> 4 == 6);
    let ether_type: u16 = if is_v6 { 0x86dd } else { 0x0800 };
    out.extend(direction.to_be_bytes());
    out.extend(ARPHRD_NONE.to_be_bytes());
    out.extend([0; 10]);
    out.extend(ether_type.to_be_bytes());
}

/// Nanoseconds since the Unix epoch, the high half first.
fn timestamp(out: &mut Vec<u8>, at: SystemTime) {
    let since = at.duration_since(SystemTime::UNIX_EPOCH);
    let nanos = since.as_ref().map_or(0, Duration::as_nanos);
    let nanos = u64::try_from(nanos).unwrap_or(u64::MAX).to_le_bytes();
    out.extend(&nanos[4..]);
    out.extend(&nanos[..4]);
}

fn padded(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(bytes);
    out.extend(std::iter::repeat_n(0, bytes.len().wrapping_neg() % 4));
}

fn option(out: &mut Vec<u8>, code: u16, value: &[u8]) {
    out.extend(code.to_le_bytes());
    out.extend(u16::try_from(value.len()).unwrap_or(u16::MAX).to_le_bytes());
    padded(out, value);
}

fn end_of_options(out: &mut Vec<u8>) {
    option(out, 0, &[]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_dataplane::DropReason;

    /// The kinds and bodies of all blocks, whose two lengths must agree.
    fn blocks(mut file: &[u8]) -> Vec<(u32, Vec<u8>)> {
        let word = |at: &[u8]| u32::from_le_bytes(*at.first_chunk().unwrap());
        let mut blocks = Vec::new();
        while !file.is_empty() {
            let len = word(&file[4..]) as usize;
            assert_eq!(len % 4, 0);
            assert_eq!(word(&file[len - 4..]) as usize, len);
            blocks.push((word(file), file[8..len - 4].to_vec()));
            file = &file[len..];
        }
        blocks
    }

    #[test]
    fn a_file_has_both_interfaces_its_packets_and_their_count() {
        let mut writer = PcapngWriter::begin(65_535);
        let at = SystemTime::UNIX_EPOCH + Duration::from_nanos((3 << 32) + 7);
        writer.packet(&Frame {
            at,
            side: TapSide::Encrypted,
            outbound: false,
            bytes: vec![0x45, 1, 2, 3, 4],
            len: 1400,
            note: Some(FrameNote::Dropped(DropReason::Replay)),
        });
        writer.end(at, 12);
        assert_eq!(writer.count(), 1);
        let blocks = blocks(&writer.take());
        let kinds: Vec<u32> = blocks.iter().map(|b| b.0).collect();
        assert_eq!(kinds, [SECTION_HEADER, 1, 1, 6, 5, 5]);
        let (_, packet) = &blocks[3];
        let head = [1_u32, 3, 7, 21, 1416].map(u32::to_le_bytes).concat();
        assert_eq!(packet[..20], head);
        assert_eq!(packet[20..24], [0, 0, 0xff, 0xfe]);
        assert_eq!(packet[34..36], [8, 0]);
        assert_eq!(packet[36..44], [0x45, 1, 2, 3, 4, 0, 0, 0]);
        assert_eq!(packet[44..52], [2, 0, 4, 0, 1, 0, 0, 0]);
        let comment = [&[1, 0, 15, 0][..], b"dropped: replay", &[0], &[0; 4]].concat();
        assert_eq!(packet[52..], comment);
        assert_eq!(writer.len(), 0);
    }
}
