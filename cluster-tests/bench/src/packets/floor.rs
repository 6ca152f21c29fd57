//! Minimal forwarders of ESP in UDP, in one direction. They show what a kind of I/O and AES-256-GCM
//! cost by themselves: there is one fixed key, no lookup, no policy and no replay window.

use super::{
    frame::{self, ETHERNET, HEADERS, LINK_HEADER},
    sys, xsk,
};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    ops::Range,
    time::Duration,
};

/// Packets for each system call, where the call takes several.
const BATCH: usize = 64;
/// Holds a packet of the benchmark's MTU with all headers.
const BUFFER: usize = 2048;
/// SPI, sequence number and IV (RFC 4106).
const ESP_HEADER: usize = 16;
const ICV: usize = 16;
const GATEWAY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 4500);
const TUN: &str = "floor0";

/// Encrypts the IPv4 packets of the TUN device, and sends each to its peer.
pub(super) fn seal_from_tun() -> io::Result<()> {
    let mut sa = Sa::new()?;
    let mut tun = sys::tun(TUN)?;
    let socket = UdpSocket::bind(GATEWAY)?;
    let mut buffers = vec![[0; BUFFER]; BATCH];
    loop {
        sys::is_readable(&tun, Duration::MAX)?;
        let mut batch = Vec::with_capacity(BATCH);
        for buffer in &mut buffers {
            let length = match tun.read(&mut buffer[ESP_HEADER..]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                result => result?,
            };
            let peer = frame::peer_of(&buffer[ESP_HEADER..]);
            if let Some(length) = sa.seal(buffer, length) {
                batch.push((&buffer[..length], Some(peer)));
            }
        }
        sys::send(&socket, batch.into_iter())?;
    }
}

/// Decrypts the datagrams for all addresses of this host, and writes them to the TUN device.
pub(super) fn open_to_tun() -> io::Result<()> {
    let sa = Sa::new()?;
    let mut tun = sys::tun(TUN)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, GATEWAY.port()))?;
    sys::enlarge_receive_buffer(&socket)?;
    let mut buffers = vec![[0; BUFFER]; BATCH];
    loop {
        sys::is_readable(&socket, Duration::MAX)?;
        let lengths = sys::receive(&socket, &mut buffers)?;
        for (buffer, length) in buffers.iter_mut().zip(lengths) {
            if let Some(length) = sa.open(&mut buffer[..length]) {
                tun.write_all(&buffer[ESP_HEADER..ESP_HEADER + length])?;
            }
        }
    }
}

/// Encrypts or decrypts each frame of one interface in place, and sends it on another.
pub(super) fn by_xdp(from: &str, to: &str, open: bool) -> io::Result<()> {
    let mut sa = Sa::new()?;
    xsk::forward(from, to, |chunk, frame| match open {
        true => sa.open_frame(chunk, frame),
        false => sa.seal_frame(chunk, frame),
    })
}

struct Sa {
    key: LessSafeKey,
    sequence: u32,
}

impl Sa {
    fn new() -> io::Result<Self> {
        let key = UnboundKey::new(&AES_256_GCM, &[7; 32]);
        let key = LessSafeKey::new(key.map_err(|_| io::Error::other("AES-256-GCM is missing"))?);
        Ok(Self { key, sequence: 0 })
    }

    /// Makes ESP of the packet of `length` bytes at [`ESP_HEADER`]. Returns the new length.
    fn seal(&mut self, buffer: &mut [u8], length: usize) -> Option<usize> {
        let padded = (length + 2).next_multiple_of(4);
        let (header, rest) = buffer.split_first_chunk_mut::<ESP_HEADER>()?;
        let (text, icv) = rest.get_mut(..padded + ICV)?.split_at_mut(padded);
        self.sequence = self.sequence.wrapping_add(1);
        header[..4].copy_from_slice(&[0, 0, 1, 0]);
        header[4..8].copy_from_slice(&self.sequence.to_be_bytes());
        header[8..].copy_from_slice(&u64::from(self.sequence).to_be_bytes());
        text[padded - 2] = u8::try_from(padded - 2 - length).ok()?;
        text[padded - 1] = 4;
        let nonce = nonce(header);
        let aad = Aad::from(&header[..8]);
        let tag = self.key.seal_in_place_separate_tag(nonce, aad, text).ok()?;
        icv.copy_from_slice(tag.as_ref());
        Some(ESP_HEADER + padded + ICV)
    }

    /// Verifies and decrypts ESP. Returns the length of the packet at [`ESP_HEADER`].
    fn open(&self, esp: &mut [u8]) -> Option<usize> {
        let (header, text) = esp.split_first_chunk_mut::<ESP_HEADER>()?;
        let nonce = nonce(header);
        let aad = Aad::from(&header[..8]);
        let text = self.key.open_in_place(nonce, aad, text).ok()?;
        let trailer = text.len().checked_sub(2)?;
        trailer.checked_sub(usize::from(text[trailer]))
    }

    fn seal_frame(&mut self, chunk: &mut [u8], frame: Range<usize>) -> Option<Range<usize>> {
        let packet = frame.start + ETHERNET;
        let start = packet.checked_sub(ESP_HEADER + HEADERS)?;
        let peer = frame::peer_of(&chunk[packet..]);
        let length = self.seal(&mut chunk[start + HEADERS..], frame.len() - ETHERNET)?;
        let end = start + HEADERS + length;
        frame::write_headers(&mut chunk[start..end], GATEWAY, peer);
        Some(start..end)
    }

    fn open_frame(&self, chunk: &mut [u8], frame: Range<usize>) -> Option<Range<usize>> {
        let length = self.open(chunk.get_mut(frame.start + HEADERS..frame.end)?)?;
        let packet = frame.start + HEADERS + ESP_HEADER;
        chunk[packet - ETHERNET..packet].copy_from_slice(&LINK_HEADER);
        Some(packet - ETHERNET..packet + length)
    }
}

/// A salt of zero, and the IV.
fn nonce(header: &[u8; ESP_HEADER]) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&header[8..]);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_frame_is_opened_unless_it_is_damaged() {
        let mut sa = Sa::new().unwrap();
        let mut chunk = [0x5a; BUFFER];
        frame::write_headers(&mut chunk[256..335], GATEWAY, GATEWAY);
        let original = chunk[256..335].to_vec();

        let sealed = sa.seal_frame(&mut chunk, 256..335).unwrap();
        let mut damaged = chunk;
        damaged[sealed.end - 1] ^= 1;
        assert_eq!(sa.open_frame(&mut damaged, sealed.clone()), None);
        let opened = sa.open_frame(&mut chunk, sealed).unwrap();
        assert_eq!(&chunk[opened], original.as_slice());
    }
}
