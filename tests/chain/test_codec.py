"""The codec accepts exactly one encoding per value, and its errors name the field."""

from typing import Annotated, Literal

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Meta

from chain.block import HEADER, Header
from chain.codec import FORMAT_VERSION, Codec, Record
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.transaction import BODY, Transaction
from chain.types import PublicKey


class Leaf(Record, frozen=True, tag="leaf"):
    count: Annotated[int, Meta(ge=0)]
    names: Annotated[tuple[str, ...], Meta(max_length=3)]


class Branch(Record, frozen=True, tag="branch"):
    leaves: Annotated[tuple[Leaf, ...], Meta(max_length=4)]


CODEC = Codec[Leaf | Branch](Leaf | Branch, name="tree", bytes_max=1_000)
TREE = Branch((Leaf(1, ("a",)), Leaf(2, ())))


def decode_error(raw: bytes) -> InvalidMessage:
    with pytest.raises(InvalidMessage) as caught:
        CODEC.decode(raw)
    return caught.value


def test_an_independent_decoder_reads_our_bytes() -> None:
    unpacker = msgpack.Unpacker()
    unpacker.feed(CODEC.encode(TREE))
    assert list(unpacker) == [
        FORMAT_VERSION,
        ["branch", [["leaf", 1, ["a"]], ["leaf", 2, []]]],
    ]


def test_encoding_round_trips() -> None:
    assert CODEC.decode(CODEC.encode(TREE)) == TREE


@given(st.data())
def test_decode_all_agrees_with_decode(data: st.DataObject) -> None:
    good = CODEC.encode(TREE)
    at = data.draw(st.integers(0, len(good)))
    other = good[:at] + data.draw(st.binary(max_size=2)) + good[at + data.draw(st.integers(0, 2)) :]
    try:
        expected = [TREE, CODEC.decode(other)]
    except InvalidMessage:
        expected = None
    assert CODEC.decode_all([good, other]) == expected


def test_decode_all_rejects_oversized_and_non_canonical_input() -> None:
    good = CODEC.encode(Leaf(7, ()))
    for bad in (
        CODEC.encode(Leaf(7, ("a" * 1_000,))),
        good.replace(b"\x07", b"\xcc\x07"),
        b"\x02" + good[1:],
        b"",
    ):
        assert CODEC.decode_all([good, bad]) is None


@pytest.mark.parametrize(
    ("value", "code", "field"),
    [
        (["leaf", -1, []], "codec.wrong_type", "tree"),
        (["leaf", 1.0, []], "codec.wrong_type", "tree"),
        (["leaf", 1, [1]], "codec.wrong_type", "tree"),
        (["leaf", 1, ["a"] * 4], "codec.wrong_type", "tree"),
        (["leaf", 1, [], 5], "codec.wrong_type", "tree"),
        (["bush", 1, []], "codec.wrong_type", "tree"),
        ({"leaf": 1}, "codec.wrong_type", "tree"),
        (msgpack.ExtType(5, b"x"), "codec.wrong_type", "tree"),
        (None, "codec.wrong_type", "tree"),
    ],
)
def test_rejects_wrong_types(value: object, code: str, field: str) -> None:
    caught = decode_error(b"\x01" + msgpack.packb(value))
    assert caught.code == code
    assert caught.field.startswith(field)


def test_error_names_the_field() -> None:
    raw = bytearray(HEADER.encode(header()))
    raw[raw.index(b"hospital-a")] = ord("H")
    with pytest.raises(InvalidMessage) as caught:
        HEADER.decode(bytes(raw))
    assert caught.value.field == "header.proposer"


def header() -> Header:
    return Header("net", 1, bytes(32), 5, "hospital-a", *[bytes(32)] * 6)


@pytest.mark.parametrize(
    "body",
    [
        b"\x93\xa4leaf\xcc\x01\x90",  # 1 as uint8
        b"\x93\xa4leaf\xcd\x00\x01\x90",  # 1 as uint16
        b"\xdc\x00\x03\xa4leaf\x01\x90",  # array16 of three
        b"\x93\xd9\x04leaf\x01\x90",  # str8 of four
        b"\x93\xa4leaf\x01\xdd\x00\x00\x00\x00",  # array32 of none
    ],
)
def test_rejects_overlong_encodings(body: bytes) -> None:
    assert decode_error(b"\x01" + body).code == "codec.not_canonical"


def test_newer_format_version_advises_an_upgrade() -> None:
    caught = decode_error(b"\x02" + CODEC.encode(TREE)[1:])
    assert caught.code == "codec.version_unsupported"
    assert "upgrade" in caught.cause


@pytest.mark.parametrize("raw", [b"", b"\x00", b"\xff", b"\x01", b"\x01\xc1", b"\x90"])
def test_foreign_bytes_are_malformed(raw: bytes) -> None:
    assert decode_error(raw).code == "codec.malformed"


def test_rejects_deep_nesting_without_recursing() -> None:
    bomb = b"\x01\x92\xa6branch" + b"\x91" * 900
    assert decode_error(bomb).code == "codec.wrong_type"


