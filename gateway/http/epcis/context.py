"""The context of an EPCIS request: header negotiation, the gateway, and response building.

Versions, extensions and formats are negotiated with `GS1-…` headers (EPCIS 2.0 §12.2 to §12.5).
Responses other than shipment files are `application/json` or `application/ld+json`.
"""

import operator
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, cast, get_args

from aiohttp import web

from chain.exact_json import Value, canonical, parse
from chain.types import MILLISECONDS_MAX
from client.capture.planning import CaptureOptions
from client.event_capture import Visibility
from gateway.core.chain import Chain
from gateway.epcis.model import names
from gateway.epcis.model.documents import EPC_FORMATS, MEDLOCK_NAMESPACE, MEDLOCK_PREFIX, EpcFormat
from gateway.epcis.model.query import QueryContext
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.service.jobs import Behaviour
from gateway.epcis.service.supply import Supply
from gateway.http.app_keys import CHAIN, EVENT_INDEX_STATUS, SUPPLY
from gateway.http.fhir.negotiation import accepts
from node.api.server.bodies import in_utf8, read_bounded
from node.api.server.calls import Call
from supply.epcis.reader import epoch_ms

BASE: Final = "/epcis"
JSON: Final = "application/json"
LD_JSON: Final = "application/ld+json"
XML: Final = "application/xml"
JSON_TYPES: Final = (JSON, LD_JSON)
VERSION: Final = "2.0"
VERSION_HEADERS: Final = {
    "GS1-EPCIS-Version": VERSION,
    "GS1-CBV-Version": VERSION,
    "GS1-Extensions": f"{MEDLOCK_PREFIX}={MEDLOCK_NAMESPACE}",
}
"""The EPCIS and CBV version headers, included in every response that has a body."""
EPC_FORMAT_DEFAULT: Final[EpcFormat] = "Always_GS1_Digital_Link"
"""The EPC format used without a `GS1-EPC-Format` header, per the standard's OpenAPI document."""
PATIENT_HEADER: Final = "Medlock-Patient"
FINAL_HEADER: Final = "Medlock-Final"
CHECK_HEADER: Final = "Medlock-Check"
NO_PATIENT_HEADER: Final = "Medlock-No-Patient"
DUE_HEADER: Final = "Medlock-Due"
INTAKE_HEADER: Final = "Medlock-Intake"
PATIENT_CHARACTERS_MAX: Final = 256
VISIBILITY_HEADER: Final = "Medlock-Visibility"
EXTENSIONS_MAX: Final = 64
_EXTENSION: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_.-]{0,63})=(\S{1,512})\Z")
_SUPPORTED_VERSION: Final = (2, 0)
_FITS: Final[Mapping[str, Callable[[tuple[int, int], tuple[int, int]], bool]]] = {
    "Version": operator.eq,
    "Min": operator.le,
    "Max": operator.ge,
}
_VERSION: Final = re.compile(r"(\d{1,4})(?:\.(\d{1,4}))?(?:\.\d{1,4})?\Z")
QUERY_BYTES_MAX: Final = 1 << 16
"""Maximum size of a named query or subscription request."""
PAGE_MAX: Final = 1_000
"""Maximum number of items per page of a list."""
PAGE_DEFAULT: Final = 30


