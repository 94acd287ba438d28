"""Chooses which of its owner's categories a resource is sealed in.

In order of precedence, the choice depends on a restricting security label, a tag set by the writer,
and whether the type belongs in the emergency summary. The general category is given as None.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from chain.errors import InvalidMessage
from chain.exact_json import canonical, parse
from client.bundle import objects_at
from client.labels import is_labeled
from gateway.fhir.bundles import Resource
from gateway.fhir.copies import StoredLinks, members_of_labeled, records_at, with_copies
from gateway.fhir.current import is_current
from gateway.fhir.identity import to_pseudonym
from gateway.fhir.names import CATEGORY
from gateway.fhir.outcome import problem
from gateway.fhir.planning import Step
from gateway.fhir.supported import TRAILS
from ledger.ids import (
    EMERGENCY_TYPES,
    derived_categories,
    emergency_summary,
    owner_of,
    restricted_category,
)

_PART: Final = re.compile(rb"\b(Binary|Medication)/([0-9a-f]{64})\b")
_DRUG_CODINGS: Final = ("medicationCodeableConcept.coding", "code.coding", "contained.code.coding")


@dataclass(frozen=True, slots=True)
class CategoryRules:
    """The settings in the `[gateway]` section of `node.toml` that affect the choice of a category.
    Each field is named after its setting. Codes have the form `system|code`."""

    emergency_types: tuple[str, ...] = EMERGENCY_TYPES
    sensitive_drugs: tuple[str, ...] = ()
    restricted_labels: tuple[str, ...] = ()


class Stored(StoredLinks, Protocol):
    """An interface for the lookups in stored records that are needed to choose a category."""

    def category(self, record: bytes) -> bytes | None:
        """Returns the current category of `record`, or None if that is the general category."""
        ...

    def is_organization(self, owner: bytes) -> bool: ...

    def was_restricted(self, step: Step) -> bool:
        """Returns whether `step` reuses the client-assigned id of a deleted restricted record."""
        ...

    def drug_codes(self, record: bytes) -> set[str]:
        """Returns the codes of a Medication, as `system|code`."""
        ...


def tagged_category(owner: bytes, resource: Resource) -> bytes | None:
    """Returns the id of the category of `owner` that a `meta.tag` of `resource` selects by name or
    by hex id, or None if there is no such tag. Of several, `restricted` wins, or else the first."""
    found = [derived_categories(owner).get(code, to_pseudonym(code)) for code in _tags(resource)]
    if found and (restricted := restricted_category(owner)) in found:
        return restricted
    return next(filter(None, found), None)


def _tags(resource: Resource) -> list[str]:
    tags = objects_at(resource, ("meta.tag",))
    return [str(tag.get("code")) for _, tag in tags if tag.get("system") == CATEGORY]


def parts_of(content: bytes) -> dict[bytes, str]:
    """Returns {record id: resource type} for each Binary and Medication that the JSON `content`
    mentions. It searches the raw text, because a link can use any of the server's host names or be
    in a narrative. Returns nothing for a Provenance or AuditEvent, which merely reports on them."""
    if any(f'"{trail_type}"'.encode() in content for trail_type in TRAILS):
        with suppress(InvalidMessage):
            if (
                isinstance(resource := parse(content), dict)
                and str(resource.get("resourceType")) in TRAILS
            ):
                return {}
    return {bytes.fromhex(name.decode()): kind.decode() for kind, name in _PART.findall(content)}


def categories(
    written: Mapping[bytes, Step], rules: CategoryRules, stored: Stored, now_ms: int
) -> dict[bytes, bytes | None]:
    """Returns the category for each record that a transaction creates or updates (`written`).
    `rules` are the node's category settings, and `stored` looks up existing records. Medication
    enters the emergency summary if it is current at `now_ms`.

    A Binary or Medication is restricted if a restricted resource mentions it. Otherwise, one that
    already has a category other than the general one, such as from a tag, keeps it. Of the rest, a
    new Binary takes the category of its securityContext or, failing that, of the resources that
    attach it (422 if they differ). A Medication goes into the emergency summary if a resource there
    refers to it. Any other new Medication takes the category of the resources that refer to it, if
    they all have the same one. A restriction covers parts and copies (see `copies`), so the
    result can have stored records too.
    """
    found = {record: _own_category(record, written, rules, stored, now_ms) for record in written}
    hidden = {
        record
        for record, category in found.items()
        if category is not None and category == restricted_category(owner_of(record))
    }
    hidden |= members_of_labeled(written, rules.restricted_labels, stored)
    for record in with_copies(hidden, written, stored):
        if not stored.is_organization(owner_of(record)):
            found[record] = restricted_category(owner_of(record))
    parts = [
        record
        for record, step in written.items()
        if step.type in {"Binary", "Medication"} and not stored.is_organization(owner_of(record))
    ]
    users = _users_of_parts(written) if parts else {}
    for part in parts:
        step, owner = written[part], owner_of(part)
        context = list(records_at(step.resource, "securityContext"))
        theirs = {
            record: found[record] if record in found else stored.category(record)
            for record in (*context, *users[part])
        }
        followed = {
            theirs[record] for record in context or users[part] if owner_of(record) == owner
        }
        if any(theirs[record] == restricted_category(owner_of(record)) for record in theirs):
            found[part] = restricted_category(owner)
        elif found[part] is not None:
            continue
        elif step.type == "Medication" and emergency_summary(owner) in followed:
            found[part] = emergency_summary(owner)
        elif step.action == "create" and len(followed) == 1:
            found[part] = followed.pop()
        elif step.type == "Binary" and followed - {None}:
            raise problem(
                422,
                "binary.several_categories",
                "this Binary is attached to resources in different categories",
                step.entry.resource_expression,
                fix="set the Binary's securityContext to one of those resources",
            )
    return _with_trails(written, found, stored)


def _users_of_parts(written: Mapping[bytes, Step]) -> defaultdict[bytes, list[bytes]]:
    """Maps each Binary or Medication to the `written` records that refer to it."""
    users: defaultdict[bytes, list[bytes]] = defaultdict(list)
    for record, step in written.items():
        for part in parts_of(canonical(step.resource)):
            users[part].append(record)
    return users


def _with_trails(
    written: Mapping[bytes, Step], found: dict[bytes, bytes | None], stored: Stored
) -> dict[bytes, bytes | None]:
    trails = {record: step for record, step in written.items() if step.type in TRAILS}
    while trails:  # One Provenance or AuditEvent may report on another.
        chosen = {
            record: _trail_category(record, step, found, stored) for record, step in trails.items()
        }
        if chosen.items() <= found.items():
            break
        found |= chosen
    return found


def _trail_category(
    record: bytes, step: Step, found: Mapping[bytes, bytes | None], stored: Stored
) -> bytes | None:
    """Chooses the category of `record`, a Provenance or AuditEvent that `step` writes, so that it
    does not reveal the records it reports on to readers without access to them. The emergency
    summary counts as the general category here, because its existence is no secret. `found` has the
    categories of this transaction's records, and `stored` looks up those of other records."""
    restricted, theirs = restricted_category(owner_of(record)), set[bytes | None]()
    for target in (*records_at(step.resource, "target"), *records_at(step.resource, "entity.what")):
        category = found[target] if target in found else stored.category(target)
        if stored.is_organization(owner_of(target)):
            continue
        if category in {None, emergency_summary(owner_of(target))}:
            theirs.add(None)
        else:
            theirs.add(category if owner_of(target) == owner_of(record) else restricted)
    if theirs <= {None}:
        return found[record]
    theirs |= {found[record]} - {None}
    return theirs.pop() if len(theirs) == 1 else restricted


