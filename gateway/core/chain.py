"""The gateway's only view of its node: it reads the chain and commits transactions to it."""

import logging
import math
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Final

from chain.block import Header
from chain.errors import InvalidMessage, Kind, MedlockError, Rejected
from chain.genesis import Parameters
from chain.keys import EncryptionKey
from chain.transaction import BODY, SIGNED, by_hash
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.crypto.category import Recipient
from client.crypto.sealing import Random
from client.wallets.key_replacement import activate_pending_keys
from client.wallets.wallet import Wallet
from gateway.core.contents import Contents
from gateway.core.errors import Unavailable
from gateway.core.locks import TimedSemaphore
from gateway.core.siblings import Siblings
from ledger import queries
from ledger.access.decision import Actor, is_suspended
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.schema.goods import EventEntry
from ledger.schema.record import RecordEntry
from ledger.state import DecodedState
from node.api.routes.findings import findings_of, findings_of_check
from node.backend import Backend, Busy, Committed, is_current
from node.blocks.admission import QUOTA_EXCEEDED, account_of
from node.clock import Clock, next_block_ms
from node.health.condition import FOREIGN_KEY
from storage.errors import AttachmentErased, AttachmentMissing, QuotaExceeded
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.gateway")
VALIDITY_MS: Final = 60_000
"""How long a transaction stays valid: longer than a view change or the permitted clock skew."""
COMMIT_S: Final = 10.0
"""How long the gateway waits by default for its transaction to be committed, in seconds."""
MANY_ATTACHMENTS: Final = 256
LARGE_PENDING_MAX: Final = 3
"""How many transactions with many attachments the gateway may have pending at once. With more, a
primary could forget which attachments this node has, as it remembers a limited number per peer."""
REUSE_S: Final = 1.0
"""How long a request relies on the confirmation with which it began."""
_CONFIRMED_S: Final = ContextVar("when the request's confirmation came", default=-math.inf)


class NoQuorum(MedlockError):  # noqa: N818 - names the condition
    """The network cannot commit transactions right now.

    If `submitted` is true, the transaction was sent and may still be committed before it expires,
    so a caller that retries must allow for it having taken effect. The code is then
    `transaction.timeout`, because the validators may well be connected.
    """

    code = "network.no_quorum"
    cause = "too few validators are connected to reach consensus"
    retry_after_s = 2

    def __init__(self, *, submitted: bool) -> None:
        self.kind = Kind.OUTCOME_UNKNOWN if submitted else Kind.UNAVAILABLE
        if submitted:
            super().__init__(
                "transaction.timeout",
                "the write was sent, but the validators did not confirm it in time; it may still "
                "commit",
            )
        else:
            super().__init__()
        self.status = Kind.UNAVAILABLE.status  # Clients honor Retry-After with 503, but not 504.
        self.submitted = submitted


class _Snapshot:
    """A context manager for the state at the tip, which later commits do not affect."""

    def __init__(self, store: Store) -> None:
        self._snapshot = store.snapshot()

    def __enter__(self) -> DecodedState:
        return DecodedState(self._snapshot.__enter__())

    def __exit__(self, *_: object) -> None:
        self._snapshot.__exit__(None, None, None)


