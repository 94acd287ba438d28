"""Defines the result of converting an HL7 v2 message, and applies it to stored FHIR resources."""

import uuid
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property
from typing import Final, Literal, NamedTuple

from chain.exact_json import Value, canonical
from client.bundle import objects_at
from gateway.fhir.goods import goods_used
from gateway.fhir.invariants import violations
from gateway.fhir.meta import labeled
from gateway.fhir.names import EVENT_TIME, EXTENSION, GOODS_USED, KEY_SYSTEM, PARENT, Resource
from gateway.hl7v2.allergies import without_loss
from gateway.hl7v2.doses import DOSE, Dose, with_doses
from gateway.hl7v2.message import Problem

MESSAGE_TIME: Final = f"{EXTENSION}message-time"
NO_CONTENT: Final[list[Value]] = [{"attachment": {"title": "The content was not received"}}]
"""The placeholder content of a document that messages have referred to, but never sent."""
ADDENDUM: Final = "addendum-"
"""The `id` prefix of a DocumentReference's content item that an addendum added to the document."""
NOT_LISTED: Final = "not-listed"
"""The `id` of the note on an allergy, diagnosis or text that its sender's latest list omits."""
SERIES: Final = ":series"
"""The suffix of the identifier system for `Fact.series`."""
LISTED_MAX: Final = 50
"""The number of results beyond which later messages add no readings to a report's list."""
UNNAMED: Final = "Unnamed"
PENDING: Final = ("registered", "partial", "preliminary")
CORRECTED: Final = ("amended", "corrected", "cancelled", "entered-in-error")
"""The statuses of a result which say that its earlier content was wrong."""
_ENDED: Final = ("stopped", "cancelled", "finished", "superseded", "entered-in-error")
_CHOICES: Final = ("value", "deceased", "occurrence", "effective", "medication", "onset")
_FILING: Final = (
    "id",
    "meta",
    "subject",
    "encounter",
    "basedOn",
    "partOf",
    "category",
    "specimen",
    "effective",
)
"""The prefixes of the elements that say which result an Observation is, not what was found."""
_STAGES: Final = {
    **dict.fromkeys(PENDING, 1),
    "final": 2,
    "corrected": 3,
    "amended": 3,
}
"""Ranks the statuses of a test result or document, to tell which of two messages is the later one.
Only a correction changes a final result (HL7 table 0085)."""
ATTACHMENTS: Final = ("content.attachment", "presentedForm")


class Moment(NamedTuple):
    """The earliest and latest instant that an HL7 v2 timestamp can mean. They differ if it has no
    seconds. They also have different UTC offsets if a daylight saving change makes it ambiguous."""

    earliest: datetime
    latest: datetime


class PatientNumber(NamedTuple):
    """A patient number. `system` is its issuer's URI, from the sender's `numbers` setting."""

    system: str
    value: str


@dataclass(frozen=True, slots=True, repr=False)
class Fact:
    """What identifies the record that a segment is about, if no record has the segment's key."""

    numbers: Mapping[str, str] = field(default_factory=dict)
    """The hospital's own numbers by identifier type, such as `PLAC` for the placer's."""
    by_code: bool = False
    """Whether the code identifies the record, as for an allergy that is withdrawn."""
    amends: bool = False
    """Whether the segment changes an earlier statement, as a correction or cancellation does."""
    corrects: bool = False
    """Whether a result or report says that its earlier content was wrong."""
    text: Literal["whole", "part", "single"] | None = None
    """How a text relates to its report's other texts with the same code. It is the `whole` text,
    or may be only a `part` of it, or is a `single` result, such as one of several organisms."""
    is_whole_list: bool = False
    """Whether the message lists all allergies (AL1), or all diagnoses of this visit (DG1)."""
    is_implied: bool = False
    """Whether the message does not name the record, but omits it or cancels what holds it."""
    changes_drug: bool = False
    doses: tuple[Dose, ...] = ()
    """The segments (RXA) of a vaccination."""
    is_untimed: bool = False
    """Whether a result has no time of its own (OBX-14)."""
    unplaced_key: str = ""
    """The key that marks an order whose first drug is unknown until its new order (NW) arrives."""
    series: str = ""
    """A hash that is shared by the resources whose keys differ only in collection time or drug."""
    report: str = ""
    """The series of a result's report."""
    bare_key: str = ""
    """The key that the resource would have without a collection time or drug."""
    next_key: str = ""
    """The key that an identical segment after this one would have."""


