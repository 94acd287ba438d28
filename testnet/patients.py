"""Generates the FHIR resources of a test network's fictitious patients.

The values depend only on a fixed seed. The dates count back from `now`, so they stay recent.
"""

import base64
import datetime as dt
import json
import random
import uuid
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

Resource = dict[str, Any]
_HL7: Final = "http://terminology.hl7.org/CodeSystem/"
_LOINC: Final = "http://loinc.org"
_SNOMED: Final = "http://snomed.info/sct"
_RXNORM: Final = "http://www.nlm.nih.gov/research/umls/rxnorm"
_HOSPITALS: Final = {"hospital-a": "Hospital A", "hospital-b": "Hospital B"}


class Person(NamedTuple):
    given: str
    family: str
    gender: str
    born: str
    hospital: str = "hospital-a"


PEOPLE: Final = (
    Person("Elena", "Marsh", "female", "1961-03-21"),
    Person("Tomas", "Novak", "male", "1978-11-02"),
    Person("Amara", "Diallo", "female", "1990-06-14"),
    Person("Peter", "Marsh", "male", "1957-08-30"),
    Person("Mei", "Tanaka", "female", "1984-01-09"),
    Person("Jonas", "Berg", "male", "1949-12-17"),
    Person("Jon", "Berg", "male", "1949-12-17"),  # registered twice by mistake
    Person("Priya", "Nair", "female", "1972-04-25", "hospital-b"),
    Person("Omar", "Haddad", "male", "1966-09-05", "hospital-b"),
    Person("Lucia", "Ferraro", "female", "1995-02-18", "hospital-b"),
)
"""The sample patients. The first is the demo patient, with five years of hospital visits."""
STRANGER: Final = PEOPLE[2]
"""A patient of hospital A who has an allergy and no keys, for hospital B to find by name."""


class _Measure(NamedTuple):
    """A clinical measurement, such as cholesterol, whose sample value moves from `first` at the
    demo patient's first visit to `last` at the latest. `normal` is its reference range."""

    code: str
    name: str
    unit: str
    first: float
    last: float
    normal: dict[str, float]
    digits: int | None = None


_LABORATORY: Final = (
    _Measure("2093-3", "Total cholesterol", "mg/dL", 262, 182, {"high": 200}),
    _Measure("4548-4", "Hemoglobin A1c", "%", 8.2, 6.6, {"low": 4, "high": 5.6}, 1),
    _Measure("33914-3", "Estimated GFR", "mL/min/{1.73_m2}", 88, 74, {"low": 60}),
)
_WEIGHT: Final = _Measure("29463-7", "Body weight", "kg", 84, 75, {}, 1)
_PRESSURES: Final = (
    _Measure("8480-6", "Systolic blood pressure", "mm[Hg]", 156, 126, {"low": 90, "high": 139}),
    _Measure("8462-4", "Diastolic blood pressure", "mm[Hg]", 96, 80, {"low": 60, "high": 89}),
)
_VISITS: Final = 6
_AT_HOSPITAL_B: Final = (2, 4)
_DAYS_BETWEEN_VISITS: Final = 365
_LETTER: Final = b"""Dear colleague,

We treated Elena Marsh today for an attack of gout in her right foot.

She will take prednisone 40 mg once a day for three days, then 20 mg for
three days, then 10 mg for three days. Prednisone raises blood sugar, so
she will test hers daily. Please check her uric acid in four weeks.

Department of Medicine, Hospital A
"""


def bundle(resources: list[Resource]) -> bytes:
    """Returns a FHIR Bundle of `resources` as JSON, keeping the references between them valid."""
    entries = [
        {"fullUrl": reference(resource)["reference"], "resource": resource}
        for resource in resources
    ]
    return json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}).encode()


def reference(resource: Resource) -> Resource:
    return {"reference": f"urn:uuid:{resource['id']}"}


