"""Defines the result of converting an HL7 v2 message, and applies it to stored FHIR resources."""

import uuid
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final, NamedTuple

from client.bundle import objects_at
from client.fhir_json import Value, canonical
from gateway.fhir.goods import goods_used
from gateway.fhir.invariants import violations
from gateway.fhir.names import EVENT_TIME, EXTENSION, GOODS_USED, KEY_SYSTEM, PARENT, Resource
from gateway.hl7v2.doses import DOSE, Dose, with_doses
from gateway.hl7v2.message import Problem

MESSAGE_TIME: Final = f"{EXTENSION}message-time"
RESTRICTED: Final[Resource] = {
    "system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality",
    "code": "R",
}
NO_CONTENT: Final[list[Value]] = [{"attachment": {"title": "The content was not received"}}]
"""The placeholder content of a document that messages have referred to, but never sent."""
ADDENDUM: Final = "addendum-"
"""The `id` prefix of a DocumentReference's content item that an addendum added to the document."""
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
_PRESCRIPTION: Final = {"medicationCodeableConcept", "dosageInstruction"}
_ATTACHMENTS: Final = ("content.attachment", "presentedForm")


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


@dataclass(frozen=True, slots=True, repr=False)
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

    @property
    def resource(self) -> Resource:
        """The FHIR resource to create if no earlier message has stored one."""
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
    has_allergy_list: bool = False
    """Whether the message lists all allergies (AL1), as opposed to changing single ones (IAM)."""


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

    resources = (each for each in conversion.resources if each.placeholder not in dropped)
    return replace(
        conversion, resources=tuple(replace(it, changes=unlinked(it.changes)) for it in resources)
    )


def placeholder_of(digest: str) -> str:
    return uuid.UUID(digest[:32], version=4).urn


def apply(
    converted: Converted, stored: Resource | None, references: Mapping[str, str]
) -> dict[str, Resource]:
    """Applies a message's changes (`converted`) to the `stored` version of a resource, if any.

    Returns the updated resource and any new Binaries, keyed by their temporary URNs. The result is
    empty if nothing changes. An outdated message can only add what is missing. `references`
    maps the temporary URNs of stored resources to references such as `Observation/ID`.
    """
    before = stored or {}
    urls = {each.get("id"): each.get("url") for _, each in objects_at(before, _ATTACHMENTS)}
    known = {name: str(urls[name[-36:]]) for name in converted.binaries if name[-36:] in urls}
    changes = resolved(converted.changes, {**references, **known})
    if converted.readings and len(listed := _list(before.get("result"))) >= LISTED_MAX:
        changes["result"] = _bounded(converted, listed, _list(changes.get("result")), references)
    is_late = is_older(converted, before)
    additions: Resource = {"result": changes["result"]} if "result" in changes else {}
    # Only a correction removes a device that a recall may have to find.
    has_devices = converted.type == "Observation" and goods_used(changes)
    latest = before if is_late else changes
    if has_devices and not (latest.get("status") in CORRECTED and goods_used(latest)):
        changes["extension"] = _union([*goods_used(before)], changes["extension"])
        additions["extension"] = changes["extension"]
    if converted.fact.doses:
        changes, _ = with_doses(changes, converted.fact.doses, before, is_late=is_late)
        if is_late and changes and (after := _merged(converted, before, changes)) != before:
            return {converted.placeholder: after}
    if is_late and converted.type == "MedicationRequest":
        after = _with_late_order(before, replace(converted, changes=changes))
        return {converted.placeholder: after} if after != before else {}
    lacks_content = "content" in before and not _body(before["content"])
    if is_late and not lacks_content and not _addenda(changes.get("content")):
        after = _with_additions(before, additions)
        return {converted.placeholder: after} if after != before else {}
    after = _merged(converted, before, changes)
    if is_late:  # A late message supplies the content, but not its outdated status.
        after |= {name: each for name, each in before.items() if name not in ("content", "meta")}
    if after == before:
        if converted.fact.amends and _order_parts(converted):
            after = stamped(converted, after)  # A release may have overtaken its hold.
        return {converted.placeholder: after} if after != before else {}
    after.pop("text", None)  # A FHIR client's narrative describes the earlier content.
    new = {name: each for name, each in converted.binaries.items() if name not in known}
    binaries = {name: resolved(each, references) for name, each in new.items()}
    return {converted.placeholder: after if is_late else stamped(converted, after), **binaries}


