"""A built-in client through the life of a session.

Usage: session.py DIRECTORY android|apple|windows IDENTIFIER

DIRECTORY is as for connect.py. Each line of input names a method of `Phone`, with its arguments,
and is answered by a line of JSON. Meanwhile the device answers the gateway.

docs/internals/devices.md has the evidence for each behaviour, and says which are only assumed. All
three ignore AUTH_LIFETIME, crash detection tokens and INVALID_SPI, and connect again only when they
are told to.
"""

import copy
import ipaddress
import json
import os
import select
import socket
import struct
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

from cryptography import x509

import catalogue
import crypto
import wire
from channel import INITIATOR, PATIENCE, RESPONSE, SLOWNESS, Channel
from client import Client, Refused, _without_error

IKE, ESP = 1, 3
DELETE_IKE = wire.DELETE, bytes([IKE, 0, 0, 0])


@dataclass(frozen=True)
class Habits:
    """What a device does once it is connected. Times are in seconds."""

    device: catalogue.Device
    # The time after the last IKE message, whatever ESP does, and the waits of that check.
    liveness: int
    liveness_waits: tuple
    # After a refusal, a rekey is not repeated within the SA's life.
    child_rekey: int
    ike_rekey: int
    # The number of the first proposal in an IKE rekey.
    first_proposal: int = 1
    refuses_child_rekeys: bool = False


HABITS = {
    "android": Habits(catalogue.ANDROID, 120, catalogue.ANDROID.waits, 3600, 7200),
    "apple": Habits(replace(catalogue.MACOS, waits=(8,) * 3), 600, (1,) * 6, 1440, 2880, 3),
    "windows": Habits(catalogue.WINDOWS_CMDLET, 45, None, 3420, 27360, refuses_child_rekeys=True),
}


def _delete(child):
    return wire.DELETE, struct.pack("!BBH", ESP, 4, 1) + child.spi_in


def _key_exchange(group):
    public, agree = crypto.key_exchange(group)
    return (wire.KE, struct.pack("!HH", wire.TRANSFORMS[group][1], 0) + public), agree


class IkeSa(Channel):
    """An IKE SA that shares its socket with the one that it has replaced."""

    replaced = None

    def successor(self, spis, role):
        new = copy.copy(self)
        new.spis, new.role, new.next_id, new.fragments, new.answers = spis, role, 0, {}, {}
        new.replaced, self.replaced = self, None
        return new

    def _handle(self, datagram):
        if self.replaced and datagram[:16] == self.replaced.spis:
            self.replaced._handle(datagram)
            return None
        return super()._handle(datagram)

    def _seal(self, head, payloads):
        """Android refuses a collision in an INFORMATIONAL response."""
        if head[1] & RESPONSE and "TEMPORARY_FAILURE" in wire.notifies(payloads):
            head = wire.INFORMATIONAL, *head[1:]
        return super()._seal(head, payloads)