def records_of(person: Person, now: dt.datetime) -> list[Resource]:
    """Returns the FHIR resources that a fictitious person's own hospital has about them, starting
    with the Patient."""
    number = PEOPLE.index(person)
    patient = _resource(
        "Patient",
        identifier=[
            {"system": f"urn:example:{person.hospital}:mrn", "value": f"P-{1001 + number}"}
        ],
        name=[{"family": person.family, "given": [person.given]}],
        gender=person.gender,
        birthDate=person.born,
    )
    subject = reference(patient)
    if person == PEOPLE[0]:
        return [patient, *_summary(subject, now), *history_at(person.hospital, subject, now)]
    when = now - dt.timedelta(days=7 * number)
    return [patient, *_visit(subject, person.hospital, when, number % _VISITS, ())]


def mismatched_result(now: dt.datetime) -> str:
    """Returns an HL7 v2 result for Mei Tanaka, in whose birth date the laboratory has swapped the
    day and the month."""
    time = f"{now:%Y%m%d%H%M%z}"
    test = "2823-3^Potassium^LN"
    segments = (
        rf"MSH|^~\&|LABORATORY|HOSP|MEDLOCK||{time}||ORU^R01|LAB-2291|P|2.5.1",
        "PID|1||P-1005^^^HOSP^MR||Tanaka^Mei||19840901|F",
        f"OBR|1||L-2291|{test}|||{time}{'|' * 18}F",
        f"OBX|1|NM|{test}||5.9|mmol/L^^UCUM|3.5-5.1|H|||F",
    )
    return "\r".join(segments)


def history_at(hospital: str, subject: Resource, now: dt.datetime) -> Iterator[Resource]:
    """Yields the FHIR resources of the demo patient's visits to `hospital`, including results and
    bills. `subject` is the reference to the Patient."""
    for number in range(_VISITS):
        if (number in _AT_HOSPITAL_B) == (hospital == "hospital-b"):
            when = now - dt.timedelta(days=6 + (_VISITS - 1 - number) * _DAYS_BETWEEN_VISITS)
            visit, *results = _visit(subject, hospital, when, number, (*_LABORATORY, _WEIGHT))
            yield from (visit, *results, _bill(visit, 96.5 + 7 * number))


def drug_reaction(patient: Resource, now: dt.datetime) -> Resource:
    """Returns the allergy that another hospital needs to know of in an emergency."""
    since = (now - dt.timedelta(days=14)).date().isoformat()
    return _allergy(reference(patient), {"text": "Allergy to cefazolin"}, since)


def gout_attack(patient: Resource, now: dt.datetime) -> Iterator[Resource]:
    """Yields a tapering prescription and a discharge letter for the demo patient."""
    daily = {"frequency": 1, "period": 1, "periodUnit": "d"}
    yield _resource(
        "MedicationRequest",
        status="active",
        intent="order",
        medicationCodeableConcept=_concept(_RXNORM, "8640", "Prednisone"),
        subject=reference(patient),
        authoredOn=now.date().isoformat(),
        dosageInstruction=[
            {
                "sequence": step,
                "timing": {"repeat": {"boundsDuration": _quantity(3, "d"), **daily}},
                "doseAndRate": [{"doseQuantity": _quantity(dose, "mg")}],
            }
            for step, dose in enumerate((40, 20, 10), 1)
        ],
    )
    letter = {"contentType": "text/plain", "data": base64.b64encode(_LETTER).decode()}
    yield _resource(
        "DocumentReference",
        status="current",
        type=_concept(_LOINC, "18842-5", "Discharge summary"),
        subject=reference(patient),
        date=now.isoformat(timespec="seconds"),
        content=[{"attachment": letter}],
    )


