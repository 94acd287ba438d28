"""Converts the HL7 v2 segments for patients, visits, allergies and diagnoses to FHIR."""

from functools import partial
from typing import Final

from gateway.hl7v2 import codes, datatypes
from gateway.hl7v2.builder import DELETED, Builder, check_valid, key_of
from gateway.hl7v2.datatypes import Element, coded
from gateway.hl7v2.message import Message, Rejected, Segment
from gateway.hl7v2.resources import Fact, PatientNumber, Person
from gateway.hl7v2.results import add_observations
from node.operator.hl7_senders import Sender

_NUMBERS_MAX: Final = 16
_NUMBER_LENGTH_MAX: Final = 128
_NATIONAL_TYPES: Final = ("NH", "NI")
_WITHOUT_VISIT: Final = ("A28", "A31", "A60")
_CLASS_CHANGES: Final = ("A06", "A07")


def person(builder: Builder, group: Message, *, is_merge: bool) -> Person:
    """Returns the patient numbers and details in `group`, a run of segments that starts with a
    patient identification (PID). With `is_merge`, also reads the patient's prior numbers. `builder`
    converts the fields and collects warnings."""
    pid = group.header
    numbers = patient_numbers(builder.sender, pid, 3)
    prior = patient_numbers(builder.sender, group.first("MRG"), 1) if is_merge else {}
    languages = builder.each(pid, 15, builder.to_concept)
    elements = {
        "identifier": [{"type": kind, **number._asdict()} for number, kind in numbers.items()],
        "gender": builder.code(pid, 8, codes.SEXES),
        "address": builder.each(pid, 11, datatypes.address),
        "telecom:home": builder.each(pid, 13, partial(datatypes.contact_point, use="home")),
        "telecom:work": builder.each(pid, 14, partial(datatypes.contact_point, use="work")),
        "communication": [{"language": language} for language in languages],
        "maritalStatus": builder.concept(pid, 16),
        "multipleBirthInteger": builder.one(pid, 25, datatypes.ordinal),
    }
    if (died := builder.time(pid, 29)) is not None:
        elements["deceasedDateTime"] = died
    if not isinstance(died, str):
        elements["deceasedBoolean"] = builder.code(pid, 30, codes.YES_OR_NO)
    family, given = pid.field(5).component(1, 1), pid.value(5, 2)
    placeholders = map(str.casefold, builder.sender.placeholder_names)
    defaults: Element = {}
    if pid.value(31).upper() == "Y" or family.casefold() in placeholders:
        # An unidentified patient's placeholder details must not replace or contradict real ones.
        defaults["name"] = [{"text": f"{given} {family}".strip() or "Unidentified"}]
    else:
        elements["name"] = builder.each(pid, 5, datatypes.human_name)
        elements["birthDate"] = builder.one(pid, 7, datatypes.date)
    patient = builder.converted("Patient", key_of(str(pid.sequence)), elements, defaults=defaults)
    check_valid(patient, pid)
    return Person(tuple(numbers), tuple(prior), patient)


def patient_numbers(
    sender: Sender, segment: Segment, position: int
) -> dict[PatientNumber, Element | None]:
    """Returns the patient numbers in a field, each with its type if it is a record number."""
    systems = sender.numbers
    numbers: dict[PatientNumber, Element | None] = {}
    others: list[PatientNumber] = []
    for number in segment.repetitions(position):
        value, kind = number.component(1), number.component(5).upper()
        name, universal_id = number.component(4, 1), number.component(4, 2)
        authority = name or universal_id
        system = systems.get(authority) or systems.get(universal_id or name)
        if not value:
            continue
        if system and kind in codes.NUMBER_TYPES:
            numbers[PatientNumber(system, value)] = coded("v2-0203", "MR")
        elif system and authority and kind in _NATIONAL_TYPES:
            others.append(PatientNumber(system, value))
        elif typed_system := systems.get(f"{authority}^{number.component(5)}"):
            others.append(PatientNumber(typed_system, value))
    # A system has one kind of number, but some senders put their own authority on all of them.
    used = {number.system for number in numbers}
    numbers |= {number: None for number in others if number.system not in used}
    if not numbers:
        text = "no number has the type MR, PI, MRN, NH or NI and an authority in the sender's "
        text += "settings; send one, or add AUTHORITY or AUTHORITY^TYPE to the numbers setting"
        raise Rejected(segment.problem("hl7v2.no_patient_number", text, position))
    if len(numbers) > _NUMBERS_MAX or any(
        len(number.value) > _NUMBER_LENGTH_MAX for number in numbers
    ):
        text = f"send at most {_NUMBERS_MAX} numbers of up to {_NUMBER_LENGTH_MAX} characters"
        raise Rejected(segment.problem("hl7v2.too_large", text, position))
    return numbers


