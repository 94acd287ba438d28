"""Repeating a put whose outcome is unknown completes it instead of writing the bundle twice."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from chain.block import Result
from cli.connection import Address, Endpoint, UnlockedWallet
from cli.records import bundle_submission
from client.intent import Intent, IntentFile
from client.wallets.wallet import Wallet, load_wallet, save_wallet
from client.wire import SUBMISSION
from ledger import queries
from ledger.prepare import prepare
from ledger.schema.identity import PRINCIPAL
from node.operator.errors import OperatorError
from testnet import state
from tests.client.harness import (
    FAST,
    Consortium,
    Interruption,
    Ledger,
    Node,
    found_consortium,
    problem,
)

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
        network = consortium.network
        testnet = state.Testnet(path, network.chain_id, network.genesis_hash.hex(), None, 0, (), ())
        testnet.wallets.mkdir()
        self.testnet: state.Testnet | None = testnet

    @property
    def wallet(self) -> Wallet:
        return load_wallet(self.file, PASSPHRASE)

    @property
    def intents(self) -> list[Intent]:
        loaded = [each.load() for each in IntentFile.all_of(self.file, PASSPHRASE)]
        return [each for each in loaded if each is not None]

    def patients(self) -> list[bytes]:
        """Returns the patients for whom the wallet has keys."""
        return list({key.name.owner: None for key in self.wallet.category_keys})

    def wallets(self) -> list[Path]:
        return sorted(self.path.rglob("patient-*"))

    async def put(self, patient: str = "ana") -> dict[str, Any]:
        unlocked = UnlockedWallet(self.wallet, self.file, PASSPHRASE)
        endpoint = Endpoint(Address(self.node.base, None, self.timeout_s), unlocked, self.testnet)
        return await bundle_submission.put_bundle(endpoint, bundle(patient))

    async def fails(self, **options: str) -> OperatorError:
        with pytest.raises(OperatorError) as caught:
            await self.put(**options)
        return caught.value


def bundle(patient: str) -> bytes:
    resources = [
        {"resourceType": "Patient", "id": patient},
        {"resourceType": "Observation", "subject": {"reference": f"Patient/{patient}"}},
    ]
    return json.dumps(
        {
            "resourceType": "Bundle",
            "type": "collection",
            "entry": [{"resource": each} for each in resources],
        }
    ).encode()


@pytest.fixture
async def clinic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Clinic]:
    consortium = found_consortium(random.Random(7).randbytes)
    node = Node(Ledger(consortium.genesis))
    monkeypatch.setattr(bundle_submission, "now_ms", lambda: node.ledger.now_ms)
    monkeypatch.setattr(bundle_submission, "MODERATE", FAST)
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
    assert (error.code, error.exit_code) == ("E040", 6)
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
    assert [each["type"] for each in printed["records"]] == ["Patient", "Observation"]
    assert clinic.intents == []
    assert len(clinic.patients()) == 1
    assert len(clinic.wallets()) == 1


async def test_finds_a_transaction_that_committed_after_the_timeout(clinic: Clinic) -> None:
    raw = await stall(clinic)
    (intent,) = clinic.intents
    assert clinic.patients() == [], "keys are stored only after the commit"
    assert commit(clinic, raw).ok
    clinic.node.requests.clear()
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert not any("POST /v1" in each for each in clinic.node.requests)
    (patient,) = clinic.patients()
    assert [each["patient"] for each in printed["records"]] == [patient.hex()] * 2
    assert intent.patient is not None
    assert [load_wallet(each, PASSPHRASE) for each in clinic.wallets()] == [intent.patient]
    assert clinic.intents == []
    assert len(clinic.node.ledger.committed) == 1


async def test_resends_a_pending_transaction_with_the_same_id(clinic: Clinic) -> None:
    raw = await stall(clinic)
    assert await stall(clinic) == raw
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)
    assert len(clinic.node.ledger.committed) == 1
    assert len(clinic.wallets()) == 1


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
    assert len(clinic.wallets()) == 1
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
    patients = {key.name.owner for key in clinic.wallet.category_keys}
    assert len(patients) == 1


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


async def test_second_bundle_for_a_patient_completes_the_first(clinic: Clinic) -> None:
    raw = await stall(clinic)
    other = bundle("ana").replace(b'"Observation"', b'"Condition"')
    unlocked = UnlockedWallet(clinic.wallet, clinic.file, PASSPHRASE)
    endpoint = Endpoint(Address(clinic.node.base, None, clinic.timeout_s), unlocked, None)
    clinic.node.recognize = lambda: clinic.patients()[0]
    printed = await bundle_submission.put_bundle(endpoint, other, None)
    assert transaction_id(clinic, raw) in {each.hex() for each in clinic.node.ledger.committed}
    (patient,) = clinic.patients()
    assert {each["patient"] for each in printed["records"]} == {patient.hex()}
    assert len(clinic.wallets()) == 1


@pytest.mark.parametrize("has_another_testnet", [False, True])
async def test_creates_no_patient_keys_outside_a_test_network(
    clinic: Clinic, has_another_testnet: bool
) -> None:
    assert clinic.testnet is not None
    clinic.testnet = replace(clinic.testnet, genesis_hash="00") if has_another_testnet else None
    await clinic.put()
    entry = queries.principal(clinic.node.ledger, clinic.patients()[0])
    assert entry is not None
    assert (entry.signing_keys, entry.encryption_key, clinic.wallets()) == ((), None, [])


async def test_rejection_leaves_no_intent_or_wallet(clinic: Clinic) -> None:
    assert (await put_rejected(clinic, 422, "record.exists")).code == "E033"
    assert (clinic.intents, clinic.wallets()) == ([], [])
    await clinic.put()


async def test_rejection_after_a_timeout_keeps_the_intent(clinic: Clinic) -> None:
    raw = await stall(clinic)
    assert (await put_rejected(clinic, 403, "auth.denied")).code == "E030"
    assert len(clinic.intents) == 1
    assert commit(clinic, raw).ok
    printed = await clinic.put()
    assert printed["transaction"] == transaction_id(clinic, raw)


async def test_abandons_a_rejected_intent_and_submits_again(clinic: Clinic) -> None:
    """The pseudonym is already taken on the ledger, so the intent can never take effect."""
    raw = await stall(clinic)
    ledger = clinic.node.ledger
    ledger.committed[bytes.fromhex(transaction_id(clinic, raw))] = (
        1,
        Result("patient.exists", "actions[0]"),
    )
    ledger.now_ms += bundle_submission.VALIDITY_MS
    ledger.tip_ms = ledger.now_ms
    (intent,) = clinic.intents
    assert intent.patient is not None
    someone = ledger.entries[PRINCIPAL.key(clinic.wallet.principal)]
    ledger.entries[PRINCIPAL.key(intent.patient.principal)] = someone
    printed = await clinic.put()
    assert len(printed["records"]) == 2
    second = f"patient-{printed['records'][0]['patient']}"
    assert [each.stem for each in clinic.wallets()] == [second], "the first wallet is deleted"
    assert clinic.intents == []


async def test_crash_before_saving_the_patient_wallet_loses_no_key(clinic: Clinic) -> None:
    raw = await stall(clinic)
    clinic.wallets()[0].unlink()
    assert commit(clinic, raw).ok
    await clinic.put()
    (intent_wallet,) = clinic.wallets()
    assert load_wallet(intent_wallet, PASSPHRASE).kind == "patient"


async def test_saved_intent_reveals_no_content(clinic: Clinic) -> None:
    await stall(clinic, patient="marisol-vasquez")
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
