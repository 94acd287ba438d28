"""Finds the changes that an export with `_since` cannot express, because they write no version."""

from collections.abc import Iterable, Iterator
from typing import Final

from gateway.core.chain import Chain
from gateway.fhir.outcome import Issue
from gateway.records.permissions import Requester
from ledger import queries
from ledger.access.decision import is_restricted, target_of
from ledger.identity.links import person_of
from ledger.ids import grantee_of, owner_of
from ledger.schema.care import ERASURE, TOMBSTONE
from ledger.schema.consent import CONSENT, ConsentEntry
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.schema.person import MOVED
from ledger.schema.record import CATEGORY, RECORD, RECORD_VERSION
from ledger.state import DecodedState

FULL_EXPORT_NEEDED: Final = Issue(
    "incomplete",
    "export.full_needed",
    "an erasure, or a change of a consent, label or identity, affects records from before _since",
    ("http._since",),
    "run an export without _since, and replace your copy with it",
    "warning",
)


class ChangesSince:
    """What has happened on the ledger since a service's previous export. All methods block."""

    def __init__(
        self, state: DecodedState, chain: Chain, requester: Requester, since_ms: int
    ) -> None:
        self._state, self._since_ms, self._now_ms = state, since_ms, chain.next_block_ms()
        self._own, self._purpose = chain.owner, requester.purpose
        self._grantees = (chain.owner, requester.principal)

    def need_full_export(self) -> bool:
        return self._has_narrowed() or self._has_removed() or self._has_changed_identity()

    def _has_narrowed(self) -> bool:
        """Returns whether a permission has ended or a denial has begun."""
        for consent in self._consents(b""):
            times = [consent.revoked_ms, consent.valid_until_ms]
            if consent.effect == "deny":
                times = [max(consent.granted_ms, consent.valid_from_ms)]
            if any(self._since_ms < at_ms <= self._now_ms for at_ms in filter(None, times)):
                return True
        return False

    def _has_removed(self) -> bool:
        """Returns whether a record that the service may have was erased or moved."""
        owners = set()
        for case, erasure in ERASURE.scan(self._state):
            # A refused erasure has hidden its records for a while.
            has_hidden = erasure.status in {"examining", "erasing", "erased", "refused"}
            if has_hidden and self._lasted(erasure.ended_ms):
                owners.add(owner_of(case))
        for _, moved in MOVED.scan(self._state):
            if moved.moved_ms is not None and moved.moved_ms > self._since_ms:
                owners.add(owner_of(moved.record))
        return any(map(self._may_have_exported, owners))

    def _has_changed_identity(self) -> bool:
        """Returns whether an identity change has altered the reach of an earlier consent."""
        for _, change in IDENTITY_CHANGE.scan(self._state):
            if change.status in {"completed", "unconfirmed"} and self._lasted(change.ended_ms):
                # The job itself exports in full what a permission gains by a new link.
                is_link = change.kind in {"merge", "join"}
                for consent in self._consents_about(*change.patients):
                    is_earlier = consent.granted_ms <= self._since_ms
                    if is_earlier and (consent.effect == "deny" or not is_link):
                        return True
        return False

    def _lasted(self, ended_ms: int | None) -> bool:
        return ended_ms is None or ended_ms > self._since_ms

    def _may_have_exported(self, owner: bytes) -> bool:
        is_public = queries.organization_of_owner(self._state, owner) is not None
        is_author = any(key.endswith(self._own) for key, _ in CATEGORY.scan(self._state, owner))
        return is_public or is_author or any(self._consents_about(owner))

    def _consents_about(self, *patients: bytes) -> Iterator[ConsentEntry]:
        for patient in patients:
            for linked in person_of(self._state, patient).ids:
                yield from self._consents(linked)

    def _consents(self, patient: bytes) -> Iterator[ConsentEntry]:
        """Yields the present and past consents for this export. An empty `patient` means all."""
        for key, consent in CONSENT.scan(self._state, patient):
            if grantee_of(key) in self._grantees and self._purpose in consent.covered_purposes:
                yield consent


def has_changed_category(state: DecodedState, records: Iterable[bytes], since_ms: int) -> bool:
    """Returns whether one of `records` may have changed category since `since_ms`. Blocking."""
    restricted = set()
    for record in records:
        current = RECORD.get(state, record)
        earlier = current
        while earlier is not None and earlier.timestamp_ms > since_ms:
            earlier = RECORD_VERSION.get(state, record, earlier.version - 1)
        if earlier is None or earlier is current or earlier.content is None:
            continue
        target = target_of(state, record)
        assert target is not None, "a committed record is missing from the state"
        if earlier.content.category != target.category:
            return True
        if is_restricted(state, record):
            restricted.add(record)
    if not restricted:
        return False
    # A label moves the earlier versions too, so only the tombstones of their ciphertexts show it.
    return any(tombstone.erasure in restricted for _, tombstone in TOMBSTONE.scan(state))
