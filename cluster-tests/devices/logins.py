"""Logins by EAP that no device makes: of unauthenticated peers, of guessers, and of a user with two names.

Usage: logins.py padded WAY
       logins.py guesses COUNT USER PASSWORD
       logins.py tunnelled METHOD OUTER INNER PASSWORD

The gateway is 192.0.2.2, and its certificate is not checked. One line says what came of it.
"""

import contextlib
import hashlib
import hmac
import os
import re
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import time

import mschap
import wire
from catalogue import Device
from channel import INITIATOR, PATIENCE
from client import IDENTITY, MSCHAPV2, NAK, Client, Refused

TLS, MORE_FRAGMENTS = 13, 0x40
REQUEST, SUCCESS = 1, 3


def _response(request, data):
    return [(wire.EAP, struct.pack("!BBH", 2, request[1], 4 + len(data)) + data)]


class Login(Client):
    """An IKE SA that has been asked for its EAP identity."""

    def __init__(self, vendors=(), name="device.test", padding=()):
        device = Device(
            ike=["aes256gcm16-prfsha256-x25519"],
            esp=["aes256gcm16-noesn"],
            init="SA KE No NAT_SOURCE NAT_DESTINATION FRAGMENTATION HASH_ALGORITHMS",
            auth="",
            attributes=(1,),
            fragment_size=65000,
            vendors=vendors,
        )
        super().__init__(device, None)
        self._init()
        self.own = wire.identity(name)
        self.request = self.send(
            [
                (wire.IDI, self.own),
                wire.notify("INITIAL_CONTACT"),
                (wire.CP, wire.configuration_request(device.attributes)),
                (wire.SA, wire.proposals(device.esp, 3, self.child.spi_in)),
                (wire.TSI, wire.any_traffic()),
                (wire.TSR, wire.any_traffic()),
                *padding,
            ]
        )

    def send(self, payloads):
        """Returns the EAP packet of the response."""
        response = self.channel.exchange(wire.IKE_AUTH, payloads)
        packets = wire.bodies(response, wire.EAP)
        if not packets or packets[0][0] not in (REQUEST, SUCCESS):
            raise Refused(wire.notifies(response) or "EAP-Failure")
        return packets[0]

    def answer(self, kind, data):
        self.request = self.send(_response(self.request, bytes([kind]) + data))

    def finish(self, msk):
        """Returns the virtual address."""
        auth = [(wire.AUTH, self._by_key(msk, False, self.own))]
        response = self.channel.exchange(wire.IKE_AUTH, auth)
        if not wire.bodies(response, wire.AUTH):
            raise Refused(wire.notifies(response))
        return socket.inet_ntoa(wire.attributes(wire.bodies(response, wire.CP)[0])[1])


def _client_hello():
    context, out = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), out, server_hostname="gw.test").do_handshake()
    return out.read()


def _fragments(login, name):
    """Fetches the gateway's flight of EAP-TLS, and then sends a byte at a time."""
    login.answer(IDENTITY, name)
    if login.request[4] != TLS:
        login.answer(NAK, bytes([TLS]))
    login.answer(TLS, b"\0" + _client_hello())
    while login.request[5] & MORE_FRAGMENTS:
        login.answer(TLS, b"\0")
    for _ in range(1000):
        login.answer(TLS, bytes([MORE_FRAGMENTS, 0]))


def _refusals(login):
    """Requests with an unknown payload that is critical, each of which is refused."""
    channel, chain = login.channel, wire.chain
    wire.chain = lambda payloads: b"\0\x80" + chain(payloads)[2:]
    for _ in range(200):
        channel._send(channel._seal((wire.INFORMATIONAL, INITIATOR, channel.next_id), [(200, b"")]))
        if not any(any(True for _ in channel.receive()) for _ in range(4)):
            return
        channel.next_id += 1


