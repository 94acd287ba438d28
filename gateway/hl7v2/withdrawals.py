"""Erases the source messages of withdrawn records, which may describe another person."""

from functools import partial

from chain import exact_json
from chain.errors import InvalidMessage
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.hl7v2.resources import is_withdrawn
from gateway.hl7v2.unlogged import read_unlogged
from gateway.records.decrypting import Opened
from gateway.records.sources import erase_sources
from gateway.repository.store import ResourceStore
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.schema.care import HoldLift
from ledger.schema.person import RecordMove
from ledger.schema.record import RECORD, SOURCE, RecordAmend, RecordRetract
from ledger.state import decoded


class Withdrawals(BlockConsumer):
    """Follows moves, deletions and updates by any interface, and the end of legal holds."""

    name = "withdrawals"
    kinds: frozenset[type[Action]] = frozenset({RecordAmend, RecordRetract, RecordMove, HoldLift})

    def __init__(self, store: ResourceStore) -> None:
        self._store, self._chain = store, store.chain

    async def consume(self, block: FollowedBlock) -> None:
        patients, versions = await self._chain.in_thread(partial(self._concerned, block))
        opened = [
            version
            for version in await read_unlogged(self._store, versions)
            if isinstance(version, Opened)
        ]
        withdrawn = await self._chain.in_thread(partial(_withdrawn, opened)) if opened else set()
        for patient in sorted(patients | set(map(owner_of, withdrawn))):
            await erase_sources(
                self._chain,
                patient,
                lambda source: (
                    source.stored_ms <= block.timestamp_ms and bool(withdrawn & {*source.records})
                ),
            )

    def _concerned(self, block: FollowedBlock) -> tuple[set[bytes], list[tuple[bytes, int]]]:
        """Returns the patients whose sources may be due, and the new versions to examine."""
        chain, patients, versions = self._chain, set[bytes](), []
        state = decoded(chain.state)
        for action in (applied.action for applied in block.actions):
            if isinstance(action, HoldLift):
                patients.update(person_of(state, owner_of(action.hold)).ids)
            elif isinstance(action, RecordRetract | RecordMove):
                patients.add(owner_of(action.record))
            elif isinstance(action, RecordAmend):
                entry = RECORD.get(state, action.record)
                is_own = entry is not None and entry.organization == chain.member
                if is_own and SOURCE.page(state, owner_of(action.record) + chain.owner, 1):
                    versions.append((action.record, action.version))
        return patients, versions


def _withdrawn(versions: list[Opened]) -> set[bytes]:
    found = set()
    for version in versions:
        try:
            resource = exact_json.parse(version.content)
        except InvalidMessage:  # A record can have any format.
            continue
        if isinstance(resource, dict) and is_withdrawn(resource):
            found.add(version.record)
    return found
