"""Repeating a submission whose outcome is unknown completes it instead of committing it twice."""

import asyncio
import random
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from chain.block import Result
from cli.connection import Address, Endpoint, UnlockedWallet
from cli.records import bundle_submission
from cli.records.bundle_submission import BundleSubmitter
from client.builder import TransactionBuilder
from client.event_capture import CapturedEvent, CaptureSubmission
from client.intent import Intent, IntentFile, capture_intent
from client.wallets.wallet import Wallet, load_wallet, recipient, save_wallet
from client.wire import SUBMISSION
from ledger.prepare import prepare
from ledger.schema.record import CATEGORY, CategoryEntry
from node.operator.errors import OperatorError
from tests.client.harness import (
    FAST,
    Consortium,
    Interruption,
    Ledger,
    Node,
    found_consortium,
    problem,
)
from tests.support.randomness import random_bytes

PASSPHRASE = b"correct horse"


class Clinic:
    """A hospital's wallet file and the node that it connects to."""

    def __init__(self, path: Path, node: Node, consortium: Consortium) -> None:
        self.node = node
        self.path = path
        self.file = path / "author.wallet"
        save_wallet(
            self.file,
            consortium.wallets["hospital-a"],
            PASSPHRASE,
            random.Random(1).randbytes,
            FAST,
        )
        self.timeout_s = 5.0

    @property
    def wallet(self) -> Wallet:
        return load_wallet(self.file, PASSPHRASE)

    @property
    def intents(self) -> list[Intent]:
        loaded = [each.load() for each in IntentFile.all_of(self.file, PASSPHRASE)]
        return [each for each in loaded if each is not None]

    async def put(self, content: str = "ana") -> dict[str, Any]:
        """Submits a transaction that creates a key, in the way that `supply capture` does."""
        wallet, digest = self.wallet, sha256(content.encode()).digest()
        unlocked = UnlockedWallet(wallet, self.file, PASSPHRASE)
        endpoint = Endpoint(Address(self.node.base, None, self.timeout_s), unlocked, None)
        async with endpoint.connect() as (api, _):
            submitter = await BundleSubmitter.open(endpoint, api)
            if (done := await submitter.finish_earlier(digest)) is not None:
                return done
            builder = TransactionBuilder(submitter.network, wallet, random_bytes)
            key = builder.open_category(wallet.author, (recipient(wallet),))
            events = (CapturedEvent(content, builder.put(content.encode(), key)),)
            built = builder.sign(await bundle_submission.validity_end_ms(api))
            submission = CaptureSubmission(built, events, wallet.with_category_key(key))
            intent = capture_intent(submission, digest, wallet)
            file = IntentFile.for_transaction(self.file, PASSPHRASE, built.id)
            file.save(intent, random_bytes)
            return await submitter.finish(file, intent, sent_before=False)

    async def fails(self, **options: str) -> OperatorError:
        with pytest.raises(OperatorError) as caught:
            await self.put(**options)
        return caught.value


@pytest.fixture
async def clinic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Clinic]:
    consortium = found_consortium(random.Random(7).randbytes)
    node = Node(Ledger(consortium.genesis))
    monkeypatch.setattr(bundle_submission, "now_ms", lambda: node.ledger.now_ms)
    async with node.serving():
        yield Clinic(tmp_path, node, consortium)


def on_submission(status: int, code: str) -> list[Interruption]:
    """Returns interruptions that reject submissions and let other requests through."""

    def reject(request: web.Request) -> web.StreamResponse | None:
        is_submission = request.path == "/v1/transactions"
        return problem(status, code, **{"Retry-After": "9"}) if is_submission else None

    return [reject] * 20


async def put_rejected(clinic: Clinic, status: int, code: str, **options: str) -> OperatorError:
    """Makes a put that the node rejects, and returns the error."""
    clinic.node.interruptions += on_submission(status, code)
    error = await clinic.fails(**options)
    clinic.node.interruptions.clear()
    return error


async def stall(clinic: Clinic, **options: str) -> bytes:
    """Makes a put that times out, and returns the transaction that was sent."""
    error = await put_rejected(clinic, 504, "transaction.not_committed_in_time", **options)
    assert (error.number, error.exit_code) == ("E040", 6)
    sent = [_submission(each) for each in clinic.node.bodies]
    return bytes([each for each in sent if each is not None][-1].transaction)


