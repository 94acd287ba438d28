"""Parses a transaction or batch (FHIR R4 §3.1.0.11), and writes the response to one.

All issues of a transaction, of the frame and of every resource, are found before anything is done.
In a batch, each entry has its own issues.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Literal, get_args

from client.fhir_json import Value
from gateway.fhir.model.identity import ID, etag, instant, to_etag
from gateway.fhir.model.outcome import FhirProblem, Issue, IssueType, problem, problem_for
from gateway.fhir.model.references import Form, form_of
from gateway.fhir.model.validation import validate, validate_frame

ENTRIES_MAX: Final = 1_000
URL_LENGTH_MAX: Final = 4_096

Resource = dict[str, Value]
Kind = Literal["transaction", "batch"]
Method = Literal["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH"]

_WITH_RESOURCE: Final = ("POST", "PUT", "PATCH")
_READING: Final = ("GET", "HEAD")


@dataclass(frozen=True, slots=True)
class Request:
    """What an entry asks for: Bundle.entry.request.

    `type` and `id` are the first two parts of the URL, `query` what follows "?": a condition, or a
    search. `rest` is what else a reading URL has, such as "_history/2" or "$everything".
    `if_match` is the version that the client knows. `based_on` is the version from which a patch
    has made this update; `own_id` the target's id, if the client has chosen it. `claimed_id` is
    the ledger's id for the one in the resource of a conditional update.
    """

    method: Method
    type: str
    id: str | None = None
    query: str | None = None
    rest: str = ""
    if_none_exist: str | None = None
    if_match: int | None = None
    if_none_match: str | None = None
    if_modified_since: str | None = None
    based_on: int | None = None
    own_id: str | None = None
    claimed_id: str | None = None

    @property
    def path(self) -> str:
        """The URL below the base, without the query: "/Patient/1", or "" for the base itself."""
        return "".join(f"/{each}" for each in (self.type, self.id, self.rest) if each)

    @property
    def new_name(self) -> str | None:
        """`own_id` if no resource has it yet, so that this PUT creates one."""
        return self.own_id if self.id is None else None

    @property
    def is_read(self) -> bool:
        """True if it changes nothing. Searches and operations do not, even by POST."""
        last = self.path.rpartition("/")[2]
        asks = self.method == "POST" and (last == "_search" or last.startswith("$"))
        return asks or self.method in _READING


@dataclass(frozen=True, slots=True, repr=False)
class Entry:
    """One entry of a bundle.

    `problem` is what is wrong with the entry of a batch; a transaction with a problem is refused as
    a whole. `patch` is the body of a PATCH that is a request of its own.
    """

    index: int
    full_url: str | None
    resource: Resource | None
    request: Request | None
    problem: FhirProblem | None = None
    patch: Value = None

    @property
    def expression(self) -> str:
        """Its FHIRPath, "Bundle.entry[3]"."""
        return f"Bundle.entry[{self.index}]"

    @property
    def resource_expression(self) -> str:
        """Where issues with its resource point."""
        return f"{self.expression}.resource"

    def request_expression(self, element: str) -> str:
        """Where issues with `element` of its request ("url", "ifMatch") point."""
        return f"{self.expression}.request.{element}"

    def __repr__(self) -> str:
        return f"Entry({self.index})"


_HTTP_EXPRESSIONS: Final[Mapping[str, str]] = {
    "ifMatch": "http.if-match",
    "ifNoneExist": "http.if-none-exist",
    "method": "http.method",
    "url": "http.id",
}


@dataclass(frozen=True, slots=True, repr=False)
class SingleWrite(Entry):
    """A create, update or delete that came as an HTTP request of its own. It is planned and
    committed like a transaction of one entry, but its issues point at headers and at the resource:
    its client has sent no bundle."""

    @property
    def resource_expression(self) -> str:
        """The type of the resource, which is where a FHIRPath in it begins."""
        assert self.request is not None, "a write has a request"
        return self.request.type

    def request_expression(self, element: str) -> str:
        """The header, or the id in the path, that says `element`."""
        return _HTTP_EXPRESSIONS[element]


@dataclass(frozen=True, slots=True)
class BundleRequest:
    """A transaction or a batch, its entries in their order."""

    kind: Kind
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, repr=False)
class EntryResponse:
    """The result of one entry: Bundle.entry.response, and the resource if one is returned."""

    status: int
    location: str | None = None
    version: int | None = None
    last_modified_ms: int | None = None
    resource: Resource | None = None
    outcome: Resource | None = None

    def document(self) -> Resource:
        """The entry of the response bundle."""
        response: Resource = {"status": f"{self.status} {HTTPStatus(self.status).phrase}"}
        if self.location is not None:
            response["location"] = self.location
        if self.version is not None:
            response["etag"] = etag(self.version)
        if self.last_modified_ms is not None:
            response["lastModified"] = instant(self.last_modified_ms)
        if self.outcome is not None:
            response["outcome"] = self.outcome
        entry: Resource = {"response": response}
        if self.resource is not None:
            entry["resource"] = self.resource
        return entry


def read_bundle(value: Resource) -> BundleRequest:
    """The transaction or batch in `value`.

    Raises `FhirProblem`: not such a bundle, more than `ENTRIES_MAX` entries (413), or, for a
    transaction, everything that is wrong with it (400; 422 if only resources are).
    """
    if value.get("resourceType") != "Bundle":
        raise problem(400, "bundle.expected", "a Bundle expected", "resourceType")
    kind = value.get("type")
    if kind not in get_args(Kind):
        raise problem(
            400, "bundle.unsupported_type", "transaction or batch expected", "Bundle.type"
        )
    entries = value.get("entry", [])
    if isinstance(entries, list) and len(entries) > ENTRIES_MAX:
        raise problem(413, "bundle.too_many", f"at most {ENTRIES_MAX} entries", "Bundle.entry")
    frame = list(validate_frame(value))
    if frame or not isinstance(entries, list):
        raise FhirProblem(400, *frame)
    read = tuple(_entry(each, index) for index, each in enumerate(entries))
    if kind == "batch":
        return BundleRequest("batch", _without_repeats(read))
    _check_transaction(read)
    return BundleRequest("transaction", read)


def response_bundle(kind: Kind, responses: Sequence[EntryResponse]) -> Resource:
    """The response: one entry for each of the request's, in its order (FHIR R4 §3.1.0.11.3)."""
    bundle: Resource = {"resourceType": "Bundle", "type": f"{kind}-response"}
    return {**bundle, "entry": [each.document() for each in responses]} if responses else bundle