@dataclass(frozen=True, repr=False)
class Converted:
    """The data for one FHIR resource, converted from an HL7 v2 message.

    Except for a Patient, later messages find the resource by an identifier with the value `key` and
    the system `key_system`. If `per_patient` is true, they search only that person's records, so
    `key` need not include a patient number, which can change. If it is false, `key` must be unique
    across all patients.

    `changes` maps elements to new values, or to None to delete them. An element can be nested
    (`period.end`), or select list items by their `use` (`telecom:work`). `defaults` fill in what
    the stored resource lacks. Other resources refer to this one by the temporary URN `placeholder`.
    """

    type: str
    placeholder: str
    key_system: str
    key: str
    per_patient: bool
    event_time: Moment
    message_time: Moment
    has_event_time: bool
    """False if the message has no time for the event. `event_time` is then the sending time."""
    changes: Resource
    defaults: Resource = field(default_factory=dict)
    fact: Fact = field(default_factory=Fact)
    is_restricted: bool = False
    parent: str = ""
    """The identifier value of the document that this one appends to or replaces, or of the report
    that has this reading."""
    readings: Collection[str] = ()
    """The temporary URNs of a report's results that have another time than the report."""
    binaries: Mapping[str, Resource] = field(default_factory=dict)
    """The Binaries that the resource attaches, by temporary URN. They have no identifiers."""

    @cached_property
    def resource(self) -> Resource:
        """The FHIR resource to create if no earlier message has stored one. Do not modify it."""
        doses = self.fact.doses
        changes = with_doses(self.changes, doses, {})[0] if doses else self.changes
        return stamped(self, _merged(self, {}, changes))


@dataclass(frozen=True, slots=True, repr=False)
class Person:
    """A patient as one message describes them. `numbers` are their current patient numbers, and
    `prior` those that a merge (A40) or number change (A47) replaces."""

    numbers: tuple[PatientNumber, ...]
    prior: tuple[PatientNumber, ...]
    patient: Converted


@dataclass(frozen=True, slots=True, repr=False)
class Conversion:
    """The content of one message. `event` is its type and trigger, such as `ADT^A01`.

    `persons` has one item, who owns all `resources`. There are two exceptions, both without
    resources: a merge message (A40) can list several pairs of patients, and an ignored message has
    no person.
    """

    event: str
    persons: tuple[Person, ...] = ()
    resources: tuple[Converted, ...] = ()
    warnings: tuple[Problem, ...] = ()


def without(conversion: Conversion, dropped: Collection[str]) -> Conversion:
    """Returns `conversion` without the resources whose temporary URNs are `dropped`, and without
    the references to them."""

    def is_kept(value: Value) -> bool:
        return not isinstance(value, dict) or value.get("reference") not in dropped

    def unlinked(element: Resource) -> Resource:
        kept: Resource = {}
        for name, value in element.items():
            if isinstance(value, list):
                value = list(filter(is_kept, value))  # noqa: PLW2901
            elif isinstance(value, dict) and is_kept(value):
                value = unlinked(value)  # noqa: PLW2901
            if is_kept(value) and value not in ([], {}):
                kept[name] = value
        return kept

    resources = (
        resource for resource in conversion.resources if resource.placeholder not in dropped
    )
    return replace(
        conversion,
        resources=tuple(
            replace(resource, changes=unlinked(resource.changes)) for resource in resources
        ),
    )


def placeholder_of(digest: str) -> str:
    return uuid.UUID(digest[:32], version=4).urn


