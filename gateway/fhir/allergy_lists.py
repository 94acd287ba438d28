"""Recognizes "no known allergies" entries, and tells when a real allergy contradicts one."""

import re
from collections.abc import Iterable
from typing import Final

from client.bundle import objects_at
from gateway.fhir.current import NOT_CURRENT, statuses
from gateway.fhir.names import Resource

_ANY: Final = "any"
_DENIALS: Final = {
    _ANY: r"716186003|160244002|nka|no (known )?(active )?allerg(y|ies)",
    "medication": r"409137002|nk[dm]a|no known (drug|medication) allerg(y|ies)",
    "food": r"429625007|nkfa|no known food allerg(y|ies)",
    "environment": r"428607008|no known environmental allerg(y|ies)",
}
"""The SNOMED CT codes and the texts that deny each category of allergy."""


def denied_category(allergy: Resource) -> str | None:
    """Returns the category of allergies that the entry denies, or None for a real allergy."""
    if "note" in allergy:  # It may name an exception.
        return None
    # The text decides, because it can qualify the code, as in "NKDA except penicillin".
    names = [concept.get("text") for _, concept in objects_at(allergy, ("code",))]
    names += [
        coding.get("display") or coding.get("code")
        for _, coding in objects_at(allergy, ("code.coding",))
    ]
    name = str(next(filter(None, names), "")).lower().replace("-", " ")
    name = name.removesuffix("(situation)").strip(" .")
    return next(
        (category for category, pattern in _DENIALS.items() if re.fullmatch(pattern, name)), None
    )


def is_active(allergy: Resource) -> bool:
    return NOT_CURRENT.isdisjoint(statuses(allergy))


def contradicted_categories(allergies: Iterable[Resource]) -> set[str]:
    """Returns the values of `denied_category` that an active one of `allergies` may contradict."""
    found: set[str] = set()
    for allergy in allergies:
        if is_active(allergy) and not denied_category(allergy):
            categories = allergy.get("category")
            found.add(_ANY)
            if isinstance(categories, list):
                found.update(map(str, categories))
            else:
                found.update(_DENIALS)
    return found