def location(resource_type: str, fhir_id: str, version: int) -> str:
    """Bundle.entry.response.location: relative to the base URL, with the version."""
    return f"{resource_type}/{fhir_id}/_history/{version}"


def condition_in(text: str | None, resource_type: str) -> str | None:
    """The search in If-None-Exist, before which clients put nothing, "?", "Type?" or a URL."""
    url, mark, query = (text or "").partition("?")
    is_url = mark and "=" not in url and url.rpartition("/")[2] in {"", resource_type}
    return query if is_url else text


def _check_transaction(entries: Sequence[Entry]) -> None:
    issues = [issue for each in entries if each.problem for issue in each.problem.issues]
    issues += _repeated_urls(entries)
    statuses = {each.problem.status for each in entries if each.problem is not None}
    refusal = problem_for(422 if statuses == {422} else 400, issues)
    if refusal is not None:
        raise refusal


def _without_repeats(entries: Sequence[Entry]) -> tuple[Entry, ...]:
    """A batch's entries; those that repeat a fullUrl are refused."""
    repeated = {issue.expression[0]: issue for issue in _repeated_urls(entries)}
    return tuple(
        each
        if each.problem is not None or f"{each.expression}.fullUrl" not in repeated
        else Entry(
            each.index,
            each.full_url,
            each.resource,
            each.request,
            FhirProblem(400, repeated[f"{each.expression}.fullUrl"]),
        )
        for each in entries
    )


def _repeated_urls(entries: Sequence[Entry]) -> Iterator[Issue]:
    seen: set[str] = set()
    for each in entries:
        if each.full_url is None:
            continue
        if each.full_url in seen:
            yield Issue(
                "duplicate",
                "bundle.repeated_url",
                "an earlier entry has the same fullUrl (bdl-7)",
                (f"{each.expression}.fullUrl",),
            )
        seen.add(each.full_url)


def _entry(value: Value, index: int) -> Entry:
    assert isinstance(value, dict), "the frame is valid"
    place = f"Bundle.entry[{index}]"
    full_url = value.get("fullUrl")
    resource = value.get("resource")
    issues = list(_frame_issues(value, place))
    request: Request | None = None
    asked = value.get("request")
    if isinstance(asked, dict) and not issues:
        read = _request(asked, f"{place}.request")
        if isinstance(read, Request):
            request = read
            issues += _fitting(read, resource, place)
        else:
            issues.append(read)
    status = 400
    if isinstance(resource, dict) and not (request and request.is_read):
        wrong = validate(resource)
        if wrong is not None:
            status = 422 if not issues else 400
            issues += wrong.inside(f"{place}.resource").issues
    return Entry(
        index,
        full_url if isinstance(full_url, str) else None,
        resource if isinstance(resource, dict) else None,
        request,
        problem_for(status, issues),
    )


