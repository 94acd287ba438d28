"""Limits what a message changes in an allergy that its sender did not create.

A feed knows less about such an entry than its author did. It may add to the entry or end it.
"""

from typing import Any, Final

from client.bundle import objects_at
from gateway.fhir.allergy_lists import denied_category
from gateway.fhir.current import statuses
from gateway.fhir.names import Resource

_ADOPTED: Final = "secondary"
"""The `use` of a sender's key in an entry that it did not create."""


def without_loss(stored: Resource, changes: Resource) -> Resource:
    """Returns those of a message's `changes` that may be applied to the allergy `stored`."""
    (key,) = _objects(changes, "identifier")
    if _is_creator(key, stored):
        return changes
    allowed = {name: value for name, value in changes.items() if name not in stored}
    allowed["identifier"] = [key | {"use": _ADOPTED}]
    allowed["clinicalStatus"] = changes["clinicalStatus"]
    is_doubted = "unconfirmed" in statuses(changes) and "confirmed" in statuses(stored)
    if "verificationStatus" in changes and not is_doubted:
        allowed["verificationStatus"] = changes["verificationStatus"]
    if changes.get("criticality") == "high":
        allowed["criticality"] = "high"
    if any(name.startswith("onset") for name in stored):
        allowed.pop("onsetDateTime", None)
    for name in ("category", "reaction"):
        allowed[name] = _extended(stored.get(name), changes.get(name))
    allowed["code"] = _code(stored, changes)
    return allowed


def _is_creator(key: Resource, stored: Resource) -> bool:
    return any(
        key.items() <= identifier.items() and identifier.get("use") != _ADOPTED
        for identifier in _objects(stored, "identifier")
    )


def _code(stored: Resource, changes: Resource) -> Resource:
    old = next(iter(_objects(stored, "code")), {})
    new = next(iter(_objects(changes, "code")), {})
    codings = _objects(old, "coding")
    known = [(coding.get("system"), coding.get("code")) for coding in codings]
    for coding in _objects(new, "coding"):
        if (coding.get("system"), coding.get("code")) not in known:
            codings.append(coding)
    code = dict(old or new)
    if codings:
        code["coding"] = [*codings]
    if "text" in new and denied_category(stored) and not denied_category(changes):
        code["text"] = new["text"]  # It may name an exception, as in "NKDA except penicillin".
    return code


def _extended(old: Any, new: Any) -> list[Any]:
    values = list(old or ())
    return values + [value for value in new or () if value not in values]


def _objects(resource: Resource, name: str) -> list[Resource]:
    return [value for _, value in objects_at(resource, (name,))]