@dataclass(frozen=True, slots=True)
class RequestContext:
    """An EPCIS request whose headers have been validated."""

    call: Call
    chain: Chain
    supply: Supply
    epc_format: EpcFormat
    prefixes: Mapping[str, str]

    @property
    def request(self) -> web.Request:
        return self.call.request

    @property
    def base(self) -> str:
        """The base URL for links in responses. It uses only this node's configured host names."""
        return f"{self.call.api.base_url(self.call.request)}{BASE}"

    @property
    def caller(self) -> bytes:
        return self.call.authenticated.principal

    @property
    def query_context(self) -> QueryContext:
        return QueryContext(datetime.fromtimestamp(self.now_ms / 1_000, UTC).year, self.prefixes)

    @property
    def declared_prefixes(self) -> names.Prefixes:
        """The JSON-LD prefixes in the request's `GS1-Extensions` header, except standard ones."""
        standard = names.STANDARD_PREFIXES
        return {name: at for name, at in self.prefixes.items() if standard.get(name) != at}

    @property
    def now_ms(self) -> int:
        return self.chain.clock.wall_ms()

    @property
    def query(self) -> list[tuple[str, str]]:
        return list(self.request.query.items())

    def reserve(self, size: int) -> None:
        """Reserves memory for the response. Raises an error if there is none, or no caller."""
        self.call.held_response.reserve(size)

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self.chain.in_thread(work)

    async def document(self) -> dict[str, Value]:
        """Reads the request body, which must be a small JSON object."""
        raw = await read_bounded(self.request, JSON_TYPES, QUERY_BYTES_MAX)
        value = await self.in_thread(lambda: parse(in_utf8(self.request, raw)))
        if not isinstance(value, dict):
            raise EpcisProblem(
                400,
                "ValidationException",
                "epcis.not_an_object",
                "expected a JSON object",
                field="body",
            )
        return value

    def behaviour(self) -> Behaviour:
        """Returns what to do if an event cannot be captured, from the `GS1-Capture-Error-Behaviour`
        header: reject its whole transaction (`rollback`, the default) or skip it (`proceed`)."""
        requested = self.request.headers.get("GS1-Capture-Error-Behaviour", "rollback").strip()
        if requested not in get_args(Behaviour):
            raise _wrong_header("GS1-Capture-Error-Behaviour", "rollback or proceed")
        return cast("Behaviour", requested)

    def capture_options(self) -> CaptureOptions:
        """Parses the request headers that set capture options, such as the patient to whom goods
        are dispensed and who may decrypt the events."""
        patient, no_patient = self._patient(), self._flag(NO_PATIENT_HEADER)
        if no_patient and patient is not None:
            raise _wrong_header(NO_PATIENT_HEADER, f"false, because {PATIENT_HEADER} is given")
        return CaptureOptions(
            binding=self.supply.binding,
            visibility=self._visibility(),
            patient=patient,
            no_patient=no_patient,
            intake=self._flag(INTAKE_HEADER),
            due_ms=self._due_ms(),
            final=self._flag(FINAL_HEADER),
            check=self._flag(CHECK_HEADER),
            chose_visibility=VISIBILITY_HEADER in self.request.headers,
        )

    def _due_ms(self) -> int | None:
        text = self.request.headers.get(DUE_HEADER)
        if text is None:
            return None
        due_ms = epoch_ms(text.strip())
        if due_ms is None or not 0 <= due_ms <= MILLISECONDS_MAX:
            raise _wrong_header(DUE_HEADER, "a time with a UTC offset, like 2026-12-31T12:00:00Z")
        return due_ms

    def _flag(self, header: str) -> bool:
        value = self.request.headers.get(header, "false").strip()
        if value not in {"true", "false"}:
            raise _wrong_header(header, "true or false")
        return value == "true"

    def _visibility(self) -> Visibility:
        requested = self.request.headers.get(VISIBILITY_HEADER, self.supply.visibility).strip()
        if requested not in get_args(Visibility):
            raise _wrong_header(VISIBILITY_HEADER, " or ".join(get_args(Visibility)))
        return cast("Visibility", requested)

    def _patient(self) -> str | None:
        """Returns the `Medlock-Patient` header: the organization's own ID for the patient."""
        if (name := self.request.headers.get(PATIENT_HEADER)) is None:
            return None
        if not 0 < len(name) <= PATIENT_CHARACTERS_MAX:
            raise _wrong_header(PATIENT_HEADER, f"1 to {PATIENT_CHARACTERS_MAX} characters")
        raw = name.encode(errors="surrogateescape")
        try:
            return raw.decode()
        except UnicodeDecodeError:  # Browsers and many libraries send headers in Latin-1.
            return raw.decode("latin-1")


