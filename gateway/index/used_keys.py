"""Remembers which request each idempotency key has stored, so that it stores nothing else.

A write commits a `gateway.mark` with keyed hashes of its key and its request, so a key is used
exactly if its write is on the chain. The database's rows are recovered from those marks.
"""

import hmac
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, NamedTuple

from gateway.core.chain import Chain
from gateway.core.locks import KeyedLocks
from gateway.core.marks import VALUE_BYTES, ChainMarks
from gateway.database import Primary
from gateway.fhir.outcome import FhirProblem, problem
from gateway.keys.vault import Vault
from ledger.schema.consortium import GatewayMark

SCHEMA: Final = Primary(
    "idempotency",
    ("CREATE TABLE used_key (name {bytes} PRIMARY KEY, request {bytes} NOT NULL) {clustered}",),
)
_NAME_BYTES: Final = 10
"""A mark has a name, followed by its request's hash. The name is the longer part, because it must
differ from all other names, whereas a request is compared with only one."""


class KeyUse(NamedTuple):
    """A write with an idempotency key, as keyed hashes. `key` names the caller's key, and `write`
    this write. They differ only in a batch, whose entries are committed one by one."""

    key: bytes
    write: bytes
    request: bytes

    @property
    def values(self) -> list[bytes]:
        """What the write's marks record."""
        return [name + self.request for name in dict.fromkeys((self.key, self.write))]


class UsedKeys:
    """The used idempotency keys of all callers. Synchronous methods that use the database block."""

    def __init__(self, chain: Chain, vault: Vault) -> None:
        self._chain, self._database = chain, vault.database
        self._database.declare(SCHEMA)
        self._secret = vault.derive_for_ids(b"used keys")
        self.marks = ChainMarks(chain, vault.derive_for_ids(b"key marks"))
        self._claims = KeyedLocks()

    def use(self, caller: bytes, key: str, request: bytes, entry: int | None = None) -> KeyUse:
        """Describes a write of `request` with the `caller`'s `key`. `entry` is the position of the
        write in its batch, if any."""
        return KeyUse(
            key=self._hash(caller, key, None)[:_NAME_BYTES],
            write=self._hash(caller, key, entry)[:_NAME_BYTES],
            request=self._hash(caller, key, request)[: VALUE_BYTES - _NAME_BYTES],
        )

    @asynccontextmanager
    async def claimed(self, use: KeyUse) -> AsyncIterator[None]:
        """Keeps other writes from using the key first. Raises `Busy` after waiting too long."""
        async with self._claims.claimed([use.write]), AsyncExitStack() as first_use:
            if use.key != use.write:
                await first_use.enter_async_context(self._claims.claimed([use.key]))
                # Once a key belongs to a request, the entries of a batch may run concurrently.
                if await self._chain.in_thread(lambda: self._request_of(use.key)) is not None:
                    await first_use.aclose()
            yield

    def is_stored(self, use: KeyUse) -> bool:
        """Returns whether an earlier attempt has stored this write. Raises `FhirProblem` (422) if
        the key belongs to another request. Hold the claim, and take a fencing token first."""
        with self._database.reading():
            if self._request_of(use.key) not in {None, use.request}:
                raise key_reused()
            return self._request_of(use.write) is not None

    def actions(self, use: KeyUse) -> list[GatewayMark]:
        """Returns the actions to commit with the write. Call `add` afterward."""
        return [self.marks.of(value) for value in use.values]

    def add(self, values: Iterable[bytes]) -> None:
        """Stores the `KeyUse.values` of committed writes. Idempotent."""
        pairs = ((value[:_NAME_BYTES], value[_NAME_BYTES:]) for value in values)
        if missing := [pair for pair in pairs if self._request_of(pair[0]) is None]:
            with self._database.writing() as rows:
                insert = "INSERT INTO used_key (name, request) VALUES (?, ?) ON CONFLICT DO NOTHING"
                rows.many(insert, missing)

    def _request_of(self, name: bytes) -> bytes | None:
        with self._database.reading() as rows:
            row = rows.one("SELECT request FROM used_key WHERE name = ?", (name,))
        return None if row is None else bytes(row[0])

    def _hash(self, *parts: bytes | str | int | None) -> bytes:
        return hmac.digest(self._secret, ascii(parts).encode(), "sha256")


def key_reused() -> FhirProblem:
    """Returns the error (422) for a write that would store something new with a used key."""
    return problem(
        422,
        "fhir.key_reused",
        "this Idempotency-Key has already stored a write, and this request does not repeat it",
        "http.idempotency-key",
        fix="to retry, send the same resources and references; for a new write, use a new key",
    )