def _own_category(
    record: bytes, written: Mapping[bytes, Step], rules: CategoryRules, stored: Stored, now_ms: int
) -> bytes | None:
    step, owner = written[record], owner_of(record)
    resource, restricted = step.resource or {}, restricted_category(owner)
    tagged = tagged_category(owner, resource)
    current = tagged if step.action == "create" else stored.category(record)
    labeled = tagged == restricted or is_labeled(resource, rules.restricted_labels)
    if stored.is_organization(owner):
        if labeled:
            text = "the resource is restricted, but without a patient every member can read it"
            fix = "remove the security label, or link the resource to its patient"
            raise problem(422, "label.no_patient", text, step.entry.resource_expression, fix=fix)
        return current
    in_labeled_bundle = is_labeled(step.entry.bundle_meta, rules.restricted_labels)
    if labeled or in_labeled_bundle or stored.was_restricted(step):
        return restricted
    may_move = step.type in rules.emergency_types and not (tagged or "general" in _tags(resource))
    if not may_move or current not in {None, summary := emergency_summary(owner)}:
        return current
    if not step.type.startswith("Medication"):
        return summary
    codes = _codes(resource)
    for drug in records_at(resource, "medicationReference"):
        if drug in written:
            codes |= _codes(written[drug].resource)
        else:
            codes |= stored.drug_codes(drug)
    if not set(map(str.casefold, codes)).isdisjoint(map(str.casefold, rules.sensitive_drugs)):
        return None
    return summary if is_current(resource, now_ms) else current


def _codes(resource: Resource | None) -> set[str]:
    codings = objects_at(resource or {}, _DRUG_CODINGS)
    return {f"{coding.get('system')}|{coding.get('code')}" for _, coding in codings}
