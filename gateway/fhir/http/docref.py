"""`DocumentReference/$docref` (US Core 6.1): a patient's stored documents, by type and date."""

from typing import Final

from client.fhir_json import Number
from gateway.fhir.http.context import RequestContext, Resource
from gateway.fhir.http.inputs import Inputs
from gateway.fhir.http.searches import search
from gateway.fhir.model.outcome import problem

_SUMMARY_OF_CARE: Final = "http://loinc.org|34133-9"
"""The default document type for `$docref`."""


async def docref(context: RequestContext) -> Resource:
    """Handles `DocumentReference/$docref` (US Core 6.1), which finds a patient's documents by type
    and date. Without `start` and `end`, returns the most recent current document."""
    inputs = await Inputs.of(context, ("patient", "start", "end", "type", "on-demand", "profile"))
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
        return await search(context, ["DocumentReference"], pairs + period)
    latest = await search(context, ["DocumentReference"], [*pairs, ("_count", "1")])
    total = Number("0" if latest.get("total") == Number("0") else "1")
    return {**latest, "total": total, "link": inputs.links(None)}