def add_admission(builder: Builder, message: Message) -> None:
    """Adds to `builder` the visit, allergies, diagnoses and observations of an admission, discharge
    or transfer (ADT) message."""
    trigger = message.trigger
    visit = message.first("PV1").value(19)
    # Reading an account that identifies nothing would keep it from being reported as unmapped.
    if not visit and (trigger not in _WITHOUT_VISIT or message.all("DG1", "OBX")):
        visit = message.first("PID").value(18)
    encounter = None
    if trigger not in _WITHOUT_VISIT and visit:
        encounter = _add_encounter(builder, message, visit)
        if trigger in _CLASS_CHANGES:
            _finish_prior_visit(builder, message, visit)
    elif trigger not in _WITHOUT_VISIT:
        text = "the visit was left out because it has no number; send PV1-19 or PID-18"
        builder.warn(message.first("PV1"), 19, "hl7v2.left_out", text)
    for segment in message.all("AL1", "IAM"):
        _add_allergy(builder, segment, trigger)
    visit_key = key_of(visit)
    for segment in message.all("DG1"):
        _add_condition(builder, segment, visit_key, encounter)
    add_observations(builder, message, visit_key, {"encounter": encounter}, per_patient=True)


def _add_encounter(builder: Builder, message: Message, visit: str) -> Element:
    pv1, trigger = message.first("PV1"), message.trigger
    period = builder.period(pv1, 44, 45)
    disposition = builder.concept(pv1, 36)
    destination = builder.one(pv1, 37, datatypes.destination)
    if trigger == "A13":
        period["end"] = disposition = destination = DELETED
    has_ended = isinstance(period.get("end"), str) and trigger not in ("A11", "A38")
    doctors = builder.each(pv1, 7, datatypes.staff)
    elements = {
        "status": "finished" if has_ended else codes.VISIT_STATUSES.get(trigger),
        "class": builder.one(pv1, 2, datatypes.patient_class),
        "participant": [{"individual": doctor} for doctor in doctors],
        "location": [{"location": {"display": builder.one(pv1, 3, datatypes.place)}}],
        "serviceType": builder.concept(pv1, 10),
        "hospitalization.admitSource": builder.concept(pv1, 14),
        "hospitalization.dischargeDisposition": disposition,
        "hospitalization.destination": destination,
        **{f"period.{name}": value for name, value in period.items()},
    }
    return _add_visit(builder, pv1, visit, elements, is_whole_list=_lists_all_diagnoses(message))


def _finish_prior_visit(builder: Builder, message: Message, visit: str) -> None:
    """Finishes the visit that continues under the number `visit`, if it had another number."""
    mrg = message.first("MRG")
    # An account can outlast a visit, so its number counts only if it is the visit's key.
    prior = mrg.value(5) if message.first("PV1").value(19) else mrg.value(3)
    if prior and prior != visit:
        _add_visit(builder, mrg, prior, {"status": "finished"}, is_whole_list=False)


