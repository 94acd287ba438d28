"""The search and history interactions (FHIR R4 §3.1.1, §3.1.0.12)."""

from collections.abc import Sequence

from gateway.fhir.identity import ID
from gateway.fhir.names import Resource
from gateway.fhir.outcome import problem
from gateway.fhir.r4 import R4
from gateway.fhir.search.parameters import find_parameter
from gateway.fhir.supported import SUPPORTED, check_interaction, known_type
from gateway.http.fhir.context import RequestContext
from gateway.http.fhir.inputs import inputs_of
from gateway.http.fhir.reads import type_and_id
from gateway.repository import history
from gateway.repository.ledger_resources import LEDGER_TYPES


async def search_type(context: RequestContext) -> Resource:
    """Handles `GET Type?…` and `POST Type/_search`, which keeps parameters out of proxy logs."""
    resource_type = known_type(context.call.arguments["type"])
    return await context.repository.search([resource_type], await context.form())


async def search_system(context: RequestContext) -> Resource:
    """Handles a search of the types in `_type`, or of all types that the caller may search."""
    types, pairs = _without_types(await context.form())
    return await context.repository.search(types or searchable_types(context), pairs)


async def search_compartment(context: RequestContext) -> Resource:
    """Handles `GET Patient/id/Type` and `GET Patient/id/*` as a search by `patient`."""
    arguments, pairs = context.call.arguments, await context.form()
    if arguments.get("compartment", "Patient") != "Patient" or not ID.match(arguments["id"]):
        raise problem(404, "fhir.unknown_compartment", "Patient/[id] expected", "http.url")
    if "type" in arguments:
        types = [known_type(arguments["type"])]
    else:
        types, pairs = _without_types(pairs)
        types = types or searchable_types(context, "patient")
    name = _patient_parameter(types[0]) if len(types) == 1 else "patient"
    if not all(find_parameter(searched_type, name) for searched_type in types):
        text = "a requested type cannot be searched by patient, or must be searched by itself"
        raise problem(400, "search.unsupported", text, "http.type", code="not-supported")
    patient = arguments["id"] if name == "_id" else f"Patient/{arguments['id']}"
    return await context.repository.search(types, [(name, patient), *pairs])


async def instance_history(context: RequestContext) -> Resource:
    """Handles `GET Type/id/_history`."""
    resource_type, fhir_id = type_and_id(context)
    check_interaction(resource_type, "history-instance", "http.type")
    inputs = await inputs_of(context, history.PARAMETERS)
    return await context.repository.history([resource_type], fhir_id, inputs)


async def type_history(context: RequestContext) -> Resource:
    """Handles `GET Type/_history` and `GET _history`."""
    if "type" in context.call.arguments:
        types = [known_type(context.call.arguments["type"])]
        check_interaction(types[0], "history-type", "http.type")
    else:
        types = searchable_types(context)
    inputs = await inputs_of(context, history.PARAMETERS)
    return await context.repository.history(types, None, inputs)


def _patient_parameter(resource_type: str) -> str:
    """Returns the search parameter that links a type to its patient. Types without `patient` use
    the parameter from R4's patient compartment definition."""
    if resource_type == "Patient":
        return "_id"
    including = R4.resources[resource_type].compartment
    return including[0] if including and not find_parameter(resource_type, "patient") else "patient"


def searchable_types(context: RequestContext, parameter: str = "_id") -> list[str]:
    """Returns the resource types that support the search `parameter` and that the caller may
    search, except Consent, AuditEvent and Provenance. Raises `FhirProblem` (403) if there are none.
    """
    types = [
        name
        for name, support in SUPPORTED.items()
        if support.allows("search-type") and name not in LEDGER_TYPES
        if context.caller.may("s", name) and find_parameter(name, parameter)
    ]
    if not types:
        context.caller.require("s", "*", "http.url")
    return types


def _without_types(pairs: Sequence[tuple[str, str]]) -> tuple[list[str], list[tuple[str, str]]]:
    named = (
        type_name
        for name, value in pairs
        if name == "_type" and value
        for type_name in value.split(",")
    )
    types = [known_type(type_name, "http._type") for type_name in dict.fromkeys(named)]
    return types, [pair for pair in pairs if pair[0] != "_type"]
