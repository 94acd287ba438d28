"""Wire protocol versions and their negotiation.

The rest of the node knows only one format for each message. Other wire versions are translated here
as frames are sent and received.
"""

from collections.abc import Callable, Mapping
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from chain.codec import Record
from chain.types import RulesVersion, VersionName

WireVersion = Annotated[int, Meta(ge=1, le=255)]


class SoftwareVersion(Record, frozen=True):
    """A node's software version, its highest rules version and its range of wire versions."""

    name: VersionName
    rules_version: RulesVersion
    wire_min: WireVersion
    wire_max: WireVersion


class Translation(NamedTuple):
    """Converts one kind of frame payload to and from a wire version.

    `incoming` raises `InvalidMessage` if the payload is malformed in that version.
    """

    outgoing: Callable[[bytes], bytes]
    incoming: Callable[[bytes], bytes]


WIRE_VERSIONS: Final[dict[int, Mapping[int, Translation]]] = {2: {}}
"""The supported wire versions, each with translations for the frame kinds that differ in it."""


def common_version(ours: SoftwareVersion, theirs: SoftwareVersion) -> int | None:
    """Returns the highest wire version that both sides support, or None."""
    highest = min(ours.wire_max, theirs.wire_max)
    return highest if highest >= max(ours.wire_min, theirs.wire_min) else None


def outgoing(version: int, kind: int, payload: bytes) -> bytes:
    """Converts a frame payload to the format of wire protocol `version` before it is sent."""
    translation = WIRE_VERSIONS[version].get(kind)
    return payload if translation is None else translation.outgoing(payload)


def incoming(version: int, kind: int, payload: bytes) -> bytes:
    """Converts a received payload from wire `version`. Raises `InvalidMessage` if malformed."""
    translation = WIRE_VERSIONS[version].get(kind)
    return payload if translation is None else translation.incoming(payload)
