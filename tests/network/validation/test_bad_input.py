"""Invalid HTTP input gets a 4xx with a code and a field, and leaves the node running and unchanged.

Invalid peer frames are covered in `tests/p2p`.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

import pytest

from chain.keys import SigningKey
from chain.transaction import SIGNED, AttachmentRef, SignedTransaction, Transaction
from chain.transaction import sign_transaction as sign
from client.api import Client
from client.builder import BuiltTransaction, TransactionBuilder
from client.crypto.category import Recipient
from client.errors import ApiError
from client.transport import Request, Transport
from client.wallets.wallet import card, new_wallet
from client.wire import CONTENT_TYPE, SUBMISSION, Submission, to_base64url
from ledger.actions import ACTION
from ledger.ids import organization_owner
from ledger.schema.record import RecordPut, RecordRetract
from node.operator.founding import NEW_NETWORK
from tests.network.harness import Testnet, in_half_an_hour_ms, running
from tests.support.randomness import random_bytes
from tests.support.signatures import BLANK_SIGNATURE

pytestmark = pytest.mark.network
AT = "hospital-a"
JSON = "application/json"
CHUNK_BYTES = 1 << 16


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """A single node, whose state no other test changes in the background."""
    with running(tmp_path_factory.mktemp("input") / "testnet", names=(AT,)) as single:
        yield single


@dataclass(frozen=True)
class Case:
    """A request body and the error that it must produce."""

    name: str
    body: bytes
    status: int
    code: str
    field: str
    content_type: str = CONTENT_TYPE


class Forger:
    """Builds requests that the real client would never send."""

    def __init__(self, network: Testnet) -> None:
        self.network = network
        self.wallet = network.wallet(AT)

    def builder(self) -> TransactionBuilder:
        return TransactionBuilder(self.network.network, self.wallet, random_bytes)

    def bare(self, *actions: bytes, **changes: Any) -> bytes:
        """Returns a submission of already encoded actions, bypassing the builder's checks."""
        parts: dict[str, Any] = {
            "sender": self.wallet.principal,
            "nonce": random_bytes(16),
            "valid_until_ms": in_half_an_hour_ms(),
            "actions": actions or (ACTION.encode(RecordRetract(random_bytes(32), 2)),),
            "attachments": (),
        }
        key = changes.pop("key", self.wallet.signing_key)
        genesis_hash = changes.pop("genesis_hash", self.network.network.genesis_hash)
        signed = sign(Transaction(**(parts | changes)), key, genesis_hash)
        return submission(SIGNED.encode(signed))

    def put(self) -> BuiltTransaction:
        """Returns a transaction that writes a record, with ciphertext and seals as attachments."""
        builder = self.builder()
        owner = organization_owner(AT)
        key = builder.open_category(
            owner, (Recipient(owner, self.wallet.organization_keys[0].public),)
        )
        builder.put(b"{}", key)
        return builder.sign(in_half_an_hour_ms())


def submission(raw: bytes, *attachments: bytes) -> bytes:
    return SUBMISSION.encode(Submission(raw, attachments))


def sender_cases(forge: Forger) -> list[Case]:
    honest = SIGNED.decode(forge.network.new_transaction().raw)
    stranger = new_wallet("clinician", AT, random_bytes)
    other_chain = forge.bare(genesis_hash=sha256(b"another chain").digest())
    return [
        Case(
            "an unknown sender",
            forge.bare(sender=stranger.principal, key=stranger.signing_key),
            400,
            "transaction.unknown_sender",
            "sender",
        ),
        Case(
            "a wrong signature",
            submission(SIGNED.encode(SignedTransaction(honest.body, (), BLANK_SIGNATURE))),
            400,
            "transaction.wrong_signature",
            "signature",
        ),
        Case(
            "another principal's key",
            forge.bare(key=SigningKey(random_bytes(32))),
            400,
            "transaction.wrong_signature",
            "signature",
        ),
        Case(
            "another chain's signature",
            other_chain,
            400,
            "transaction.wrong_signature",
            "signature",
        ),
        Case(
            "an expired transaction",
            forge.bare(valid_until_ms=1),
            400,
            "transaction.expired",
            "valid_until_ms",
        ),
        Case(
            "a transaction valid for a day",
            forge.bare(valid_until_ms=in_half_an_hour_ms() + 86_400_000),
            400,
            "transaction.valid_too_long",
            "valid_until_ms",
        ),
    ]


