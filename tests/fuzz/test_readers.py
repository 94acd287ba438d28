"""Fuzzes the parsers of untrusted input: frames, handshakes, genesis, receipts, wallets, settings,
FHIR, EPCIS, barcodes and request bodies. Each must return a value or raise its own error type."""

import json
import random
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain import exact_json
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import GENESIS, Genesis
from chain.receipt import RECEIPT
from chain.validators import ValidatorSet
from client.errors import WalletError
from client.genesis_file import load_genesis
from client.verifier import NotVerified, verify_receipt
from client.wallets.wallet import KdfLimits, decrypt_wallet, encrypt_wallet, new_wallet
from client.wire import SUBMISSION, to_base64url
from node.api.auth import assertions
from node.api.routes.batch import Frames
from node.api.server import bodies
from node.api.server.problems import Problem
from node.operator.config import SETTINGS, load_file
from node.operator.errors import OperatorError
from node.operator.tomlfile import node_toml
from p2p import frames, wire
from p2p.handshake import HANDSHAKE, Refused, check_hello
from supply.epcis.barcode import read_barcode
from supply.epcis.document import parse_document
from supply.epcis.identifiers import parse_identifier
from tests.chain.harness import Harness
from tests.fuzz.strategies import GARBAGE, damaged, garbage, values
from tests.supply.epcis.event_harness import EVENTS, document, encode_json
from tests.support import campaign

BUDGET = campaign.budget(40)
CHEAP = KdfLimits(1, 8 << 10)
NAMES = st.sampled_from(sorted(setting.toml for setting in SETTINGS.values()))
JSON_TEXT = GARBAGE.map(lambda value: json.dumps(value, default=repr).encode())


def attempt(read: Callable[[], Any], expected: type[Exception]) -> tuple[Any, Any]:
    """Returns (value, None) or (None, expected error). Any other exception propagates."""
    try:
        return read(), None
    except expected as error:
        return None, error


@pytest.fixture(scope="module")
def harness() -> Harness:
    return Harness()


@BUDGET
@given(
    st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=12)), max_size=5)
    .filter(lambda each: len(each) == 1 or all(kind >= frames.FIRST_KIND for kind, _ in each))
    .filter(bool)
    .map(lambda each: frames.encode(each, 1))
    | st.binary(max_size=64)
)
def test_frames(raw: bytes) -> None:
    found, error = attempt(lambda: frames.decode(raw, frames_max=4, version=1), InvalidMessage)
    assert frames.encode(found, 1) == raw if found else error.code.startswith("frame.")


@BUDGET
@given(st.integers(0, 255), garbage())
def test_bulk_channel_messages(kind: int, payload: bytes) -> None:
    try:
        message = wire.decode(kind, payload)
    except InvalidMessage:
        return
    assert wire.CODECS[wire.Kind(kind)].encode(message) == payload


@BUDGET
@given(damaged(values(HANDSHAKE.shape).map(HANDSHAKE.encode)) | garbage())
def test_handshakes(raw: bytes) -> None:
    try:
        hello = check_hello(raw, member="a")
    except InvalidMessage, Refused:
        return
    assert HANDSHAKE.decode(HANDSHAKE.encode(hello)) == hello


@BUDGET
@given(st.data())
def test_validator_sets(data: st.DataObject) -> None:
    valid = Harness().genesis.validators.encode()
    raw = data.draw(damaged(st.just(valid)) | garbage())
    try:
        found = ValidatorSet.decode(raw)
    except InvalidMessage:
        return
    assert found.encode() == raw


@BUDGET
@given(st.data())
def test_receipts(harness: Harness, data: st.DataObject) -> None:
    raw = RECEIPT.encode(harness.receipt())
    corrupted = data.draw(damaged(st.just(raw)) | garbage())
    if corrupted == raw:
        verify_receipt(corrupted, harness.genesis)
        return
    with pytest.raises(NotVerified):
        verify_receipt(corrupted, harness.genesis)


