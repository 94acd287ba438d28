"""Parses transaction and batch bundles (FHIR R4 §3.1.0.11), and builds their responses.

A transaction's issues are all collected before anything is executed. In a batch, each entry keeps
its own issues.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from http import HTTPStatus
from typing import Final, Literal, get_args

from chain.exact_json import Value
from gateway.fhir.identity import ID, etag, instant, to_etag
from gateway.fhir.outcome import FhirProblem, Issue, IssueType, problem, problem_for
from gateway.fhir.references import references
from gateway.fhir.validation import BundleScope, validate, validate_envelope

ENTRIES_MAX: Final = 1_000
URL_LENGTH_MAX: Final = 4_096

Resource = dict[str, Value]
Kind = Literal["transaction", "batch"]
Method = Literal["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH"]

_WITH_RESOURCE: Final = ("POST", "PUT", "PATCH")
_READING: Final = ("GET", "HEAD")


@dataclass(frozen=True, slots=True)
class Request:
    """A parsed Bundle.entry.request.

    `type` and `id` are the first two URL segments, `rest` has any further ones (`_history/2`), and
    `query` is the text after `?`. `own_id` is the target's client-assigned id. `if_match` is the
    version that the client expects. For a patch, `based_on` is the version that it was applied to,
    and `matched` is true if a search selected `id`. For a conditional update, `claimed_id` is the
    resource's `id` field, as a ledger id. `correction` is true if the client has declared that it
    is correcting a Patient's name, birth date or other details.
    """

    method: Method
    type: str
    id: str | None = None
    query: str | None = None
    rest: str = ""
    if_none_exist: str | None = None
    if_match: int | None = None
    if_none_match: str | None = None
    based_on: int | None = None
    own_id: str | None = None
    claimed_id: str | None = None
    correction: bool = False
    matched: bool = False

    @property
    def path(self) -> str:
        """The URL path relative to the base, such as `/Patient/1`, or `""` for the base itself."""
        return "".join(f"/{part}" for part in (self.type, self.id, self.rest) if part)

    @property
    def new_client_id(self) -> str | None:
        """The client-assigned id if this PUT creates a new resource, and otherwise None."""
        return self.own_id if self.id is None else None

    @property
    def is_read(self) -> bool:
        """Whether the request is read-only. This includes searches and operations sent by POST."""
        last = (self.rest or self.id or self.type).rpartition("/")[2]
        is_query = self.method == "POST" and (last == "_search" or last.startswith("$"))
        return is_query or self.method in _READING


@dataclass(frozen=True, repr=False)
class Entry:
    """One entry of a bundle.

    `problem` is the error of an invalid entry in a batch. (A transaction is rejected as a whole.)
    `patch` is the body of a standalone PATCH request. `bundle_meta` is the bundle's `meta`, whose
    security labels apply to every entry.
    """

    index: int
    full_url: str | None
    resource: Resource | None
    request: Request | None
    problem: FhirProblem | None = None
    patch: Value = None
    bundle_meta: Value = None
    identity: Value = None
    """What identifies the entry in a repeated write, if not its position and content."""
    extension: Value = None
    """The entry's own extensions, in which an import dates a deletion."""

    @cached_property
    def references(self) -> Sequence[tuple[str, str]]:
        """The (FHIRPath, text) of each reference in the resource. The first use is blocking."""
        return references(self.resource)

    @property
    def expression(self) -> str:
        """The entry's FHIRPath, such as `Bundle.entry[3]`."""
        return f"Bundle.entry[{self.index}]"

    @property
    def resource_expression(self) -> str:
        """The FHIRPath to report for issues with the entry's resource."""
        return f"{self.expression}.resource"

    def request_expression(self, element: str) -> str:
        """Returns the FHIRPath to report for issues with a request element such as `ifMatch`."""
        return f"{self.expression}.request.{element}"

    def __repr__(self) -> str:
        return f"Entry({self.index})"


_HTTP_EXPRESSIONS: Final[Mapping[str, str]] = {
    "ifMatch": "http.if-match",
    "ifNoneExist": "http.if-none-exist",
    "method": "http.method",
    "url": "http.id",
}


@dataclass(frozen=True, repr=False)
class SingleWrite(Entry):
    """A create, update or delete sent without a bundle. It is processed as a transaction with one
    entry, but error locations name HTTP headers and the resource instead of a bundle entry."""

    @property
    def resource_expression(self) -> str:
        assert self.request is not None, "a validated bundle entry must have a request"
        return self.request.type

    def request_expression(self, element: str) -> str:
        return _HTTP_EXPRESSIONS[element]