def apply(
    converted: Converted, stored: Resource | None, references: Mapping[str, str]
) -> dict[str, Resource]:
    """Applies a message's changes (`converted`) to the `stored` version of a resource, if any.

    Returns the updated resource and any new Binaries, keyed by their temporary URNs. The result is
    empty if nothing changes. It does not compare times: see `replay` for an older message.
    `references` maps the temporary URNs of stored resources to references such as `Observation/ID`.
    """
    before = stored or {}
    urls = {file.get("id"): file.get("url") for _, file in objects_at(before, ATTACHMENTS)}
    known = {name: str(urls[name[-36:]]) for name in converted.binaries if name[-36:] in urls}
    changes = resolved(converted.changes, {**references, **known})
    if converted.readings and len(listed := _list(before.get("result"))) >= LISTED_MAX:
        changes["result"] = _bounded(converted, listed, _list(changes.get("result")), references)
    # Only a correction removes a device that a recall may have to find.
    has_devices = converted.type == "Observation" and goods_used(changes)
    if has_devices and changes.get("status") not in CORRECTED:
        changes["extension"] = _union([*goods_used(before)], changes["extension"])
    if converted.fact.doses:
        changes, _ = with_doses(changes, converted.fact.doses, before)
    if converted.type == "AllergyIntolerance" and before and not converted.fact.is_implied:
        changes = without_loss(before, changes)
    after = _merged(converted, before, changes)
    if after == before:
        return {}
    after.pop("text", None)  # A FHIR client's narrative describes the earlier content.
    writes = {converted.placeholder: stamped(converted, after)}
    for name, binary in converted.binaries.items():
        if name not in known:
            writes[name] = resolved(binary, references)
    return writes


def _bounded(
    report: Converted, listed: list[Value], sent: list[Value], references: Mapping[str, str]
) -> list[Value]:
    """Returns the results of a long report, with one item that stands for all new readings. Each
    message of a monitor would otherwise store a longer copy of the list."""
    if all(result in sent for result in listed):
        return sent
    readings = {references.get(reading, reading) for reading in report.readings}
    new = [result for result in sent if result not in listed]
    kept = [result for result in new if _object(result)["reference"] not in readings]
    rest: Resource = {
        "identifier": {"system": report.key_system + PARENT, "value": report.key},
        "display": "More readings, which are not listed here",
    }
    return _union(listed, kept if kept == new else [*kept, rest])


def is_older(converted: Converted, stored: Resource) -> bool:
    """Returns whether the message content `converted` is outdated, because a later event has
    already changed `stored`.

    A resent message can have a new sending time, so for equal event times the status decides: for
    example, `preliminary` is older than `final`.
    """
    name = "docStatus" if converted.changes.get("status") in (None, "current") else "status"
    old, new = (_STAGES.get(str(resource.get(name)), 0) for resource in (stored, converted.changes))
    progress = new - old if old and new else 0
    times = {extension.get("url"): extension for _, extension in objects_at(stored, ("extension",))}
    for url, moment in _times(converted).items():
        text = times.get(url, {}).get("valueInstant")
        if not isinstance(text, str):
            return False
        instant = _instant(text)
        if not moment.earliest <= instant <= moment.latest:
            is_event = url == EVENT_TIME and converted.has_event_time
            return progress < 0 if progress and not is_event else moment.latest < instant
    return progress < 0