class Chain:
    """Reads the chain, and signs and commits transactions as the organization `member`.

    It exposes only those parts of `Backend` and `Store` that the gateway may use. They are
    documented there.
    """

    def __init__(self, backend: Backend, wallet: Wallet, random: Random, clock: Clock) -> None:
        assert wallet.organization is not None, "the gateway's wallet must have an organization"
        self._backend = backend
        self.wallet = wallet
        self.random = random
        self.clock = clock
        self.member = wallet.organization
        self.owner = organization_owner(self.member)
        self.account = account_of(self.member, wallet.principal)
        """The account whose storage quota the gateway's attachments use until they are
        committed."""
        self.network = Network(backend.genesis.chain_id, backend.genesis.hash)
        self._large = TimedSemaphore(LARGE_PENDING_MAX)

        store = backend.store
        self.state = store.state
        """The latest state, which can change between two reads. A `snapshot` cannot."""
        self.snapshot = partial(_Snapshot, store)
        self.freshness = backend.freshness
        self.can_commit = backend.can_commit
        self.is_behind = backend.is_behind
        self.reasons = backend.reasons
        self.software = backend.version
        self.peers = backend.peers
        self.siblings = Siblings(backend, self.member, clock)
        self.send_report = backend.send_report
        self.dial_replicas = backend.dial_replicas

        self.heights = backend.heights
        self.fresh = backend.fresh
        self.header = store.header
        self.block = store.block
        self.block_bytes = store.block_bytes
        self.results = store.results
        self.written_keys = store.written_keys
        self.receipt = backend.receipt
        self.findings_of = partial(findings_of, backend)
        self.check_events = partial(findings_of_check, backend)
        self.read_goods = backend.read_goods

        self.attachment_writer = backend.attachments.writer
        self.uploaded = backend.uploaded
        self.finish_erasures = backend.finish_erasures
        self.objects_url = backend.objects_url

        self.in_thread = backend.in_thread
        self.registry = backend.registry
        self.tables = backend.tables

    async def obtain(self, hashes: Sequence[bytes], *, required: bool = True) -> Contents:
        """Fetches those of the attachments that this node lacks, and returns a reader for all of
        them. Raises `Busy` as described for `Backend.obtain`."""
        await self._backend.obtain(hashes, required=required)
        return Contents(self._backend, hashes)

    def event_contents(self, events: Iterable[EventEntry]) -> Contents:
        """Returns a reader for the documents of `events`, which every node downloads by itself."""
        return Contents(self._backend, [event.content.ciphertext for event in events])

    def sealed_key(self, digest: bytes) -> bytes:
        """Returns an attachment with sealed keys, which every node downloads by itself. Raises the
        attachment store's errors. Blocking."""
        return self._backend.attachments.read(digest)

    def sender_of(self, transaction: bytes) -> bytes:
        """Returns the principal that signed a committed transaction. Blocking."""
        position = self._backend.store.find_transaction(transaction)
        assert position is not None, "the transaction is not committed"
        height, index = position
        block = self.block(height)
        assert block is not None, "the store lacks the block of a committed transaction"
        return BODY.decode(SIGNED.decode(block.transactions[index]).body).sender

    def is_fetched(self, digest: bytes) -> bool:
        """Returns whether an attachment has been downloaded or erased. Blocking."""
        return self._backend.attachments.has(digest) or self._backend.attachments.erased(digest)

    def content_size(self, entry: RecordEntry) -> int:
        """Returns the length of a record version's ciphertext, or 0 if this node lacks it."""
        if entry.content is None:
            return 0
        try:
            return self._backend.attachments.size(entry.content.ciphertext)
        except AttachmentMissing, AttachmentErased:
            return 0

    @property
    def recipient(self) -> Recipient:
        """This organization's ID and public key, for sealing category keys to it.

        Raises `Busy` if the ledger has a public key for which the gateway lacks the private key,
        because an attacker may have registered it.
        """
        key = self._registered_key()
        if key is None:
            raise Busy(FOREIGN_KEY.code, FOREIGN_KEY.cause)
        return Recipient(self.owner, key)

    def has_organization_key(self) -> bool:
        """Returns whether the service wallet has the organization key that is registered on the
        ledger."""
        return self._registered_key() is not None

    def is_outdated_replica(self) -> bool:
        """Returns whether this replica lacks the newest key of its service or organization. They
        are generated on replica 0, whose own codes say when it lacks them."""
        if self.siblings.number == 0:
            return False
        entry = queries.principal(self.state, self.wallet.principal)
        if entry is None or not entry.signing_keys:
            return True
        held = activate_pending_keys(self.wallet, entry).signing_key.public
        return held != entry.signing_keys[-1].public_key or not self.has_organization_key()

    def _registered_key(self) -> EncryptionKey | None:
        entry = queries.organization(self.state, self.member)
        held = (key.public for key in self.wallet.organization_keys)
        return entry.encryption_key if entry and entry.encryption_key in held else None

    def builder(self, seed: bytes | None = None) -> TransactionBuilder:
        """Returns a builder for a new transaction sent by the gateway's service principal."""
        wallet = self.wallet
        if wallet.pending_signing_seeds:
            # The old key may have been revoked in a block that `ServiceKeys` has not processed yet.
            entry = queries.principal(self.state, wallet.principal)
            wallet = wallet if entry is None else activate_pending_keys(wallet, entry)
        return TransactionBuilder(self.network, wallet, self.random, seed=seed)

    async def begin_request(self) -> bool:
        """Works like `is_current`, and lets the current task reuse the answer for a moment."""
        self.forget_confirmation()
        is_confirmed = await self.is_current()
        if is_confirmed:
            _CONFIRMED_S.set(self.clock.monotonic_s())
        return is_confirmed

    @staticmethod
    def forget_confirmation() -> None:
        """Makes the current task ask the validators anew from now on."""
        _CONFIRMED_S.set(-math.inf)

    async def confirm_current(self) -> bool:
        """Returns whether this node has every block from before the current request."""
        if self.clock.monotonic_s() - _CONFIRMED_S.get() < REUSE_S:
            return True
        return await self._backend.confirm_current()

    async def is_current(self) -> bool:
        """Returns whether a quorum confirms, in a few attempts, that this node has every block."""
        return await is_current(self.confirm_current)

    def unanswered(self, task: str) -> Unavailable:
        """Returns the error for a read that failed because the validators did not do `task`."""
        if self.can_commit():
            cause = f"enough validators are connected, but they took too long to {task}"
            return Unavailable("network.timeout", cause)
        return Unavailable(NoQuorum.code, f"too few validators are connected to {task}")

    def tip(self) -> Header:
        """Returns the header of the latest block."""
        tip = self._backend.store.tip()
        assert tip is not None, "the store has no genesis block"
        return tip.header

    def next_block_ms(self) -> int:
        """Returns the earliest possible timestamp of the next block, in Unix milliseconds."""
        tip = self._backend.store.tip()
        assert tip is not None, "the store has no genesis block"
        return next_block_ms(self.clock.wall_ms(), tip.header)

    def parameters(self) -> Parameters:
        return queries.parameters(self.state)

    def may_send(self) -> bool:
        """Returns whether the ledger accepts this gateway's transactions: its signing key is valid
        and it is not suspended. Blocking."""
        state, service = DecodedState(self.state), self.wallet.principal
        keys = queries.sender_keys(state, service, self.next_block_ms())
        is_valid = self.wallet.signing_key.public in keys
        return is_valid and not is_suspended(state, Actor(service, self.member))

    def sign(self, builder: TransactionBuilder) -> BuiltTransaction:
        """Signs the transaction in `builder`, making it valid for `VALIDITY_MS` plus the time
        that copying its attachments may take."""
        built = builder.sign(self.next_block_ms() + VALIDITY_MS + builder.transfer_ms)
        if built.left_out:
            _LOG.warning(
                "skipped %d key recipients because their encryption keys on the ledger are "
                "unusable",
                len(built.left_out),
            )
        return built

    async def commit(self, builder: TransactionBuilder, timeout_s: float = COMMIT_S) -> Committed:
        """Signs the transaction in `builder`, submits it and waits until it is committed."""
        return await self.send(await self.in_thread(lambda: self.sign(builder)), timeout_s)

    async def commit_actions(self, *actions: Action) -> Committed:
        """Commits the given actions in one transaction. They must not reference attachments."""
        builder = self.builder()
        for action in actions:
            builder.add(action)
        return await self.commit(builder)

    async def send(self, built: BuiltTransaction, timeout_s: float = COMMIT_S) -> Committed:
        """Submits a signed transaction and waits until it is committed. Safe to retry.
        The wait of `timeout_s` starts again as long as peers are fetching its attachments.

        Raises `Rejected` (on admission or in the block), `InvalidMessage`, `Busy` (nothing was
        sent), or `NoQuorum` if the transaction was not committed in time.
        """
        async with self._large if len(built.attachments) > MANY_ATTACHMENTS else nullcontext():
            if not self.can_commit():
                raise NoQuorum(submitted=False)
            inline = await self._inline(built)
            transaction_id = await self._backend.submit(built.raw, inline)
            try:
                committed = await self._backend.committed(transaction_id, timeout_s)
                while committed is None and self._backend.is_replicating(transaction_id):
                    committed = await self._backend.committed(transaction_id, timeout_s)
            except Busy:  # This node no longer waits for it, but the others may have it.
                committed = None
        if committed is None:
            raise NoQuorum(submitted=True)
        if not committed.result.ok:
            raise Rejected(committed.result.code, committed.result.field)
        return committed

    async def _inline(self, built: BuiltTransaction) -> tuple[bytes, ...]:
        """Returns the attachments of the transaction `built` if they are small enough to send with
        it. Otherwise, stores them on the node for peers to fetch, and returns an empty tuple."""
        if not built.attachments:
            return ()
        parameters = self.parameters()
        if sum(map(len, built.attachments)) <= parameters.inline_attachment_bytes_max:
            return built.attachments
        # Announce them together, because peers would treat thousands of offers as a flood.
        self._backend.announce(await self.in_thread(lambda: self._upload(built, parameters)))
        return ()

    def _upload(self, built: BuiltTransaction, parameters: Parameters) -> list[bytes]:
        """Checks the transaction `built` against the network's limits, stores its attachments on
        this node, and returns their hashes."""
        items = by_hash(prepare(built.raw, parameters).transaction, built.attachments)
        store = self._backend.attachments
        try:
            store.put_many(items.items(), dict.fromkeys(items, self.account))
            store.sync()
        except AttachmentErased:
            raise InvalidMessage(
                "attachment.erased",
                "attachments",
                "the attachment was permanently erased and cannot be uploaded again",
            ) from None
        except QuotaExceeded:
            raise Busy("attachment.quota", QUOTA_EXCEEDED) from None
        return list(items)
