//! BPF programs that steer plain ESP to workers. Packets from one address always reach the same
//! worker.

use socket2::SockFilter;

/// A worker's share of the packets: shard `part` out of `of`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RxShard {
    pub(crate) part: u32,
    pub(crate) of: u32,
}

impl RxShard {
    /// Builds a socket filter that passes this shard's packets.
    pub(crate) fn filter(self, ipv4: bool) -> Vec<SockFilter> {
        let mut program = part(ipv4, self.of);
        let is_ours = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
        program.extend([
            SockFilter::new(code(is_ours), 0, 1, self.part),
            op(libc::BPF_RET | libc::BPF_K, u32::MAX),
            op(libc::BPF_RET | libc::BPF_K, 0),
        ]);
        program
    }
}

/// Computes the shard from the source address.
fn part(ipv4: bool, of: u32) -> Vec<SockFilter> {
    // Offsets are relative to the IP header, wherever the socket's data starts.
    let load = |at: u32| {
        let header = libc::SKF_NET_OFF.cast_unsigned();
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, header + at)
    };
    let compute = |what, k| op(libc::BPF_ALU | what | libc::BPF_K, k);
    let mut program = if ipv4 {
        vec![load(12)]
    } else {
        vec![
            load(20),
            op(libc::BPF_MISC | libc::BPF_TAX, 0),
            load(16),
            op(libc::BPF_ALU | libc::BPF_XOR | libc::BPF_X, 0),
        ]
    };
    program.extend([
        // Mix in all bits of the address.
        compute(libc::BPF_MUL, 0x9e37_79b1),
        compute(libc::BPF_RSH, 16),
        compute(libc::BPF_MOD, of),
    ]);
    program
}

fn op(what: u32, k: u32) -> SockFilter {
    SockFilter::new(code(what), 0, 0, k)
}

fn code(what: u32) -> u16 {
    u16::try_from(what).unwrap_or(0)
}
