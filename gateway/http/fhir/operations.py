"""The capability statement and the read-only operations, such as `$everything`."""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from aiohttp import web

from chain.exact_json import Number, Value, canonical
from gateway.fhir.capability import capability_statement
from gateway.fhir.names import Resource
from gateway.fhir.outcome import ISSUES_MAX, FhirProblem, Issue, outcome, problem
from gateway.fhir.search.parameters import ID, LAST_UPDATED, TYPES, Parameter, parameters_of
from gateway.fhir.supported import SUPPORTED, known_type
from gateway.fhir.validation import validate as fault_of
from gateway.http.fhir.context import RequestContext, as_resource, base_of, compressed, raw_response
from gateway.http.fhir.inputs import inputs_of
from gateway.http.fhir.negotiation import accepts_gzip, check_format
from gateway.index.search.conditions import leads_to
from gateway.repository import everything
from gateway.repository.ledger_resources import LEDGER_TYPES
from gateway.repository.summary.operation import summary
from node.api.auth.apps import AUTHORIZE_PATH
from node.api.server.calls import Call

STATEMENT_DATE: Final = "2027-01-06"
"""The date on which the capability statement last changed."""
_MODES: Final = frozenset({"create", "update", "delete"})
_SUMMARY_OF_CARE: Final = "http://loinc.org|34133-9"
"""The default document type for `$docref`: the LOINC code for a summary of care."""


async def metadata(call: Call) -> web.Response:
    """Handles `GET metadata`, which needs no token."""
    check_format(call.request)
    base, endpoint = base_of(call), call.api.token_endpoint(call.request)
    authorize, cors = call.api.base_url(call.request) + AUTHORIZE_PATH, bool(call.api.cors_origins)
    plain, packed = await call.backend.in_thread(
        lambda: _statement(base, endpoint, authorize, call.backend.version, cors=cors)
    )
    if accepts_gzip(call.request):
        return raw_response(packed, headers={"Vary": "Accept-Encoding", "Content-Encoding": "gzip"})
    return raw_response(plain, headers={"Vary": "Accept-Encoding"})


@lru_cache(maxsize=16)
def _statement(
    base: str, token_endpoint: str, authorization_endpoint: str, version: str, *, cors: bool
) -> tuple[bytes, bytes]:
    """Returns the CapabilityStatement as (JSON, gzipped JSON), cached since anyone can fetch it."""
    parameters = {name: _parameters(name) for name in SUPPORTED}
    includes = {
        name: [f"{name}:{parameter.name}" for parameter in found if parameter.kind == "reference"]
        for name, found in parameters.items()
    }
    stored = sorted(SUPPORTED.keys() - LEDGER_TYPES)
    links = [
        (name, parameter)
        for name in stored
        for parameter in parameters[name]
        if parameter.kind == "reference"
    ]
    reverse_includes = {
        name: ["Provenance:target"]
        + [f"{source}:{parameter.name}" for source, parameter in links if leads_to(parameter, name)]
        for name in stored
    }
    statement = capability_statement(
        parameters,
        base=base,
        version=version,
        token_endpoint=token_endpoint,
        authorization_endpoint=authorization_endpoint,
        cors=cors,
        date=STATEMENT_DATE,
        includes=includes,
        reverse_includes=reverse_includes,
    )
    plain = canonical(statement)
    return plain, compressed(plain)


def _parameters(resource_type: str) -> Sequence[Parameter]:
    own = parameters_of(resource_type) if resource_type in TYPES else {}
    return [ID, LAST_UPDATED, *(own[name] for name in sorted(own))]


