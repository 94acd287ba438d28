"""Delays a write while an earlier write with an unknown outcome could still create the same data.

Some writes first look up whether a patient or resource exists. If such a transaction times out, it
stays in other nodes' mempools. A retry would find nothing and create the same patient or resource
under other IDs, and the ledger would accept both.

Each such transaction is therefore saved before it is sent, in a file outside the gateway's
database. The file has no attachments, so it contains only what every member can see in a block.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from chain.errors import InvalidMessage, Rejected
from chain.transaction import BODY, SIGNED, SignedTransaction, Transaction
from client.builder import BuiltTransaction
from client.files import write_atomically
from gateway.core.submitter import COMMIT_S, NoQuorum, Submitter
from ledger.schema.consortium import MARK_BYTES, GatewayMark
from node.backend import Busy, Committed
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

_PREFIX: Final = "pending-"
_UNREADABLE: Final = (AttachmentMissing, AttachmentErased, AttachmentDamaged)


class PendingWrites:
    """Tracks transactions that create a patient or resource because a lookup found none, until
    their outcome is known. Use it from the event loop."""

    def __init__(self, submitter: Submitter, folder: Path, on_settled: Callable[[], None]) -> None:
        """Loads the pending transactions that were saved in `folder` before a restart. Blocking.
        `on_settled` is called when a transaction may have been committed after the API request that
        sent it ended."""
        self._submitter = submitter
        self._folder = folder
        self._on_settled = on_settled
        self._unconfirmed: dict[bytes, SignedTransaction] = {}
        """The transactions of unknown outcome, by ID. Those that a request still awaits are not
        here, because that request holds the locks on what it has looked up."""
        for path in folder.glob(f"{_PREFIX}*"):
            # A damaged file must keep the node neither from starting nor from writing.
            with suppress(InvalidMessage, OSError):
                signed = SIGNED.decode(path.read_bytes())
                if path == self._path(signed.id):
                    self._unconfirmed[signed.id] = signed

    async def send(self, built: BuiltTransaction, timeout_s: float = COMMIT_S) -> Committed:
        """Submits the transaction `built` and waits until it is committed. If the wait ends with
        the outcome unknown, the transaction stays tracked, so that later writes wait for it."""
        try:
            await self._submitter.backend.in_thread(lambda: self._save(built))
            committed = await self._submitter.send(built, timeout_s)
        except BaseException as error:
            was_not_sent = isinstance(error, NoQuorum) and not error.submitted
            if was_not_sent or isinstance(error, Rejected | InvalidMessage | Busy):
                await self._forget(built.id)
            else:
                self._unconfirmed[built.id] = built.signed
            raise
        await self._forget(built.id)
        return committed

    async def settle(self) -> None:
        """Waits until each pending transaction is either committed or can no longer be committed.

        Call it before looking up whether a patient or resource exists, and then wait for the record
        index. Raises `NoQuorum` or `Busy`.
        """
        for signed in list(self._unconfirmed.values()):
            if not await self._is_decided(signed):
                # Even a rejected transaction may be in a mempool, so only the chain counts.
                with suppress(Rejected, InvalidMessage, *_UNREADABLE):
                    await self._hasten(signed)
                if not await self._is_decided(signed):
                    raise Busy("record.unconfirmed", "an earlier write may still be committed")
            self._on_settled()
            await self._forget(signed.id)

    async def _is_decided(self, signed: SignedTransaction) -> bool:
        """Returns whether the transaction is in a block or can never get into one. Expiry is judged
        by block time, not the clock, because a block proposed before an outage can commit long
        afterward."""
        submitter, backend = self._submitter, self._submitter.backend
        is_in_mempool = backend.pending(signed.id)

        def look() -> bool:
            until_ms = BODY.decode(signed.body).valid_until_ms
            # No other node has admitted what was signed while this clock was far ahead.
            is_early = until_ms > submitter.next_block_ms() + submitter.parameters().validity_ms_max
            is_void = submitter.tip_ms() >= until_ms or (is_early and not is_in_mempool)
            return is_void or backend.store.find_transaction(signed.id) is not None

        return await backend.in_thread(look)

    async def _hasten(self, signed: SignedTransaction) -> None:
        """Forces an outcome for a pending transaction by sending it again. If it has expired,
        commits a trivial transaction instead, so that block time passes its expiry."""
        submitter, body = self._submitter, BODY.decode(signed.body)
        if submitter.next_block_ms() >= body.valid_until_ms:
            await submitter.commit_actions(GatewayMark(submitter.random(MARK_BYTES)))
        else:
            attachments = await submitter.backend.in_thread(lambda: self._attachments(body))
            await submitter.send(BuiltTransaction(signed, attachments))

    def _attachments(self, body: Transaction) -> tuple[bytes, ...]:
        return tuple(self._submitter.backend.attachments.read(it.hash) for it in body.attachments)

    def _save(self, built: BuiltTransaction) -> None:
        try:
            write_atomically(self._path(built.id), built.raw)
        except OSError:
            cause = "cannot write to DIR/gateway; check its permissions and the free space"
            raise Busy("gateway.not_writable", cause) from None

    async def _forget(self, transaction: bytes) -> None:
        self._unconfirmed.pop(transaction, None)
        with suppress(OSError):  # A file that remains is settled after the next start.
            await self._submitter.backend.in_thread(self._path(transaction).unlink)

    def _path(self, transaction: bytes) -> Path:
        return self._folder / f"{_PREFIX}{transaction.hex()}"
