"""SMART scopes for FHIR: what a backend service may do with which type of resource.

Both forms are read: v1 (`system/Observation.read`) and v2 (`system/Observation.rs`; the letters are
create, read, update, delete, search, in this order); SMART App Launch 2.2, scopes. Must not know
routes.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any, Final

LETTERS: Final = "cruds"
ANY_TYPE: Final = "*"
_V1: Final = {"read": "rs", "write": "cud", "*": LETTERS}
_SPELLED: Final = re.compile(r"system/(\*|[A-Z][A-Za-z]{1,63})\.(read|write|\*|c?r?u?d?s?)\Z")


@dataclass(frozen=True, slots=True)
class FhirScope:
    """Permission letters for one type of resource, or for all. `value` is the scope as
    requested."""

    value: str
    resource_type: str
    permissions: str

    def covers(self, permissions: str, resource_type: str | None) -> bool:
        """True if this scope alone is sufficient; a `resource_type` of None asks about any type."""
        if self.resource_type not in {ANY_TYPE, resource_type} and resource_type is not None:
            return False
        return set(permissions) <= set(self.permissions)


def parse(text: str) -> FhirScope | None:
    """Parses a scope; None if `text` is not a FHIR scope."""
    found = _SPELLED.match(text)
    if found is None or not found[2]:
        return None
    return FhirScope(text, found[1], _V1.get(found[2], found[2]))


def _scope(text: str) -> FhirScope:
    scope = parse(text)
    assert scope is not None, "our own spelling"
    return scope


FHIR_ALL: Final = frozenset({_scope("system/*.read"), _scope("system/*.write")})
"""Everything: the most that is granted, and the default if no scope is requested."""


FHIR_AUDIT: Final = frozenset({_scope("system/AuditEvent.read")})
"""For privacy officers."""

FHIR_SCOPES: Final = (
    *sorted(FHIR_ALL, key=lambda scope: scope.value),
    *(_scope(f"system/{ANY_TYPE}.{letters}") for letters in ("rs", "cud", LETTERS)),
)
"""The scopes that are announced; scopes for single types are granted too
(`system/Observation.rs`)."""


def granted_part(text: str, most: Collection[FhirScope]) -> Iterator[FhirScope]:
    """The scope in `text` if all of it is within `most`; otherwise nothing."""
    asked = parse(text)
    if asked is not None and all(
        any(scope.covers(letter, asked.resource_type) for scope in most)
        for letter in asked.permissions
    ):
        yield asked


@dataclass(frozen=True, slots=True)
class FhirNeed:
    """What a route requires: `permissions` for `resource_type`, or for the type in the path.
    Without permissions, any FHIR scope is sufficient, and the route checks further."""

    permissions: str
    resource_type: str | None = None

    def met(self, held: Collection[Any], resource_type: str | None) -> bool:
        """True if the FHIR scopes among `held` include every letter."""
        wanted = resource_type or self.resource_type
        scopes = [scope for scope in held if isinstance(scope, FhirScope)]
        if not self.permissions:
            return bool(scopes)
        return all(
            any(each.covers(letter, wanted) for each in scopes) for letter in self.permissions
        )

    def spellings(self, resource_type: str | None) -> list[str]:
        """Scopes that would be sufficient, each on its own: for all types, and for this one."""
        kind = resource_type or self.resource_type
        word = next(each for each, letters in _V1.items() if set(self.permissions) <= set(letters))
        spelled = [f"system/{ANY_TYPE}.{LETTERS if word == '*' else word}"]
        return spelled if kind is None else [*spelled, f"system/{kind}.{self.permissions}"]
