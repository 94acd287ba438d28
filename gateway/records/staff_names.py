"""Tells patients the names of the staff who read their records.

The names come from a file that the operator writes, or from the identity provider: the chain knows
people by random ids. When somebody of our organization has read a patient's data for the first
time, their name is sealed to the patient, and to those who act for the patient; and again when the
patient has new keys.
"""

import asyncio
import logging
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.crypto.category import Recipient
from client.files import read_bounded
from gateway.database.encrypted_map import EncryptedMap
from gateway.follower import FollowedBlock
from gateway.keys.resealing import KEY_CHANGES, with_new_keys
from gateway.submitter import Submitter
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.identity.key_changes import changed_ms
from ledger.identity.proxies import in_force
from ledger.ids import access_id, owner_of
from ledger.records.scopes import is_erased, scope_of
from ledger.schema.consent import ACCESS, AccessLog, ReaderIntroduce
from ledger.state import DecodedState, decoded

_LOG: Final = logging.getLogger("medlock.gateway")
STAFF_FILE: Final = "staff.toml"
STAFF_NAMESPACE: Final = "staff names"
STAFF_BYTES_MAX: Final = 4 << 20
NAME_LENGTH_MAX: Final = 200
PROXIES_MAX: Final = 16
"""Those who act for a patient, and to whom a name is sealed too."""
TRANSACTION_NAMES_MAX: Final = 16
_ID: Final = re.compile(r"[0-9a-f]{32}\Z")


class StaffNames:
    """DIR/staff.toml: ids of principals and their names. It may be absent, and is read again when
    it has changed. An invalid or unreadable file names nobody; the reason is logged once.
    `signed_in` stores the names that the identity provider gave; those in the file come first."""

    def __init__(self, path: Path, signed_in: EncryptedMap) -> None:
        self._signed_in = signed_in
        self._path = path
        self._seen: tuple[int, int] | None = None
        self._names: Mapping[bytes, str] = {}

    def current(self) -> Mapping[bytes, str]:
        """The names by principal. Blocks."""
        names = {principal: name.decode() for principal, name in self._signed_in.items()}
        return names | dict(self._in_file())

    def name_of(self, principal: bytes) -> str | None:
        """One of `current`, without reading the others. Blocks."""
        if (name := self._in_file().get(principal)) is not None:
            return name
        raw = self._signed_in.get(principal)
        return None if raw is None else raw.decode()

    def keep(self, principal: bytes, name: str) -> None:
        """Stores the name that the identity provider gave. Blocks."""
        raw = name[:NAME_LENGTH_MAX].encode(errors="replace")
        if self._signed_in.get(principal) != raw:
            self._signed_in.put(principal, raw)

    def _in_file(self) -> Mapping[bytes, str]:
        try:
            stat = self._path.stat()
        except FileNotFoundError:
            self._seen, self._names = None, {}
            return self._names
        # Unlike mtime, ctime also changes when the gateway is given permission to read the file.
        seen = (stat.st_ctime_ns, stat.st_size)
        if seen != self._seen:
            self._seen, self._names = seen, {}
            try:
                self._names = read_names(read_bounded(self._path, STAFF_BYTES_MAX))
            except OSError as error:
                # Raised, it would end the node.
                _LOG.warning("%s cannot be read: %s", self._path, error.strerror)
            except ValueError as problem:
                _LOG.warning("%s names nobody: %s", self._path, problem)
        return self._names


def read_names(raw: bytes) -> dict[bytes, str]:
    """The names in a file; raises `ValueError` with what is wrong, and no name in it."""
    if len(raw) > STAFF_BYTES_MAX:
        raise ValueError(f"more than {STAFF_BYTES_MAX} bytes")
    try:
        document = tomllib.loads(raw.decode())
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, RecursionError):
        raise ValueError("it is not TOML in UTF-8") from None
    names = {}
    for principal, name in document.items():
        if _ID.match(principal) is None:
            raise ValueError("every line begins with the id of a principal, 32 hex digits")
        if not isinstance(name, str) or not 1 <= len(name) <= NAME_LENGTH_MAX:
            raise ValueError(f"{principal} needs a name of 1 to {NAME_LENGTH_MAX} characters")
        names[bytes.fromhex(principal)] = name
    return names


