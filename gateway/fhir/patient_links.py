"""Shows a person's other pseudonyms in Patient.link.

Merges and joins are recorded on the chain, and every gateway adds links for them on a read. It
removes those links when a Patient is written, so writing a link never merges anyone.
"""

import re
from collections.abc import Iterable
from typing import Final

from chain.exact_json import Value
from gateway.fhir.identity import pseudonym
from ledger.identity.links import Person

Resource = dict[str, Value]
_SHOWN: Final = ("replaced-by", "replaces", "seealso")
_PSEUDONYM: Final = re.compile(r"Patient/[0-9a-f]{32}\Z")


def with_links(
    resource: Resource, person: Person, owner: bytes, others: Iterable[bytes]
) -> Resource:
    """Adds links to a Patient of the pseudonym `owner`, one for each of `others`. All of these
    pseudonyms belong to `person`."""

    def kind(other: bytes) -> str:
        if person.survivor(owner) == other:
            return "replaced-by"
        return "replaces" if person.survivor(other) == owner else "seealso"

    shown: list[Value] = [
        {"other": {"reference": f"Patient/{pseudonym(other)}"}, "type": kind(other)}
        for other in others
    ]
    bare = without_links(resource)
    own = bare.get("link")
    return {**bare, "link": [*(own if isinstance(own, list) else ()), *shown]} if shown else bare


def without_links(resource: Resource) -> Resource:
    """Removes the Patient links that the gateway adds on read to show merges and joins."""
    links = resource.get("link")
    if not isinstance(links, list):
        return resource
    kept = [link for link in links if not _is_ours(link)]
    bare = {name: value for name, value in resource.items() if name != "link"}
    return {**bare, "link": kept} if kept else bare


def _is_ours(link: Value) -> bool:
    other = link.get("other") if isinstance(link, dict) else None
    reference = other.get("reference") if isinstance(other, dict) else None
    named = isinstance(reference, str) and _PSEUDONYM.match(reference)
    return isinstance(link, dict) and bool(named) and link.get("type") in _SHOWN