@dataclass(frozen=True, slots=True)
class BundleRequest:
    kind: Kind
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, repr=False)
class EntryResponse:
    """The result of one entry: Bundle.entry.response and the returned resource, if any."""

    status: int
    location: str | None = None
    version: int | None = None
    last_modified_ms: int | None = None
    resource: Value = None
    outcome: Resource | None = None

    def document(self) -> Resource:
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
    """Parses a FHIR transaction or batch bundle.

    Raises `FhirProblem` for any other resource, for too many entries (413), or with all the issues
    of an invalid transaction (400, or 422 if only its resources are invalid).
    """
    if value.get("resourceType") != "Bundle":
        raise problem(400, "bundle.expected", "expected a Bundle", "resourceType")
    kind = value.get("type")
    if kind not in get_args(Kind):
        raise problem(
            400, "bundle.unsupported_type", "expected a transaction or batch Bundle", "Bundle.type"
        )
    entries = value.get("entry", [])
    if isinstance(entries, list) and len(entries) > ENTRIES_MAX:
        raise problem(
            413, "bundle.too_many", f"the limit is {ENTRIES_MAX} Bundle entries", "Bundle.entry"
        )
    envelope_issues = list(validate_envelope(value))
    if envelope_issues or not isinstance(entries, list):
        raise FhirProblem(400, *envelope_issues)
    names = {
        str(entry["fullUrl"]) for entry in entries if isinstance(entry, dict) and "fullUrl" in entry
    }
    scope = BundleScope(names)
    read = tuple(
        _entry(entry, index, value.get("meta"), scope) for index, entry in enumerate(entries)
    )
    if kind == "batch":
        return BundleRequest("batch", _without_repeats(read))
    _check_transaction(read)
    return BundleRequest("transaction", read)


def response_bundle(kind: Kind, responses: Sequence[EntryResponse]) -> Resource:
    """Builds the response to a transaction or batch (`kind`), in request order (R4 §3.1.0.11.3)."""
    bundle: Resource = {"resourceType": "Bundle", "type": f"{kind}-response"}
    if responses:
        bundle["entry"] = [response.document() for response in responses]
    return bundle


def location(resource_type: str, fhir_id: str, version: int) -> str:
    """Returns the versioned URL of a resource, relative to the FHIR base URL."""
    return f"{resource_type}/{fhir_id}/_history/{version}"


def condition_in(text: str | None, resource_type: str) -> str | None:
    """Returns the query in If-None-Exist, which clients may prefix with `?`, `Type?` or a URL."""
    url, mark, query = (text or "").partition("?")
    is_url = mark and "=" not in url and url.rpartition("/")[2] in {"", resource_type}
    return query if is_url else text


def _check_transaction(entries: Sequence[Entry]) -> None:
    problems = [entry.problem for entry in entries if entry.problem is not None]
    issues: list[Issue] = []
    for entry_problem in problems:
        issues += entry_problem.issues
    issues += _repeated_urls(entries)
    statuses = {entry_problem.status for entry_problem in problems}
    error = problem_for(422 if statuses == {422} else 400, issues)
    if error is not None:
        raise error


def _without_repeats(entries: Sequence[Entry]) -> tuple[Entry, ...]:
    """Marks each batch entry that repeats an earlier fullUrl as invalid."""
    repeated = {issue.expression[0]: issue for issue in _repeated_urls(entries)}
    marked = []
    for entry in entries:
        place = f"{entry.expression}.fullUrl"
        if entry.problem is None and place in repeated:
            marked.append(replace(entry, problem=FhirProblem(400, repeated[place])))
        else:
            marked.append(entry)
    return tuple(marked)


def _repeated_urls(entries: Sequence[Entry]) -> Iterator[Issue]:
    seen: set[str] = set()
    for entry in entries:
        if entry.full_url is None:
            continue
        if entry.full_url in seen:
            yield Issue(
                "duplicate",
                "bundle.repeated_url",
                "an earlier entry has the same fullUrl (bdl-7)",
                (f"{entry.expression}.fullUrl",),
            )
        seen.add(entry.full_url)