async def validate(context: RequestContext) -> Resource:
    """Handles `POST Type/$validate`. Validation issues are a normal response, not an error."""
    resource_type = known_type(context.call.arguments["type"])
    mode = _mode(context)
    sent = await context.body(lambda body: as_resource(body, resource_type, "Parameters"))
    resource = sent
    if sent["resourceType"] == "Parameters" and resource_type != "Parameters":
        resource, mode = _from_parameters(sent, mode)
    if resource.get("resourceType") != resource_type:
        wrong = Issue(
            "structure",
            "fhir.wrong_type",
            "the resource type does not match the URL",
            ("resourceType",),
        )
        return outcome([wrong])
    error = await context.in_thread(lambda: fault_of(resource))
    issues = list(error.issues) if error is not None else []
    if mode == "update" and "id" not in resource:
        issues.append(
            Issue("required", "fhir.no_id", "an update needs an id", (f"{resource_type}.id",))
        )
    return outcome(issues[:ISSUES_MAX])


def _mode(context: RequestContext) -> str:
    mode = "create"
    for name, value in context.query:
        if name == "profile":
            raise _unsupported_profile()
        if name != "mode" or value not in _MODES:
            raise problem(
                400,
                "fhir.wrong_mode",
                "expected mode=create, update or delete",
                "http.mode" if name == "mode" else "http.query",
                code="value",
            )
        mode = value
    return mode


def _from_parameters(parameters: Resource, mode: str) -> tuple[Resource, str]:
    found: Value = None
    members = parameters.get("parameter")
    if not isinstance(members, list):
        members = []
    for index, parameter in enumerate(members):
        match parameter:
            case {"name": "resource", "resource": inner}:
                found = inner
            case {"name": "mode", "valueCode": str(code)} if code in _MODES:
                mode = code
            case {"name": "profile"}:
                raise _unsupported_profile()
            case _:
                raise problem(
                    400,
                    "fhir.wrong_parameter",
                    "expected resource, mode or profile",
                    f"Parameters.parameter[{index}]",
                    code="structure",
                )
    if not isinstance(found, dict):
        raise problem(
            400,
            "fhir.no_resource",
            "the resource parameter is required",
            "Parameters.parameter",
            code="required",
        )
    return found, mode


def _unsupported_profile() -> FhirProblem:
    return problem(
        400,
        "fhir.profile",
        "profiles are not supported; resources are validated against base FHIR R4",
        "http.profile",
        code="not-supported",
    )


async def patient_everything(context: RequestContext) -> Resource:
    """Handles `Patient/{id}/$everything`."""
    inputs = await inputs_of(context, everything.PARAMETERS)
    return await everything.everything(context.repository, context.call.arguments["id"], inputs)


async def patient_summary(context: RequestContext) -> Resource:
    """Handles `Patient/{id}/$summary` and `Patient/$summary?identifier=…`."""
    fhir_id = context.call.arguments.get("id")
    inputs = await inputs_of(context, ["profile"] if fhir_id else ["profile", "identifier"])
    return await summary(context.repository, fhir_id, inputs.values)


async def docref(context: RequestContext) -> Resource:
    """Handles `DocumentReference/$docref` (US Core 6.1), which finds a patient's documents by type
    and date. Without `start` and `end`, returns the most recent current document."""
    inputs = await inputs_of(context, ("patient", "start", "end", "type", "on-demand", "profile"))
    values = inputs.values
    if "patient" not in values:
        text = "the patient parameter is required"
        raise problem(400, "fhir.wrong_parameter", text, "http.patient", code="required")
    if values.get("on-demand", "false") != "false" or "profile" in values:
        raise problem(
            400,
            "search.unsupported",
            "documents cannot be generated on demand or selected by profile",
            "http.query",
            code="not-supported",
            fix="remove the on-demand and profile parameters",
        )
    pairs = [
        ("patient", values["patient"]),
        ("type", values.get("type", _SUMMARY_OF_CARE)),
        ("status", "current"),
        ("_sort", "-date"),
    ]
    period = [
        ("period", prefix + values[name])
        for name, prefix in (("start", "ge"), ("end", "le"))
        if inputs.date(name) is not None
    ]
    if period:
        return await context.repository.search(["DocumentReference"], pairs + period)
    latest = await context.repository.search(["DocumentReference"], [*pairs, ("_count", "1")])
    total = Number("0" if latest.get("total") == Number("0") else "1")
    return {**latest, "total": total, "link": inputs.links(None)}