def _with_additions(stored: Resource, additions: Resource) -> Resource:
    """Returns `stored` with the results and devices of a late message that no other one had."""
    found = {name: _union(stored.get(name), each) for name, each in additions.items()}
    return stored | {name: each for name, each in found.items() if each}


def _bounded(
    report: Converted, listed: list[Value], sent: list[Value], references: Mapping[str, str]
) -> list[Value]:
    """Returns the results of a long report, with one item that stands for all new readings. Each
    message of a monitor would otherwise store a longer copy of the list."""
    if all(each in sent for each in listed):
        return sent
    readings = {references.get(each, each) for each in report.readings}
    new = [each for each in sent if each not in listed]
    kept = [each for each in new if _object(each)["reference"] not in readings]
    rest: Resource = {
        "identifier": {"system": report.key_system + PARENT, "value": report.key},
        "display": "More readings, which are not listed here",
    }
    return _union(listed, kept if kept == new else [*kept, rest])


def _with_late_order(stored: Resource, sent: Converted) -> Resource:
    """Returns the order `stored` with what it learns from `sent`, which it has overtaken."""
    times = {it.get("url"): it.get("valueInstant") for _, it in objects_at(stored, ("extension",))}
    for url, changes in _order_parts(sent).items() if sent.fact.amends else ():
        if not isinstance(at := times.get(url), str) or _instant(at) < sent.event_time.earliest:
            stored = _with_times(_merged(sent, stored, changes), {url: sent.event_time})
            stored.pop("text", None)
    late = _merged(sent, stored, sent.changes)
    drug, keys = "medicationCodeableConcept", {"identifier": late["identifier"]}
    if stored.get(drug) == {"text": UNNAMED}:
        return late | stored | keys | {drug: late[drug]}
    return stored | keys if sent.fact.unplaced_key in keys_of(stored) else stored


def _order_parts(sent: Converted) -> dict[str, Resource]:
    """Divides a message about an order into its status and its prescription, by the URL of the
    extension that says when each last changed. A message may have only one of them, so a hold must
    not make an earlier change of the dose outdated."""
    rest = dict(sent.changes)
    parts: dict[str, Resource] = {}
    if sent.type == "MedicationRequest" and (status := rest.pop("status", None)):
        parts[f"{EXTENSION}status-time"] = {"status": status}
    if sent.type == "MedicationRequest" and rest.keys() & _PRESCRIPTION:
        parts[f"{EXTENSION}prescription-time"] = rest
    return parts


def is_older(converted: Converted, stored: Resource) -> bool:
    """Returns whether the message content `converted` is outdated, because a later event has
    already changed `stored`.

    A resent message can have a new sending time, so for equal event times the status decides: for
    example, `preliminary` is older than `final`.
    """
    name = "docStatus" if converted.changes.get("status") in (None, "current") else "status"
    old, new = (_STAGES.get(str(each.get(name)), 0) for each in (stored, converted.changes))
    progress = new - old if old and new else 0
    times = {each.get("url"): each for _, each in objects_at(stored, ("extension",))}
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
    urls = [each.get("url") for _, each in objects_at(stored, ("extension",))]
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


def labeled(resource: Resource) -> Resource:
    """Returns `resource` with the security label that puts it in the restricted category."""
    meta = _object(resource.get("meta"))
    return {**resource, "meta": {**meta, "security": _union(meta.get("security"), [RESTRICTED])}}


def stamped(converted: Converted, resource: Resource) -> Resource:
    """Returns `resource` with extensions that record the event time and sending time of the message
    that `converted` came from, so that older messages can be recognized later."""
    parts = dict.fromkeys(_order_parts(converted), converted.event_time)
    return _with_times(resource, parts | _times(converted))


def _with_times(resource: Resource, times: Mapping[str, Moment]) -> Resource:
    extensions = objects_at(resource, ("extension",))
    kept: list[Value] = [each for _, each in extensions if each.get("url") not in times]
    kept += [{"url": url, "valueInstant": at.earliest.isoformat()} for url, at in times.items()]
    return {**resource, "extension": kept}