def commit(clinic: Clinic, raw: bytes) -> Result:
    """Commits a stalled transaction, as the network would once it has a quorum again."""
    submission = next(
        each
        for each in map(_submission, clinic.node.bodies)
        if each is not None and each.transaction == raw
    )
    return clinic.node.ledger.commit(raw, submission.attachments)


def _submission(body: bytes) -> Any:
    try:
        return SUBMISSION.decode(body)
    except Exception:  # noqa: BLE001 - other requests have other bodies
        return None


def transaction_id(clinic: Clinic, raw: bytes) -> str:
    return prepare(raw, clinic.node.ledger.genesis.parameters).id.hex()


async def test_successful_put_leaves_no_intent(clinic: Clinic) -> None:
    printed = await clinic.put()
    assert [each["id"] for each in printed["events"]] == ["ana"]
    assert clinic.intents == []
    assert len(clinic.wallet.category_keys) == 1


async def test_finds_a_transaction_that_committed_after_the_timeout(clinic: Clinic) -> None:
    raw = await stall(clinic)
    (intent,) = clinic.intents
    assert clinic.wallet.category_keys == (), "keys are stored only after the commit"
    assert commit(clinic, raw).ok
    clinic.node.requests.clear()
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert not any("POST /v1" in each for each in clinic.node.requests)
    assert clinic.wallet.category_keys == intent.keys
    assert clinic.intents == []
    assert len(clinic.node.ledger.committed) == 1


async def test_resends_a_pending_transaction_with_the_same_id(clinic: Clinic) -> None:
    raw = await stall(clinic)
    assert await stall(clinic) == raw
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert len(clinic.node.ledger.committed) == 1
    assert len(clinic.wallet.category_keys) == 1


async def test_renews_an_expired_transaction(clinic: Clinic) -> None:
    raw = await stall(clinic)
    clinic.node.ledger.now_ms += bundle_submission.VALIDITY_MS
    printed = await clinic.put()
    renewed = SUBMISSION.decode(
        [each for each in clinic.node.bodies if _submission(each) is not None][-1]
    ).transaction
    assert printed["transaction"] == transaction_id(clinic, renewed) != transaction_id(clinic, raw)
    old, new = (prepare(each, clinic.node.ledger.genesis.parameters) for each in (raw, renewed))
    assert new.transaction.actions == old.transaction.actions
    assert len(clinic.wallet.category_keys) == 1
    assert clinic.intents == []


