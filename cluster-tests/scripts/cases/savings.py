"""The CPU time of two builds for the same packets.

The speed of a virtual machine changes by half within seconds. So the gateways of both builds run
side by side, and get their load in short turns.
"""

import statistics
from types import SimpleNamespace

from . import gateways, packets
from .lab import Failure, Lab

TURNS_PER_SECOND = 16


def of_old(settings):
    return SimpleNamespace(**vars(settings) | {"binary": settings.old_binary})


def in_turns(settings, cost, new, old):
    """The mean `cost` in each lab. Every second turn has the reverse order."""
    costs = {new: [], old: []}
    for turn in range(TURNS_PER_SECOND * settings.seconds):
        for lab in (old, new) if turn % 2 else (new, old):
            costs[lab].append(cost(lab))
    return {"new": statistics.mean(costs[new]), "old": statistics.mean(costs[old])}


def tcp(settings, dataplane="", **options):
    """CPU seconds for 10⁹ bytes. Only the new build gets the settings of `dataplane`."""

    def cost(lab):
        return packets.stream(lab, "--bytes 10M")["gateways_s_per_gb"]

    with Lab() as new, Lab() as old:
        packets.prepare_stream(new, settings, dataplane=dataplane, **options)
        packets.prepare_stream(old, of_old(settings), **options)
        return in_turns(settings, cost, new, old)


def imix(settings, dataplane=""):
    """CPU microseconds for a packet, less those of source and sink."""

    def cost(lab):
        bare = packets.send(lab, settings, 0.01, ends=("bare-out", "bare-in"))
        tunnelled = packets.send(lab, settings, 1 / TURNS_PER_SECOND)
        if packets.lost([tunnelled]) > packets.MOST_LOST:
            raise Failure(f"{packets.lost([tunnelled]):.2%} of the packets were lost")
        return packets.microseconds(tunnelled) - packets.microseconds(bare)

    with Lab() as new, Lab() as old:
        for lab, binary in (new, settings.binary), (old, settings.old_binary):
            packets.concentrator(lab)
            lab.link("ends", "bare-out", "ends", "bare-in")
            gateways.evergate(lab, binary, gateways.peers(), dataplane)
            packets.warm_up(lab, settings)
            packets.check_fast_path(lab, dataplane)
        return in_turns(settings, cost, new, old)