def _merged(converted: Converted, stored: Resource, changes: Resource) -> Resource:
    if converted.type == "Observation" and value_of(changes):
        extensions = objects_at(stored, ("extension",))
        stored = {name: each for name, each in stored.items() if name.startswith(_FILING)}
        kept = (GOODS_USED, *_times(converted))
        stored["extension"] = [it for _, it in extensions if it.get("url") in kept]
    merged = {"resourceType": converted.type, **converted.defaults, **stored}
    statuses = objects_at(stored, ("verificationStatus.coding",))
    if any(each.get("code") in ("entered-in-error", "refuted") for _, each in statuses):
        del merged["verificationStatus"]  # An allergy or diagnosis that is sent again is valid.
    if changes.get("deceasedBoolean") and "deceasedDateTime" in stored.keys() - changes.keys():
        changes = {name: each for name, each in changes.items() if name != "deceasedBoolean"}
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
        merged["identifier"] = [it for it in numbers if fact.unplaced_key not in _number(it)]
    elif not stored or (fact.changes_drug and not keys_of(stored)):
        keys[system] = fact.unplaced_key
    _change(merged, "identifier", [{"system": it, "value": key} for it, key in keys.items() if key])


def value_of(resource: Resource) -> Resource:
    return {name: each for name, each in resource.items() if name.startswith("value")}


def _change(resource: Resource, path: str, value: Value) -> None:
    name, _, child = path.replace(":", ".").partition(".")
    old = resource.get(name)
    if "." in path:
        children = {**_object(old), child: value}
        value = {key: each for key, each in children.items() if each is not None}
    elif ":" in path:
        others = [each for each in _list(old) if _object(each).get("use") != child]
        value = sorted(others + _list(value), key=lambda each: str(_object(each).get("use")))
    elif name == "extension":
        goods = {canonical(each): each for each in _list(value)}
        others = [it for it in _list(old) if _object(it)["url"] not in (GOODS_USED, DOSE)]
        value = [*goods.values(), *others]
    elif name == "result":
        value = _union(value, old)
    elif name == "content":
        body = _body(value) or _body(old)
        files = {_file_id(each): each for each in _addenda(old) + _addenda(value)}
        taken = set(map(_file_id, body))
        value = body + [each for key, each in files.items() if key not in taken]
    elif name == "identifier":
        known = [_number(each) for each in _list(old)]
        known += [(None, number) for _, number in known]
        value = _list(old) + [each for each in _list(value) if _number(each) not in known]
    elif name == "masterIdentifier":
        value = old or value
    elif name.startswith(_CHOICES):
        choice = next(filter(name.startswith, _CHOICES))
        resource.update({each: None for each in resource if each.startswith(choice)})
    resource[name] = value


def _addenda(content: Value) -> list[Value]:
    return [each for each in _list(content) if str(_object(each).get("id")).startswith(ADDENDUM)]


def _body(content: Value) -> list[Value]:
    return [each for each in _list(content) if each not in NO_CONTENT and not _addenda([each])]


def _file_id(content: Value) -> str:
    return str(_object(_object(content).get("attachment")).get("id"))


def _number(identifier: Value) -> tuple[Value, Value]:
    return _object(identifier).get("system"), _object(identifier).get("value")


def resolved(value: Resource, references: Mapping[str, str]) -> Resource:
    """Returns `value` with its temporary URNs replaced by their `references`."""

    def resolve(name: str, each: Value) -> Value:
        if isinstance(each, list):
            return [resolve(name, item) for item in each]
        if isinstance(each, str) and name in {"reference", "url"}:
            return references.get(each, each)
        return resolved(each, references) if isinstance(each, dict) else each

    return {name: resolve(name, each) for name, each in value.items()}


def _union(first: Value, second: Value) -> list[Value]:
    return _list(first) + [each for each in _list(second) if each not in _list(first)]


def _list(value: Value) -> list[Value]:
    return value if isinstance(value, list) else []


def _object(value: Value) -> Resource:
    return value if isinstance(value, dict) else {}