class Session(Client):
    """One login. Its timers run on `now`, which only `live` advances."""

    def __init__(self, device, habits):
        super().__init__(device, lambda: None)
        self.habits = habits
        self.channel.udp.close()
        self.channel = IkeSa(device.gateway, device.fragment_size, self._answer, device.waits)
        self.now = self.heard = self.child_made = self.ike_made = 0
        self.next_ike_rekey = self.collisions = 0
        self.is_rekeying = self.is_ike_replaced = False
        # The Child SA of the gateway's rekey, which sends only after the gateway's Delete.
        self.next_child = None
        self.selectors = [p for p in self.connect() if p[0] in (wire.TSI, wire.TSR)]
        if any(any(wire.protocols(body)) for _, body in self.selectors):
            self.close()
            raise Refused("a selector has a protocol")

    def _ask(self, kind, payloads, waits=None):
        self.is_rekeying, self.heard = kind == wire.CREATE_CHILD_SA, self.now
        response = self.channel.exchange(kind, payloads, waits=waits)
        self.is_rekeying = False
        return _without_error(response)

    def _child(self, spis, seed, is_ours):
        cipher = self.child.protection
        keys = self.prf.keys(self.sk_d, seed, [cipher.key_size, cipher.mac_size] * 2)
        child = SimpleNamespace(suite=self.child.suite, protection=cipher, sequence=0)
        child.spi_in, child.spi_out = spis
        child.keys_out, child.keys_in = (keys[:2], keys[2:]) if is_ours else (keys[2:], keys[:2])
        self.child_made = self.now
        return child

    def _switch(self, spis, role, secret, nonces):
        self.channel = new = self.channel.successor(spis, role)
        self.nonces, self.ike_made = nonces, self.now
        self._derive(self.prf(self.sk_d, secret + nonces))
        if role != INITIATOR:
            new.keys_out, new.keys_in = new.keys_in, new.keys_out

    def rekey_child(self):
        old, nonce, spi = self.child, os.urandom(32), b"\xc0" + os.urandom(3)
        offer = ["-".join(old.suite.values())]
        rekey = wire.NOTIFY, struct.pack("!BBH", ESP, 4, wire.NOTIFIES["REKEY_SA"]) + old.spi_in
        request = [rekey, (wire.SA, wire.proposals(offer, ESP, spi)), (wire.NONCE, nonce)]
        response = dict(self._ask(wire.CREATE_CHILD_SA, request + self.selectors))
        spis = spi, wire.chosen(response[wire.SA], offer)[0]
        self.child = self._child(spis, nonce + response[wire.NONCE], is_ours=True)
        self._ask(wire.INFORMATIONAL, [_delete(old)])

    def collide(self, rekey):
        """Begins a rekey at the moment at which a request of the gateway for one has arrived."""
        udp = self.channel.udp
        while select.select([udp], [], [], PATIENCE)[0]:
            head = udp.recv(32, socket.MSG_PEEK)
            if head[:4] == bytes(4) and head[22] == wire.CREATE_CHILD_SA:
                return self._bear_postponement(rekey)
            if (datagram := udp.recv(65535))[:4] == bytes(4):
                self.channel._handle(datagram[4:])
        raise TimeoutError("the gateway does not rekey")

    def rekey_ike(self):
        # The gateway limits IKE rekeys in real time.
        if (pause := self.next_ike_rekey - time.monotonic()) > 0:
            list(self.channel.receive(pause))
        self.next_ike_rekey = time.monotonic() + 2
        spi, nonce, offer = os.urandom(8), os.urandom(32), ["-".join(self.suite.values())]
        public, agree = _key_exchange(self.suite[wire.GROUP])
        first = self.habits.first_proposal
        request = [(wire.SA, wire.proposals(offer, IKE, spi, first)), (wire.NONCE, nonce), public]
        response = dict(self._ask(wire.CREATE_CHILD_SA, request))
        self._ask(wire.INFORMATIONAL, [DELETE_IKE])
        spis = spi + wire.chosen(response[wire.SA], {first - 1: offer[0]})[0]
        self._switch(spis, INITIATOR, agree(response[wire.KE][4:]), nonce + response[wire.NONCE])

    def _answer(self, exchange, request):
        self.heard = self.now
        if wire.TSI in dict(request) and self.habits.refuses_child_rekeys:
            return super()._answer(exchange, request)
        if exchange == wire.CREATE_CHILD_SA:
            self.collisions += self.is_rekeying
            busy = [wire.notify("TEMPORARY_FAILURE")]
            return busy if self.is_rekeying else self._accept_rekey(dict(request))
        deleted = dict(request).get(wire.DELETE)
        if not deleted:
            cookie = wire.notifies(request).get("COOKIE2")
            return [wire.notify("COOKIE2", cookie)] if cookie else []
        if deleted[0] == IKE and self.is_ike_replaced:
            self.is_ike_replaced = False
            return []
        if deleted[0] == IKE or not self.next_child:
            raise Refused("the gateway has deleted the session")
        old, self.child, self.next_child = self.child, self.next_child, None
        return [_delete(old)]

    def _accept_rekey(self, request):
        is_ike = wire.TSI not in request
        suite = dict(self.suite if is_ike else self.child.suite)
        spi, nonce = os.urandom(8) if is_ike else b"\xc0" + os.urandom(3), os.urandom(32)
        answer, secret, nonces = [(wire.NONCE, nonce)], b"", request[wire.NONCE] + nonce
        if wire.KE in request:
            suite[wire.GROUP] = self.suite[wire.GROUP]
            public, agree = _key_exchange(suite[wire.GROUP])
            answer, secret = [*answer, public], agree(request[wire.KE][4:])
        offers = wire.offered(request[wire.SA])
        number, theirs, _ = next(o for o in offers if o[2] >= set(suite.values()))
        if is_ike:
            self._switch(theirs + spi, 0, secret, nonces)
            self.is_ike_replaced = True
        else:
            self.next_child = self._child((spi, theirs), secret + nonces, is_ours=False)
            answer += [(kind, request[kind]) for kind in (wire.TSI, wire.TSR)]
        chosen = wire.proposals(["-".join(suite.values())], IKE if is_ike else ESP, spi, number)
        return [(wire.SA, chosen), *answer]

    def roam(self, gateway):
        """To IPv4. The update goes to the present port, and none follows the change to 4500."""
        channel = self.channel
        channel.open(gateway, channel.port)
        channel.replaced = None
        update = [
            wire.notify("UPDATE_SA_ADDRESSES"),
            wire.notify("NAT_SOURCE", self._nat_hash(channel.address, 0)),
            wire.notify("NAT_DESTINATION", self._nat_hash(channel.gateway, channel.port)),
        ]
        self._ask(wire.INFORMATIONAL, update)
        if channel.port == 500:
            channel.open(gateway, 4500)
        # Any error ends the session.
        self.rekey_child()

    def live(self, seconds):
        """Does at once what the timers would do in this time."""
        for self.now in range(self.now + 1, self.now + seconds + 1):
            for made, interval, rekey in [
                (self.child_made, self.habits.child_rekey, self.rekey_child),
                (self.ike_made, self.habits.ike_rekey, self.rekey_ike),
            ]:
                assert self.now < made + 2 * interval, "an SA has expired"
                if self.now == made + interval:
                    self._bear_postponement(rekey)
            if self.now >= self.heard + self.habits.liveness:
                self._ask(wire.INFORMATIONAL, [], self.habits.liveness_waits)

    def _bear_postponement(self, rekey):
        try:
            rekey()
        except Refused as refusal:
            if refusal.args != ("TEMPORARY_FAILURE",):
                raise
            self.refusals += 1

    def close(self):
        """The Delete is sent once."""
        channel = self.channel
        head = wire.INFORMATIONAL, channel.role, channel.next_id
        channel._send(channel._seal(head, [DELETE_IKE]))


