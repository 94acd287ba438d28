"""What a caller passes to `Repository.transact`, and when a write starts over."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from hashlib import sha256
from typing import Final, Protocol

from msgspec import msgpack

from chain.errors import InvalidMessage, Rejected
from chain.exact_json import canonical
from gateway.core.fence import FENCED
from gateway.fhir.bundles import Entry
from gateway.fhir.planning import lookups
from gateway.index.used_keys import KeyUse
from gateway.repository import client_ids
from gateway.repository.client_ids import VERSION_CONFLICT, resolve_references, resolve_urls
from gateway.repository.context import Context
from gateway.repository.patching import as_updates
from gateway.repository.patient_entries import with_corrections
from gateway.repository.transactions import Transaction
from node.backend import Busy
from node.blocks.mempool import COMMITTED_ALREADY

_ATTEMPTS_MAX: Final = 3
LOST_RACE: Final = frozenset(
    {VERSION_CONFLICT, "record.exists", "principal.exists", FENCED, COMMITTED_ALREADY}
)
"""The ledger's error codes for a write that lost a race. The winning write may be an earlier
request with the same idempotency key."""


class Writes(Protocol):
    """Writes that can be worked out again if a concurrent write changes what they were based on."""

    depends_on_lookup: bool
    """Whether stored data decides which records are written, so that the writes need the fence."""

    async def parse(self, context: Context) -> Transaction:
        """Returns the transaction for one attempt, given what is stored now."""

    async def lost_race(self, error: Exception) -> bool:
        """Returns whether a concurrent write has caused the `error` of the last attempt."""


class EntryWrites:
    """The writes that validated FHIR bundle entries ask for. Creating an instance is blocking."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        self._entries = entries
        self.depends_on_lookup = _depends_on_lookup(entries)

    async def parse(self, context: Context) -> Transaction:
        """Replaces client-assigned ids with ledger ids, and applies patches."""

        def targeted() -> Sequence[Entry]:
            client_ids.require_patients(context, self._entries)
            return resolve_urls(context, with_corrections(context, self._entries))

        def transaction(entries: Sequence[Entry]) -> Transaction:
            resolved = resolve_references(context, entries)
            return Transaction(context, resolved, key_use=self._key_use(context))

        if any(entry.request and entry.request.method == "PATCH" for entry in self._entries):
            is_stored = await context.in_thread(partial(self._is_stored, context))
            entries = await context.in_thread(targeted)
            updates = await as_updates(context, entries, is_applied=is_stored)
            return await context.in_thread(partial(transaction, updates))
        return await context.in_thread(lambda: transaction(targeted()))

    async def lost_race(self, error: Exception) -> bool:
        return await _lost_race_on_ledger(error)

    def _is_stored(self, context: Context) -> bool:
        use = self._key_use(context)
        return use is not None and context.store.used_keys.is_stored(use)

    def _key_use(self, context: Context) -> KeyUse | None:
        key = context.caller.idempotency_key
        batch = context.caller.batch
        if key is None or not self._entries:
            return None
        use = partial(context.store.used_keys.use, context.requester.principal, key)
        if batch is None:
            return use(digest_of(self._entries))
        return use(b"batch " + batch, self._entries[0].index)


def digest_of(entries: Sequence[Entry]) -> bytes:
    """Returns a hash of the writes among `entries`, as the caller sent them. It leaves out what a
    retry may change without changing what is stored, such as an unused `fullUrl`. Blocking."""
    digest = sha256()
    for entry in entries:
        if entry.request is not None and not entry.request.is_read:
            contents = canonical(entry.resource), canonical(entry.patch)
            digest.update(msgpack.encode((entry.index, entry.request, contents)))
    return digest.digest()


async def _lost_race_on_ledger(error: Exception) -> bool:
    return isinstance(error, Rejected | InvalidMessage) and error.code in LOST_RACE


async def retry_lost_races[T](
    attempt: Callable[[], Awaitable[T]],
    lost_race: Callable[[Exception], Awaitable[bool]] = _lost_race_on_ledger,
) -> T:
    """Calls `attempt`, and starts over a few times if `lost_race` holds for its error. Raises the
    last attempt's error, or `Busy` if its fencing token was replaced."""
    for _ in range(_ATTEMPTS_MAX - 1):
        try:
            return await attempt()
        except Exception as error:
            if not await lost_race(error):
                raise
    try:
        return await attempt()
    except Rejected as rejection:
        if rejection.code != FENCED:
            raise
    raise Busy("gateway.busy", "other writes keep timing out, which makes this one start over")


def _depends_on_lookup(entries: Sequence[Entry]) -> bool:
    """Returns whether a search, a client-assigned id or a patient number decides which records the
    bundle `entries` write. Blocking."""
    if lookups(entries):
        return True
    requests = (entry.request for entry in entries if entry.request)
    return any(
        request.type == "Patient" or client_ids.is_client_id(request.id or "")
        for request in requests
    )
