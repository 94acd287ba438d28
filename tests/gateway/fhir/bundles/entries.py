"""Builds the entries of imported bundles and inspects the results."""

from typing import Any


def to(name: str, **more: str) -> dict[str, str]:
    return {"reference": name, **more}


def made(name: str, **more: Any) -> dict[str, Any]:
    kind, fhir_id = name.split("/")
    return {"resourceType": kind, "id": fhir_id, **more}


def prescription(name: str, subject: str, drug: str) -> Any:
    order = {"status": "draft", "intent": "order", "medicationReference": to(drug)}
    return made(f"MedicationRequest/{name}", subject=to(subject), **order)


def cycle(subject: str) -> list[Any]:
    kind = {"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "AMB"}
    visit = {"status": "finished", "class": kind, "diagnosis": [{"condition": to("Condition/c")}]}
    return [
        made("Encounter/e", subject=to(subject), **visit),
        made("Condition/c", subject=to(subject), encounter=to("Encounter/e")),
    ]


def deletions(*names: str) -> Any:
    entries = [{"request": {"method": "DELETE", "url": each}} for each in names]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries}
