"""Reads the parameters of operations and history from a URL or a Parameters resource."""

from collections.abc import Collection
from typing import Final

from chain.exact_json import Number, Value, canonical
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.query import PARAMETERS_MAX, QUERY_CHARACTERS_MAX
from gateway.http.fhir.context import RequestContext, as_resource
from gateway.http.fhir.reads import unknown_parameter
from gateway.repository.inputs import Inputs

_LISTS: Final = frozenset({"_type", "_typeFilter", "type", "profile"})
"""Parameters that may be repeated, which is equivalent to a comma-separated list."""


async def inputs_of(context: RequestContext, known: Collection[str]) -> Inputs:
    """Reads an operation's parameters from the URL and a posted Parameters resource, rejecting
    names not in `known`."""
    pairs = context.query
    if context.has_body:
        pairs += await context.body(_posted)
    if sum(len(value) for _, value in pairs) > QUERY_CHARACTERS_MAX:
        raise _wrong_parameter(f"the parameters exceed {QUERY_CHARACTERS_MAX} characters")
    values: dict[str, str] = {}
    for name, value in (pair for pair in pairs if pair[1]):
        if name not in known:
            raise unknown_parameter()
        if name in values and name not in _LISTS:
            raise problem(400, "search.repeated", "repeated parameter", f"http.{name}")
        values[name] = f"{values[name]},{value}" if name in values else value
    return Inputs(context.repository, context.path, values)


def _posted(body: Value) -> list[tuple[str, str]]:
    sent = as_resource(body, "Parameters").get("parameter", [])
    if not isinstance(sent, list) or len(sent) > PARAMETERS_MAX:
        raise _wrong_parameter(f"expected a list of at most {PARAMETERS_MAX} parameters")
    return [_pair(parameter) for parameter in sent]


def _pair(parameter: Value) -> tuple[str, str]:
    members = parameter if isinstance(parameter, dict) else {}
    name = members.get("name")
    values = [value for key, value in members.items() if key.startswith("value")]
    if not isinstance(name, str) or len(values) != 1:
        raise _wrong_parameter("each parameter needs a name and exactly one value")
    return name, _as_query_value(values[0])


def _as_query_value(value: Value) -> str:
    match value:
        case str(text) | {"reference": str(text)}:
            return text
        case Number() | bool():
            return canonical(value).decode()
        case {"system": str(system), "code": str(code)} | {
            "system": str(system),
            "value": str(code),
        }:
            return f"{system}|{code}"
        case {"coding": list(codings)}:
            return ",".join(map(_as_query_value, codings))
    raise _wrong_parameter("expected a primitive value, a reference, or codes with a system")


def _wrong_parameter(text: str) -> FhirProblem:
    return problem(400, "fhir.wrong_parameter", text, "Parameters.parameter", code="structure")
