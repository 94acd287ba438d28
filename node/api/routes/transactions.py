"""Routes that submit transactions and return their status and receipts."""

import datetime as dt
from functools import partial
from typing import Any, Final

from aiohttp import web
from msgspec.structs import replace

from chain.errors import Rejected
from chain.receipt import RECEIPT
from chain.transaction import BODY, SIGNED
from client import endpoints
from client.models.blocks import (
    AcceptedTransaction,
    CommittedTransaction,
    TransactionReceipt,
    TransactionStatus,
)
from client.models.patients import ExplainedExemption
from client.transfers import REPLICATING
from client.wire import Submission
from ledger.actions import decode_action
from ledger.governance.rates import RATES
from ledger.queries import principal
from ledger.schema.consent import CONSENT, ConsentGrant
from ledger.schema.consortium import RECENT_ACTIONS, RecentActionsEntry
from ledger.state import DecodedState, decoded
from node.api.auth.access import SUBMITTERS, Scope, scoped
from node.api.routes.consents import exemptions_of
from node.api.server import problems
from node.api.server.bodies import read_submission
from node.api.server.calls import JSON, MSGPACK, Call
from node.api.server.limits import COMMIT_WAIT_MS_DEFAULT, COMMIT_WAIT_MS_MAX
from node.api.server.paging import read_state
from node.api.server.parameters import choice, identifier, number
from node.api.server.problems import Problem, not_found
from node.api.server.routing import BYTES, Media, ResponseSpec, Router, responds_with
from node.backend import Backend, Behind, is_current
from storage.protocols import StateSnapshot

ROUTES: Final = Router()
_TRANSACTION_ID: Final = identifier("id", 32, "the transaction's ID")
_OUTCOME: Final = scoped(Scope.LEDGER_READ, Scope.LEDGER_SUBMIT)
_GRANT: Final = str(ConsentGrant.__struct_config__.tag).encode()


def _json_or_receipt(schema: Any, description: str) -> ResponseSpec:
    return ResponseSpec(200, description, (Media(JSON, schema), Media(MSGPACK, BYTES)))


