"""Orders a write with the other writes that concern the same things."""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from hashlib import sha256

from msgspec import msgpack

from chain.exact_json import canonical
from client.crypto.sealing import Random, seeded
from gateway.fhir.bundles import Entry
from gateway.fhir.identity import to_owner
from gateway.fhir.planning import Lookup, lookups
from gateway.index.used_keys import KeyUse
from gateway.repository import naming
from gateway.repository.conditional_lock import StepAside, searched_topics
from gateway.repository.context import Context
from gateway.repository.patient_entries import PatientEntries
from gateway.repository.recategorizing import must_take_turns, owners_named


class WriteLocks:
    """The locks of one attempt to store `entries`. Raises `FhirProblem` (413) if they have too many
    conditions. Blocking."""

    def __init__(self, context: Context, entries: Sequence[Entry], key_use: KeyUse | None) -> None:
        self._context = context
        self._store = context.store
        self._entries = entries
        self._key_use = key_use
        self.patients = PatientEntries(context, entries, self.random_for)
        self.conditions = lookups(entries)
        self.names = naming.new_ids(entries)
        self._held = AsyncExitStack()
        self._copy_locks: set[tuple[str, bytes]] | None = None
        """The locks that order this write with its patients' restrictions, if it needs any."""
        if any(map(must_take_turns, entries)):
            self._copy_locks = self._locks_of(owners_named(entries, context.caller.base))
        self._is_repeatable = context.caller.idempotency_key is not None
        self._repeat = self._repeat_name()
        self.seed: bytes | None = None
        """What this write shares with its retries, while it holds their lock."""
        self._searched = searched_topics(self.conditions)
        self.step_aside: StepAside | None = None

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Keeps other writes from creating what this one looks up, so that the later of two finds
        what the earlier has created. Raises `Busy` after waiting too long."""
        store = self._store
        async with self._held as stack:
            hold = stack.enter_async_context
            if self._key_use is not None:
                await hold(store.used_keys.claimed(self._key_use))
            if self._repeat is not None:
                await hold(store.locks.claimed([self._repeat]))
                caller = self._context.requester.principal
                self.seed = stack.enter_context(store.retry_secrets.attempt(caller, self._repeat))
            await hold(store.locks.claimed(naming.with_aliases(self.names)))
            await hold(store.known_patients.claimed(self.patients.people))
            if self.conditions:  # Only `take_turn` locks anything after this.
                self.step_aside = await hold(store.conditional.held(self._searched))
            yield

    def _locks_of(self, owners: Iterable[bytes]) -> set[tuple[str, bytes]]:
        people = filter(None, map(self.patients.person, owners))
        return {("copies", person) for person in people}

    async def take_turn(self, found: Mapping[Lookup, Sequence[str]]) -> None:
        """Keeps other writes from restricting or copying the records of this one's patients, until
        `held` ends. Some of them are known only from the ids that conditions have `found`."""
        locks = self._copy_locks
        if locks is None:
            return
        if found:
            matched = {to_owner(name) for names in found.values() for name in names}
            locks |= await self._context.in_thread(partial(self._locks_of, filter(None, matched)))
        await self._held.enter_async_context(self._store.locks.claimed(locks))
        # The previous holder may have failed to index its copy.
        await self._store.index_status.wait_until_resumed(by_patient=True)

    def _repeat_name(self) -> bytes | None:
        """Returns the name that this write shares with its retries, which wait for it and reuse its
        seed. Returns None for plain creates, because each repeat of those is a new write."""
        context = self._context
        entries = self._entries
        if self._is_repeatable:
            return context.random_for(entries[0])(16) if entries else None
        methods = {entry.request.method for entry in entries if entry.request}
        if context.token is None and methods == {"POST"}:
            return None
        name = sha256(context.requester.principal)
        for entry in entries:
            name.update(msgpack.encode(entry.request))
            name.update(canonical(entry.resource))
        return name.digest()

    def random_for(self, entry: Entry, owner: bytes = b"") -> Random:
        """Returns the source of the new IDs for `entry`, which the ciphertext depends on."""
        if self._is_repeatable or self.seed is None:
            return self._context.random_for(entry, owner)
        return seeded(self.seed + entry.index.to_bytes(4) + owner)