def with_event_time(converted: Converted, stored: Resource, written_ms: int) -> Resource:
    """Returns `stored` with an event time, if no message has written it and `converted` may be
    outdated. That is when it was issued or, if `converted` would set it back, `written_ms`."""
    urls = [extension.get("url") for _, extension in objects_at(stored, ("extension",))]
    if EVENT_TIME in urls or keys_of(stored):
        return stored
    old, new = str(stored.get("status")), str(converted.changes.get("status"))
    is_order = converted.type == "MedicationRequest"
    ended = (*_ENDED, "completed") if is_order else _ENDED
    reopens = old in ended and new not in ended and "status" in converted.changes
    regresses = 0 < _STAGES.get(new, 0) < _STAGES.get(old, 0)
    if reopens or regresses or (is_order and not converted.fact.amends):
        at = datetime.fromtimestamp(written_ms // 1_000, UTC)
    elif isinstance(issued := stored.get("issued"), str):
        at = _instant(issued)
    else:
        return stored
    moment = Moment(at, at)
    return stamped(replace(converted, event_time=moment, message_time=moment), stored)


def keys_of(resource: Resource) -> set[str]:
    """Returns the keys that any sender's messages have given to `resource`."""
    numbers = map(_number, _list(resource.get("identifier")))
    return {str(value) for system, value in numbers if str(system).startswith(KEY_SYSTEM)}


def _instant(text: str) -> datetime:
    # A client can write a leap second, which `datetime` cannot represent.
    return datetime.fromisoformat(text.replace(":60", ":59"))


def _times(converted: Converted) -> dict[str, Moment]:
    return {EVENT_TIME: converted.event_time, MESSAGE_TIME: converted.message_time}


def stamped(converted: Converted, resource: Resource) -> Resource:
    """Returns `resource` with extensions that record the event time and sending time of the message
    that `converted` came from, so that older messages can be recognized later."""
    times = _times(converted)
    extensions = objects_at(resource, ("extension",))
    kept: list[Value] = [
        extension for _, extension in extensions if extension.get("url") not in times
    ]
    kept += [{"url": url, "valueInstant": at.earliest.isoformat()} for url, at in times.items()]
    return {**resource, "extension": kept}


def times_of(resource: Resource) -> list[datetime]:
    """Returns the event time and sending time with which `resource` is stamped, if any."""
    extensions = objects_at(resource, ("extension",))
    texts = {extension.get("url"): extension.get("valueInstant") for _, extension in extensions}
    stamps = (texts.get(EVENT_TIME), texts.get(MESSAGE_TIME))
    return [_instant(text) for text in stamps if isinstance(text, str)]


def is_same_but_for_times(first: Resource, second: Resource) -> bool:
    return _without_times(first) == _without_times(second)


def _without_times(resource: Resource) -> Resource:
    extensions = map(_object, _list(resource.get("extension")))
    stamps = (EVENT_TIME, MESSAGE_TIME)
    kept: list[Value] = [other for other in extensions if other.get("url") not in stamps]
    return resource | {"extension": kept}


def is_withdrawn(resource: Resource) -> bool:
    """Returns whether `resource` should never have existed, so it may describe another person. That
    is not so for a diagnosis that a later list has only replaced."""
    return "entered-in-error" in _statuses(resource) and not _not_listed_notes(resource)


def _statuses(resource: Resource) -> list[Value]:
    codings = objects_at(resource, ("verificationStatus.coding",))
    codes = (coding.get("code") for _, coding in codings)
    return [resource.get("status"), resource.get("docStatus"), *codes]


def _not_listed_notes(resource: Resource) -> list[Value]:
    return [note for note in _list(resource.get("note")) if _object(note).get("id") == NOT_LISTED]


def _relisted(stored: Resource, changes: Resource) -> tuple[Resource, Resource]:
    """Moves the note that an entry is no longer listed: any statement removes the stored one, and
    a new one is added to the other notes. Returns both arguments with that done."""
    old, new = _not_listed_notes(stored), _not_listed_notes(changes)
    if not old and not new:
        return stored, changes
    others = [note for note in _list(stored.get("note")) if note not in old]
    if new:
        return stored, changes | {"note": others + new}
    return stored | {"note": others}, changes


def _merged(converted: Converted, stored: Resource, changes: Resource) -> Resource:
    if converted.type == "Observation" and value_of(changes):
        extensions = objects_at(stored, ("extension",))
        stored = {name: element for name, element in stored.items() if name.startswith(_FILING)}
        kept = (GOODS_USED, *_times(converted))
        stored["extension"] = [
            extension for _, extension in extensions if extension.get("url") in kept
        ]
    stored, changes = _relisted(stored, changes)
    merged = {"resourceType": converted.type, **converted.defaults, **stored}
    statuses = objects_at(stored, ("verificationStatus.coding",))
    is_invalid = any(code.get("code") in ("entered-in-error", "refuted") for _, code in statuses)
    if is_invalid and not converted.fact.is_implied:
        del merged["verificationStatus"]  # An allergy or diagnosis that is sent again is valid.
    if changes.get("deceasedBoolean") and "deceasedDateTime" in stored.keys() - changes.keys():
        changes = {name: change for name, change in changes.items() if name != "deceasedBoolean"}
    for path, value in changes.items():
        _change(merged, path, value)
    _update_keys(merged, converted, stored)
    for name, value in converted.defaults.items():  # A required element cannot be deleted.
        if merged.get(name) in (None, "unknown"):
            merged[name] = value
    if merged.get("medicationReference"):
        merged.pop("medicationCodeableConcept", None)
    period = merged.get("period")
    if isinstance(period, dict) and any(violations("Period", period, "")):
        _change(merged, "period.start" if "period.end" in changes else "period.end", None)
    if converted.is_restricted:
        merged = labeled(merged)
    return {name: value for name, value in merged.items() if value not in (None, [], {})}


def _update_keys(merged: Resource, converted: Converted, stored: Resource) -> None:
    fact, system = converted.fact, converted.key_system
    # A FHIR client's report stays out of the series, since its other results are found through it.
    series = "" if stored and converted.type == "DiagnosticReport" else fact.series
    keys = {system + PARENT: converted.parent, system + SERIES: series}
    if fact.unplaced_key and not fact.amends:
        numbers = _list(merged["identifier"])
        merged["identifier"] = [
            number for number in numbers if fact.unplaced_key not in _number(number)
        ]
    elif not stored or (fact.changes_drug and not keys_of(stored)):
        keys[system] = fact.unplaced_key
    _change(
        merged,
        "identifier",
        [{"system": system, "value": key} for system, key in keys.items() if key],
    )


def value_of(resource: Resource) -> Resource:
    return {name: element for name, element in resource.items() if name.startswith("value")}


def _change(resource: Resource, path: str, value: Value) -> None:
    name, _, child = path.replace(":", ".").partition(".")
    old = resource.get(name)
    if "." in path:
        children = {**_object(old), child: value}
        value = {key: member for key, member in children.items() if member is not None}
    elif ":" in path:
        others = [member for member in _list(old) if _object(member).get("use") != child]
        value = sorted(others + _list(value), key=lambda member: str(_object(member).get("use")))
    elif name == "extension":
        goods = {canonical(extension): extension for extension in _list(value)}
        others = [
            extension
            for extension in _list(old)
            if _object(extension)["url"] not in (GOODS_USED, DOSE)
        ]
        value = [*goods.values(), *others]
    elif name == "result":
        # Only a message that lists every result says in which order they are.
        is_complete = all(result in _list(value) for result in _list(old))
        value = _list(value) if is_complete else _union(old, value)
    elif name == "content":
        body = _body(value) or _body(old)
        files = {_file_id(file): file for file in _addenda(old) + _addenda(value)}
        taken = set(map(_file_id, body))
        value = body + [file for key, file in files.items() if key not in taken]
    elif name == "identifier":
        known = [_number(identifier) for identifier in _list(old)]
        known += [(None, number) for _, number in known]
        value = _list(old) + [
            identifier for identifier in _list(value) if _number(identifier) not in known
        ]
    elif name == "masterIdentifier":
        value = old or value
    elif name.startswith(_CHOICES):
        choice = next(filter(name.startswith, _CHOICES))
        resource.update({variant: None for variant in resource if variant.startswith(choice)})
    resource[name] = value


def _addenda(content: Value) -> list[Value]:
    return [file for file in _list(content) if str(_object(file).get("id")).startswith(ADDENDUM)]


def _body(content: Value) -> list[Value]:
    return [file for file in _list(content) if file not in NO_CONTENT and not _addenda([file])]


def _file_id(content: Value) -> str:
    return str(_object(_object(content).get("attachment")).get("id"))


def _number(identifier: Value) -> tuple[Value, Value]:
    return _object(identifier).get("system"), _object(identifier).get("value")


def resolved(value: Resource, references: Mapping[str, str]) -> Resource:
    """Returns `value` with its temporary URNs replaced by their `references`."""

    def resolve(name: str, child: Value) -> Value:
        if isinstance(child, list):
            return [resolve(name, item) for item in child]
        if isinstance(child, str) and name in {"reference", "url"}:
            return references.get(child, child)
        return resolved(child, references) if isinstance(child, dict) else child

    return {name: resolve(name, child) for name, child in value.items()}


def _union(first: Value, second: Value) -> list[Value]:
    return _list(first) + [member for member in _list(second) if member not in _list(first)]


def _list(value: Value) -> list[Value]:
    return value if isinstance(value, list) else []


def _object(value: Value) -> Resource:
    return value if isinstance(value, dict) else {}
