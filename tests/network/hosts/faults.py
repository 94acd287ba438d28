"""The campaign's faults. Each strikes its victims, and registers its repair with `repairs`."""

import signal
from collections.abc import Callable
from contextlib import ExitStack
from random import Random

from tests.network.faults.namespaces import address, limit_uplink
from tests.network.harness import NODES
from tests.network.hosts.consortium import Host, patiently

RESYNC_S = 1_200
"""How long a node may take to execute the campaign's whole chain, under load."""
Fault = Callable[[list[Host], Random, ExitStack], str]
"""Returns a description for the log."""


def partition(victims: list[Host], rng: Random, repairs: ExitStack) -> str:
    """Silently drops the packets of the other hosts. Clients still reach every host."""
    others = ", ".join(map(address, set(NODES) - {host.member for host in victims}))
    rules = f"chain in {{ type filter hook input priority 0; ip saddr {{ {others} }} drop; }};"
    both_ways = rng.choice((True, False))
    if both_ways:
        rules += (
            f"chain out {{ type filter hook postrouting priority 0; "
            f"ip daddr {{ {others} }} drop; }};"
        )
    for host in victims:
        host.administer(f"nft 'table ip fault {{ {rules} }}'")
        repairs.callback(host.administer, "nft delete table ip fault")
    return "both ways" if both_ways else "inbound"


def kill(victims: list[Host], _: Random, repairs: ExitStack) -> str:
    for host in victims:
        host.kill()
        repairs.callback(host.start)
    return "SIGKILL"


def pause(victims: list[Host], _: Random, repairs: ExitStack) -> str:
    for host in victims:
        host.node.send_signal(signal.SIGSTOP)
        repairs.callback(host.node.send_signal, signal.SIGCONT)
    return "SIGSTOP"


def slow_link(victims: list[Host], rng: Random, repairs: ExitStack) -> str:
    rate = rng.choice(("64kbit", "256kbit", "1mbit"))
    for host in victims:
        limit_uplink(host.member, rate)
        repairs.callback(host.administer, "tc qdisc delete dev eth0 root")
    return rate


def clock_jump(victims: list[Host], rng: Random, repairs: ExitStack) -> str:
    offset_s = rng.choice((-1, 1)) * rng.choice((30, 600, 7200))
    for host in victims:
        host.set_clock(offset_s)
        repairs.callback(host.set_clock, 0)
    return f"{offset_s:+} s"


def restore(victims: list[Host], rng: Random, repairs: ExitStack) -> str:
    (host,) = victims
    host.lose_disk()
    host.restore_snapshot()
    _start_cut_off(host, rng, repairs)
    return "this round's snapshot"


def wipe(victims: list[Host], rng: Random, repairs: ExitStack) -> str:
    (host,) = victims
    host.lose_disk()
    host.restore_backup()
    _start_cut_off(host, rng, repairs)
    return "keys from a backup"


def _start_cut_off(host: Host, rng: Random, repairs: ExitStack) -> None:
    """Keeps the node from its peers, because it would catch up before most clients had asked it.
    The repair ends once it votes again, so no two nodes are without their vote records."""
    repairs.callback(host.wait_until_ready, RESYNC_S)
    partition([host], rng, repairs)
    host.start()
    patiently(host.check_listening)


INJECT: dict[str, Fault] = {
    "partition": partition,
    "kill": kill,
    "pause": pause,
    "slow link": slow_link,
    "clock jump": clock_jump,
    "restore": restore,
    "wipe": wipe,
}
