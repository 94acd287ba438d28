"""The token in a link to the next page: its position, for whom it is valid, and until when.

It contains ids of records, which are in their URLs anyway, and nothing of the query, because links
end up in logs. A MAC (HMAC-SHA-256) binds it to the query, the caller and a time, so it is not
valid for others.
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from gateway.fhir.model.search.index import Position
from gateway.fhir.model.search.problem import SearchProblem
from gateway.fhir.model.search.query import PAGE
from gateway.page_tokens import open_page, seal_page

AGE_MS_MAX: Final = 3_600_000
_DIGEST_BYTES: Final = 16
_DOMAIN: Final = b"medlock fhir page"

_Unsigned = Annotated[int, Meta(ge=0, lt=1 << 62)]


class _Page(Record, frozen=True):
    digest: Annotated[bytes, Meta(min_length=_DIGEST_BYTES, max_length=_DIGEST_BYTES)]
    issued_ms: _Unsigned
    bound_ms: _Unsigned
    offset: _Unsigned
    after: Annotated[bytes, Meta(max_length=64)]
    after_ms: _Unsigned


_PAGE: Final = Codec[_Page](_Page, name="page", bytes_max=256)


def seal_position(
    position: Position, digest: bytes, key: bytes, now_ms: int, reader: bytes = b""
) -> str:
    """The token for `position` in the query with `digest`, valid for `reader` only: bytes that
    identify the caller and the purpose. `key` has `KEY_BYTES`."""
    body = _PAGE.encode(_Page(digest, now_ms, *position))
    return seal_page(body, key, _DOMAIN, reader)


def open_position(
    token: str, digest: bytes, key: bytes, now_ms: int, reader: bytes = b""
) -> Position:
    """The position in `token`; raises `SearchProblem` unless it was made by `seal_position` with
    the same arguments at most `AGE_MS_MAX` ago."""
    body = open_page(token, key, _DOMAIN, reader)
    if body is None:
        raise _wrong()
    try:
        page = _PAGE.decode(body)
    except InvalidMessage:
        page = None
    if page is None or page.digest != digest:
        raise _wrong()
    if not 0 <= now_ms - page.issued_ms <= AGE_MS_MAX:
        raise SearchProblem("search.page_expired", PAGE, "search again", "expired")
    return Position(page.bound_ms, page.offset, page.after, page.after_ms)


def _wrong() -> SearchProblem:
    return SearchProblem("search.wrong_page", PAGE, "not a page of this search", "invalid")