@BUDGET
@given(st.data())
def test_genesis_files(
    harness: Harness, tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    path = tmp_path_factory.getbasetemp() / "fuzzed-genesis.json"
    valid = json.dumps(to_document(harness.genesis)).encode()
    path.write_bytes(data.draw(damaged(st.just(valid)) | JSON_TEXT | st.binary(max_size=80)))
    try:
        genesis = load_genesis(path)
    except InvalidMessage:
        return
    assert from_document(Genesis, to_document(genesis)) == genesis
    assert GENESIS.decode(GENESIS.encode(genesis)) == genesis


@BUDGET
@given(st.data())
def test_wallet_files(data: st.DataObject) -> None:
    wallet = new_wallet("clinician", "hospital-a", random.Random(1).randbytes)
    raw = encrypt_wallet(wallet, b"passphrase", CHEAP, random.Random(2).randbytes)
    assert decrypt_wallet(raw, b"passphrase") == wallet
    corrupted = data.draw(damaged(st.just(raw)) | garbage())
    if corrupted != raw:
        with pytest.raises(WalletError):
            decrypt_wallet(corrupted, b"passphrase")


@BUDGET
@given(
    st.dictionaries(NAMES, st.integers() | st.text() | st.booleans()).map(node_toml)
    | st.text(max_size=80),
    st.dictionaries(st.sampled_from(("MEDLOCK_WORKERS", "MEDLOCK_PEERS", "MEDLOCK_X")), st.text()),
)
def test_configurations(
    tmp_path_factory: pytest.TempPathFactory, text: str, environ: dict[str, str]
) -> None:
    path = tmp_path_factory.getbasetemp() / "fuzzed-node.toml"
    path.write_text(text, "utf-8", errors="surrogatepass")
    _, error = attempt(lambda: load_file(path, {}, environ), OperatorError)
    assert error is None or error.number in {"E002", "E003", "E004", "E005", "E012"}


@BUDGET
@given(JSON_TEXT | damaged(JSON_TEXT) | st.binary(max_size=80))
def test_fhir_json(raw: bytes) -> None:
    value, error = attempt(lambda: exact_json.parse(raw), InvalidMessage)
    if error is not None:
        assert error.code.startswith("json.")
        return
    encode_json = exact_json.canonical(value)
    assert exact_json.parse(encode_json) == value
    assert exact_json.canonical(exact_json.parse(encode_json)) == encode_json


@BUDGET
@given(damaged(st.just(encode_json(document(*EVENTS)))) | JSON_TEXT | st.binary(max_size=80))
def test_epcis_documents(raw: bytes) -> None:
    found, error = attempt(lambda: parse_document(raw), InvalidMessage)
    if error is not None:
        assert 1 <= len(error.faults) <= 32
        return
    for event in found.events:
        alone = {**event.raw, "@context": list(event.context)}
        assert parse_document(exact_json.canonical(alone)).events[0].raw == alone


@BUDGET
@given(st.text("()0123456789\x1d]dCQe/:%.*abc", max_size=60) | st.text(max_size=60))
def test_identifiers_and_barcodes(text: str) -> None:
    for read in (parse_identifier, lambda label: read_barcode(label, 2026)):
        found, error = attempt(lambda read=read: read(text), InvalidMessage)
        assert found or error.code.startswith(("identifier.", "barcode."))


@BUDGET
@given(JSON_TEXT | damaged(JSON_TEXT) | st.binary(max_size=80))
def test_json_bodies(raw: bytes) -> None:
    try:
        document = bodies.parse_json(raw)
        from_document(SUBMISSION.shape, document)
    except InvalidMessage, Problem:
        return


@BUDGET
@given(st.lists(st.binary(max_size=40), max_size=6))
def test_batch_streams(chunks: list[bytes]) -> None:
    """The frames of a stream do not depend on how it is split into chunks."""
    assert split_frames(chunks) == split_frames([b"".join(chunks)])


def split_frames(chunks: list[bytes]) -> list[bytes | str]:
    stream, found = Frames(), list[bytes | str]()
    for chunk in chunks:
        stream.feed(chunk)
        try:
            found += stream
        except InvalidMessage as error:
            return [*found, error.code]
    return found


CLAIMS = st.dictionaries(
    st.sampled_from(("iss", "sub", "aud", "exp", "iat", "nbf", "jti", "x")),
    st.sampled_from((None, "node", ["node"], 0, 60, 2**80, -1, 1.5, {}, "ab" * 16, True)),
)


@BUDGET
@given(
    st.builds(
        lambda head, claims, signature: ".".join(map(part, (head, claims, signature))),
        st.sampled_from(
            ({"alg": "EdDSA"}, {"alg": "RS384", "kid": "k"}, {"alg": "none"}, {}, [], {"alg": None})
        )
        | GARBAGE,
        CLAIMS | GARBAGE,
        st.just("signature"),
    )
    | st.text()
    | st.text(alphabet="eyJ.-_09", max_size=60)
)
def test_assertions(text: str) -> None:
    _, error = attempt(lambda: assertions.read(text, ["node"], 30.0, 0.0), Problem)
    assert error is None or 400 <= error.status < 500
    assert error is not None or assertions.signer(text, [bytes(32)]) is None


def part(value: Any) -> str:
    raw = msgspec.json.encode(value, enc_hook=repr) if value is not None else b""
    return to_base64url(raw)
