"""The names of nodes. A member's own node has the member's ID, and its replicas add a number, as in
`hospital-a/1`. No member ID has a slash, so a replica's name is never that of a validator."""

from typing import Annotated, Final

from msgspec import Meta

from chain.types import MEMBER_ID_PATTERN

REPLICAS_MAX: Final = 3
"""How many replicas a member can run besides its own node, which is replica 0."""
ReplicaNumber = Annotated[int, Meta(ge=0, le=REPLICAS_MAX)]
NodeName = Annotated[str, Meta(pattern=rf"^{MEMBER_ID_PATTERN}(/[1-{REPLICAS_MAX}])?\Z")]


def node_name(member: str, replica: int) -> str:
    return f"{member}/{replica}" if replica else member


def member_of(name: str) -> str:
    return name.partition("/")[0]


def replica_of(name: str) -> int:
    return int(name.partition("/")[2] or 0)
