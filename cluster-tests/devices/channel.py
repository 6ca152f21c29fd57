"""The exchanges and packets of one client: retransmission, fragments, NAT traversal and ESP."""

import ipaddress
import os
import select
import socket
import struct
import time

import wire

SLOWNESS = int(os.environ.get("EVERGATE_PATIENCE", "1"))
# Seconds that the gateway has for an answer, which may include a takeover on a busy machine.
PATIENCE = 60 * SLOWNESS
INITIATOR, RESPONSE = 0x08, 0x20


def _checksum(data):
    total = sum(word for (word,) in struct.iter_unpack("!H", data)) % 0xFFFF
    return struct.pack("!H", 0xFFFF - total)


def echo_request(source, destination, data):
    """An IP packet with an ICMP echo request."""
    ends = source.packed + destination.packed
    if source.version == 4:
        icmp = b"\x08\0" + _checksum(b"\x08\0" + data) + data
        head = struct.pack("!BBHIBB", 0x45, 0, 20 + len(icmp), 0, 64, 1)
        return head + _checksum(head + ends) + ends + icmp
    size = 4 + len(data)
    icmp = b"\x80\0" + _checksum(ends + struct.pack("!II", size, 58) + b"\x80\0" + data) + data
    return struct.pack("!IHBB", 6 << 28, size, 58, 64) + ends + icmp


