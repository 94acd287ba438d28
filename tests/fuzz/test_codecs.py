"""Every codec round-trips its values, rejects all other encodings, and uses bounded memory."""

import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain.codec import Codec
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from p2p.handshake import HANDSHAKE
from tests.fuzz.strategies import all_codecs, damaged, garbage, values
from tests.support import campaign

CODECS = all_codecs()
BUDGET = campaign.budget(6)
MEMORY_BYTES_MAX = 4 << 20
HOSTILE = {
    "an array of four billion": b"\xdd\xff\xff\xff\xff",
    "a map of four billion": b"\xdf\xff\xff\xff\xff",
    "four gigabytes of bytes": b"\xc6\xff\xff\xff\xff",
    "four gigabytes of text": b"\xdb\xff\xff\xff\xff",
    "four gigabytes of an extension": b"\xc9\xff\xff\xff\xff\x01",
    "arrays in arrays": b"\x91" * 100_000,
    "long arrays in long arrays": b"\xdd\xff\xff\xff\xff" * 10_000,
    "maps in maps": b"\x81\xa0" * 100_000,
}


def test_finds_all_codecs() -> None:
    names = {name.partition(":")[2] for name in CODECS}
    assert {
        "signed_transaction",
        "block",
        "receipt",
        "genesis",
        "action",
        "packet",
        "handshake",
    } <= names
    assert len(CODECS) > 30


every_codec = pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS)


def check(codec: Codec[Any], raw: bytes) -> None:
    """Asserts that `raw` is either rejected or the canonical encoding of its value."""
    try:
        value = codec.decode(raw)
    except InvalidMessage as error:
        rejection = error
    else:
        assert codec.encode(value) == raw or codec is HANDSHAKE, (
            "only the handshake may have extra fields"
        )
        return
    assert rejection.code.startswith(("codec.", "key.unknown_suite"))
    assert rejection.field.startswith(codec.name)


@every_codec
@BUDGET
@given(st.data())
def test_values_round_trip(codec: Codec[Any], data: st.DataObject) -> None:
    value = data.draw(values(codec.shape))
    assert codec.decode(codec.encode(value)) == value


@every_codec
@BUDGET
@given(st.data())
@pytest.mark.long
def test_damaged_input_is_rejected_or_canonical(codec: Codec[Any], data: st.DataObject) -> None:
    check(codec, data.draw(damaged(values(codec.shape).map(codec.encode)) | garbage()))


@every_codec
@BUDGET
@given(st.data())
@pytest.mark.long
def test_values_round_trip_through_json(codec: Codec[Any], data: st.DataObject) -> None:
    value = data.draw(values(codec.shape))
    assert from_document(codec.shape, to_document(value)) == value


@pytest.fixture
def memory() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


@every_codec
@pytest.mark.parametrize("name", HOSTILE)
@pytest.mark.long
def test_false_lengths_and_deep_nesting_use_little_memory(
    codec: Codec[Any], name: str, memory: None
) -> None:
    for prefix in (b"", b"\x91", b"\x92", b"\x99", b"\xdc\x00\x20"):
        raw = b"\x01" + prefix + HOSTILE[name]
        tracemalloc.reset_peak()
        before, _ = tracemalloc.get_traced_memory()
        with pytest.raises(InvalidMessage):
            codec.decode(raw)
        _, peak = tracemalloc.get_traced_memory()
        assert peak - before < MEMORY_BYTES_MAX
