"""Asks other hospitals for a person, through the gateway of the caller's organization."""

from collections.abc import Sequence
from dataclasses import dataclass

from chain.exact_json import Value, canonical
from client.errors import UsageError
from client.transport import Request, Transport
from ledger.schema.discovery import Grade
from ledger.schema.fields import Purpose


@dataclass(frozen=True, slots=True)
class FoundPatient:
    """The pseudonym of a `patient` of `member` who may be the person."""

    patient: bytes
    member: str
    grade: Grade


@dataclass(frozen=True, slots=True)
class Found:
    """The `hits`, best first. The `missing` members did not answer, and may know the person.
    `warnings` say why else the person may not have been found."""

    hits: tuple[FoundPatient, ...]
    missing: tuple[str, ...]
    warnings: tuple[str, ...] = ()


async def find_patient(
    transport: Transport, resource: Value, purpose: Purpose, members: Sequence[str]
) -> Found:
    """Posts `Patient/$match`. It is sent once, because every question is logged and counted."""
    if isinstance(members, str):
        raise UsageError("match.members", "members must be a list", 'pass members=["hospital-a"]')
    parameters: list[Value] = [{"name": "resource", "resource": resource}]
    parameters += [{"name": "member", "valueString": member} for member in members]
    body = canonical({"resourceType": "Parameters", "parameter": parameters})
    headers = {"Content-Type": "application/fhir+json", "Purpose-Of-Use": purpose}
    request = Request("POST", "/fhir/R4/Patient/$match", {}, body, headers, once=True)
    hits, missing, warnings = [], [], []
    for entry in (await transport.call(request)).document().get("entry", ()):
        found, search = entry["resource"], entry["search"]
        if search["mode"] == "match":
            member = found["managingOrganization"]["identifier"]["value"]
            grade = search["extension"][0]["valueCode"]
            hits.append(FoundPatient(bytes.fromhex(found["id"]), member, grade))
        else:
            for issue in found["issue"]:
                if "extension" in issue:
                    missing.append(issue["extension"][0]["valueIdentifier"]["value"])
                else:
                    warnings.append(issue["details"]["text"])
    return Found(tuple(hits), tuple(missing), tuple(warnings))
