"""Lists the patients who have given this organization or its staff a consent.

The ledger lists consents by patient, so finding one grantee's means reading those of all members.
This cache does that once, and then follows the blocks.
"""

import threading
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from gateway.core.chain import Chain
from gateway.core.follower import BlockReader
from ledger import queries
from ledger.ids import grantee_of, owner_of
from ledger.schema.consent import ACTIVE_CONSENTS, ConsentGrant
from ledger.state import DecodedState

BEHIND_BLOCKS_MAX: Final = 1_024
"""If the cache is further behind, it reads the consents again instead of the blocks."""


class Permitters:
    """The patients who may have a consent for each of this organization's grantees. The cache is in
    memory and grants no access. Its methods are blocking and thread-safe."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._blocks = BlockReader(chain, frozenset({ConsentGrant}))
        self._patients: defaultdict[bytes, set[bytes]] = defaultdict(set)
        self._height: int | None = None
        self._lock = threading.Lock()

    def of(self, grantee: bytes, limit: int) -> list[bytes]:
        """Returns up to `limit` patients who have an active consent for `grantee`."""
        with self._lock:
            tip = self._chain.tip().height
            with self._chain.snapshot() as state:
                self._catch_up(state, tip)
                return self._active(state, grantee, limit)

    def _catch_up(self, state: DecodedState, tip: int) -> None:
        if self._height is None or tip - self._height > BEHIND_BLOCKS_MAX:
            self._add(state, (key for key, _ in ACTIVE_CONSENTS.scan(state)))
        else:
            for height in range(self._height + 1, tip + 1):
                actions = [applied.action for applied in self._blocks.read(height).actions]
                grants = [action for action in actions if isinstance(action, ConsentGrant)]
                self._add(state, (grant.consent for grant in grants))
        self._height = tip

    def _add(self, state: DecodedState, ids: Iterable[bytes]) -> None:
        """Adds those of `ids` that name one of our grantees. Each starts as a consent's ID does."""
        for consent in ids:
            grantee = grantee_of(consent)
            staff = queries.principal(state, grantee)
            if grantee == self._chain.owner or (staff and staff.organization == self._chain.member):
                self._patients[grantee].add(owner_of(consent))

    def _active(self, state: DecodedState, grantee: bytes, limit: int) -> list[bytes]:
        patients = self._patients.get(grantee, set())
        active, ended = list[bytes](), list[bytes]()
        for patient in patients:
            if len(active) == limit:
                break
            if ACTIVE_CONSENTS.get(state, patient, grantee) is None:
                ended.append(patient)
            else:
                active.append(patient)
        patients.difference_update(ended)
        return active