class Channel:
    """Sends as the initiator of an IKE SA. `answer` maps a request of the gateway to payloads."""

    def __init__(self, gateway, fragment_size, answer, waits=None):
        self.udp = self.raw = None
        self.open(gateway, 500)
        self.waits, self.role = waits, INITIATOR
        self.fragment_size, self.answer = fragment_size, answer
        self.spis, self.next_id = os.urandom(8) + bytes(8), 0
        self.protection = self.keys_out = self.keys_in = None
        self.fragments, self.answers = {}, {}
        # The latest request and response, as far as AUTH covers them.
        self.sent = self.received = None

    def open(self, gateway, port):
        """Replaces the sockets by a new one for this address and port of the gateway."""
        for old in filter(None, (self.udp, self.raw)):
            old.close()
        self.gateway, self.port = ipaddress.ip_address(gateway), port
        self.family = socket.AF_INET if self.gateway.version == 4 else socket.AF_INET6
        with socket.socket(self.family, socket.SOCK_DGRAM) as probe:
            probe.connect((gateway, 500))
            self.address = ipaddress.ip_address(probe.getsockname()[0])
        self.udp = socket.socket(self.family, socket.SOCK_DGRAM)
        self.udp.bind((str(self.address), 0))
        self.raw = None

    def use_plain_esp(self):
        self.raw = socket.socket(self.family, socket.SOCK_RAW, socket.IPPROTO_ESP)

    def _header(self, first, exchange, flags, number, size):
        return self.spis + struct.pack("!4BII", first, 0x20, exchange, flags, number, 28 + size)

    def _unprotected(self, first, head, inner):
        """A protected message as RFC 9242 section 3.3.2 authenticates it."""
        size = 4 + len(inner)
        return self._header(wire.SK, *head, size) + struct.pack("!BBH", first, 0, size) + inner

    def _seal(self, head, payloads):
        """The datagrams of a message with this exchange type, flags and Message ID."""
        first, inner, cipher = (
            payloads[0][0] if payloads else 0,
            wire.chain(payloads),
            self.protection,
        )
        if cipher is None:
            self.sent = self._header(first, *head, len(inner)) + inner
            return [self.sent]
        self.sent = self._unprotected(first, head, inner)
        overhead = (20 if self.gateway.version == 4 else 40) + 12 + 36 + cipher.iv_size
        room = (self.fragment_size - overhead - cipher.icv_size) // cipher.block * cipher.block - 1
        pieces = [inner[at : at + room] for at in range(0, len(inner), room)] or [b""]
        datagrams = []
        for number, piece in enumerate(pieces, 1):
            padding = -(len(piece) + 1) % cipher.block
            count = struct.pack("!HH", number, len(pieces)) if len(pieces) > 1 else b""
            size = 4 + len(count) + cipher.iv_size + len(piece) + padding + 1 + cipher.icv_size
            clear = self._header(wire.SKF if count else wire.SK, *head, size)
            clear += struct.pack("!BBH", first if number == 1 else 0, 0, size) + count
            datagrams.append(
                cipher.seal(self.keys_out, clear, piece + bytes([0] * padding + [padding]))
            )
        return datagrams

    def _open(self, head, datagram):
        """The payloads of a message; `None` while fragments are missing."""
        if self.protection is None:
            self.received = datagram
            return wire.unchain(datagram[16], datagram[28:])
        is_fragment = datagram[16] == wire.SKF
        number, total = struct.unpack_from("!HH", datagram, 32) if is_fragment else (1, 1)
        plain = self.protection.open(self.keys_in, 36 if is_fragment else 32, datagram)
        pieces = self.fragments.setdefault(head, {})
        pieces[number] = datagram[28], plain[: -1 - plain[-1]]
        if len(pieces) < total:
            return None
        first, inner = pieces[1][0], b"".join(pieces[n][1] for n in sorted(pieces))
        self.received = self._unprotected(first, head, inner)
        return wire.unchain(first, inner)

    def _send(self, datagrams):
        for datagram in datagrams:
            marker = bytes(4 if self.port == 4500 else 0)
            self.udp.sendto(marker + datagram, (str(self.gateway), self.port))

    def receive(self, seconds=0.5):
        """Serves the sockets for a moment. Yields ESP packets, and the payloads of the response."""
        end = time.monotonic() + seconds
        sockets = [self.udp] + ([self.raw] if self.raw else [])
        while ready := select.select(sockets, [], [], max(0, end - time.monotonic()))[0]:
            data, source = ready[0].recvfrom(65535)
            if ready[0] is self.raw:
                yield data[20:] if self.gateway.version == 4 else data
            elif source[1] == 4500 and data[:4] != bytes(4):
                yield data
            elif (payloads := self._handle(data[4 * (source[1] == 4500) :])) is not None:
                yield payloads

    def _handle(self, datagram):
        head = exchange, flags, number = struct.unpack_from("!BBI", datagram, 18)
        if datagram[:8] != self.spis[:8]:
            return None
        if flags & RESPONSE:
            if number == self.next_id and not self.protection:
                self.spi_r = datagram[8:16]
            return self._open(head, datagram) if number == self.next_id else None
        if self.protection and (request := self._open(head, datagram)) is not None:
            if number not in self.answers:
                reply = (exchange, self.role | RESPONSE, number)
                self.answers[number] = self._seal(reply, self.answer(exchange, request))
            self._send(self.answers[number])
        return None

    def exchange(self, kind, payloads, accept=lambda response: True, waits=None):
        """Sends a request until its response arrives, and returns that."""
        datagrams = self._seal((kind, self.role, self.next_id), payloads)
        waits = [wait * SLOWNESS for wait in waits or self.waits or ()]
        for wait in waits or [0.5] * 2 * PATIENCE:
            self._send(datagrams)
            for response in self.receive(wait):
                if isinstance(response, list) and accept(response):
                    self.next_id += 1
                    return response
        raise TimeoutError(f"request {self.next_id} is not answered")

    def ping(self, child, source, destination, seconds=PATIENCE):
        """Sends echo requests through the Child SA until the reply to one comes through it."""
        data, cipher = os.urandom(1000), child.protection
        packet = echo_request(source, destination, data)
        padding = -(len(packet) + 2) % cipher.block
        packet += bytes([*range(1, padding + 1), padding, 4 if source.version == 4 else 41])
        for _ in range(2 * seconds):
            child.sequence += 1
            esp = cipher.seal(
                child.keys_out, child.spi_out + child.sequence.to_bytes(4, "big"), packet
            )
            (self.raw or self.udp).sendto(esp, (str(self.gateway), 0 if self.raw else 4500))
            for reply in self.receive():
                if reply[:4] == child.spi_in:
                    inner = cipher.open(child.keys_in, 8, reply)
                    if destination.packed + source.packed in inner and data in inner:
                        return
        raise TimeoutError(f"{destination} does not answer through the tunnel")