def test_claimed_array_length_allocates_nothing() -> None:
    assert decode_error(b"\x01\x92\xa6branch\xdd\xff\xff\xff\xff").code == "codec.wrong_type"


def test_rejects_oversized_input_before_parsing() -> None:
    assert decode_error(b"\x01" * 1_001).code == "codec.too_large"


def test_rejects_invalid_utf8() -> None:
    assert decode_error(b"\x01\x93\xa4leaf\x01\x91\xa2\xc3\x28").code.startswith("codec.")


@given(st.binary(max_size=64))
def test_arbitrary_bytes_round_trip_or_are_rejected(body: bytes) -> None:
    raw = b"\x01" + body
    try:
        value = CODEC.decode(raw)
    except InvalidMessage:
        return
    assert CODEC.encode(value) == raw


@given(st.data())
def test_mutated_transaction_round_trips_or_is_rejected(data: st.DataObject) -> None:
    transaction = Transaction(bytes(16), bytes(16), 10, (b"\x01\x90",), ())
    raw = bytearray(BODY.encode(transaction))
    raw[data.draw(st.integers(0, len(raw) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        value = BODY.decode(bytes(raw))
    except InvalidMessage:
        return
    assert BODY.encode(value) == raw


class Optional(Record, frozen=True):
    key: PublicKey | None


def test_optional_identifier_is_hex_in_json() -> None:
    document = to_document(Optional(b"\xfb" * 33))
    assert document == {"key": "fb" * 33}
    assert from_document(Optional, document) == Optional(b"\xfb" * 33)


class OptionalList(Record, frozen=True):
    keys: tuple[PublicKey, ...] | None


def test_identifiers_in_an_optional_list_are_hex_in_json() -> None:
    value = OptionalList((b"\xfb" * 33,))
    document = to_document(value)
    assert document == {"keys": ["fb" * 33]}
    assert from_document(OptionalList, document) == value


@pytest.mark.parametrize("value", [["MARISOL", 1, []], ["leaf", 1, ["MARISOL"] * 4], "MARISOL"])
def test_errors_never_echo_the_input(value: object) -> None:
    refused = decode_error(bytes([FORMAT_VERSION]) + msgpack.packb(value))
    assert "MARISOL" not in f"{refused} {refused.cause} {refused.field}"
    assert refused.cause


@pytest.mark.parametrize("path", ["[1][7]", ".MARISOL", f"[{'9' * 5_000}]"], ids=len)
def test_quoted_input_cannot_pose_as_the_path_of_an_error(path: str) -> None:
    def field(shape: object, value: object) -> str:
        with pytest.raises(InvalidMessage) as caught:
            Codec(shape, name="it", bytes_max=9_000).decode(b"\1" + msgpack.packb(value))
        return caught.value.field

    for text in (f"x - at `${path}", f"x` - at `${path}`"):
        assert field(Leaf | Branch, [text]) == field(Leaf | Branch, ["x"])
        assert field(Literal["a"], text) == "it"
        assert field(tuple[Settings, ...], [{text: 1}]) == "it[0]"


class GrownLeaf(Leaf, frozen=True, tag="leaf"):
    size: int = 100_000
    mark: int | bool = 0
    tags: tuple[str, ...] = ()


class Settings(Record, frozen=True, array_like=False):
    width: int = 1
    depth: int = 2


class GrownBranch(Record, frozen=True, tag="branch"):
    leaves: tuple[GrownLeaf | None, ...]
    settings: Settings = Settings()


GROWN = Codec[GrownBranch](GrownBranch, name="tree", bytes_max=1_000)


def test_appended_fields_leave_the_encoding_unchanged() -> None:
    raw = CODEC.encode(TREE)
    assert GROWN.encode(GROWN.decode(raw)) == raw


@pytest.mark.parametrize(
    ("fields", "written"),
    [
        ({"size": int("100000"), "tags": []}, []),
        ({"size": 0}, [0]),
        ({"mark": False}, [100_000, False]),
        ({"tags": ("a",)}, [100_000, 0, ["a"]]),
    ],
)
def test_a_default_is_recognized_by_its_encoding(fields: dict, written: list) -> None:
    raw = GROWN.encode_checked(GrownBranch((GrownLeaf(1, (), **fields), None)))
    assert raw[1:] == msgpack.packb(["branch", [["leaf", 1, [], *written], None]])


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ([[["leaf", 1, [], 100_000]]], "default value"),
        ([[["leaf", 1, [], 5, 0]]], "default value"),
        ([[], {}], "default value"),
        ([[], {"depth": 2, "width": 5}], "default value"),
        ([[], {"width": 5, "depth": 5}], "sorted"),
        ([[], {"color": 5}], "unknown name"),
        ([[["leaf", 1, [], 5, 5, [], None]]], "unknown trailing field"),
        ([[], {"width": 5}, 0], "unknown trailing field"),
    ],
)
def test_rejects_explicit_defaults_and_unknown_fields(fields: list, reason: str) -> None:
    raw = b"\x01" + msgpack.packb(["branch", *fields])
    with pytest.raises(InvalidMessage, match=reason):
        GROWN.decode(raw)
    assert GROWN.decode_all([raw]) is None
