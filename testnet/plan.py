"""Chooses the members, ports and key material of a test network."""

import hashlib
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from chain.types import Role
from client.crypto.sealing import Random
from node.operator.errors import CannotListen, InvalidArgument

VALIDATORS_MAX: Final = 13
HOST: Final = "127.0.0.1"
PORT_MIN: Final = 10_240
PORT_MAX: Final = 32_767
"""The highest node port. It is below the ephemeral range, which outgoing connections use."""
PORT_TRIES_MAX: Final = 1_000


@dataclass(frozen=True, slots=True)
class PlannedMember:
    """A member organization of a test network that is yet to be created. If `with_node` is true, it
    runs a node, which is a validator."""

    id: str
    name: str
    role: Role
    with_node: bool


_CORE: Final[tuple[tuple[str, str, Role], ...]] = (
    ("hospital-a", "Hospital A", "hospital"),
    ("hospital-b", "Hospital B", "hospital"),
    ("wholesaler", "Wholesaler", "wholesaler"),
    ("manufacturer", "Manufacturer", "manufacturer"),
)
_WITHOUT_NODE: Final[tuple[tuple[str, str, Role], ...]] = (
    ("pharmacy", "Pharmacy", "pharmacy"),
    ("regulator", "Regulator", "regulator"),
)


def plan_members(validators: int) -> tuple[PlannedMember, ...]:
    """Returns a network's members, sorted by ID. `validators` must be between 1 and 13."""
    if not 1 <= validators <= VALIDATORS_MAX:
        raise InvalidArgument(f"a test network needs 1 to {VALIDATORS_MAX} validators")
    extra: list[tuple[str, str, Role]] = [
        (f"hospital-{letter}", f"Hospital {letter.upper()}", "hospital")
        for letter in "cdefghijk"[: max(0, validators - len(_CORE))]
    ]
    candidates = [*_CORE, *extra]
    members = [
        PlannedMember(*each, with_node=index < validators) for index, each in enumerate(candidates)
    ]
    members += [PlannedMember(*each, with_node=False) for each in _WITHOUT_NODE]
    return tuple(sorted(members, key=lambda member: member.id))


def free_ports(count: int, below: Callable[[int], int] = secrets.randbelow) -> list[int]:
    """Returns `count` distinct free loopback ports. `below(n)` draws a random number under n."""
    held: list[socket.socket] = []
    try:
        for _ in range(PORT_TRIES_MAX):
            if len(held) == count:
                break
            holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
            try:
                holder.bind((HOST, PORT_MIN + below(PORT_MAX - PORT_MIN + 1)))
            except OSError:
                holder.close()
            else:
                held.append(holder)
        if len(held) < count:
            raise CannotListen(f"cannot find {count} free ports between {PORT_MIN} and {PORT_MAX}")
        return [holder.getsockname()[1] for holder in held]
    finally:
        for holder in held:
            holder.close()


def seeded(seed: int) -> Random:
    """Returns a deterministic source of random bytes, for generating a test network's keys."""
    counter = 0

    def read(size: int) -> bytes:
        nonlocal counter
        counter += 1
        return hashlib.shake_256(f"medlock testnet {seed} {counter}".encode()).digest(size)

    return read