class _Introduction(NamedTuple):
    """A name that a patient does not know yet, with an access by its bearer."""

    access: bytes
    name: str
    readers: tuple[Recipient, ...]


class ReaderIntroducer:
    """A `gateway.follower.BlockConsumer`."""

    name = "introduce"
    kinds: frozenset[type[Action]] = KEY_CHANGES | {AccessLog}

    def __init__(self, submitter: Submitter, staff: StaffNames) -> None:
        self._submitter = submitter
        self._staff = staff

    def wants(self, block: FollowedBlock) -> bool:
        """True if an access was logged, or keys have changed."""
        return any(type(each.action) in self.kinds for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Names the readers of our organization to patients who do not know them."""
        due = await self._submitter.backend.in_thread(lambda: self._look(block))
        for start in range(0, len(due), TRANSACTION_NAMES_MAX):
            part = due[start : start + TRANSACTION_NAMES_MAX]
            if not await self._introduce(part):
                await asyncio.gather(*(self._introduce([each]) for each in part))

    def _look(self, block: FollowedBlock) -> list[_Introduction]:
        with self._submitter.backend.store.snapshot() as snapshot:
            return list(self._due(decoded(snapshot), block))

    def _due(self, state: DecodedState, block: FollowedBlock) -> Iterator[_Introduction]:
        seen: set[tuple[bytes, bytes]] = set()
        for access, actor in _accesses(state, block):
            patient = owner_of(access)
            entry = patient_queries.access(state, access)
            assert entry is not None, "a committed access stands in the state"
            if entry.organization != self._submitter.member or (patient, actor) in seen:
                continue
            seen.add((patient, actor))
            known = patient_queries.reader(state, patient, actor)
            if known is not None and known.introduced_ms > changed_ms(state, patient):
                continue
            if (name := self._staff.name_of(actor)) is None:
                continue
            readers = self._readers(state, patient)
            if any(each.key for each in readers) and not is_erased(scope_of(state, patient), None):
                yield _Introduction(access, name, readers)

    def _readers(self, state: DecodedState, patient: bytes) -> tuple[Recipient, ...]:
        """The patient, and those who act for them now."""
        at_ms = self._submitter.next_block_ms()
        proxies = patient_queries.proxies_of(state, patient, PROXIES_MAX)
        people = [patient, *(proxy for proxy, entry in proxies if in_force(entry, at_ms))]
        found = [(each, queries.principal(state, each)) for each in people]
        return tuple(
            Recipient(each, entry.encryption_key) for each, entry in found if entry is not None
        )

    async def _introduce(self, due: Sequence[_Introduction]) -> bool:
        """False if the ledger refused it."""
        builder = self._submitter.builder()

        def seal() -> None:
            for each in due:
                note = builder.note(each.name, owner_of(each.access), each.readers)
                builder.add(ReaderIntroduce(each.access, note))

        await self._submitter.backend.in_thread(seal)
        try:
            await self._submitter.commit(builder)
        except Rejected as refusal:
            # The patient's records were erased meanwhile.
            _LOG.info("the ledger refused to name a reader: %s", refusal.code)
            return False
        return True


def _accesses(state: DecodedState, block: FollowedBlock) -> Iterator[tuple[bytes, bytes]]:
    """(Access, actor) of those that `block` logs, and of all of a patient who has new keys."""
    for each in block.actions:
        if isinstance(each.action, AccessLog):
            yield access_id(each.action.access, block.timestamp_ms), each.action.actor
    for patient in with_new_keys(block):
        for key, raw in state.scan(ACCESS.prefix + patient):
            yield key.removeprefix(ACCESS.prefix), ACCESS.decode(raw).actor
