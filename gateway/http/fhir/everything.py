"""`Patient/{id}/$everything`: all that the caller may see of a patient, logged, then opened.

The first request logs one entry for each category and author. Further pages, and the filters
`_type` and `_since`, are answered from the catalogue, like a search.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Final
from urllib.parse import quote, urlencode

from client.fhir_json import Number, Value
from gateway.fhir.identity import to_milliseconds, to_pseudonym, to_record
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.index import Position
from gateway.fhir.search.paging import open_position, seal_position
from gateway.fhir.search.query import COUNT_MAX, PAGE
from gateway.http.fhir.exchange import Exchange, Resource
from gateway.http.fhir.finding import TRIES_MAX, index_opened, read_page
from gateway.http.fhir.limits import EVERYTHING_RECORDS_MAX
from gateway.http.fhir.reads import known_type, unknown_parameter
from gateway.http.fhir.refusals import unknown
from gateway.http.fhir.resources import presented
from gateway.http.fhir.searches import PAGE_KEY, remarks, requester_bytes, searched
from gateway.records.reading import Opened
from gateway.refusals import Denied, TooLarge, Unavailable, Unknown
from ledger.ids import owner_of
from ledger.persons import same_person
from ledger.state import decoded

_PARAMETERS: Final = frozenset({"_since", "_type", "_count", PAGE})


@dataclass(frozen=True, slots=True)
class _Parameters:
    """The parameters. `digest` identifies them and the patient, without the page."""

    owner: bytes
    since_ms: int | None
    types: tuple[str, ...]
    count: int
    page: str | None
    used: tuple[tuple[str, str], ...]

    @property
    def digest(self) -> bytes:
        seen = sha256(b"everything" + self.owner)
        for each in self.used:
            seen.update(repr(each).encode())
        return seen.digest()[:16]


@dataclass(frozen=True, slots=True, repr=False)
class _Page:
    """One page: the opened records in `records`, of `total`."""

    records: tuple[bytes, ...]
    opened: Mapping[bytes, Opened]
    total: int
    following: Position | None


async def everything(exchange: Exchange) -> Resource:
    """`GET Patient/{id}/$everything`."""
    asked = _asked(exchange)
    now_ms = exchange.gateway.submitter.clock.wall_ms()
    key = exchange.gateway.vault.derive(PAGE_KEY)
    requester = requester_bytes(exchange)
    position = None
    if asked.page is not None:
        position = open_position(asked.page, asked.digest, key, now_ms, requester)
    page = await _page(exchange, asked, position)
    url = f"{exchange.base}/Patient/{exchange.call.arguments['id']}/$everything"
    links: list[Value] = [{"relation": "self", "url": _url(url, asked, asked.page)}]
    if page.following is not None:
        token = seal_position(page.following, asked.digest, key, now_ms, requester)
        links.append({"relation": "next", "url": _url(url, asked, token)})
    return await exchange.in_thread(lambda: _bundle(exchange, page, links))


def _asked(exchange: Exchange) -> _Parameters:
    fhir_id: str = exchange.call.arguments["id"]
    record = to_record(fhir_id)
    owner = to_pseudonym(fhir_id) if record is None else owner_of(record)
    if owner is None:
        raise unknown()
    found: dict[str, str] = {}
    for name, value in exchange.query:
        if name not in _PARAMETERS:
            raise unknown_parameter()
        if name in found and name != "_type":
            raise problem(400, "search.repeated", "given more than once", f"http.{name}")
        found[name] = f"{found[name]},{value}" if name in found else value
    return _Parameters(
        owner,
        _since(found.get("_since")),
        tuple(known_type(each) for each in found["_type"].split(",")) if "_type" in found else (),
        _count(found.get("_count")),
        found.get(PAGE),
        tuple((name, value) for name, value in sorted(found.items()) if name != PAGE),
    )


def _since(text: str | None) -> int | None:
    if text is None:
        return None
    since_ms = to_milliseconds(text)
    if since_ms is None:
        raise _wrong("_since", "an instant with its zone expected")
    return since_ms


def _count(text: str | None) -> int:
    """0 if all records are requested at once."""
    if text is None:
        return 0
    if not (text.isascii() and text.isdigit()) or len(text) > 9 or int(text) == 0:
        raise _wrong("_count", "a number above 0 expected")
    return min(int(text), COUNT_MAX)


def _wrong(name: str, text: str) -> FhirProblem:
    return problem(400, f"search.wrong{name}", text, f"http.{name}", code="value")


async def _page(exchange: Exchange, asked: _Parameters, position: Position | None) -> _Page:
    for _ in range(TRIES_MAX):
        opened = await _opened(exchange, asked.owner) if position is None else {}
        records = await exchange.in_turn(lambda: _records(exchange, asked))
        page, following = _cut(records, asked.count, position)
        read = await read_page(exchange, page, opened)
        if read is not None:
            page = tuple(each for each in page if each in read)
            if not page:
                exchange.left_out.refuse_if_unavailable()
            return _Page(page, read, len(records), following)
    raise Unavailable("access.unsettled", "the consents changed while it was read")


async def _opened(exchange: Exchange, owner: bytes) -> dict[bytes, Opened]:
    """Opens all that the caller may see, with one log entry for each category and author, and adds
    it to the catalogue. Of a person with several pseudonyms, what the caller may see of each."""
    persons = await exchange.in_thread(lambda: _same_person(exchange, owner))
    opened: list[Opened] = []
    denied: list[Denied] = []
    for each in persons:
        try:
            outcomes = await exchange.gateway.reader.open_groups(exchange.requester, each)
            opened += exchange.left_out.sift(outcomes.items()).values()
        except Unknown:
            raise unknown() from None
        except Denied as refusal:
            denied.append(refusal)
    if len(denied) == len(persons):
        raise denied[0]
    await index_opened(exchange, opened)
    return {each.record: each for each in opened}


def _records(exchange: Exchange, asked: _Parameters) -> tuple[bytes, ...]:
    with exchange.view() as view:
        found = [
            record
            for owner in same_person(view.state, asked.owner)
            for record in view.everything(owner, asked.since_ms, asked.types)
        ]
        seen = tuple(each for each in found if _may_read(exchange, view.type_seen(each)))
    if len(seen) > EVERYTHING_RECORDS_MAX:
        raise TooLarge
    return seen


def _same_person(exchange: Exchange, owner: bytes) -> tuple[bytes, ...]:
    return same_person(decoded(exchange.call.backend.store.state), owner)


def _may_read(exchange: Exchange, resource_type: str | None) -> bool:
    return resource_type is not None and exchange.may("r", resource_type)


def _cut(
    records: tuple[bytes, ...], count: int, position: Position | None
) -> tuple[tuple[bytes, ...], Position | None]:
    """The page of `count` records (0: all) after `position`."""
    start = 0
    if position is not None:
        start = position.offset
        if position.after in records:
            start = records.index(position.after) + 1
    if count == 0:
        return records[start:], None
    page = records[start : start + count]
    end = start + len(page)
    following = Position(0, end, page[-1]) if page and end < len(records) else None
    return page, following


def _bundle(exchange: Exchange, page: _Page, links: list[Value]) -> Resource:
    bundle: Resource = {
        "resourceType": "Bundle",
        "type": "searchset",
        "total": Number(str(page.total)),
        "link": links,
    }
    entries: list[Value] = [
        searched(exchange, presented(exchange.gateway, page.opened[each]), "match")
        for each in page.records
    ]
    entries += remarks(exchange)
    return {**bundle, "entry": entries} if entries else bundle


def _url(url: str, asked: _Parameters, page: str | None) -> str:
    pairs = [*asked.used] if page is None else [*asked.used, (PAGE, page)]
    return f"{url}?{urlencode(pairs, quote_via=quote, safe=',:|/')}" if pairs else url
