"""Versions of what nodes say to each other, and how two releases find one that both have.

The node's code knows one format of each message. What another version of the wire has in its place
is translated where a frame leaves or arrives, so nothing above this package knows versions. Pure.
"""

from collections.abc import Callable, Mapping
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from chain.codec import Record
from chain.types import RulesVersion, VersionName

WireVersion = Annotated[int, Meta(ge=1, le=255)]


class SoftwareVersion(Record, frozen=True):
    """What a node runs: the highest version of the rules and the versions of the wire that it
    has."""

    name: VersionName
    rules_version: RulesVersion
    wire_min: WireVersion
    wire_max: WireVersion


class Translation(NamedTuple):
    """Turns the payload of one kind of frame into that of a version of the wire, and back.

    `incoming` raises `InvalidMessage` for what is malformed in that version.
    """

    outgoing: Callable[[bytes], bytes]
    incoming: Callable[[bytes], bytes]


WIRE_VERSIONS: Final[dict[int, Mapping[int, Translation]]] = {1: {}}
"""For each version that this release speaks, without gaps: the kinds of frames that differ there
from `p2p.wire`."""


def common_version(ours: SoftwareVersion, theirs: SoftwareVersion) -> int | None:
    """The highest version of the wire that both have; None if there is none."""
    highest = min(ours.wire_max, theirs.wire_max)
    return highest if highest >= max(ours.wire_min, theirs.wire_min) else None


def outgoing(version: int, kind: int, payload: bytes) -> bytes:
    """The payload as it is sent on a connection of `version`."""
    translation = WIRE_VERSIONS[version].get(kind)
    return payload if translation is None else translation.outgoing(payload)


def incoming(version: int, kind: int, payload: bytes) -> bytes:
    """What arrived on a connection of `version`, as the node reads it. Raises `InvalidMessage`."""
    translation = WIRE_VERSIONS[version].get(kind)
    return payload if translation is None else translation.incoming(payload)
