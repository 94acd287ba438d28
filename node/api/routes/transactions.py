"""Submitting transactions, and reading their status."""

from typing import Final

from aiohttp import web

from chain.errors import Rejected
from chain.receipt import RECEIPT
from chain.transaction import BODY, SIGNED
from ledger.access import patient_queries
from ledger.access.emergencies import overdue_review
from ledger.actions import decode_action
from ledger.ids import organization_owner
from ledger.schema.consent import ConsentGrant
from ledger.state import ScannedState, StateReader
from node.api.auth.access import Scope
from node.api.routes.consent_reads import exemptions_of
from node.api.routes.documents import (
    Accepted,
    CommittedTransaction,
    ExemptionDocument,
    ReceiptDocument,
    TransactionState,
)
from node.api.server import problems
from node.api.server.bodies import read_submission
from node.api.server.calls import MSGPACK, Call
from node.api.server.paging import read_state
from node.api.server.problems import Problem, not_found

MS_PER_S: Final = 1_000
_GRANT: Final = str(ConsentGrant.__struct_config__.tag).encode()


async def submit(call: Call) -> web.Response:
    """Admits one transaction and, on request, waits until it is committed."""
    submission = await read_submission(call.request)
    try:
        transaction_id = await call.backend.submit(submission.transaction, submission.attachments)
    except Rejected as refusal:
        raise await _explained(call, refusal) from None
    if call.arguments["wait"] != "committed":
        return call.reply(Accepted(transaction_id, "accepted"), status=202)
    timeout_ms: int = call.arguments["timeout_ms"]
    committed = await call.backend.committed(transaction_id, timeout_ms / MS_PER_S)
    receipt = await call.backend.receipt(transaction_id) if committed else None
    if committed is None or receipt is None:
        raise Problem(
            504,
            "transaction.timeout",
            "accepted, but not committed in time; it may still be committed",
            fix=f"GET /v1/transactions/{transaction_id.hex()}, or submit the same bytes again",
            extra={"id": transaction_id.hex()},
        )
    if call.wants_msgpack:
        return web.Response(body=receipt, content_type=MSGPACK)
    return call.reply(
        CommittedTransaction(
            transaction_id,
            committed.height,
            committed.index,
            committed.result,
            receipt,
            await _exemptions(call, submission.transaction) if committed.result.ok else (),
        )
    )


async def _exemptions(call: Call, raw: bytes) -> tuple[ExemptionDocument, ...]:
    """What the denials in a committed transaction do not stop."""
    if _GRANT not in raw:
        return ()  # as nearly every time; nothing else is decoded again

    def read(state: StateReader) -> tuple[ExemptionDocument, ...]:
        found: dict[ExemptionDocument, None] = {}
        for index, encoded in enumerate(BODY.decode(SIGNED.decode(raw).body).actions):
            action = decode_action(encoded, f"actions[{index}]")
            if isinstance(action, ConsentGrant):
                entry = patient_queries.consent(state, action.consent)
                assert entry is not None, "a committed consent stands in the state"
                found |= dict.fromkeys(exemptions_of(state, action.consent, entry))
        return tuple(found)

    return await read_state(call, read)


async def _explained(call: Call, refusal: Rejected) -> Problem:
    """The refusal; if it is for an overdue review, with the emergency that is to be reviewed."""
    problem = problems.of(refusal)
    if refusal.code == "emergency.review_overdue":
        owner = organization_owner(call.authenticated.member)
        overdue = await read_state(
            call,
            lambda state: overdue_review(
                ScannedState(state), owner, call.api.next_block_ms(state.header)
            ),
        )
        if overdue is not None:
            problem.detail += f" It is emergency {overdue.hex()}."
            problem.extra["emergency"] = overdue.hex()
    return problem


async def receipt(call: Call) -> web.Response:
    """The receipt of a committed transaction."""
    transaction_id: bytes = call.arguments["id"]
    raw = await call.backend.receipt(transaction_id)
    if raw is None or not await call.backend.in_thread(lambda: _may_see_receipt(call, raw)):
        raise not_found("receipt", "path.id")
    if call.wants_msgpack:
        return web.Response(body=raw, content_type=MSGPACK)
    return call.reply(ReceiptDocument(transaction_id, raw))


async def transaction(call: Call) -> web.Response:
    """The status of a transaction. "Unknown" is a valid status, not an error."""
    transaction_id: bytes = call.arguments["id"]
    found = await call.backend.in_thread(lambda: _find(call, transaction_id))
    if found is None:
        status = "pending" if call.backend.pending(transaction_id) else "unknown"
        found = TransactionState(transaction_id, status, None, None, None)
    return call.reply(found)


def _find(call: Call, transaction_id: bytes) -> TransactionState | None:
    store = call.backend.store
    place = store.find_transaction(transaction_id)
    if place is None:
        return None
    height, index = place
    block, results = store.block(height), store.results(height)
    assert block is not None, "an indexed transaction has its block"
    assert results is not None, "a block has its results"
    if not (call.may(Scope.LEDGER_COMMON) or _may_see(call, block.transactions[index])):
        return None
    return TransactionState(transaction_id, "committed", height, index, results[index])


def _may_see_receipt(call: Call, raw: bytes) -> bool:
    return call.may(Scope.LEDGER_READ) or _may_see(call, RECEIPT.decode(raw).transaction)


def _may_see(call: Call, raw: bytes) -> bool:
    """A caller who may only submit sees its own transactions, and does not learn whether others
    exist."""
    if call.may(Scope.LEDGER_READ):
        return True
    return BODY.decode(SIGNED.decode(raw).body).sender == call.authenticated.principal
