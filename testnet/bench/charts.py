"""Makes up charts with the mix of resources that a hospital has: visits, findings and bills."""

import json
from collections.abc import Iterator, Mapping
from datetime import date, timedelta
from random import Random
from typing import Any, Final
from uuid import UUID

from client.transport import Request, Transport
from testnet.bench.gateway import BASE, HEADERS

type Resource = dict[str, Any]
LOINC: Final = "http://loinc.org"
SNOMED: Final = "http://snomed.info/sct"
UCUM: Final = "http://unitsofmeasure.org"
NUMBERS: Final = "urn:bench"
CODES: Final = 30
"""How many different codes each type has."""
LINKED: Final = (
    "Patient",
    "Encounter",
    "Condition",
    "Procedure",
    "MedicationRequest",
    "Observation",
    "DiagnosticReport",
    "Claim",
    "ExplanationOfBenefit",
)
"""Nine types, each of which refers only to earlier ones."""
VISIT: Final = (*LINKED[1:5], *("Observation",) * 10, *LINKED[6:])
KEYLESS: Final = {**HEADERS, "Prefer": "no-demo-wallet"}
"""A test network would otherwise derive a key for each new patient's wallet."""
_TERMINOLOGY: Final = "http://terminology.hl7.org/CodeSystem/"


class Charts:
    """Makes the same resources for the same `seed`."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)  # noqa: S311 - made-up data

    def chart(self, visits: int, **details: Any) -> bytes:
        """Returns a transaction with a new patient and their `visits`, of 17 resources each.
        `details` replace the Patient's elements."""
        links: dict[str, str] = {}
        entries = []
        for kind in ("Patient", *VISIT * visits):
            resource = self.resource(kind, links)
            if kind == "Patient":
                resource |= details
            links[kind] = UUID(int=self.random.getrandbits(128), version=4).urn
            request = {"method": "POST", "url": kind}
            entries.append({"fullUrl": links[kind], "resource": resource, "request": request})
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
        return json.dumps(bundle).encode()

    def resource(self, kind: str, links: Mapping[str, str]) -> Resource:
        """Returns a resource of one of the `LINKED` types. `links` has the references, by type."""
        if kind == "Patient":
            return self._patient()
        to = {name: {"reference": reference} for name, reference in links.items()}
        at = f"{self.day(2010)}T09:00:00Z"
        if kind in {"Claim", "ExplanationOfBenefit"}:
            return {"resourceType": kind, **self._bill(kind, to, at)}
        elements = {"resourceType": kind, "subject": to["Patient"], **self._finding(kind, to, at)}
        if kind != "Encounter" and "Encounter" in to:
            elements["encounter"] = to["Encounter"]
        return elements

    def day(self, first_year: int) -> str:
        return str(date(first_year, 1, 1) + timedelta(self.random.randrange(5_000)))

    def family(self) -> str:
        return f"Family{self.random.randrange(40):02}son"

    def code(self) -> str:
        return f"{1_000 + self.random.randrange(CODES)}"

    def _concept(self, system: str) -> Resource:
        code = self.code()
        display = f"A finding or service with the number {code}"
        return {"coding": [{"system": system, "code": code, "display": display}], "text": display}

    def _patient(self) -> Resource:
        number = self.random.getrandbits(60)
        address = {"line": [f"{number % 900} Main Street"], "city": f"Town {number % 20}"}
        return {
            "resourceType": "Patient",
            "identifier": [{"system": NUMBERS, "value": str(number)}],
            "name": [{"use": "official", "family": self.family(), "given": [f"Pat{number % 97}"]}],
            "telecom": [{"system": "phone", "value": f"555-{number % 10_000:04}", "use": "home"}],
            "gender": self.random.choice(("female", "male")),
            "birthDate": self.day(1960),
            "address": [address | {"postalCode": f"{number % 99:05}", "country": "US"}],
            "maritalStatus": _coded("v3-MaritalStatus", "M"),
        }

    def _finding(self, kind: str, to: Mapping[str, Resource], at: str) -> Resource:
        period = {"start": at, "end": at.replace("T09", "T10")}
        match kind:
            case "Encounter":
                setting = {"system": f"{_TERMINOLOGY}v3-ActCode", "code": "AMB"}
                visit = {"class": setting, "type": [self._concept(SNOMED)], "period": period}
                return visit | {"status": "finished"}
            case "Condition":
                return {
                    "clinicalStatus": _coded("condition-clinical", "active"),
                    "verificationStatus": _coded("condition-ver-status", "confirmed"),
                    "code": self._concept(SNOMED),
                    "onsetDateTime": at,
                    "recordedDate": at,
                }
            case "Procedure":
                done = {"code": self._concept(SNOMED), "performedPeriod": period}
                return done | {"status": "completed"}
            case "MedicationRequest":
                daily = {"repeat": {"frequency": 1, "period": 1, "periodUnit": "d"}}
                return {
                    "status": self.random.choice(("active", "stopped")),
                    "intent": "order",
                    "medicationCodeableConcept": self._concept("urn:bench:drug"),
                    "authoredOn": at,
                    "dosageInstruction": [{"sequence": 1, "timing": daily}],
                }
        result = {"status": "final", "code": self._concept(LOINC), "effectiveDateTime": at}
        if kind == "DiagnosticReport":
            return result | {"issued": at, "result": [to["Observation"]]}
        amount = round(self.random.uniform(1, 200), 1)
        return result | {
            "category": [_coded("observation-category", "laboratory")],
            "issued": at,
            "valueQuantity": {"value": amount, "unit": "mg/dL", "system": UCUM, "code": "mg/dL"},
        }

    def _bill(self, kind: str, to: Mapping[str, Resource], at: str) -> Resource:
        insurer = {"display": "An insurer"}
        bill = {
            "status": "active",
            "type": _coded("claim-type", "institutional"),
            "use": "claim",
            "patient": to["Patient"],
            "created": at,
            "provider": {"display": "A hospital"},
            "diagnosis": [{"sequence": 1, "diagnosisReference": to["Condition"]}],
            "insurance": [{"focal": True, "coverage": insurer}],
            "item": list(self._items(to, is_adjudicated=kind != "Claim")),
        }
        if kind == "Claim":
            insurance = [{"sequence": 1, "focal": True, "coverage": insurer}]
            return bill | {"priority": _coded("processpriority", "normal"), "insurance": insurance}
        return bill | {"insurer": insurer, "claim": to["Claim"], "outcome": "complete"}

    def _items(self, to: Mapping[str, Resource], *, is_adjudicated: bool) -> Iterator[Resource]:
        for sequence in (1, 2, 3):
            price = {"value": self.random.randrange(900), "currency": "USD"}
            item: Resource = {"sequence": sequence, "productOrService": self._concept(SNOMED)}
            item |= {"encounter": [to["Encounter"]], "net": price}
            if is_adjudicated:
                item["adjudication"] = [
                    {"category": _coded("adjudication", code), "amount": price}
                    for code in ("submitted", "eligible", "deductible", "copay", "benefit")
                ]
            yield item


def _coded(system: str, code: str) -> Resource:
    return {"coding": [{"system": _TERMINOLOGY + system, "code": code}]}


async def store_chart(
    transport: Transport, chart: bytes, headers: Mapping[str, str] = KEYLESS
) -> list[str]:
    """Posts a chart, and returns a reference to each of its resources. The Patient comes first."""
    response = await transport.call(Request("POST", BASE, {}, chart, headers))
    locations = (entry["response"]["location"] for entry in response.document()["entry"])
    return [location.partition("/_history")[0] for location in locations]