async def test_expiry_follows_the_chain_time_when_it_is_ahead(
    clinic: Clinic, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = clinic.node.ledger
    ledger.tip_ms = ledger.now_ms
    monkeypatch.setattr(
        bundle_submission, "now_ms", lambda: ledger.now_ms - 2 * bundle_submission.VALIDITY_MS
    )
    await clinic.put()
    (sent,) = [each for each in map(_submission, clinic.node.bodies) if each is not None]
    signed = prepare(sent.transaction, ledger.genesis.parameters)
    assert signed.transaction.valid_until_ms == ledger.tip_ms + bundle_submission.VALIDITY_MS


async def test_shortens_an_expiry_signed_against_a_false_chain_time(clinic: Clinic) -> None:
    ledger = clinic.node.ledger
    before_ms, ledger.tip_ms = ledger.tip_ms, ledger.now_ms + 6_000_000
    raw = await stall(clinic)
    ledger.tip_ms = before_ms
    printed = await clinic.put()
    assert printed["transaction"] != transaction_id(clinic, raw)
    assert len(ledger.committed) == 1
    assert clinic.intents == []


async def test_only_one_of_two_attempts_takes_effect(clinic: Clinic) -> None:
    """A block that was prepared long ago, with the first attempt in it, is decided late."""
    raw = await stall(clinic)
    clinic.node.ledger.now_ms += bundle_submission.VALIDITY_MS
    renewed = await stall(clinic)
    assert renewed != raw
    (intent,) = clinic.intents
    assert intent.attempts == (raw, renewed)
    clinic.node.ledger.now_ms -= bundle_submission.VALIDITY_MS
    assert commit(clinic, raw).ok
    clinic.node.ledger.now_ms += bundle_submission.VALIDITY_MS
    assert not commit(clinic, renewed).ok
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert clinic.intents == []
    assert len(clinic.wallet.category_keys) == 1


async def expired_attempt(clinic: Clinic) -> bytes:
    """Stalls a first attempt and lets it expire locally. Returns its bytes."""
    raw = await stall(clinic)
    clinic.node.ledger.now_ms += bundle_submission.VALIDITY_MS
    return raw


@pytest.mark.parametrize(
    ("status", "code"),
    [(409, "attachment.committed_already"), (504, "transaction.not_committed_in_time")],
)
async def test_renewed_attempt_finds_the_earlier_one_that_committed(
    clinic: Clinic, status: int, code: str
) -> None:
    """A node rejects already committed attachments, or never responds if it had accepted them."""
    raw = await expired_attempt(clinic)

    def overtake(request: web.Request) -> web.StreamResponse | None:
        if request.path != "/v1/transactions":
            return None
        if not clinic.node.ledger.committed:
            clinic.node.ledger.now_ms -= bundle_submission.VALIDITY_MS
            assert commit(clinic, raw).ok
            clinic.node.ledger.now_ms += bundle_submission.VALIDITY_MS
        return problem(status, code, **{"Retry-After": "9"})

    clinic.node.interruptions += [overtake] * 20
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert clinic.intents == []
    assert len(clinic.node.ledger.committed) == 1


async def test_second_submission_completes_the_first(clinic: Clinic) -> None:
    raw = await stall(clinic)
    printed = await clinic.put("another")
    committed = {each.hex() for each in clinic.node.ledger.committed}
    assert committed == {transaction_id(clinic, raw), printed["transaction"]}
    assert len(committed) == 2


async def test_rejection_leaves_no_intent_or_key(clinic: Clinic) -> None:
    assert (await put_rejected(clinic, 422, "record.exists")).number == "E033"
    assert (clinic.intents, clinic.wallet.category_keys) == ([], ())
    await clinic.put()


async def test_rejection_after_a_timeout_keeps_the_intent(clinic: Clinic) -> None:
    raw = await stall(clinic)
    assert (await put_rejected(clinic, 403, "auth.denied")).number == "E030"
    assert len(clinic.intents) == 1
    assert commit(clinic, raw).ok
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)


async def test_abandons_a_rejected_intent_and_submits_again(clinic: Clinic) -> None:
    """The category is already taken on the ledger, so the intent can never take effect."""
    raw = await stall(clinic)
    ledger = clinic.node.ledger
    ledger.committed[bytes.fromhex(transaction_id(clinic, raw))] = (
        1,
        Result("category.already_open", "actions[0]"),
    )
    ledger.now_ms += bundle_submission.VALIDITY_MS
    ledger.tip_ms = ledger.now_ms
    (intent,) = clinic.intents
    (key,) = intent.keys
    taken = CATEGORY.key(key.name.owner, key.name.category, key.name.author)
    ledger.entries[taken] = CATEGORY.encode(CategoryEntry(0, bytes(32), bytes(16)))
    await clinic.put()
    assert key not in clinic.wallet.category_keys
    assert len(clinic.wallet.category_keys) == 1
    assert clinic.intents == []


async def test_saved_intent_reveals_no_content(clinic: Clinic) -> None:
    await stall(clinic, content="marisol-vasquez")
    (path,) = [each for each in clinic.path.iterdir() if ".intent-" in each.name]
    assert path.stat().st_mode & 0o777 == 0o600
    raw = path.read_bytes()
    assert b"marisol" not in raw
    (intent,) = clinic.intents
    assert repr(intent) == "Intent(…)"
    for key in intent.keys:
        assert key.secret not in raw
    assert intent.digest not in raw
    assert intent.digest.hex() not in path.name


async def test_concurrent_commands_commit_once(clinic: Clinic) -> None:
    raw = await stall(clinic)
    first, second = await asyncio.gather(clinic.put(), clinic.put())
    assert first == second
    assert first["transaction"] == transaction_id(clinic, raw)
    assert len(clinic.node.ledger.committed) == 1
