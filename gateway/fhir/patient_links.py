"""Shows merged patients in Patient.link.

Merges are recorded on the chain, and every gateway adds links for them when a Patient is read. It
removes those links when a Patient is written, so writing a link never merges anyone.
"""

import re
from collections.abc import Iterable
from typing import Final

from client.fhir_json import Value
from gateway.fhir.identity import pseudonym
from ledger.schema.person import PatientLink

Resource = dict[str, Value]
_SHOWN: Final = ("replaced-by", "replaces")
_PSEUDONYM: Final = re.compile(r"Patient/[0-9a-f]{32}\Z")


def with_links(resource: Resource, links: Iterable[PatientLink]) -> Resource:
    """Adds the merges recorded on the chain to a Patient's links."""
    shown: list[Value] = [
        {"other": {"reference": f"Patient/{pseudonym(each.other)}"}, "type": each.kind}
        for each in links
        if each.kind in _SHOWN
    ]
    bare = without_links(resource)
    own = bare.get("link")
    return {**bare, "link": [*(own if isinstance(own, list) else ()), *shown]} if shown else bare


def without_links(resource: Resource) -> Resource:
    """Removes the Patient links that the gateway adds on read to show merges on the chain."""
    links = resource.get("link")
    if not isinstance(links, list):
        return resource
    kept = [each for each in links if not _is_ours(each)]
    bare = {name: value for name, value in resource.items() if name != "link"}
    return {**bare, "link": kept} if kept else bare


def _is_ours(link: Value) -> bool:
    other = link.get("other") if isinstance(link, dict) else None
    reference = other.get("reference") if isinstance(other, dict) else None
    named = isinstance(reference, str) and _PSEUDONYM.match(reference)
    return isinstance(link, dict) and bool(named) and link.get("type") in _SHOWN
