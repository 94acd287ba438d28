"""The door of a node: what it takes to be believed as a transaction.

One way in for all: the API, gossip, and transactions first seen in a block. Runs in worker threads,
a batch at a time; reads the state at the tip and changes nothing but the attachment store, which
keeps what nobody commits for a while only.
"""

from collections.abc import Callable, Sequence
from hashlib import sha256
from itertools import chain
from typing import Final

from chain.block import Result
from chain.codec import Value
from chain.errors import InvalidMessage, Rejected
from chain.genesis import Genesis, Parameters
from chain.keys import verify
from chain.transaction import INLINE_ATTACHMENT_BYTES_MAX, AttachmentRef, signing_payload
from ledger.execute import admissible, check
from ledger.ids import organization_owner
from ledger.prepare import Prepared, check_signed_within, prepare
from ledger.queries import principal
from ledger.request import BlockContext
from ledger.state import DecodedState, decoded
from ledger.supply.queries.evidence import evidence_in
from node.backend import Busy
from node.blocks.mempool import COMMITTED_ALREADY
from node.clock import next_block_ms
from storage.attachments import AttachmentStore
from storage.errors import AttachmentErased, QuotaExceeded
from storage.pending import PARTY_BYTES
from storage.protocols import Store

EXPIRED: Final = "transaction.expired"
QUOTA_EXCEEDED: Final = "the room for attachments that no block names yet is in use"


def account_of(member: str, principal: bytes = bytes(PARTY_BYTES)) -> bytes:
    """On whose account an attachment waits for its block (`PendingAttachment.owner`): a member has
    one share of the room, however many principals it enrols."""
    return organization_owner(member) + principal


class Offered(Value, frozen=True):
    """A transaction as somebody hands it in, with the attachments that come along."""

    raw: bytes
    attachments: Sequence[bytes]


class Admitted(Value, frozen=True):
    """`key` verified the signature of a principal of `member`; `kept` are the attachments that came
    along and were new, `missing` those that this node does not hold yet."""

    prepared: Prepared
    key: bytes
    member: str
    kept: tuple[bytes, ...]
    missing: tuple[bytes, ...]


class _Validated(Value, frozen=True):
    """What becomes an `Admitted` once `inline` is kept: the attachments that came along, by hash."""

    prepared: Prepared
    key: bytes
    member: str
    inline: dict[bytes, bytes]
    missing: tuple[bytes, ...]


class OnChain(Value, frozen=True):
    """The transaction is committed already: nothing to do, and nobody's fault."""

    transaction_id: bytes


Outcome = Admitted | OnChain | InvalidMessage | Rejected | Busy