def served(
    work: Callable[[RequestContext], Awaitable[web.StreamResponse]], media_types: Sequence[str]
) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Wraps the EPCIS handler `work` so that it runs only after the request's `Accept` and `GS1-…`
    headers have been validated. `media_types` are the formats that it can respond in."""
    accepted = frozenset({*media_types, "application/*", "*/*"})

    async def respond(call: Call) -> web.StreamResponse:
        request = call.request
        if not accepts(request, accepted):
            raise EpcisProblem(
                406,
                "NotAcceptableException",
                "http.not_acceptable",
                "the response is not available in an accepted format",
                field="header.accept",
                fix=f"accept {' or '.join(media_types)}",
            )
        _check_versions(request)
        negotiated = _epc_format(request), _extensions(request)
        await request.app[SUPPLY].load()
        if request.method == "GET":
            await request.app[EVENT_INDEX_STATUS].wait_until_resumed()
        return await work(
            RequestContext(call, request.app[CHAIN], request.app[SUPPLY], *negotiated)
        )

    return respond


def json_response(
    context: RequestContext,
    document: Value,
    status: int = 200,
    headers: Mapping[str, str] | None = None,
) -> web.Response:
    """Returns a response with `document` as its body, in the client's preferred media type."""
    return web.Response(
        status=status,
        body=canonical(document),
        headers={
            **VERSION_HEADERS,
            "GS1-EPC-Format": context.epc_format,
            **(headers or {}),
            "Content-Type": _media_type(context.request),
        },
    )


def _media_type(request: web.Request) -> str:
    return LD_JSON if LD_JSON in request.headers.get("Accept", "") else JSON


def _check_versions(request: web.Request) -> None:
    """Raises `EpcisProblem` (406) unless the client accepts version 2.0 of EPCIS and the CBV."""
    for standard in ("EPCIS", "CBV"):
        for suffix, fits in _FITS.items():
            header = f"GS1-{standard}-{suffix}"
            text = request.headers.get(header)
            if text is not None and not fits(_version(header, text), _SUPPORTED_VERSION):
                raise EpcisProblem(
                    406,
                    "NotAcceptableException",
                    "epcis.version",
                    f"only version {VERSION} is supported",
                    field=f"header.{header.lower()}",
                    headers=VERSION_HEADERS,
                )


def _version(header: str, text: str) -> tuple[int, int]:
    found = _VERSION.match(text.strip())
    if found is None:
        raise _wrong_header(header, "a version such as 2.0")
    return int(found[1]), int(found[2] or 0)


def _epc_format(request: web.Request) -> EpcFormat:
    requested = request.headers.get("GS1-EPC-Format", EPC_FORMAT_DEFAULT).strip()
    if requested not in EPC_FORMATS:
        raise _wrong_header("GS1-EPC-Format", " or ".join(EPC_FORMATS))
    if requested == "No_Preference":
        return "Never_Translates"
    return cast("EpcFormat", requested)


def _extensions(request: web.Request) -> dict[str, str]:
    """Returns the standard JSON-LD prefixes and those in the `GS1-Extensions` request header."""
    declared = dict(names.STANDARD_PREFIXES)
    items = [
        declaration.strip()
        for line in request.headers.getall("GS1-Extensions", [])
        for declaration in line.split(",")
        if declaration.strip()
    ]
    for declaration in items:
        found = _EXTENSION.match(declaration)
        if found is None or len(items) > EXTENSIONS_MAX:
            raise _wrong_header("GS1-Extensions", "comma-separated PREFIX=NAMESPACE pairs")
        declared[found[1]] = found[2]
    return declared


def _wrong_header(header: str, expected: str) -> EpcisProblem:
    return EpcisProblem(
        400,
        "ValidationException",
        "epcis.wrong_header",
        f"expected {expected}",
        field=f"header.{header.lower()}",
    )