class Phone:
    """The commands of a drill."""

    def __init__(self, directory, kind, identifier):
        self.session, self.habits = None, HABITS[kind]
        self.colliding = None
        self.settings = {
            "authority": x509.load_pem_x509_certificate((directory / "pki/ca.pem").read_bytes()),
            "identity": wire.identity(identifier),
            "user": "carol",
            "password": (directory / "password").read_text().rstrip("\n"),
        }

    def connect(self, gateway, server):
        """Forgets any former session, and says so to nobody. Returns the virtual address."""
        device = catalogue.ANDROID_IPV6 if ":" in gateway else self.habits.device
        device = replace(device, gateway=gateway, server=server, **self.settings)
        self.session = Session(device, self.habits)
        return str(ipaddress.ip_address(self.session.attributes[1]))

    def ping(self, seconds):
        """A ping uses one Child SA, so a rekey of the gateway must end first."""
        for _ in range(int(seconds) * SLOWNESS):
            if self.session.next_child:
                list(self.session.channel.receive(1))
        self.session.ping("10.10.2.10", int(seconds) * SLOWNESS)

    def roam(self, gateway):
        self.session.roam(gateway)

    def collide(self, kind):
        """Has a rekey of the "child" or the "ike" SA cross the gateway's next rekey."""
        self.colliding = getattr(self.session, f"rekey_{kind}")

    def collisions(self):
        """Returns the number of the gateway's rekeys that were refused for a collision."""
        return self.session.collisions

    def live(self, seconds):
        """Returns the number of rekeys that the gateway has put off."""
        self.session.live(int(seconds))
        return self.session.refusals


def main():
    phone = Phone(Path(sys.argv[1]), *sys.argv[2:])
    while True:
        if phone.colliding:
            phone.session.collide(phone.colliding)
            phone.colliding = None
        while phone.session and not select.select([sys.stdin], [], [], 0)[0]:
            list(phone.session.channel.receive(0.05))
        if not (words := sys.stdin.readline().split()):
            return
        print(json.dumps(getattr(phone, words[0])(*words[1:])), flush=True)


main()
