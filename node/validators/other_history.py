"""Detects a fork: a peer's certificate for a block that conflicts with one in this node's chain."""

from collections.abc import Iterator
from functools import partial

from chain.certificate import Certificate, check_certificate
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from node.health.warnings import NodeWarning
from node.operator.errors import OtherHistory
from node.validators.sets import validators_at
from node.workers import Workers
from storage.protocols import Store


class HistoryWatch:
    """Warns if a peer's certificate contradicts a stored block. The warning lasts until this node
    stops, because the peer usually shuts down at once and does not resend the certificate."""

    def __init__(self, store: Store, genesis: Genesis, workers: Workers) -> None:
        self._store = store
        self._genesis = genesis
        self._workers = workers
        self._warning: NodeWarning | None = None

    async def compare(self, member: str, certificate: Certificate) -> None:
        """Sets a node warning if `certificate` is valid and contradicts a stored block."""
        height = certificate.height
        header = self._store.header(height)
        if self._warning is not None or header is None or header.hash == certificate.block_hash:
            return
        validators = validators_at(self._store, self._genesis, height)
        try:
            await self._workers.run(
                partial(check_certificate, certificate, validators, self._genesis.hash)
            )
        except InvalidMessage:
            return  # No penalty: the other history may have other validators.
        cause = f"{member} sent a valid certificate for a conflicting block {height}"
        self._warning = NodeWarning("chain.other_history", cause, OtherHistory.fix)

    def warnings(self) -> Iterator[NodeWarning]:
        if self._warning is not None:
            yield self._warning
