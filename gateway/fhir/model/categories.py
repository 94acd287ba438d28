"""Chooses which of its owner's categories a new resource is sealed in."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

from client.bundle import objects_at
from gateway.fhir.model.bundles import Resource
from gateway.fhir.model.identity import to_pseudonym, to_record
from gateway.fhir.model.names import CATEGORY
from gateway.fhir.model.outcome import problem
from gateway.fhir.model.ownership import attachment_urls
from gateway.fhir.model.planning import Step
from gateway.fhir.model.references import references, relative
from ledger.ids import emergency_summary, owner_of

EMERGENCY_SUMMARY: Final = "emergency-summary"
"""The tag code (meta.tag, system `names.CATEGORY`) that puts a resource in the emergency summary.
Other codes are the patient's category ids, as 32 hex digits."""


def tagged_category(owner: bytes, resource: Resource) -> bytes | None:
    """Returns the category that the author chose with a tag, or None for the general category."""
    for _, tag in objects_at(resource, ("meta.tag",)):
        code = tag.get("code") if tag.get("system") == CATEGORY else None
        if code == EMERGENCY_SUMMARY:
            return emergency_summary(owner)
        if isinstance(code, str) and (found := to_pseudonym(code)) is not None:
            return found
    return None


def categories(
    written: Mapping[bytes, Step], stored: Callable[[bytes], bytes | None]
) -> dict[bytes, bytes | None]:
    """Returns the category for each new record of a transaction, or None for the general category.

    `written` maps record ids to creates and updates. `stored` returns an existing record's
    category. An untagged Binary takes the category of its securityContext, or else of the resources
    that attach it (422 if they differ). An untagged Medication takes the category of the resources
    that refer to it, if they agree.
    """
    found = {
        record: tagged_category(owner_of(record), step.resource or {})
        for record, step in written.items()
        if step.action == "create"
    }
    binaries = [each for each in found if written[each].type == "Binary" and found[each] is None]
    attaching: defaultdict[bytes | None, list[bytes]] = defaultdict(list)
    for record, step in written.items() if binaries else ():
        for url in attachment_urls(step.resource):
            attaching[_record(url)].append(record)
    for binary in binaries:
        step = written[binary]
        context = [
            named
            for _, each in objects_at(step.resource or {}, ("securityContext",))
            if (named := _record(each.get("reference"))) is not None
        ]
        followed = {
            found[each] if each in found else stored(each)
            for each in context or attaching[binary]
            if owner_of(each) == owner_of(binary)
        }
        if len(followed) > 1:
            raise problem(
                422,
                "binary.several_categories",
                "this Binary is attached to resources in different categories",
                step.entry.resource_expression,
                fix="set the Binary's securityContext to one of those resources",
            )
        found[binary] = next(iter(followed), None)
    drugs: dict[bytes, set[bytes | None]] = {
        each: set() for each in found if written[each].type == "Medication" and found[each] is None
    }
    for record, step in written.items() if drugs else ():
        for _, text in references(step.resource):
            drug = _record(text)
            if drug is not None and drug in drugs and owner_of(drug) == owner_of(record):
                drugs[drug].add(found[record] if record in found else stored(record))
    return found | {drug: each.pop() for drug, each in drugs.items() if len(each) == 1}


def _record(reference: object) -> bytes | None:
    """Returns the record that `reference` points to, or None if it is a Patient or not local."""
    local = relative(reference) if isinstance(reference, str) else None
    return None if local is None or local[0] == "Patient" else to_record(local[1])
