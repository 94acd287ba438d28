"""Lets a privacy officer search AuditEvents by record number, although they may read no Patient.

The lookup ties a number to a pseudonym, so it enters that patient's access log before it returns.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from gateway.fhir.outcome import problem
from gateway.fhir.search.operands import split, unescape
from gateway.records.permissions import Requester
from gateway.repository.context import Context

_BY_NUMBER: Final = frozenset(
    {"patient.identifier", "patient:Patient.identifier", "patient:identifier"}
)
_PLACE: Final = "http.patient"


async def with_pseudonyms(
    context: Context, pairs: Iterable[tuple[str, str]]
) -> list[tuple[str, str]]:
    """Returns the search parameters `pairs` with each record number replaced by its patient. The
    links to further pages therefore have no number, and need no second lookup."""
    replaced = []
    for name, value in pairs:
        if name in _BY_NUMBER and value:
            patient = await _look_up(context, value)
            replaced.append(("patient", patient.hex()))
        else:
            replaced.append((name, value))
    return replaced


async def _look_up(context: Context, text: str) -> bytes:
    context.caller.require("s", "AuditEvent", "http.type")
    store, parts = context.store, [unescape(part) for part in split(text, "|")]
    if len(split(text, ",")) > 1 or parts[2:] or not all(parts):
        cause = "expected one record number, as value or system|value"
        raise problem(400, "fhir.wrong_parameter", cause, _PLACE, code="value")
    await store.index_status.wait_until_current(by_patient=True)
    patients = await context.in_thread(partial(store.known_patients.with_value, *reversed(parts)))
    if not patients:
        cause = "no patient of this organization has this record number"
        fix = "check the number, or name its system as system|value"
        raise problem(404, "patient.unknown", cause, _PLACE, fix=fix)
    if len(patients) > 1:
        cause = "several patients have this record number"
        fix = "name its system as system|value, or use another of the patient's numbers"
        raise problem(412, "condition.several", cause, _PLACE, fix=fix)
    patient = patients.pop()
    await store.reader.look_up(Requester(context.requester.principal, "HOPERAT"), [patient])
    return patient