def _add_visit(
    builder: Builder, source: Segment, visit: str, details: Element, *, is_whole_list: bool
) -> Element:
    number = {"type": coded("v2-0203", "VN"), "value": visit}
    elements = {"identifier": [number], "subject": builder.patient, **details}
    unknown = {"system": f"{codes.TERMINOLOGY}v3-NullFlavor", "code": "UNK"}
    defaults = {"status": "unknown", "class": unknown}
    fact = Fact({"VN": visit}, is_whole_list=is_whole_list)
    return builder.add(
        Message([source]), "Encounter", visit, elements, fact=fact, defaults=defaults
    )


def _lists_all_diagnoses(message: Message) -> bool:
    """Diagnoses without an action code (DG1-21) are a snapshot, which replaces the earlier one."""
    diagnoses = message.all("DG1")
    return bool(diagnoses) and all(_diagnosis(dg1) and not dg1.value(21) for dg1 in diagnoses)


def _diagnosis(dg1: Segment) -> str:
    return datatypes.qualified_identity(dg1.field(3)) or dg1.text(4).strip()


def _add_allergy(builder: Builder, segment: Segment, trigger: str) -> None:
    allergen = datatypes.qualified_identity(segment.field(3))
    if not allergen:
        builder.warn(segment, 3, "hl7v2.left_out", "the allergy was left out; send its allergen")
        return
    severity = builder.code(segment, 4, codes.ALLERGY_SEVERITIES | {"U": None})
    signs = builder.each(segment, 5, lambda field: {"text": field.text()})
    has_sign = signs and segment.value(5)
    reaction = {"manifestation": signs, "severity": severity if has_sign else None}
    elements = {
        "patient": builder.patient,
        "code": builder.to_concept(segment.field(3)),
        "category": [builder.code(segment, 2, codes.ALLERGY_CATEGORIES)],
        "criticality": severity and {"severe": "high", "mild": "low"}.get(severity, DELETED),
        "reaction": [reaction],
    }
    action, status = (segment.value(6), segment.value(17)) if segment.name == "IAM" else ("", "")
    verification = codes.ALLERGY_VERIFICATIONS.get("E" if action == "D" else status)
    clinical = coded("allergyintolerance-clinical", "inactive" if status == "I" else "active")
    elements["clinicalStatus"] = DELETED if verification == "entered-in-error" else clinical
    if verification:
        elements["verificationStatus"] = coded("allergyintolerance-verification", verification)
    if segment.name == "IAM":
        elements["onsetDateTime"] = builder.time(segment, 11)
    if (trigger, action) == ("A60", "A"):
        elements["recordedDate"] = builder.recorded
    else:
        elements["recordedDate"] = builder.time(segment, 13 if segment.name == "IAM" else 6)
    source = Message([segment])
    fact = Fact(
        by_code=action in ("D", "U") or status in ("E", "I"), is_whole_list=segment.name == "AL1"
    )
    builder.add(source, "AllergyIntolerance", allergen, elements, fact=fact, per_patient=True)


def _add_condition(builder: Builder, dg1: Segment, visit: str, encounter: Element | None) -> None:
    name = _diagnosis(dg1)
    if not name:
        builder.warn(dg1, 3, "hl7v2.left_out", "the diagnosis was left out; send its code or text")
        return
    code = builder.to_concept(dg1.field(3))
    verification = codes.DIAGNOSIS_VERIFICATIONS.get(dg1.value(6))
    if dg1.value(21) == "D":
        verification = "entered-in-error"
    elements = {
        "subject": builder.patient,
        "encounter": encounter,
        "category": [coded("condition-category", "encounter-diagnosis")],
        "code": code | {"text": dg1.text(4).strip() or code["text"]},
        "verificationStatus": verification and coded("condition-ver-status", verification),
        "onsetDateTime": builder.time(dg1, 5),
        "asserter": builder.one(dg1, 16, datatypes.staff),
    }
    key, fact = key_of(visit, name), Fact(by_code=dg1.value(21) in ("D", "U"))
    builder.add(Message([dg1]), "Condition", key, elements, fact=fact, per_patient=True)
