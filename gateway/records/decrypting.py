"""Decrypts the records of reads that have been logged."""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Final

from client.crypto.category import CategoryKey, CategoryName
from client.displays import UNIDENTIFIED
from gateway.core.chain import Chain
from gateway.core.contents import Contents, Sealed, name_of
from gateway.core.errors import ReadError, TooLarge
from gateway.keys.awaited_keys import WantedKey
from gateway.records.access_log import Logged
from gateway.records.permissions import ReadPlan, Requester
from gateway.records.read_claims import Listed, Permitted, key_name
from gateway.records.read_decisions import ReadDecider
from ledger.ids import owner_of
from ledger.schema.record import RecordEntry

STREAM_CHUNK_BYTES: Final = 1 << 20
"""Approximate size of each decrypted chunk of a stream."""


@dataclass(frozen=True, slots=True, repr=False)
class Opened:
    """A decrypted record version.

    `access` and `transaction` identify the on-chain access, which for a repeated read is that of
    the original read. They are None for an organization's record, and for a read without a quorum.
    `header` is the attachment's first bytes, from which the hash that care plans cite is computed.
    `content` is as stored. A response must first apply `hides_display` to its references.
    """

    record: bytes
    entry: RecordEntry
    name: CategoryName
    content: bytes
    header: bytes
    access: bytes | None
    transaction: bytes | None
    hides_display: Callable[[bytes], bool] = lambda _: False


@dataclass(frozen=True, slots=True, repr=False)
class OpenedStream:
    """A record version that is decrypted as a stream, and verified when `chunks` is exhausted."""

    record: bytes
    entry: RecordEntry
    name: CategoryName
    chunks: AsyncIterator[bytes]
    access: bytes | None
    transaction: bytes | None


Outcome = Opened | ReadError


class Decryptor:
    """Decrypts the `logged` reads of one request, whose ciphertexts are in `contents`. With
    `is_limited`, they must fit into memory together."""

    def __init__(
        self,
        decider: ReadDecider,
        requester: Requester,
        contents: Contents,
        logged: Sequence[Permitted | ReadError],
        *,
        is_limited: bool,
    ) -> None:
        self._decider = decider
        self._requester = requester
        self._contents = contents
        self._logged = logged
        self._is_limited = is_limited
        # A result keeps this function, which therefore must not keep the ciphertexts.
        self._hides_display = cache(partial(_hides_display, decider, requester))

    def outcomes(self, keys: Mapping[CategoryName, CategoryKey | ReadError]) -> list[Outcome]:
        """Returns the content or the error of each read. Blocking."""
        plans = [read.plan if isinstance(read, Permitted) else read for read in self._logged]
        # The plan did not know the true size of content that this node did not have yet.
        limited = self._decider.fit(self._requester, plans) if self._is_limited else plans
        outcomes: list[Outcome] = []
        for read, plan in zip(self._logged, limited, strict=True):
            if isinstance(plan, TooLarge):
                outcomes.append(plan)
            elif isinstance(read, ReadError):
                outcomes.append(read)
            else:
                outcomes.append(self._decrypt(keys, read))
        return outcomes

    def _decrypt(
        self, keys: Mapping[CategoryName, CategoryKey | ReadError], permitted: Permitted
    ) -> Outcome:
        plan = permitted.plan
        name = name_of(plan.record, plan.entry)
        key = permitted.key or keys[name]
        if isinstance(key, ReadError):
            return key
        try:
            parts = self._contents.open(Sealed(plan.record, plan.entry, key))
        except ReadError as error:
            return error
        access, transaction = _access_ids(permitted.logged)
        is_hidden = partial(self._hides_display, owner_of(plan.record), plan.author)
        return Opened(plan.record, plan.entry, name, *parts, access, transaction, is_hidden)


def _hides_display(
    decider: ReadDecider, requester: Requester, owner: bytes, author: bytes, record: bytes
) -> bool:
    with decider.permissions_for(requester) as permissions:
        if record == UNIDENTIFIED:
            return permissions.hides_unidentified(owner, author)
        return permissions.hides_display(record)


def open_stream(
    chain: Chain, contents: Contents, permitted: Permitted, key: CategoryKey
) -> OpenedStream:
    """Returns the record version of a logged read, to be decrypted while it is consumed."""
    plan = permitted.plan
    chunks = _chunks(chain, contents, Sealed(plan.record, plan.entry, key))
    access, transaction = _access_ids(permitted.logged)
    return OpenedStream(plan.record, plan.entry, key_name(plan), chunks, access, transaction)


async def _chunks(chain: Chain, contents: Contents, sealed: Sealed) -> AsyncIterator[bytes]:
    chunks = contents.chunks(sealed)
    while True:
        with contents.reading():
            plaintext = await chain.in_thread(lambda: _join_chunks(chunks))
        if not plaintext:
            return
        yield plaintext


def first_chunk(
    chain: Chain, listed: Sequence[Listed], plans: Sequence[ReadPlan | None]
) -> dict[Listed, ReadPlan | None]:
    """Returns as many of an export's first reads as make up about one chunk. Blocking."""
    chunk: dict[Listed, ReadPlan | None] = {}
    size = 0
    for line, plan in zip(listed, plans, strict=False):
        if plan is not None:
            size += chain.content_size(plan.entry)
        if size > STREAM_CHUNK_BYTES and chunk:
            break
        chunk[line] = plan
    return chunk


def _join_chunks(chunks: Iterator[bytes]) -> bytes:
    """Joins a stream's next decrypted chunks into about 1 MiB. Returns empty bytes at the end of
    the stream."""
    gathered = bytearray()
    for plaintext in chunks:
        gathered += plaintext
        if len(gathered) >= STREAM_CHUNK_BYTES:
            break
    return bytes(gathered)


def wanted_key(permitted: Permitted) -> WantedKey:
    access, _ = _access_ids(permitted.logged)
    return WantedKey(key_name(permitted.plan), access or permitted.listed)


def _access_ids(logged: Logged | None) -> tuple[bytes | None, bytes | None]:
    return (None, None) if logged is None else (logged.access, logged.transaction)
