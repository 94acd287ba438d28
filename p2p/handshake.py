"""The greeting that opens a connection: who speaks, for which chain, on which channel.

The dialler says Hello first; the other side answers with its own Hello, or with a Refusal and the
reason. Every release has to read the Hello of every other, so later ones only add fields at its
end. Pure.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import Hash, MemberId, Nonce
from p2p.limits import HANDSHAKE_BYTES_MAX
from p2p.versions import SoftwareVersion, common_version

RejectionCode = Annotated[str, Meta(max_length=64)]


class Hello(Record, frozen=True, tag="hello", forbid_unknown_fields=False):
    """`instance` is drawn at every start of a node, so that a restarted peer is recognised."""

    genesis_hash: Hash
    member: MemberId
    channel: Literal["consensus", "bulk"]
    instance: Nonce
    software: SoftwareVersion


class Rejection(Record, frozen=True, tag="refusal"):
    """Why the answering side does not want the connection (`hello.*`, `codec.*`)."""

    code: RejectionCode
    cause: Annotated[str, Meta(max_length=256)]


HandshakeMessage = Hello | Rejection
HANDSHAKE: Final = Codec[HandshakeMessage](
    HandshakeMessage, name="handshake", bytes_max=HANDSHAKE_BYTES_MAX, open_ended=True
)

OTHER_GENESIS: Final = "hello.other_genesis"
OTHER_VERSION: Final = "hello.other_version"
WRONG_MEMBER: Final = "hello.wrong_member"
WRONG_CHANNEL: Final = "hello.wrong_channel"
NOT_HELLO: Final = "hello.expected"
DUPLICATE: Final = "hello.duplicate"
BANNED: Final = "hello.banned"
CUT: Final = "hello.cut"


class Refused(Exception):  # noqa: N818 - an answer, not a failure
    """The other side refused our Hello."""

    def __init__(self, code: str, cause: str) -> None:
        super().__init__(f"{code}: {cause}" if cause else code)
        self.code = code


def check_hello(raw: bytes, *, member: str, channel: str | None = None) -> Hello:
    """The Hello in `raw`, which `member`'s certificate vouches for.

    `channel` is the one that we dialled; None where the dialler chooses. Raises `Refused` where the
    other side refuses us, `InvalidMessage` where we refuse it.
    """
    hello = HANDSHAKE.decode(raw)
    if isinstance(hello, Rejection):
        raise Refused(hello.code, hello.cause)
    if hello.member != member:
        raise InvalidMessage(WRONG_MEMBER, "handshake.member", "the certificate is of another")
    if channel is not None and hello.channel != channel:
        raise InvalidMessage(WRONG_CHANNEL, "handshake.channel", "not the channel asked for")
    return hello


def agree(ours: Hello, theirs: Hello) -> int:
    """The version of the wire for a connection; `InvalidMessage` if there can be none. The other
    side comes to the same result."""
    if theirs.genesis_hash != ours.genesis_hash:
        raise InvalidMessage(OTHER_GENESIS, "handshake.genesis_hash", "another chain")
    version = common_version(ours.software, theirs.software)
    if version is None:
        cause = f"Medlock {theirs.software.name} and {ours.software.name} are too far apart"
        raise InvalidMessage(OTHER_VERSION, "handshake.release", cause)
    return version
