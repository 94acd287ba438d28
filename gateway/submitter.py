"""Builds, signs and commits transactions as the organization's service.

The only place in the gateway that signs. Must not know what the transactions are for.
"""

import asyncio
import logging
from contextlib import nullcontext
from hashlib import sha256
from typing import Final

from chain.errors import InvalidMessage, Rejected
from chain.genesis import Parameters
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.crypto.category import Recipient
from client.crypto.sealing import Random
from client.wallets.key_replacement import activate_pending_keys
from client.wallets.wallet import Wallet
from ledger import queries
from ledger.authority import organization_of
from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.state import decoded
from node.backend import Backend, Busy, Committed
from node.blocks.admission import QUOTA_EXCEEDED, account_of
from node.clock import Clock, next_block_ms
from storage.errors import AttachmentErased, QuotaExceeded

_LOG: Final = logging.getLogger("medlock.gateway")
VALIDITY_MS: Final = 60_000
"""How long after the next block's time a transaction stays valid: longer than a change of the
primary takes, and than the clocks of members may differ."""
COMMIT_S: Final = 10.0
"""How long to wait for a commit by default."""
MANY_ATTACHMENTS: Final = 256
LARGE_PENDING_MAX: Final = 3
"""Transactions with that many attachments that wait for a block together. A primary proposes one
only while it remembers who holds each attachment (`replication.HOLDINGS_MEMBER_MAX`)."""


class NoQuorum(Exception):  # noqa: N818 - nobody here is at fault
    """Nothing can be committed at present.

    If `submitted` is true, the transaction is under way and may still be committed until its
    validity ends: a caller that retries must expect that it already took effect.
    """

    code: Final = "network.no_quorum"
    cause: Final = "too few members are connected to agree on anything"

    def __init__(self, *, submitted: bool) -> None:
        super().__init__(self.code)
        self.submitted = submitted


class Submitter:
    """`member` is the organization's id, `owner` the id under which it owns and writes records."""

    def __init__(self, backend: Backend, wallet: Wallet, random: Random, clock: Clock) -> None:
        """`wallet` is the organization's service wallet."""
        assert wallet.organization is not None, "a service belongs to an organization"
        self.backend = backend
        self.wallet = wallet
        self.random = random
        self.clock = clock
        self.member = wallet.organization
        self.owner = organization_owner(self.member)
        self.account = account_of(self.member, wallet.principal)
        """On which its attachments wait for their blocks."""
        self.network = Network(backend.genesis.chain_id, backend.genesis.hash)
        self._large = asyncio.Semaphore(LARGE_PENDING_MAX)

    @property
    def recipient(self) -> Recipient:
        """The organization as a recipient of sealed keys."""
        entry = organization_of(decoded(self.backend.store.state), self.member)
        return Recipient(self.owner, entry.encryption_key)

    def builder(self) -> TransactionBuilder:
        """A new transaction with the service as its sender."""
        wallet = self.wallet
        if wallet.pending_signing_seeds:
            # The old key may have ended in a block that `ServiceKeys` has not seen yet.
            entry = queries.principal(self.backend.store.state, wallet.principal)
            wallet = wallet if entry is None else activate_pending_keys(wallet, entry)
        return TransactionBuilder(self.network, wallet, self.random)

    def next_block_ms(self) -> int:
        """The earliest time that the next block can have (UTC milliseconds), for which decisions
        are made now."""
        tip = self.backend.store.tip()
        assert tip is not None, "a running node has a genesis block"
        return next_block_ms(self.clock.wall_ms(), tip.header)

    def parameters(self) -> Parameters:
        """The consortium's parameters at the tip."""
        return queries.parameters(self.backend.store.state)

    def sign(self, builder: TransactionBuilder) -> BuiltTransaction:
        """The transaction of `builder`, valid for `VALIDITY_MS`."""
        built = builder.sign(self.next_block_ms() + VALIDITY_MS)
        if built.left_out:
            _LOG.warning(
                "%d recipients get no key: nobody can seal to their encryption key on the ledger",
                len(built.left_out),
            )
        return built

    async def commit(self, builder: TransactionBuilder, timeout_s: float = COMMIT_S) -> Committed:
        """Signs what `builder` holds, and waits until it is committed."""
        return await self.send(await self.backend.in_thread(lambda: self.sign(builder)), timeout_s)

    async def send(self, built: BuiltTransaction, timeout_s: float = COMMIT_S) -> Committed:
        """Submits a signed transaction and waits until it is committed; may be repeated.

        Raises `Rejected` if the ledger's rules refuse it, on admission or in the block,
        `InvalidMessage`, `Busy`, and `NoQuorum` if it was not committed in time.
        """
        async with self._large if len(built.attachments) > MANY_ATTACHMENTS else nullcontext():
            if not self.backend.can_commit():
                raise NoQuorum(submitted=False)
            inline = await self._inline(built)
            transaction_id = await self.backend.submit(built.raw, inline)
            committed = await self.backend.committed(transaction_id, timeout_s)
        if committed is None:
            raise NoQuorum(submitted=True)
        if not committed.result.ok:
            raise Rejected(committed.result.code, committed.result.field)
        return committed

    async def _inline(self, built: BuiltTransaction) -> tuple[bytes, ...]:
        """The attachments that are sent with the transaction. If together they exceed the limit,
        all are uploaded first and none is sent with it."""
        if not built.attachments:
            return ()
        backend = self.backend
        parameters = await backend.in_thread(self.parameters)
        if sum(map(len, built.attachments)) <= parameters.inline_attachment_bytes_max:
            return built.attachments
        # Not an offer for each: peers would take thousands of them for a flood.
        backend.announce(await backend.in_thread(lambda: self._upload(built, parameters)))
        return ()

    def _upload(self, built: BuiltTransaction, parameters: Parameters) -> list[bytes]:
        """Stores the attachments, unless the transaction exceeds a limit; returns their hashes."""
        prepare(built.raw, parameters)
        items = {sha256(raw).digest(): raw for raw in built.attachments}
        store = self.backend.attachments
        try:
            store.put_many(items.items(), dict.fromkeys(items, self.account))
            store.sync()
        except AttachmentErased:
            raise InvalidMessage(
                "attachment.erased", "attachments", "erased for good; it is not accepted again"
            ) from None
        except QuotaExceeded:
            raise Busy("attachment.quota", QUOTA_EXCEEDED) from None
        return list(items)
