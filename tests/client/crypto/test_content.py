"""Tests that content decrypts only if it is complete and has the right content ID and key."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chain.errors import InvalidMessage
from client.crypto.category import CategoryKey, CategoryName, new_category_key
from client.crypto.content import (
    CHUNK_BYTES,
    HEADER_BYTES,
    PADDED_BYTES_MIN,
    ContentId,
    ContentOpener,
    DataKey,
    SealedContent,
    content_id_of,
    open_content,
    padded_size,
    seal_content,
    seal_stream,
)
from client.crypto.sealing import Random
from client.errors import Tampered
from tests.client.crypto.dishonest_author import DishonestAuthor, chunks

NAME = CategoryName(b"o" * 16, b"c" * 16, b"a" * 16, 3)
RECORD = b"o" * 16 + b"r" * 16


@pytest.fixture
def key(rng: Random) -> CategoryKey:
    return new_category_key(NAME, rng)


@pytest.fixture
def content_id(key: CategoryKey) -> ContentId:
    return content_id_of(key, "net", RECORD, 1)


def failure(
    sealed: SealedContent, content_id: ContentId, key: CategoryKey, attachment: bytes
) -> str:
    with pytest.raises(Tampered) as caught:
        open_content(attachment, content_id, key, sealed.key_commitment)
    return caught.value.code


@pytest.mark.parametrize(
    "size", [0, 1, 2_039, 2_040, 2_041, 5_000, CHUNK_BYTES - 8, CHUNK_BYTES, CHUNK_BYTES * 3 + 17]
)
def test_round_trip(size: int, key: CategoryKey, content_id: ContentId, rng: Random) -> None:
    content = rng(size)
    sealed = seal_content(content, content_id, key, rng)
    assert open_content(sealed.attachment, content_id, key, sealed.key_commitment) == content


def test_each_version_gets_its_own_key(
    key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    first = seal_content(b"same", content_id, key, rng)
    second = seal_content(b"same", msgspec.structs.replace(content_id, version=2), key, rng)
    assert first.key_commitment != second.key_commitment
    assert first.attachment[HEADER_BYTES:] != second.attachment[HEADER_BYTES:]


def test_detects_every_flipped_byte(key: CategoryKey, content_id: ContentId, rng: Random) -> None:
    sealed = seal_content(b"content", content_id, key, rng)
    for index in range(len(sealed.attachment)):
        corrupted = bytearray(sealed.attachment)
        corrupted[index] ^= 1 << (index % 8)
        failure(sealed, content_id, key, bytes(corrupted))


@pytest.mark.guarantee("P16")
@pytest.mark.parametrize("field", list(ContentId.__struct_fields__))
def test_ciphertext_is_bound_to_its_content_id(
    field: str, key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    sealed = seal_content(b"content", content_id, key, rng)
    value = getattr(content_id, field)
    other = {int: lambda: value + 1, bytes: lambda: b"x" * len(value), str: lambda: "other"}
    moved = msgspec.structs.replace(content_id, **{field: other[type(value)]()})
    assert failure(sealed, moved, key, sealed.attachment) == "content.wrong_place"


@pytest.mark.guarantee("P16")
def test_wrong_category_key_fails(key: CategoryKey, content_id: ContentId, rng: Random) -> None:
    sealed = seal_content(b"content", content_id, key, rng)
    other = new_category_key(NAME, rng)
    assert failure(sealed, content_id, other, sealed.attachment) == "content.wrong_place"


@pytest.mark.guarantee("C7")
def test_key_commitment_prevents_a_second_ciphertext(
    key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    """A second ciphertext under the same category key does not match the on-chain commitment."""
    sealed = seal_content(b"for one", content_id, key, rng)
    second = seal_content(b"for another", content_id, key, rng)
    assert failure(sealed, content_id, key, second.attachment) == "content.other_key"


@pytest.mark.guarantee("P15", "C13")
@pytest.mark.parametrize(
    "change",
    [
        lambda parts: parts[:-1],
        lambda parts: parts[:1],
        lambda parts: [],
        lambda parts: [parts[1], parts[0], *parts[2:]],
        lambda parts: [parts[0], parts[2], parts[1], *parts[3:]],
        lambda parts: [parts[0], *parts],
        lambda parts: [*parts, parts[-1]],
        lambda parts: parts[1:],
        lambda parts: [*parts[:-1], parts[-1][:-1]],
        lambda parts: [*parts, b"\0"],
    ],
)
def test_detects_truncated_reordered_or_repeated_chunks(
    change: object, key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    sealed = seal_content(rng(CHUNK_BYTES * 3), content_id, key, rng)
    corrupted = sealed.attachment[:HEADER_BYTES] + b"".join(change(chunks(sealed.attachment)))  # type: ignore[operator]
    failure(sealed, content_id, key, corrupted)


def test_detects_truncation_at_every_length(
    key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    sealed = seal_content(b"content", content_id, key, rng)
    for size in range(len(sealed.attachment)):
        failure(sealed, content_id, key, sealed.attachment[:size])


def test_rejects_a_newer_format_version(
    key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    sealed = seal_content(b"content", content_id, key, rng)
    assert failure(sealed, content_id, key, b"\x02" + sealed.attachment[1:]) == (
        "codec.version_unsupported"
    )


@pytest.mark.parametrize("part_bytes", [1, 64, 65, 66, 70_000, 1 << 20])
def test_stream_decrypts_with_any_chunk_size(
    part_bytes: int, key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    content = rng(CHUNK_BYTES * 2 + 5 if part_bytes > 1 else 300)
    data_key = DataKey(content_id, rng(32))
    halves = (content[:99], content[99:])
    attachment = b"".join(seal_stream(halves, len(content), data_key, key, rng))
    opener = ContentOpener(content_id, key, data_key.commitment)
    opened = [
        opener.update(attachment[i : i + part_bytes]) for i in range(0, len(attachment), part_bytes)
    ]
    assert b"".join([*opened, opener.finish()]) == content


@pytest.mark.parametrize("announced", [0, 6, 8])
def test_rejects_a_stream_whose_size_differs_from_the_declared_one(
    announced: int, key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    with pytest.raises(InvalidMessage):
        list(seal_stream((b"seven b",), announced, DataKey(content_id, rng(32)), key, rng))


def test_rejects_an_oversized_stream_before_reading_it(
    key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    with pytest.raises(InvalidMessage) as caught:
        list(seal_stream((), (1 << 30) + 1, DataKey(content_id, rng(32)), key, rng))
    assert caught.value.code == "content.too_large"


@pytest.mark.guarantee("P3", "C22")
def test_sizes_are_padded(key: CategoryKey, content_id: ContentId, rng: Random) -> None:
    sizes = {
        len(seal_content(b"x" * n, content_id, key, rng).attachment) for n in range(3_000, 3_050)
    }
    assert len(sizes) == 1
    assert padded_size(0) == padded_size(PADDED_BYTES_MIN) == PADDED_BYTES_MIN
    expected = {257: 2_048, 2_049: 4_096, 32_769: 65_536, 65_537: 67_584, 1_000_000: 1_015_808}
    assert {size: padded_size(size) for size in expected} == expected


@settings(max_examples=300)
@given(st.integers(0, 1 << 30))
def test_padding_is_bounded_and_monotonic(size: int) -> None:
    padded = padded_size(size)
    assert size <= padded <= max(size * (2 if size <= 65_536 else 1.032), PADDED_BYTES_MIN)
    assert padded_size(padded) == padded
    assert padded_size(size + 1) >= padded


@pytest.mark.parametrize(
    "plain",
    [
        (7).to_bytes(8, "big") + b"content" + b"\1" + bytes(240),
        (8).to_bytes(8, "big") + b"content",
        (500).to_bytes(8, "big") + bytes(248),
        (2**64 - 1).to_bytes(8, "big") + bytes(248),
        b"short",
    ],
)
def test_accepts_any_number_of_zeros_and_no_other_padding(
    plain: bytes, key: CategoryKey, content_id: ContentId, rng: Random
) -> None:
    author = DishonestAuthor(content_id, key, rng)
    for zeros in (0, 1, 241, 5_000):
        assert author.opens((7).to_bytes(8, "big") + b"content" + bytes(zeros)) == b"content"
    with pytest.raises(Tampered) as caught:
        author.opens(plain)
    assert caught.value.code == "content.wrong_padding"


def test_final_chunk_must_be_flagged(key: CategoryKey, content_id: ContentId, rng: Random) -> None:
    author = DishonestAuthor(content_id, key, rng)
    with pytest.raises(Tampered) as caught:
        author.opens((7).to_bytes(8, "big") + b"content" + bytes(241), last=False)
    assert caught.value.code == "content.tampered"


def test_repr_hides_the_data_key(content_id: ContentId) -> None:
    assert "CANARY" not in repr(DataKey(content_id, b"CANARY".ljust(32, b"C")))