class Admission:
    """Checks transactions against the state at the tip."""

    def __init__(
        self,
        genesis: Genesis,
        store: Store,
        attachments: AttachmentStore,
        wall_ms: Callable[[], int],
    ) -> None:
        self._genesis = genesis
        self._store = store
        self._attachments = attachments
        self._wall_ms = wall_ms

    def admit(
        self,
        offered: Sequence[Offered],
        parameters: Parameters,
        *,
        strict: bool,
        block_ms: int | None = None,
    ) -> list[Outcome]:
        """One outcome for each of `offered`, in order.

        `block_ms` is the timestamp of the block that carries them: what is in a block is judged by
        its time, whatever this node's clock says. Else it is the present time that counts.

        `strict` is for a sender who listens: every attachment must be there, and what the ledger
        would reject at the tip is refused now, but for what has to stand on the chain as evidence
        (`ledger.supply.queries.evidence`). Gossip is lenient: order on the way is nobody's fault.
        """
        context = self._context(block_ms)
        # One memory of decoded entries for the batch: most senders come more than once.
        state = decoded(self._store.state)
        validated: list[_Validated | OnChain | InvalidMessage | Rejected] = []
        for each in offered:
            try:
                validated.append(self._validate(each, parameters, state, context, strict=strict))
            except (InvalidMessage, Rejected) as error:
                validated.append(error)
        return self._store_attachments(validated)

    def _context(self, block_ms: int | None) -> BlockContext:
        tip = self._store.tip()
        assert tip is not None, "a running node has a genesis block"
        time_ms = self._wall_ms() if block_ms is None else block_ms
        return BlockContext(tip.header.height + 1, next_block_ms(time_ms, tip.header))

    def _validate(
        self,
        offered: Offered,
        parameters: Parameters,
        state: DecodedState,
        context: BlockContext,
        *,
        strict: bool,
    ) -> _Validated | OnChain | InvalidMessage:
        prepared = prepare(offered.raw, parameters)
        if self._store.is_recent(prepared.id):
            return OnChain(prepared.id)
        try:
            keys = admissible(state, context, prepared)
        except InvalidMessage as error:
            # What was committed long ago has expired since, and is nobody's fault either.
            if error.code == EXPIRED and self._store.find_transaction(prepared.id) is not None:
                return OnChain(prepared.id)
            raise
        key = self._authenticate(prepared, keys)
        if strict:
            _check(state, context, prepared)
        refs = prepared.transaction.attachments
        # A peer may have accepted it while the parameter was higher, and a block may name it.
        bytes_max = (
            parameters.inline_attachment_bytes_max if strict else INLINE_ATTACHMENT_BYTES_MAX
        )
        inline = _match_attachments(refs, offered.attachments, bytes_max)
        # Of what came along, the store finds out soon what is not new.
        separate = (
            [] if len(inline) == len(refs) else [ref.hash for ref in refs if ref.hash not in inline]
        )
        maybe_committed = separate + self._attachments.awaited_among(inline)
        # Mostly there are none, and asking would wait for the store's lock, held during a sync.
        if maybe_committed and self._attachments.committed(maybe_committed):
            return self._repeated(prepared)
        missing = tuple(self._attachments.lacking(separate)) if separate else ()
        if strict and missing:
            index = [ref.hash for ref in refs].index(missing[0])
            raise InvalidMessage(
                "transaction.attachment_missing",
                f"attachments[{index}]",
                "neither sent along nor uploaded before",
            )
        sender = principal(state, prepared.transaction.sender)
        assert sender is not None, "it is admissible"
        return _Validated(prepared, key, sender.organization, inline, missing)

    def _repeated(self, prepared: Prepared) -> OnChain | InvalidMessage:
        """An attachment belongs to the transaction that committed it, and to no other."""
        if self._store.find_transaction(prepared.id) is not None:
            return OnChain(prepared.id)  # It was committed while it was judged.
        refs = [ref.hash for ref in prepared.transaction.attachments]
        committed = self._attachments.committed(refs)
        index = next((at for at, each in enumerate(refs) if each in committed), 0)
        return InvalidMessage(
            COMMITTED_ALREADY,
            f"attachments[{index}].hash",
            "an earlier transaction committed this attachment; seal the content anew",
        )

    def _authenticate(self, prepared: Prepared, keys: Sequence[bytes]) -> bytes:
        """Checks signature and co-signatures; returns the one of `keys` that signed."""
        message = signing_payload(prepared.signed, self._genesis.hash)
        for key in keys:
            if verify(key, prepared.signature, message):
                check_signed_within(prepared, self._genesis.hash)
                return key
        raise InvalidMessage(
            "transaction.wrong_signature",
            "signature",
            "not the sender's valid key over this chain's transaction",
        )

    def _store_attachments(
        self, validated: Sequence[_Validated | OnChain | InvalidMessage | Rejected]
    ) -> list[Outcome]:
        """Stores what came along: of the whole batch in one piece, and where that is refused, one
        by one, so that each sender hears of its own."""
        batch = [each for each in validated if isinstance(each, _Validated)]
        try:
            fresh = self._attachments.put_many(
                chain.from_iterable([each.inline.items() for each in batch]), _owners(batch)
            )
        except (AttachmentErased, QuotaExceeded):
            return [
                self._store_separately(each) if isinstance(each, _Validated) else each
                for each in validated
            ]
        return [
            self._admitted(each, fresh) if isinstance(each, _Validated) else each
            for each in validated
        ]

    def _admitted(self, validated: _Validated, fresh: set[bytes]) -> Outcome:
        kept = tuple(validated.inline)
        if not fresh.issuperset(kept):
            if self._attachments.committed([digest for digest in kept if digest not in fresh]):
                return self._repeated(validated.prepared)
            kept = tuple([digest for digest in kept if digest in fresh])
        return Admitted(
            validated.prepared, validated.key, validated.member, kept, validated.missing
        )

    def _store_separately(self, validated: _Validated) -> Outcome:
        try:
            fresh = self._attachments.put_many(validated.inline.items(), _owners([validated]))
            return self._admitted(validated, fresh)
        except AttachmentErased:
            return InvalidMessage(
                "attachment.erased", "attachments", "erased for good; it is never taken again"
            )
        except QuotaExceeded:
            return Busy("attachment.quota", QUOTA_EXCEEDED)


def _check(state: DecodedState, context: BlockContext, prepared: Prepared) -> None:
    """`check`, which lets through what is refused and kept."""
    try:
        check(state, context, prepared)
    except Rejected as error:
        actions = dict(enumerate(prepared.actions))
        if not any(evidence_in(actions, Result(error.code, error.field))):
            raise


def _owners(batch: Sequence[_Validated]) -> dict[bytes, bytes]:
    """On whose account what came along waits: its sender's."""
    owners: dict[bytes, bytes] = {}
    for each in batch:
        owners |= dict.fromkeys(
            each.inline, account_of(each.member, each.prepared.transaction.sender)
        )
    return owners


def _match_attachments(
    refs: Sequence[AttachmentRef], attachments: Sequence[bytes], bytes_max: int
) -> dict[bytes, bytes]:
    """What came along, by hash. Raises `InvalidMessage` for what the transaction does not name."""
    if sum(map(len, attachments)) > bytes_max:
        raise InvalidMessage(
            "transaction.attachments_too_large",
            "attachments",
            f"{bytes_max} bytes travel with a transaction; upload larger ones first",
        )
    named = {ref.hash: ref for ref in refs}
    inline = {}
    for raw in attachments:
        ref = named.get(sha256(raw).digest())
        if ref is None or ref.size != len(raw):
            raise InvalidMessage(
                "transaction.attachment_wrong", "attachments", "named by no hash and size"
            )
        # Under the transaction's own copy of the hash: later look-ups then compare no bytes.
        inline[ref.hash] = raw
    return inline
