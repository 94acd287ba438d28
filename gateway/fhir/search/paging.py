"""The page tokens in `next` links.

Links end up in logs, so a token has only a position and nothing from the query. It is encrypted,
and bound to the query, the caller and a time.
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from gateway.core.page_tokens import open_page, seal_page
from gateway.fhir.search.index import Position
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.query import PAGE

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
    checksum: _Unsigned
    stamp: _Unsigned


_PAGE: Final = Codec[_Page](_Page, name="page", bytes_max=256)


def seal_position(
    position: Position, digest: bytes, key: bytes, now_ms: int, reader: bytes = b""
) -> str:
    """Encodes `position` as a page token encrypted with `key`. It is valid only for the query whose
    hash is `digest`, and for the caller and purpose of use in `reader`."""
    body = _PAGE.encode(_Page(digest, now_ms, *position))
    return seal_page(body, key, _DOMAIN, reader)


def open_position(
    token: str, digest: bytes, key: bytes, now_ms: int, reader: bytes = b""
) -> Position:
    """Decodes a page token into a position. Raises `SearchProblem` unless the token was created
    within the last hour with `key`, for the same query hash (`digest`) and caller (`reader`)."""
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
        raise SearchProblem(
            "search.page_expired", PAGE, "the paging link has expired; search again", "expired"
        )
    return Position(
        page.bound_ms, page.offset, page.after, page.after_ms, page.checksum, page.stamp
    )


def _wrong() -> SearchProblem:
    return SearchProblem(
        "search.wrong_page", PAGE, "the paging link is not valid for this search", "invalid"
    )
