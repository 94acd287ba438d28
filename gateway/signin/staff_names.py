"""Discloses to patients the names of the staff who read their records.

The chain identifies people only by random IDs, so names come from an operator's file or from the
identity provider. On a staff member's first read of a patient's data, their name is sealed to the
patient and the patient's proxies. It is sealed again whenever the patient's keys change.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.crypto.category import Recipient
from client.crypto.note import RECIPIENTS_MAX
from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from gateway.core.operator_file import OperatorFile, by_principal
from gateway.core.shared_state import SharedState
from gateway.database.encrypted_map import EncryptedMap
from gateway.keys.key_grants import logged_accesses, may_have_access
from gateway.keys.resealing import KEY_CHANGES, principals_with_new_keys
from gateway.keys.rights import changes_in
from gateway.records.named_users import NamedUsers
from gateway.signin.apps.registry import App
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.identity.key_changes import changed_ms
from ledger.identity.links import person_of
from ledger.identity.proxies import is_active
from ledger.ids import owner_of
from ledger.records.scopes import scope_of
from ledger.schema.consent import ACCESS, APPOINTMENT, AccessEntry, AccessLog, ReaderIntroduce
from ledger.schema.discovery import DiscoveryAnswer
from ledger.state import DecodedState

_LOG: Final = logging.getLogger("medlock.gateway")
STAFF_NAMESPACE: Final = "staff names"
NAME_LENGTH_MAX: Final = 200
TRANSACTION_NAMES_MAX: Final = 16


class StaffNames:
    """Staff names by principal ID. They come from the node's `staff.toml` or else from the identity
    provider, whose names are saved at sign-in. The names of patients' apps are included."""

    def __init__(
        self,
        path: Path,
        signed_in: EncryptedMap,
        apps: Callable[[], Mapping[bytes, App]] = dict,
        users: NamedUsers | None = None,
    ) -> None:
        self._signed_in = signed_in
        self._file = OperatorFile(path, read_names)
        self._apps = apps
        self._users = users

    def current(self) -> Mapping[bytes, str]:
        """Returns all known staff names by principal ID. Blocking."""
        names = {
            principal: name.decode(errors="replace") for principal, name in self._signed_in.items()
        }
        apps = {principal: app.name for principal, app in self._apps().items()}
        return {**names, **self._file.current(), **apps}

    def name_of(self, principal: bytes) -> str | None:
        """Returns the name of one staff member, or None if it is unknown. Blocking."""
        if (app := self._apps().get(principal)) is not None:
            return app.name
        if (name := self._file.current().get(principal)) is not None:
            return name
        raw = self._signed_in.get(principal)
        return None if raw is None else raw.decode(errors="replace")

    def reader_of(self, entry: AccessEntry) -> str | None:
        """Returns the name of whoever made a logged access, or of their user. Blocking."""
        if entry.user is None:
            return self.name_of(entry.actor)
        return None if self._users is None else self._users.name_of(entry.actor, entry.user)

    def keep(self, principal: bytes, name: str) -> None:
        """Stores a name supplied by the identity provider. Blocking."""
        raw = name[:NAME_LENGTH_MAX].encode(errors="replace")
        if self._signed_in.get(principal) != raw:
            self._signed_in.put(principal, raw)


def read_names(raw: bytes) -> dict[bytes, str]:
    """Parses a staff names file. Raises `ValueError` with a message that reveals no names."""
    names = by_principal(raw)
    for principal, name in names.items():
        if not isinstance(name, str) or not 1 <= len(name) <= NAME_LENGTH_MAX:
            raise ValueError(
                f"principal {principal.hex()} needs a name of 1 to {NAME_LENGTH_MAX} characters"
            )
    return names


class _Introduction(NamedTuple):
    """A staff member's `name`, to be sealed to `readers`: a patient and the patient's proxies.
    `access` is the ID of a logged read of that patient's records by the staff member."""

    access: bytes
    name: str
    readers: tuple[Recipient, ...]


