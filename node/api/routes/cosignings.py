"""The co-signings that a node keeps, in memory and for some minutes (`client.wallets.cosigning`)."""

from collections import OrderedDict

from client.wallets.cosigning import Cosigning
from limits.table import FairTable
from limits.usage import Producer, Usage
from node.api.auth.access import Party
from node.api.server.limits import COSIGNINGS_MAX


class Cosignings:
    """Where the table is full, whoever has opened the most loses the oldest of theirs."""

    def __init__(self) -> None:
        self._parties: OrderedDict[bytes, Party] = OrderedDict()
        self._shares: FairTable[Party, bytes, Cosigning] = FairTable(COSIGNINGS_MAX)

    def add(self, party: Party, cosigning: Cosigning, now_ms: int) -> None:
        """Keeps a new one, on the share of `party`."""
        self._drop_expired(now_ms)
        self._parties[cosigning.code] = party
        displaced = self._shares.put(party, cosigning.code, cosigning)
        if displaced is not None:
            del self._parties[displaced.code]

    def find(self, code: bytes, now_ms: int) -> Cosigning | None:
        """None if there never was one, or it has ended."""
        party = self._parties.get(code)
        found = None if party is None else self._shares.get(party, code)
        return found if found is not None and now_ms < found.expires_ms else None

    def update(self, cosigning: Cosigning) -> None:
        """Replaces one that was just found."""
        self._shares.put(self._parties[cosigning.code], cosigning.code, cosigning)

    def remove(self, code: bytes) -> None:
        """Ends one that was just found."""
        self._shares.pop(self._parties.pop(code), code)

    def usage(self) -> Usage:
        """How full the table is."""
        held = len(self._shares)
        return Usage("co-signings", Producer.CALLERS, held, COSIGNINGS_MAX, COSIGNINGS_MAX)

    def _drop_expired(self, now_ms: int) -> None:
        """All have the same lifetime, so the oldest expire first."""
        while self._parties and self.find(oldest := next(iter(self._parties)), now_ms) is None:
            self.remove(oldest)
