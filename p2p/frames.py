"""The frame format: version byte ‖ kind byte ‖ payload, one frame per WebSocket message.

Small frames are batched; a batch's payload is a sequence of (kind byte ‖ 4-byte big-endian length ‖
payload). Kinds below 16 are reserved for this layer. The handshake sets the version.

A large message is split, so that its receiver can tell a slow link from a dead one. Its bytes are
the payloads of consecutive `PART` frames and one `LAST_PART` frame, with nothing in between.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from struct import Struct
from typing import Final

from chain.errors import InvalidMessage
from p2p.limits import CLOCK_BYTES, PING_TOKEN_BYTES

PING: Final = 0
PONG: Final = 1
BATCH: Final = 2
PART: Final = 3
LAST_PART: Final = 4
PART_BYTES: Final = (16 << 10) - 16
"""The payload of a `PART`. With its headers, it fits in one TLS record."""
FIRST_KIND: Final = 16
LAST_KIND: Final = 255
HEADER_BYTES: Final = 2
_CONTROL_BYTES: Final = {PING: PING_TOKEN_BYTES, PONG: PING_TOKEN_BYTES + CLOCK_BYTES}
_ENTRY: Final = Struct(">BI")

Frame = tuple[int, bytes]


def encode(frames: Sequence[Frame], version: int) -> bytes:
    """Encodes one or more frames as a WebSocket message. `PING` and `PONG` must be sent alone."""
    if len(frames) == 1:
        kind, payload = frames[0]
        return bytes((version, kind)) + payload
    assert all(kind >= FIRST_KIND for kind, _ in frames), "control frames cannot be batched"
    parts = ((_ENTRY.pack(kind, len(payload)), payload) for kind, payload in frames)
    return b"".join((bytes((version, BATCH)), *chain.from_iterable(parts)))


def split(raw: bytes, version: int) -> Iterator[bytes]:
    """Yields the WebSocket messages that carry the encoded message `raw`."""
    if len(raw) <= PART_BYTES:
        yield raw
        return
    for start in range(0, len(raw), PART_BYTES):
        end = start + PART_BYTES
        yield bytes((version, PART if end < len(raw) else LAST_PART)) + raw[start:end]


class Joiner:
    """Reverses `split` for one connection, whose messages have at most `bytes_max` bytes."""

    def __init__(self, bytes_max: int, version: int) -> None:
        self.part_bytes = 0
        """The total size of all parts so far."""
        self._bytes_max = bytes_max
        self._headers = bytes((version, PART)), bytes((version, LAST_PART))
        self._parts: list[bytes] = []

    def add(self, raw: bytes) -> bytes | None:
        """Returns the message that the WebSocket message `raw` completes, if any. Raises
        `InvalidMessage` if a split message is interrupted, malformed or too large."""
        if raw[:HEADER_BYTES] not in self._headers:
            if self._parts:
                raise InvalidMessage("frame.malformed", "frame.part", "the last part is missing")
            return raw
        part, is_last = raw[HEADER_BYTES:], raw[1] == LAST_PART
        if not is_last and len(part) != PART_BYTES:
            raise InvalidMessage("frame.malformed", "frame.part", "the part has the wrong size")
        if len(self._parts) * PART_BYTES + len(part) > self._bytes_max:
            raise InvalidMessage("frame.too_large", "frame.part", "the message is too large")
        self.part_bytes += len(part)
        self._parts.append(part)
        if not is_last:
            return None
        parts, self._parts = self._parts, []
        return b"".join(parts)


def decode(raw: bytes, frames_max: int, version: int) -> list[Frame]:
    """Returns the frames in a WebSocket message. Raises `InvalidMessage` if the message is
    malformed, has too many frames, or does not use the agreed wire `version`."""
    if len(raw) < HEADER_BYTES:
        raise InvalidMessage("frame.malformed", "frame", "the frame is shorter than its header")
    if raw[0] != version:
        raise InvalidMessage(
            "frame.version_unsupported",
            "frame.version",
            f"frame version {raw[0]}, but the handshake agreed on {version}",
        )
    kind = raw[1]
    if kind >= FIRST_KIND:
        return [(kind, raw[HEADER_BYTES:])]
    if kind == BATCH:
        return _decode_batch(raw, frames_max)
    if len(raw) - HEADER_BYTES != _CONTROL_BYTES.get(kind):
        raise InvalidMessage("frame.malformed", "frame.kind", "invalid control frame")
    return [(kind, raw[HEADER_BYTES:])]


def _decode_batch(raw: bytes, frames_max: int) -> list[Frame]:
    frames: list[Frame] = []
    position = HEADER_BYTES
    while position < len(raw):
        start = position + _ENTRY.size
        if start > len(raw):
            raise InvalidMessage("frame.malformed", "frame.batch", "a batched header is truncated")
        kind, length = _ENTRY.unpack_from(raw, position)
        position = start + length
        if position > len(raw):
            raise InvalidMessage("frame.malformed", "frame.batch", "a batched payload is truncated")
        if kind < FIRST_KIND:
            raise InvalidMessage(
                "frame.malformed", "frame.batch", "control frames cannot be batched"
            )
        if len(frames) == frames_max:
            raise InvalidMessage(
                "frame.too_many", "frame.batch", f"a batch can have at most {frames_max} frames"
            )
        frames.append((kind, raw[start:position]))
    if len(frames) < 2:
        raise InvalidMessage("frame.malformed", "frame.batch", "a batch needs at least two frames")
    return frames