def _frame_issues(entry: Resource, place: str) -> Iterator[Issue]:
    if "request" not in entry:
        yield _issue("required", "bundle.no_request", "missing (bdl-3)", f"{place}.request")
    for name in ("response", "search"):
        if name in entry:
            yield _issue("invariant", f"bundle.{name}", "not in a request", f"{place}.{name}")
    full_url = entry.get("fullUrl")
    if isinstance(full_url, str) and (
        form_of(full_url) not in {Form.ABSOLUTE, Form.URN} or "/_history/" in full_url
    ):
        yield _issue(
            "value",
            "bundle.wrong_url",
            "an absolute URL without version, or a urn:uuid:… or urn:oid:… expected",
            f"{place}.fullUrl",
        )


def _request(value: Resource, place: str) -> Request | Issue:
    method, url = value["method"], value["url"]
    if not isinstance(method, str) or not isinstance(url, str):
        return _issue("required", "bundle.no_request", "method and url expected", place)
    path, mark, query = url.partition("?")
    parts = path.removeprefix("/").removesuffix("/").split("/")
    fhir_id = parts[1] if len(parts) > 1 else None
    if len(url) > URL_LENGTH_MAX or "//" in path:
        return _wrong_url(place)
    if_match = value.get("ifMatch")
    version = to_etag(if_match) if isinstance(if_match, str) else None
    if if_match is not None and version is None:
        return _issue("value", "bundle.wrong_etag", 'W/"version" expected', f"{place}.ifMatch")
    request = Request(
        _METHODS[method],
        parts[0],
        fhir_id,
        query if mark else None,
        "/".join(parts[2:]),
        condition_in(_text(value, "ifNoneExist"), parts[0]),
        version,
        _text(value, "ifNoneMatch"),
        _text(value, "ifModifiedSince"),
    )
    return _unfitting(request, place) or request


_METHODS: Final[dict[str, Method]] = {name: name for name in get_args(Method)}


def _unfitting(request: Request, place: str) -> Issue | None:
    """What in a request is not allowed with its method (FHIR R4 §3.1.0.11)."""
    named, asked = request.id is not None, request.query is not None
    plain = (
        request.type.isalpha() and not request.rest and (not named or ID.match(request.id or ""))
    )
    targets = 0 if request.method == "POST" else 1
    if not request.is_read and (not plain or named + asked != targets or request.query == ""):
        return _wrong_url(place)
    if request.if_none_exist is not None and request.method != "POST":
        return _unexpected(f"{place}.ifNoneExist")
    if request.if_match is not None and request.method not in {"PUT", "PATCH", "DELETE"}:
        return _unexpected(f"{place}.ifMatch")
    if request.if_none_match is not None and not request.is_read:
        return _unexpected(f"{place}.ifNoneMatch")
    return None


def _fitting(request: Request, resource: Value, place: str) -> Iterator[Issue]:
    """What in the resource contradicts the request."""
    here = f"{place}.resource"
    if request.method not in _WITH_RESOURCE:
        if resource is not None:
            yield _issue("structure", "bundle.resource", "no resource here", here)
        return
    if request.is_read:
        return
    if not isinstance(resource, dict):
        yield _issue("required", "bundle.no_resource", "missing", here)
        return
    if request.method != "PATCH" and resource.get("resourceType") != request.type:
        yield _issue("value", "bundle.wrong_type", "the type in request.url expected", here)
    if request.method == "PUT" and request.id is not None and resource.get("id") != request.id:
        yield _issue("value", "bundle.wrong_id", "the id in request.url expected", f"{here}.id")


def _text(value: Resource, name: str) -> str | None:
    found = value.get(name)
    return found if isinstance(found, str) else None


def _wrong_url(place: str) -> Issue:
    return _issue(
        "value",
        "bundle.wrong_request_url",
        "relative to the root: Type to create, Type/id or Type?condition to update or delete",
        f"{place}.url",
    )


def _unexpected(place: str) -> Issue:
    return _issue("business-rule", "bundle.wrong_condition", "not with this method", place)


def _issue(code: IssueType, reason: str, text: str, place: str) -> Issue:
    return Issue(code, reason, text, (place,))
