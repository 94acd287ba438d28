"""The handshake that opens a connection and identifies the member, chain and channel.

The dialer sends a Hello, and the listener responds with its own Hello or a Rejection. Every
software version must be able to read every other's Hello, so fields may only be appended.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.peers import ReplicaNumber, node_name
from chain.types import Hash, MemberId, Nonce
from p2p.limits import HANDSHAKE_BYTES_MAX
from p2p.versions import SoftwareVersion, common_version

RejectionCode = Annotated[str, Meta(max_length=64)]


class Hello(Record, frozen=True, tag="hello", forbid_unknown_fields=False):
    """The first message on a peer connection. `instance` is a random ID that changes on restart."""

    genesis_hash: Hash
    member: MemberId
    channel: Literal["consensus", "bulk"]
    instance: Nonce
    software: SoftwareVersion
    replica: ReplicaNumber = 0

    @property
    def name(self) -> str:
        """The name of the sender's node."""
        return node_name(self.member, self.replica)


class Rejection(Record, frozen=True, tag="rejection"):
    """A node's reply to a Hello that it rejects, with an error code and an explanation."""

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


class Refused(Exception):  # noqa: N818 - a response, not an error
    """The peer rejected this node's handshake."""

    def __init__(self, code: str, cause: str) -> None:
        super().__init__(f"{code}: {cause}" if cause else code)
        self.code = code


def check_hello(raw: bytes, *, member: str, channel: str | None = None) -> Hello:
    """Decodes the Hello of `member`, whom the TLS certificate identified.

    `channel` is the expected channel, if any. Raises `Refused` if the peer rejected us, and
    `InvalidMessage` if its Hello is invalid.
    """
    hello = HANDSHAKE.decode(raw)
    if isinstance(hello, Rejection):
        raise Refused(hello.code, hello.cause)
    if hello.member != member:
        raise InvalidMessage(
            WRONG_MEMBER, "handshake.member", "the member does not match the TLS certificate"
        )
    if channel is not None and hello.channel != channel:
        raise InvalidMessage(
            WRONG_CHANNEL, "handshake.channel", "the peer did not open the requested channel"
        )
    return hello


def agree(ours: Hello, theirs: Hello) -> int:
    """Returns the wire version for a connection, or raises `InvalidMessage` if the nodes are
    incompatible. Both sides compute the same result."""
    if theirs.genesis_hash != ours.genesis_hash:
        raise InvalidMessage(OTHER_GENESIS, "handshake.genesis_hash", "another chain")
    version = common_version(ours.software, theirs.software)
    if version is None:
        cause = f"Medlock {theirs.software.name} and {ours.software.name} are too far apart"
        raise InvalidMessage(OTHER_VERSION, "handshake.software", cause)
    return version
