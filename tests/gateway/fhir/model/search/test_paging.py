"""A page token is valid only for its own caller and search, and only for a limited time."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.fhir.search.index import Position
from gateway.fhir.search.paging import AGE_MS_MAX, open_position, seal_position
from gateway.fhir.search.problem import SearchProblem
from tests.gateway.fhir.index.archive import NOW_MS, query_of

KEY = b"k" * 32
DIGEST = query_of("Patient", "name=conn").digest
POSITION = Position(NOW_MS, 50, b"r" * 32)
TOKEN = seal_position(POSITION, DIGEST, KEY, NOW_MS, b"dr who")


def rejected_elements(
    token: str, digest: bytes = DIGEST, key: bytes = KEY, reader: bytes = b"dr who"
) -> str:
    with pytest.raises(SearchProblem) as caught:
        open_position(token, digest, key, NOW_MS, reader)
    assert caught.value.field == "http._page"
    return caught.value.code


def test_token_is_valid_until_it_expires() -> None:
    for later in (0, AGE_MS_MAX):
        assert open_position(TOKEN, DIGEST, KEY, NOW_MS + later, b"dr who") == POSITION
    for at in (NOW_MS + AGE_MS_MAX + 1, NOW_MS - 1):
        with pytest.raises(SearchProblem) as caught:
            open_position(TOKEN, DIGEST, KEY, at, b"dr who")
        assert caught.value.code == "search.page_expired"
        assert caught.value.issue == "expired"


def test_token_is_bound_to_one_query_reader_and_gateway() -> None:
    assert (
        rejected_elements(TOKEN, digest=query_of("Patient", "name=other").digest)
        == "search.wrong_page"
    )
    assert rejected_elements(TOKEN, key=b"l" * 32) == "search.wrong_page"
    assert rejected_elements(TOKEN, reader=b"dr no") == "search.wrong_page"


def test_token_is_url_safe_and_reveals_nothing_about_the_search() -> None:
    assert len(TOKEN) < 250
    assert TOKEN.replace("-", "").replace("_", "").isalnum()
    raw = urlsafe_b64decode(TOKEN + "=" * (-len(TOKEN) % 4))
    assert b"conn" not in raw
    assert POSITION.after not in raw, "a cursor's stamp would reveal when hidden records changed"


@pytest.mark.parametrize(
    "token", ["", "a", "=", TOKEN + "=", TOKEN + "A", "ä", " " + TOKEN, "A" * 500]
)
def test_rejects_text_that_is_not_a_token(token: str) -> None:
    assert rejected_elements(token) == "search.wrong_page"


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_rejects_a_token_with_any_bit_changed(at: int, change: int) -> None:
    raw = bytearray(urlsafe_b64decode(TOKEN + "=" * (-len(TOKEN) % 4)))
    raw[at % len(raw)] ^= change
    assert rejected_elements(urlsafe_b64encode(raw).decode().rstrip("=")) == "search.wrong_page"
