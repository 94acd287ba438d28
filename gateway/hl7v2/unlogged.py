"""Reads records without an access log entry, to compare a message with what is stored.

The layers keep the HTTP code from importing this module.
"""

from functools import cache

from gateway.core.contents import Sealed, ciphertexts, name_of
from gateway.core.errors import ReadError, Retracted, Unavailable, Unreadable
from gateway.records.decrypting import Opened
from gateway.repository.context import Versions
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.schema.record import RecordEntry


async def read_unlogged(store: ResourceStore, versions: Versions) -> list[Opened | ReadError]:
    """Decrypts this organization's own records, given as (record ID, version number or None for
    the latest). The reads are neither authorized nor logged, so the content must not be
    disclosed to anyone. Raises `Busy` or `Unavailable` if this node lacks a key or content."""
    state, key_of = store.chain.state, cache(store.record_index.key_of)

    def entry_of(record: bytes, version: int | None) -> RecordEntry:
        last = queries.record(state, record)
        entry = last if version is None else queries.record_version(state, record, version)
        assert entry is not None, "the record version must exist"
        assert entry.organization == store.chain.member, "only the author reads unlogged"
        return entry

    def opened(record: bytes, entry: RecordEntry) -> Opened | ReadError:
        if entry.retracted:
            return Retracted()
        if (key := key_of(name_of(record, entry))) is None:
            return Unreadable("record.no_key")
        try:
            parts = contents.open(Sealed(record, entry, key))
        except Unavailable:
            raise
        except ReadError as error:
            return error
        return Opened(record, entry, key.name, *parts, None, None)

    if not versions:
        return []
    found = await store.chain.in_thread(
        lambda: [(version[0], entry_of(*version)) for version in versions]
    )
    hashes = ciphertexts(entry for _, entry in found)
    contents = await store.chain.obtain(hashes, required=False)
    with contents.reading():
        return await store.chain.in_thread(lambda: [opened(*version) for version in found])