@ROUTES.route(
    "POST /v1/transactions",
    SUBMITTERS,
    (
        *responds_with(AcceptedTransaction, "The transaction was accepted", 202),
        _json_or_receipt(CommittedTransaction, "The transaction was committed"),
    ),
    choice(
        "wait",
        ("none", "accepted", "committed"),
        "accepted",
        "when to respond: once the node has accepted it (none, accepted) or it is committed",
    ),
    number(
        "timeout_ms",
        0,
        COMMIT_WAIT_MS_MAX,
        "how long to wait for the commit",
        COMMIT_WAIT_MS_DEFAULT,
    ),
    body=(Media(MSGPACK, BYTES), Media(JSON, Submission)),
    problems=(409, 422, 503, 504),
)
async def submit_transaction(call: Call) -> web.Response:
    """Submits a signed transaction with its attachments."""
    submission = await read_submission(call.request)
    try:
        transaction_id = await _admit(call.backend, submission)
    except Rejected as error:
        raise await _explained(call, error, submission.transaction) from None
    if call.arguments["wait"] != "committed":
        return call.reply(AcceptedTransaction(transaction_id, "accepted"), status=202)
    timeout_ms: int = call.arguments["timeout_ms"]
    committed = await call.backend.committed(transaction_id, timeout_ms / 1_000)
    receipt = await call.backend.receipt(transaction_id) if committed else None
    if committed is None and call.backend.is_replicating(transaction_id):
        raise Problem(
            504,
            REPLICATING,
            "the validators are still copying the attachments; the transaction may still commit",
            fix="submit the same bytes again to keep waiting",
            extra={"id": transaction_id.hex()},
        )
    if committed is None or receipt is None:
        raise Problem(
            504,
            "transaction.timeout",
            "the transaction was accepted but not committed in time; it may still be committed",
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


async def _admit(backend: Backend, submission: Submission) -> bytes:
    """Submits a transaction, and confirms a rejection with the validators. A node needs seconds to
    notice a broken link, and a patient must not lose a revocation meanwhile."""
    try:
        return await backend.submit(submission.transaction, submission.attachments)
    except Rejected as rejection:
        if not await is_current(backend.confirm_current):
            raise Behind(rejection) from None
    # The confirmation may have brought the block that the transaction needs.
    return await backend.submit(submission.transaction, submission.attachments)


async def _exemptions(call: Call, raw: bytes) -> tuple[ExplainedExemption, ...]:
    """If the committed transaction `raw` has a consent that denies access, returns the kinds of
    access that remain possible despite it."""
    if _GRANT not in raw:
        return ()  # The common case: avoid decoding the transaction again.

    def read(state: StateSnapshot) -> tuple[ExplainedExemption, ...]:
        found: dict[ExplainedExemption, None] = {}
        for index, encoded in enumerate(BODY.decode(SIGNED.decode(raw).body).actions):
            action = decode_action(encoded, f"actions[{index}]")
            if isinstance(action, ConsentGrant):
                entry = CONSENT.get(decoded(state), action.consent)
                assert entry is not None, "a committed consent is missing from the state"
                found |= dict.fromkeys(exemptions_of(state, action.consent, entry))
        return tuple(found)

    return await read_state(call, read)


async def _explained(call: Call, error: Rejected, raw: bytes) -> Problem:
    """Converts the ledger's rejection of the transaction `raw` to a `Problem`, and adds what the
    error code cannot say: when a rate-limited action is possible again."""
    problem = problems.of(error)
    rate = next((rate for rate in RATES if rate.code == error.code), None)

    def member(state: StateSnapshot) -> str:
        """Returns the organization of the transaction's sender, who may differ from the caller."""
        sender = principal(state, BODY.decode(SIGNED.decode(raw).body).sender)
        assert sender is not None, "a rule has rejected the transaction, so its sender exists"
        return sender.organization

    if rate is not None and (call.may(Scope.LEDGER_COMMON) or _may_see(call, raw)):

        def recent_actions(state: StateSnapshot) -> RecentActionsEntry | None:
            return RECENT_ACTIONS.get(DecodedState(state), rate.name, member(state))

        recent = await read_state(call, recent_actions)
        # The time is 0 if the earlier actions are still pending or in the same transaction.
        if allowed_ms := rate.allowed_from_ms(recent):
            when = dt.datetime.fromtimestamp(allowed_ms // 1_000 + 1, dt.UTC)
            problem.cause += f" The action is possible again at {when.isoformat()}."
            problem.extra["allowed_from_ms"] = allowed_ms
    return problem


@ROUTES.route(
    f"GET {endpoints.RECEIPT.path}",
    _OUTCOME,
    [_json_or_receipt(endpoints.RECEIPT.response, "The receipt")],
    _TRANSACTION_ID,
    number("since", 0, 2**63 - 1, "a checkpoint's height, at which to start the lineage", 0),
)
async def get_receipt(call: Call) -> web.Response:
    """Returns the receipt that proves that a transaction was committed."""
    transaction_id: bytes = call.arguments["id"]
    raw = await call.backend.receipt(transaction_id)
    if raw is None or not await call.backend.in_thread(partial(_may_see_receipt, call, raw)):
        raise not_found("receipt", "path.id")
    if since := call.arguments["since"]:
        raw = await call.backend.in_thread(partial(_shortened, raw, since))
    if call.wants_msgpack:
        return web.Response(body=raw, content_type=MSGPACK)
    return call.reply(TransactionReceipt(transaction_id, raw))


@ROUTES.get(endpoints.TRANSACTION, _OUTCOME, _TRANSACTION_ID)
async def get_transaction(call: Call) -> TransactionStatus:
    """Returns the status of a transaction. "unknown" is a valid status, not an error."""
    transaction_id: bytes = call.arguments["id"]
    found = await call.backend.in_thread(lambda: _find(call, transaction_id))
    if found is None:
        status = "pending" if call.backend.pending(transaction_id) else "unknown"
        found = TransactionStatus(transaction_id, status)
    return found


def _find(call: Call, transaction_id: bytes) -> TransactionStatus | None:
    store = call.backend.store
    place = store.find_transaction(transaction_id)
    if place is None:
        return None
    height, index = place
    block, results = store.block(height), store.results(height)
    assert block is not None, "the block of an indexed transaction is missing"
    assert results is not None, "the results of a committed block are missing"
    if not (call.may(Scope.LEDGER_COMMON) or _may_see(call, block.transactions[index])):
        return None
    return TransactionStatus(transaction_id, "committed", height, index, results[index])


def _shortened(raw: bytes, since: int) -> bytes:
    """Returns the receipt `raw` without the validator set changes below the height `since`."""
    receipt = RECEIPT.decode(raw)
    lineage = tuple(step for step in receipt.lineage if step.header.height >= since)
    return RECEIPT.encode(replace(receipt, lineage=lineage))


def _may_see_receipt(call: Call, raw: bytes) -> bool:
    return call.may(Scope.LEDGER_READ) or _may_see(call, RECEIPT.decode(raw).transaction)


def _may_see(call: Call, raw: bytes) -> bool:
    """Returns whether the caller may see the transaction `raw`. Callers without the scope to read
    the ledger see only the transactions that they signed."""
    if call.may(Scope.LEDGER_READ):
        return True
    return BODY.decode(SIGNED.decode(raw).body).sender == call.authenticated.principal
