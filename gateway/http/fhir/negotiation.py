"""Parses FHIR request headers: format, preferences, expected versions and purpose of use.

See FHIR R4 §3.1.0.1.9 (content types), §3.1.0.1.11 (Prefer) and §3.1.0.5 (version-aware updates).
Only JSON is supported; other formats are rejected before any work is done.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal, cast, get_args

from aiohttp import web

from gateway.fhir.identity import to_etag, to_version
from gateway.fhir.outcome import FhirProblem, problem
from ledger.schema.fields import Purpose

FHIR_JSON: Final = "application/fhir+json"
CONTENT_TYPE: Final = "application/fhir+json; charset=utf-8"
JSON_TYPES: Final = (FHIR_JSON, "application/json")
PURPOSE_HEADER: Final = "Purpose-Of-Use"
_CONDITIONS: Final = ("If-Match", "If-None-Exist", "If-None-Match", "If-Unmodified-Since")
DEFAULT_PURPOSE: Final[Purpose] = "TREAT"
FORMATS: Final = frozenset({"json", "application/json", FHIR_JSON, "application/fhir json"})
"""The accepted `_format` values. One has a space, because many clients do not escape `+`."""
_ACCEPTED: Final = frozenset({*JSON_TYPES, "application/*", "*/*"})
ReturnPreference = Literal["minimal", "representation", "OperationOutcome"]


@dataclass(frozen=True, slots=True)
class Prefer:
    """The parsed `Prefer` header. `returns` is what the response to a write should contain, or None
    if unspecified. If `lenient` is true, searches ignore unknown parameters. If `demo_wallet` is
    false, even a test network creates no keys for patients. If `person` is true, a Bundle says whom
    each Patient describes."""

    returns: ReturnPreference | None
    lenient: bool
    demo_wallet: bool
    person: bool


def check_format(request: web.Request) -> None:
    """Raises `FhirProblem` (406) unless the client accepts JSON."""
    requested = request.query.get("_format")
    if requested is not None:
        if requested.partition(";")[0].strip().lower() not in FORMATS:
            raise _not_acceptable("http._format")
        return
    if not accepts(request, _ACCEPTED):
        raise _not_acceptable("http.accept")


def accepts(request: web.Request, media_types: frozenset[str]) -> bool:
    """Returns whether the Accept header is empty or includes one of `media_types`."""
    weights = _weights(request, "Accept")
    return not weights or any(weights.get(media_type) for media_type in media_types)


def accepts_gzip(request: web.Request) -> bool:
    """Returns whether the client accepts a gzip response (RFC 9110 §12.5.3)."""
    weights = _weights(request, "Accept-Encoding")
    return weights.get("gzip", weights.get("*", 0)) > 0


def check_binary_format(request: web.Request) -> None:
    """Raises `FhirProblem` (406) if the client asks for a Binary in an unsupported FHIR format."""
    named = _weights(request, "Accept")
    if "_format" in request.query or all("fhir" in media_type for media_type in named):
        check_format(request)


def wants_resource(request: web.Request, media_type: str) -> bool:
    """Returns whether the client wants a Binary as FHIR JSON rather than raw bytes (FHIR R4,
    binary.html#rest). `media_type` is the type of the raw bytes."""
    weights = _weights(request, "Accept")
    own = media_type.partition(";")[0].strip().lower()
    weight = max(
        weights.get(media_type, 0)
        for media_type in JSON_TYPES
        if media_type == FHIR_JSON or media_type != own
    )
    return "_format" in request.query or (weight > 0 and weight >= weights.get(own, 0))


def _weights(request: web.Request, header: str) -> dict[str, float]:
    """Returns each value in the header with its quality weight (RFC 9110 §12.4.2)."""
    weights: dict[str, float] = {}
    for item in ",".join(request.headers.getall(header, [])).split(","):
        name, *parameters = (part.strip().lower() for part in item.split(";"))
        given = [
            parameter[2:]
            for parameter in parameters
            if re.fullmatch(r"q=[01](\.[0-9]*)?", parameter)
        ]
        if name:
            weights[name] = max(weights.get(name, 0), float(given[0]) if given else 1)
    return weights


def prefer_of(request: web.Request) -> Prefer:
    """Parses the `Prefer` header, ignoring unknown preferences (RFC 7240)."""
    named: dict[str, str] = {}
    for line in request.headers.getall("Prefer", []):
        for preference in re.split("[,;]", line):
            name, _, value = preference.partition("=")
            named.setdefault(name.strip().lower(), value.strip().strip('"'))
    returns = named.get("return")
    known = {word.lower(): word for word in get_args(ReturnPreference)}
    chosen = None if returns is None else known.get(returns.lower())
    return Prefer(
        cast("ReturnPreference | None", chosen),
        named.get("handling", "").lower() == "lenient",
        "no-demo-wallet" not in named,
        "person" in named,
    )


def purpose_of(request: web.Request) -> Purpose:
    """Returns the request's purpose of use. Raises `FhirProblem` (400) if it is unknown."""
    requested = request.headers.getall(PURPOSE_HEADER, [])
    if not requested:
        return DEFAULT_PURPOSE
    purposes: Mapping[str, Purpose] = {purpose: purpose for purpose in get_args(Purpose)}
    if len(requested) > 1 or requested[0].strip() not in purposes:
        raise problem(
            400,
            "http.purpose",
            "unknown purpose of use",
            f"http.{PURPOSE_HEADER.lower()}",
            code="value",
            fix=f"send exactly one of {', '.join(purposes)}",
        )
    return purposes[requested[0].strip()]


def check_conditions(request: web.Request, obeyed: str = "") -> None:
    """Raises `FhirProblem` (400) if a write has another condition than the header `obeyed`."""
    for header in _CONDITIONS:
        if header != obeyed and header in request.headers:
            text = f"this write cannot obey the header {header}"
            fix = "use If-None-Exist with a create, and If-Match with an update or a deletion"
            place = f"http.{header.lower()}"
            raise problem(400, "http.condition", text, place, code="not-supported", fix=fix)


def if_match(request: web.Request) -> int | None:
    """Returns the version in `If-Match`, or None if the header is missing or `*`."""
    found = _versions(request, "If-Match")
    if found is None:
        return None
    if len(found) != 1:
        raise _wrong_etag("http.if-match")
    return found[0]


def if_none_match(request: web.Request) -> tuple[int, ...]:
    """Returns the versions in `If-None-Match`. Accepts a bare number, which fhirpy sends."""
    bare = to_version(request.headers.get("If-None-Match", ""))
    return (bare,) if bare else _versions(request, "If-None-Match") or ()


def if_none_exist(request: web.Request) -> str | None:
    """Returns the `If-None-Exist` header. Raises `FhirProblem` (400) if it is not UTF-8."""
    condition = request.headers.get("If-None-Exist")
    # aiohttp turns each byte that is not UTF-8 into a lone surrogate.
    if condition is not None and re.search("[\udc80-\udcff]", condition):
        raise problem(
            400,
            "search.not_utf8",
            "If-None-Exist is not valid UTF-8",
            "http.if-none-exist",
            code="value",
            fix="percent-encode the condition as UTF-8, as in a URL",
        )
    return condition


def version_in(text: str, expression: str) -> int:
    """Returns the version in the ETag `text`. Raises `FhirProblem` (400) if it is malformed."""
    found = to_etag(text.strip())
    if found is None:
        raise _wrong_etag(expression)
    return found


def _versions(request: web.Request, header: str) -> tuple[int, ...] | None:
    lines = request.headers.getall(header, [])
    if not lines or [line.strip() for line in lines] == ["*"]:
        return None
    expression = f"http.{header.lower()}"
    return tuple(version_in(tag, expression) for line in lines for tag in line.split(","))


def _wrong_etag(expression: str) -> FhirProblem:
    return problem(400, "http.etag", 'expected an ETag such as W/"3"', expression, code="value")


def _not_acceptable(expression: str) -> FhirProblem:
    return problem(
        406,
        "http.not_acceptable",
        "only JSON is supported",
        expression,
        fix=f"send Accept: {FHIR_JSON}",
    )