def size_cases(forge: Forger) -> list[Case]:
    retraction = ACTION.encode(RecordRetract(bytes(32), 2))
    large = forge.builder()
    for _ in range(NEW_NETWORK.transaction_bytes_max // 1_000):
        large.enroll(card(new_wallet("clinician", AT, random_bytes)))
    return [
        Case(
            "too large",
            submission(large.sign(in_half_an_hour_ms()).raw),
            413,
            "transaction.too_large",
            "transaction",
        ),
        Case("a body of 5 MiB", bytes(5 << 20), 413, "http.body_too_large", "body"),
        Case(
            "too many actions",
            forge.bare(*[retraction] * (NEW_NETWORK.actions_max + 1)),
            413,
            "transaction.too_many_actions",
            "actions",
        ),
    ]


def attachment_cases(forge: Forger) -> list[Case]:
    put = forge.put()
    unnamed = ACTION.encode(RecordPut(bytes(32), bytes(16), 0, bytes(32), bytes(32)))
    return [
        Case(
            "attachments left out",
            submission(put.raw),
            400,
            "transaction.attachment_missing",
            "attachments[0]",
        ),
        Case(
            "one attachment changed",
            submission(put.raw, put.attachments[0], b"other bytes"),
            400,
            "transaction.attachment_wrong",
            "attachments",
        ),
        Case(
            "an action with an unlisted attachment",
            forge.bare(unnamed),
            400,
            "transaction.unlisted_attachment",
            "actions[0].ciphertext",
        ),
        Case(
            "a listed attachment that no action uses",
            forge.bare(attachments=(AttachmentRef(bytes(32), 1),)),
            400,
            "transaction.unused_attachment",
            "attachments[0]",
        ),
    ]


def encoding_cases(forge: Forger) -> list[Case]:
    signed = forge.network.new_transaction()
    text = to_base64url(signed.raw).encode()
    long_form = b"\x01\x94\xcd\x00\x01" + ACTION.encode(RecordRetract(bytes(32), 2))[2:]
    return [
        Case("noise", b"\xc1" * 64, 400, "codec.malformed", ""),
        Case("trailing bytes", submission(signed.raw + b"\0"), 400, "codec.malformed", ""),
        Case(
            "a non-canonical encoding",
            b"\x01\x92\xc5\x00\x00\x90",
            400,
            "codec.not_canonical",
            "",
        ),
        Case("deep nesting", b"\x01" + b"\x91" * 100_000, 400, "codec.wrong_type", ""),
        Case(
            "deep nesting inside of an action",
            forge.bare(b"\x01" + b"\x91" * 10_000),
            400,
            "codec.",
            "actions[0]",
        ),
        Case(
            "deep nesting in JSON",
            b"[" * 100_000 + b"]" * 100_000,
            400,
            "document.malformed",
            "",
            JSON,
        ),
        Case(
            "an unknown field",
            b'{"transaction":"' + text + b'","attachments":[],"more":1}',
            400,
            "document.unknown_field",
            "*",
            JSON,
        ),
        Case(
            "a number for bytes",
            b'{"transaction":7,"attachments":[]}',
            400,
            "document.wrong_type",
            "transaction",
            JSON,
        ),
        Case("an unknown kind of action", forge.bare(long_form), 400, "codec.", "actions[0]"),
        Case(
            "text for an action", forge.bare(b"\x01\xa4text"), 400, "codec.wrong_type", "actions[0]"
        ),
    ]


@pytest.mark.parametrize("cases", [sender_cases, size_cases, attachment_cases, encoding_cases])
async def test_an_error_names_code_and_field_and_changes_nothing(
    network: Testnet, cases: Callable[[Forger], list[Case]]
) -> None:
    before = await network.wait_for_agreement()
    for case in cases(Forger(network)):
        rejection = await post(network, case.body, case.content_type)
        assert rejection.status == case.status, (case.name, rejection)
        assert rejection.code.startswith(case.code), (case.name, rejection)
        assert rejection.field.startswith(case.field), (case.name, rejection)
        assert rejection.field, case.name
        assert (await network.get(AT, "/healthz"))["status"] == "ok", case.name
    after = await network.wait_for_agreement()
    assert (after["height"], after["state_root"]) == (before["height"], before["state_root"])
    assert after["mempool"]["transactions"] == 0
    await network.wait_for_agreement(await network.commit(AT))


async def test_rejects_a_version_out_of_order(network: Testnet) -> None:
    forge = Forger(network)
    owner = organization_owner(AT)
    builder = forge.builder()
    key = builder.open_category(
        owner, (Recipient(owner, forge.wallet.organization_keys[0].public),)
    )
    record = builder.put(b"{}", key)
    built = builder.sign(in_half_an_hour_ms())
    async with network.api(AT) as api:
        await api.submit(built.raw, built.attachments)
        before = await network.wait_for_agreement()
        for version in (1, 3, 2**32 - 1):
            amending = forge.builder()
            amending.amend(record, version, b"{}", key)
            late = amending.sign(in_half_an_hour_ms())
            with pytest.raises(ApiError) as rejected:
                await api.submit(late.raw, late.attachments)
            assert rejected.value.status == 422
            assert rejected.value.code == "record.version_out_of_order"
            assert rejected.value.field == "actions[0].version"
    after = await network.wait_for_agreement()
    assert after["state_root"] == before["state_root"]


async def post(network: Testnet, body: bytes, content_type: str) -> ApiError:
    """Posts `body` to `AT` and returns the error, which must occur."""

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(body), CHUNK_BYTES):
            yield body[start : start + CHUNK_BYTES]

    async with network.api(AT) as api:
        call = Request("POST", "/v1/transactions", {}, chunks, {"Content-Type": content_type})
        with pytest.raises(ApiError) as rejected:
            await transport_of(api).call(call)
    return rejected.value


def transport_of(api: Client) -> Transport:
    """Returns the client's transport, for requests that the client has no method for."""
    return api._transport