def padded(way):
    """One login that never authenticates, and has as much written as it can."""
    unknown = wire.NOTIFY, struct.pack("!HH", 0, 40000) + bytes(55000)
    known = [wire.notify("MOBIKE", bytes(950))] * 4
    if way == "everything":
        login = Login((bytes(7800),), "x" * 2000 + ".test", [unknown, *known])
    else:
        login = Login(padding=[unknown])
    with contextlib.suppress(Refused):
        if way == "refusals":
            _refusals(login)
        else:
            _fragments(login, b"x" * (253 if way == "everything" else 1))
    return f"{login.channel.next_id} exchanges"


def guesses(count, user, password):
    """Opens logins, and then sends all passwords at once. Only the last one is right."""
    logins, held = [Login() for _ in range(int(count))], []
    for login in logins:
        login.answer(IDENTITY, user.encode())
        guess = password if login is logins[-1] else os.urandom(8).hex()
        value = mschap.respond(login.request[10:26], user, guess)[0]
        body = bytes([len(value)]) + value + user.encode()
        data = struct.pack("!3BH", MSCHAPV2, 2, login.request[6], 4 + len(body)) + body
        head = wire.IKE_AUTH, INITIATOR, login.channel.next_id
        held.append(login.channel._seal(head, _response(login.request, data)))
    for login, datagrams in zip(logins, held):
        # Workers run side by side, so the right guess must be clearly the last to arrive.
        time.sleep(0.5 * (login is logins[-1]))
        login.channel._send(datagrams)
    time.sleep(2)
    answers = (wire.bodies(answer, wire.EAP)[0] for answer in logins[-1].channel.receive())
    return "confirmed" if any(p[4:6] == bytes([MSCHAPV2, 3]) for p in answers) else "nothing"


def _radius_answer(request, packet):
    """An Access-Challenge or Access-Accept with this EAP packet, under the secret "s"."""
    parts = (packet[at : at + 253] for at in range(0, len(packet), 253))
    body = b"".join(bytes([79, 2 + len(part)]) + part for part in parts) + bytes([80, 18])
    head = struct.pack("!BBH", 11 if packet[0] == REQUEST else 2, request[1], 36 + len(body))
    body += hmac.digest(b"s", head + request[4:20] + body + bytes(16), "md5")
    return head + hashlib.md5(head + request[4:20] + body + b"s").digest() + body


def _eap_in(request):
    packet, rest = b"", request[20:]
    while rest:
        packet, rest = packet + rest[2 : rest[1]] * (rest[0] == 79), rest[rest[1] :]
    return packet


def tunnelled(method, outer, inner, password):
    """Carries the EAP of eapol_test, which speaks only RADIUS, to the gateway."""
    login, server, seen = Login(), socket.socket(type=socket.SOCK_DGRAM), set()
    server.bind(("127.0.0.1", 0))
    server.settimeout(PATIENCE)
    with tempfile.NamedTemporaryFile("w") as file, tempfile.TemporaryFile("w+") as log:
        file.write(
            f'network={{\neap={method}\nanonymous_identity="{outer}"\nidentity="{inner}"\n'
            f'password="{password}"\nphase2="auth=MSCHAPV2"\n}}\n'
        )
        file.flush()
        port = server.getsockname()[1]
        line = f"eapol_test -n -s s -t {PATIENCE} -p {port} -c {file.name}"
        client = subprocess.Popen(line.split(), stdout=log)
        try:
            while login.request[0] == REQUEST:
                request, source = server.recvfrom(4096)
                if request not in seen:
                    seen.add(request)
                    packet = _eap_in(request)
                    login.answer(packet[4], packet[5:])
                    server.sendto(_radius_answer(request, login.request), source)
            client.wait()
        finally:
            client.kill()
        log.seek(0)
        msk = re.findall(r"Derived key - hexdump\(len=64\):(.*)", log.read())[-1]
    return login.finish(bytes.fromhex(msk))


try:
    print({f.__name__: f for f in (padded, guesses, tunnelled)}[sys.argv[1]](*sys.argv[2:]))
except Refused as refusal:
    print(f"refused with {refusal}")