class ReaderIntroducer:
    """A block consumer that discloses readers' names to the patients whose records they read."""

    name = "introduce"
    kinds: frozenset[type[Action]] = KEY_CHANGES | {AccessLog, DiscoveryAnswer}

    def __init__(self, chain: Chain, staff: StaffNames, shared: SharedState) -> None:
        self._chain = chain
        self._shared = shared
        self._staff = staff

    def wants(self, block: FollowedBlock) -> bool:
        if any(type(applied.action) in KEY_CHANGES for applied in block.actions):
            return True
        state, member = self._chain.state, self._chain.member
        return may_have_access(state, block, lambda entry: entry.organization == member)

    async def consume(self, block: FollowedBlock) -> None:
        """Sends each patient the encrypted names of this organization's staff who read their
        records in `block`."""
        await self._shared.catch_up()  # Another replica may have learned the name.
        due = await self._chain.in_thread(lambda: self._find_pending(block))
        for start in range(0, len(due), TRANSACTION_NAMES_MAX):
            part = due[start : start + TRANSACTION_NAMES_MAX]
            if not await self._introduce(part):
                await asyncio.gather(*(self._introduce([pending]) for pending in part))

    def _find_pending(self, block: FollowedBlock) -> list[_Introduction]:
        with self._chain.snapshot() as state:
            return list(self._pending(state, block))

    def _pending(self, state: DecodedState, block: FollowedBlock) -> Iterator[_Introduction]:
        seen: set[tuple[bytes, bytes]] = set()
        for access in _accesses(state, block):
            patient = owner_of(access)
            entry = patient_queries.access(state, access)
            assert entry is not None, "a committed access is missing from the state"
            actor = entry.named
            if entry.organization != self._chain.member or (patient, actor) in seen:
                continue
            seen.add((patient, actor))
            known = patient_queries.reader(state, patient, actor)
            if known is not None and known.introduced_ms > self._readers_since_ms(state, patient):
                continue
            if (name := self._staff.reader_of(entry)) is None:
                continue
            readers = self._readers(state, patient)
            if any(reader.key for reader in readers) and not scope_of(state, patient).erased:
                yield _Introduction(access, name, readers)

    def _readers_since_ms(self, state: DecodedState, patient: bytes) -> int:
        """Returns when an ID last began to govern `patient`, or such an ID got new keys."""
        rights, at_ms = person_of(state, patient).authorities(patient), self._chain.next_block_ms()
        return max(
            max(right.from_ms, changed_ms(state, right.governor))
            for right in rights
            if right.from_ms <= at_ms
        )

    def _readers(self, state: DecodedState, patient: bytes) -> tuple[Recipient, ...]:
        """Returns the IDs that govern `patient`, and their active proxies, as key recipients."""
        at_ms = self._chain.next_block_ms()
        governors = person_of(state, patient).governors(patient, at_ms)
        proxies = [
            proxy
            for governor in governors
            for proxy, entry in APPOINTMENT.scan(state, governor)
            if is_active(entry, at_ms)
        ]
        people = list(dict.fromkeys((*governors, *proxies)))
        if len(people) > RECIPIENTS_MAX:
            _LOG.warning(
                "%d of a patient's proxies will not see a reader's name because there are too many "
                "proxies; the patient can end unused appointments",
                len(people) - RECIPIENTS_MAX,
            )
        found = [(person, queries.principal(state, person)) for person in people[:RECIPIENTS_MAX]]
        return tuple(
            Recipient(person, entry.encryption_key) for person, entry in found if entry is not None
        )

    async def _introduce(self, due: Sequence[_Introduction]) -> bool:
        """Commits the staff names in `due` to the chain, each sealed to the patient whose records
        that person read. Returns False if the ledger rejected the transaction."""
        builder = self._chain.builder()

        def seal() -> None:
            for introduction in due:
                note = builder.note(
                    introduction.name, owner_of(introduction.access), introduction.readers
                )
                builder.add(ReaderIntroduce(introduction.access, note))

        await self._chain.in_thread(seal)
        try:
            await self._chain.commit(builder)
        except Rejected as error:
            # The patient's records were erased in the meantime, or there were none to read.
            _LOG.info("the ledger rejected a reader's name: %s", error.code)
            return False
        return True


def _accesses(state: DecodedState, block: FollowedBlock) -> Iterator[bytes]:
    """Yields the access ID of each read whose reader's name may have to be sealed to the
    patient: the reads logged in `block`, and all reads of people with new keys or links."""
    yield from logged_accesses(block)
    changed = principals_with_new_keys(state, block)
    changed += [
        change.patients[0]
        for change in changes_in(state, block).values()
        if change.kind in {"merge", "join"} and change.status == "completed"
    ]
    for patient in sorted(
        {linked for changed_patient in changed for linked in person_of(state, changed_patient).ids}
    ):
        for key, _ in state.scan(ACCESS.prefix + patient):
            yield key.removeprefix(ACCESS.prefix)