def _visit(
    subject: Resource, hospital: str, when: dt.datetime, number: int, tests: tuple[_Measure, ...]
) -> Iterator[Resource]:
    """Yields the FHIR resources of a sample patient's visit to `hospital`: an Encounter, a blood
    pressure and the results of `tests`. `subject` is the reference to the Patient, and `number` the
    visit's position in their history."""
    noise = random.Random(number)  # noqa: S311 - sample data, not a secret
    start = when.replace(hour=9, minute=15, second=0, microsecond=0)

    def result(measure: _Measure) -> Resource:
        trend = measure.first + (measure.last - measure.first) * number / (_VISITS - 1)
        value = round(trend * noise.uniform(0.97, 1.03), measure.digits)
        limits = {side: _quantity(limit, measure.unit) for side, limit in measure.normal.items()}
        return {
            "code": _concept(_LOINC, measure.code, measure.name),
            "valueQuantity": _quantity(value, measure.unit),
            **({"referenceRange": [limits]} if limits else {}),
        }

    def observation(category: str, **content: Any) -> Resource:
        return _resource(
            "Observation",
            status="final",
            category=[_concept(_HL7 + "observation-category", category)],
            subject=subject,
            encounter=reference(visit),
            effectiveDateTime=start.isoformat(),
            **content,
        )

    reason = "Cardiology consultation" if hospital == "hospital-b" else "Checkup"
    visit = _resource(
        "Encounter",
        status="finished",
        type=[{"text": reason}],
        subject=subject,
        period={"start": start.isoformat(), "end": start.replace(minute=45).isoformat()},
        serviceProvider={"display": _HOSPITALS[hospital]},
    ) | {"class": {"system": _HL7 + "v3-ActCode", "code": "AMB"}}
    yield visit
    panel = _concept(_LOINC, "85354-9", "Blood pressure")
    yield observation(
        "vital-signs", code=panel, component=[result(pressure) for pressure in _PRESSURES]
    )
    for test in tests:
        yield observation("laboratory" if test in _LABORATORY else "vital-signs", **result(test))


def _bill(visit: Resource, euros: float) -> Resource:
    return _resource(
        "Claim",
        status="active",
        type=_concept(_HL7 + "claim-type", "institutional"),
        use="claim",
        patient=visit["subject"],
        created=visit["period"]["end"],
        provider=visit["serviceProvider"],
        priority=_concept(_HL7 + "processpriority", "normal"),
        insurance=[{"sequence": 1, "focal": True, "coverage": {"display": "Example Health"}}],
        item=[
            {"sequence": 1, "productOrService": visit["type"][0], "encounter": [reference(visit)]}
        ],
        total={"value": euros, "currency": "EUR"},
    )


def _summary(subject: Resource, now: dt.datetime) -> Iterator[Resource]:
    """Yields a care plan, allergy, diagnoses and medication for the patient reference `subject`."""
    since = (now - dt.timedelta(days=6 + (_VISITS - 1) * _DAYS_BETWEEN_VISITS)).date().isoformat()
    yield _resource(
        "CarePlan",
        status="active",
        intent="plan",
        title="Lowering your blood sugar",
        description="Walk for 30 minutes on five days a week. We will test again in three months.",
        subject=subject,
        created=now.date().isoformat(),
    )
    yield _allergy(subject, _concept(_SNOMED, "91936005", "Allergy to penicillin"), since)
    for diagnosis, drug, dosage in (
        (("44054006", "Type 2 diabetes"), ("861007", "Metformin 500 mg"), "One tablet twice a day"),
        (("55822004", "High cholesterol"), ("617310", "Atorvastatin 20 mg"), "One tablet at night"),
    ):
        yield _resource(
            "Condition",
            clinicalStatus=_concept(_HL7 + "condition-clinical", "active"),
            code=_concept(_SNOMED, *diagnosis),
            subject=subject,
            onsetDateTime=since,
        )
        yield _resource(
            "MedicationRequest",
            status="active",
            intent="order",
            medicationCodeableConcept=_concept(_RXNORM, *drug),
            subject=subject,
            authoredOn=since,
            dosageInstruction=[{"text": dosage}],
        )


def _allergy(subject: Resource, code: Resource, since: str) -> Resource:
    return _resource(
        "AllergyIntolerance",
        clinicalStatus=_concept(_HL7 + "allergyintolerance-clinical", "active"),
        code=code,
        criticality="high",
        patient=subject,
        recordedDate=since,
    )


def _resource(kind: str, **content: Any) -> Resource:
    return {"resourceType": kind, "id": str(uuid.uuid4()), **content}


def _concept(system: str, code: str, name: str | None = None) -> Resource:
    return {"coding": [{"system": system, "code": code, **({"display": name} if name else {})}]}


def _quantity(value: float, unit: str) -> Resource:
    return {"value": value, "unit": unit, "system": "http://unitsofmeasure.org", "code": unit}
