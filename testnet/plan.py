"""Chooses the members, ports and key material of a test network."""

import hashlib
from dataclasses import dataclass
from typing import Final

from chain.types import Role
from client.crypto.sealing import Random
from node.operator.errors import InvalidArgument

VALIDATORS_MAX: Final = 13
FIRST_PORTS: Final = (7100, 7200, 7300)
"""The default API, peer and MLLP ports of the first node. Each further node adds one."""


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
_EXTRA: Final[tuple[tuple[str, str, Role], ...]] = tuple(
    (f"hospital-{letter}", f"Hospital {letter.upper()}", "hospital") for letter in "cdefghijk"
)
_WITHOUT_NODE: Final[tuple[tuple[str, str, Role], ...]] = (
    ("pharmacy", "Pharmacy", "pharmacy"),
    ("regulator", "Regulator", "regulator"),
)


def plan_members(validators: int) -> tuple[PlannedMember, ...]:
    """Returns a network's members, sorted by ID. `validators` must be between 1 and 13."""
    if not 1 <= validators <= VALIDATORS_MAX:
        raise InvalidArgument(f"a test network needs 1 to {VALIDATORS_MAX} validators")
    candidates = [*_CORE, *_EXTRA[: max(0, validators - len(_CORE))]]
    members = [
        PlannedMember(*candidate, with_node=index < validators)
        for index, candidate in enumerate(candidates)
    ]
    members += [PlannedMember(*candidate, with_node=False) for candidate in _WITHOUT_NODE]
    return tuple(sorted(members, key=lambda member: member.id))


def default_ports(name: str) -> list[int]:
    """Returns the default API, peer and MLLP ports of node `name`, in a network of any size."""
    index = [candidate[0] for candidate in (*_CORE, *_EXTRA)].index(name)
    return [first + index for first in FIRST_PORTS]


def seeded(seed: int) -> Random:
    """Returns a deterministic source of random bytes, for generating a test network's keys."""
    counter = 0

    def read(size: int) -> bytes:
        nonlocal counter
        counter += 1
        return hashlib.shake_256(f"medlock testnet {seed} {counter}".encode()).digest(size)

    return read
