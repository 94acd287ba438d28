"""Exports the chain and its state as one stream, and reads such a stream.

The stream consists of MessagePack byte strings: a `ChainHead`, one `ChainEntry` per block, and the
state after the last block as `StatePage`s, of which the last is empty.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Annotated, Final, Literal

import msgpack  # type: ignore[import-untyped]  # has no type information
from msgspec import Meta

from chain.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, Block, Result
from chain.certificate import Certificate
from chain.codec import NEWER_FORMAT, Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.types import ChainId, Hash, Height, RulesVersion
from ledger.state import decoded
from ledger.switch import stored_parameters
from node.operator.directory import describe_invalid
from node.operator.errors import NewerFile, OperatorError, VerificationFailed
from storage.blocks import RESULTS, BlockReader
from storage.errors import StoreDamaged
from storage.protocols import Store

ENTRY_BYTES_MAX: Final = BLOCK_BYTES_MAX + RESULTS.bytes_max
READ_BYTES: Final = 1 << 20
PAGE_BYTES: Final = 1 << 16
"""The target size of a page of state entries in a chain export. The last entry may exceed it."""


class ChainHead(Record, frozen=True):
    """The header of an exported chain file, which identifies the network and the last block.
    `rules_version` is the one that the state names after that block."""

    magic: Literal["medlock-chain"]
    chain_id: ChainId
    genesis_hash: Hash
    height: Height
    rules_version: RulesVersion


class ChainEntry(Record, frozen=True):
    """One committed block in a chain export. If the block changes the validator set,
    `next_validators` is the new set's encoding, which allows checking certificates without
    executing blocks."""

    block: Block
    certificate: Certificate
    results: Annotated[tuple[Result, ...], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]
    next_validators: bytes | None


class StatePage(Record, frozen=True):
    """Consecutive entries of the state, as keys and values in key order."""

    entries: Annotated[tuple[tuple[bytes, bytes], ...], Meta(max_length=PAGE_BYTES)]


_HEAD: Final = Codec[ChainHead](ChainHead, name="head", bytes_max=256)
_ENTRY: Final = Codec[ChainEntry](ChainEntry, name="entry", bytes_max=ENTRY_BYTES_MAX)
_PAGE: Final = Codec[StatePage](StatePage, name="state", bytes_max=ENTRY_BYTES_MAX)


def export_chain(store: Store, genesis: Genesis, first: int = 1) -> Generator[bytes]:
    """Yields a chain export, as chunks of bytes, from height `first` to the current tip."""
    with store.snapshot() as state:
        heights = range(first, state.header.height + 1)
        rules_version = stored_parameters(decoded(state)).rules_version
        yield from export_frames(store, genesis, heights, state.scan(b""), rules_version)


def export_frames(
    store: Store | BlockReader,
    genesis: Genesis,
    heights: range,
    state: Iterable[tuple[bytes, bytes]],
    rules_version: int,
) -> Iterator[bytes]:
    """Yields a chain export as chunks of bytes: the blocks at `heights`, followed by `state`, the
    keys and values that result from the last block."""
    head = ChainHead(
        "medlock-chain", genesis.chain_id, genesis.hash, heights.stop - 1, rules_version
    )
    yield msgpack.packb(_HEAD.encode(head))
    for height in heights:
        block, certificate = store.block(height), store.certificate(height)
        results = store.results(height)
        if block is None or certificate is None or results is None:
            raise StoreDamaged("store.block_lost", f"part of block {height} is missing")
        changes = block.header.next_validators_hash != block.header.validators_hash
        validators = store.validators_at(height + 1) if changes else None
        yield msgpack.packb(_ENTRY.encode(ChainEntry(block, certificate, results, validators)))
    entries: list[tuple[bytes, bytes]] = []
    size = 0
    for key, value in state:
        if size >= PAGE_BYTES:
            yield msgpack.packb(_PAGE.encode(StatePage(tuple(entries))))
            entries, size = [], 0
        entries.append((key, value))
        size += len(key) + len(value)
    if entries:
        yield msgpack.packb(_PAGE.encode(StatePage(tuple(entries))))
    # An empty page marks the end of the state.
    yield msgpack.packb(_PAGE.encode(StatePage(())))


class ChainReader:
    """Reads an export that starts at block `first`: call `blocks`, and then `state`.

    It raises `VerificationFailed` if the export is malformed or incomplete, and checks no hashes.
    `place` names the part that is being read, for error messages.
    """

    def __init__(self, chunks: Iterable[bytes], first: int = 1) -> None:
        self._frames = self._split(chunks)
        self._first = first
        self.place = "the header of the export"
        self.head = self._next(_HEAD)

    def check_network(self, genesis: Genesis) -> None:
        """Raises `VerificationFailed` unless the export claims to start from `genesis`."""
        if (self.head.chain_id, self.head.genesis_hash) != (genesis.chain_id, genesis.hash):
            raise VerificationFailed("the export and the genesis file belong to different networks")

    def blocks(self) -> Iterator[tuple[int, ChainEntry]]:
        """Yields (height, block) pairs. The height is counted here, not read from the block."""
        for height in range(self._first, self.head.height + 1):
            self.place = f"block {height}"
            yield height, self._next(_ENTRY)

    def state(self) -> Iterator[tuple[tuple[bytes, bytes], ...]]:
        """Yields the state's entries in pages. The keys strictly increase."""
        count, previous = 0, b""
        self.place = "the start of the state"
        while entries := self._next(_PAGE).entries:
            for number, (key, _) in enumerate(entries, count + 1):
                if key <= previous:
                    raise VerificationFailed(f"state entry {number} is repeated or out of order")
                previous = key
            count += len(entries)
            self.place = f"the state after entry {count}"
            yield entries
        if next(self._frames, None) is not None:
            raise self.failure("the export continues after its end")

    def failure(self, what: str) -> OperatorError:
        """Returns an error that reports the problem `what`, and the part of the export being
        read."""
        return VerificationFailed(f"{self.place}: {what}")

    def _next[T](self, codec: Codec[T]) -> T:
        raw = next(self._frames, None)
        if raw is None:
            raise self.failure("the export is truncated")
        try:
            return codec.decode(raw)
        except InvalidMessage as error:
            if codec is _HEAD and error.code == NEWER_FORMAT:
                raise NewerFile(f"{self.place}: {error.cause}", origin=error) from None
            raise self.failure(describe_invalid(error)) from None

    def _split(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        unpacker = msgpack.Unpacker(
            max_buffer_size=ENTRY_BYTES_MAX + READ_BYTES, max_array_len=0, max_map_len=0
        )
        done = whole = 0
        for chunk in chunks:
            try:
                unpacker.feed(chunk)
                for frame in unpacker:
                    if not isinstance(frame, bytes):
                        raise self.failure("the data is not a chain export")
                    # Read now: after the loop, `tell` also counts the header of a partial frame.
                    whole = unpacker.tell()
                    yield frame
            except ValueError, msgpack.exceptions.UnpackException:
                raise self.failure("the data is not a chain export") from None
            done += len(chunk)
        if whole != done:
            raise self.failure(f"the export is truncated after byte {whole}")