def _entry(value: Value, index: int, bundle_meta: Value, scope: BundleScope) -> Entry:
    assert isinstance(value, dict), "a validated bundle entry must be an object"
    place = f"Bundle.entry[{index}]"
    full_url = value.get("fullUrl")
    resource = value.get("resource")
    issues = list(_envelope_issues(value, place))
    request: Request | None = None
    given = value.get("request")
    if isinstance(given, dict) and not issues:
        read = _request(given, f"{place}.request")
        if isinstance(read, Request):
            request = read
            issues += _resource_issues(read, resource, place)
        else:
            issues.append(read)
    status = 400
    if isinstance(resource, dict) and (request is None or not request.is_read):
        invalid = validate(resource, scope)
        if invalid is not None:
            if not issues:  # The request is well formed, and only its resource is wrong.
                status = 422
            issues += invalid.inside(f"{place}.resource").issues
    return Entry(
        index,
        full_url if isinstance(full_url, str) else None,
        resource if isinstance(resource, dict) else None,
        request,
        problem_for(status, issues),
        bundle_meta=bundle_meta,
        extension=value.get("extension"),
    )


def _envelope_issues(entry: Resource, place: str) -> Iterator[Issue]:
    if "request" not in entry:
        yield _issue("required", "bundle.no_request", "missing (bdl-3)", f"{place}.request")
    for name in ("response", "search"):
        if name in entry:
            yield _issue(
                "invariant",
                f"bundle.{name}",
                "a request Bundle cannot have this element",
                f"{place}.{name}",
            )
    full_url = entry.get("fullUrl")
    if isinstance(full_url, str) and "/_history/" in full_url:
        text = "a fullUrl cannot name a version (bdl-8)"
        yield _issue("value", "bundle.wrong_url", text, f"{place}.fullUrl")


def _request(value: Resource, place: str) -> Request | Issue:
    method = value.get("method")
    url = value.get("url")
    if not isinstance(method, str) or not isinstance(url, str):
        return _issue("required", "bundle.no_request", "method and url are required", place)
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
    )
    return _request_issue(request, place) or request


_METHODS: Final[dict[str, Method]] = {name: name for name in get_args(Method)}


def _request_issue(request: Request, place: str) -> Issue | None:
    """Returns an issue if the URL or a condition of a bundle entry does not suit its HTTP method
    (FHIR R4 §3.1.0.11)."""
    has_id = request.id is not None
    has_query = request.query is not None
    is_id_valid = request.id is None or ID.match(request.id)
    is_plain_path = request.type.isalpha() and not request.rest and is_id_valid
    # A create names no target. Any other write names one, either by id or by a condition.
    targets_expected = 0 if request.method == "POST" else 1
    is_target_valid = has_id + has_query == targets_expected and request.query != ""
    if not request.is_read and not (is_plain_path and is_target_valid):
        return _wrong_url(place)
    if request.if_none_exist is not None and request.method != "POST":
        return _unexpected(f"{place}.ifNoneExist")
    if request.if_match is not None and request.method not in {"PUT", "PATCH", "DELETE"}:
        return _unexpected(f"{place}.ifMatch")
    if request.if_none_match is not None and not request.is_read:
        return _unexpected(f"{place}.ifNoneMatch")
    return None


def _resource_issues(request: Request, resource: Value, place: str) -> Iterator[Issue]:
    """Yields an issue for each way in which a bundle entry's resource contradicts its request."""
    here = f"{place}.resource"
    if request.method not in _WITH_RESOURCE:
        if resource is not None:
            yield _issue("structure", "bundle.resource", "this method takes no resource", here)
        return
    if request.is_read:
        return
    if not isinstance(resource, dict):
        yield _issue("required", "bundle.no_resource", "missing", here)
        return
    if request.method != "PATCH" and resource.get("resourceType") != request.type:
        yield _issue("value", "bundle.wrong_type", "the type does not match request.url", here)
    if request.method == "PUT" and request.id is not None and resource.get("id") != request.id:
        yield _issue("value", "bundle.wrong_id", "the id does not match request.url", f"{here}.id")


def _text(value: Resource, name: str) -> str | None:
    found = value.get(name)
    return found if isinstance(found, str) else None


def _wrong_url(place: str) -> Issue:
    return _issue(
        "value",
        "bundle.wrong_request_url",
        "expected a relative URL: Type to create, Type/id or Type?condition to update or delete",
        f"{place}.url",
    )


def _unexpected(place: str) -> Issue:
    return _issue(
        "business-rule", "bundle.wrong_condition", "this method takes no such condition", place
    )


def _issue(code: IssueType, reason: str, text: str, place: str) -> Issue:
    return Issue(code, reason, text, (place,))
