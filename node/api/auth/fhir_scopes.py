"""SMART scopes for FHIR, which grant a backend service or an app permissions on resource types.

Both forms of SMART App Launch 2.2 are accepted: v1 (`system/Observation.read`) and v2
(`system/Observation.rs`, whose letters mean create, read, update, delete and search, in that
order).
"""

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

LETTERS: Final = "cruds"
ANY_TYPE: Final = "*"
_V1: Final = {"read": "rs", "write": "cud", "*": LETTERS}
_SCOPE: Final = re.compile(r"system/(\*|[A-Z][A-Za-z]{1,63})\.(read|write|\*|c?r?u?d?s?)\Z")


@dataclass(frozen=True, slots=True)
class FhirScope:
    """A token's FHIR permissions for one resource type, or for all. `value` is the scope's text."""

    value: str
    resource_type: str
    permissions: str

    def covers(self, permissions: str, resource_type: str | None) -> bool:
        """Returns whether this scope grants `permissions` for `resource_type` (None: any type)."""
        if self.resource_type not in {ANY_TYPE, resource_type} and resource_type is not None:
            return False
        return set(permissions) <= set(self.permissions)


def parse(text: str) -> FhirScope | None:
    found = _SCOPE.match(text)
    if found is None or not found[2]:
        return None
    return FhirScope(text, found[1], _V1.get(found[2], found[2]))


def patient_scopes(texts: Iterable[str]) -> Iterator[FhirScope]:
    """Parses scope strings, and yields only the read and search scopes such as `patient/*.rs`."""
    for text in texts:
        context, _, rest = text.partition("/")
        scope = parse(f"system/{rest}")
        if context == "patient" and scope is not None and set(scope.permissions) <= set("rs"):
            yield replace(scope, value=text)


def _scope(text: str) -> FhirScope:
    scope = parse(text)
    assert scope is not None, "built-in scopes are well-formed"
    return scope


FHIR_WRITE: Final = _scope("system/*.write")
FHIR_ALL: Final = frozenset({_scope("system/*.read"), FHIR_WRITE})
"""All FHIR permissions: the most that is granted, and the default if no scope is requested."""


FHIR_AUDIT: Final = frozenset({_scope("system/AuditEvent.read")})
"""The FHIR scope of privacy officers."""

FHIR_SCOPES: Final = (
    *sorted(FHIR_ALL, key=lambda scope: scope.value),
    *(_scope(f"system/{ANY_TYPE}.{letters}") for letters in ("rs", "cud", LETTERS)),
)
"""The FHIR scopes that the node advertises. It also grants scopes for a single resource type, such
as `system/Observation.rs`."""


def granted_part(text: str, allowed_scopes: Collection[FhirScope]) -> Iterator[FhirScope]:
    """Yields the FHIR scope `text` if `allowed_scopes` covers all of it, and otherwise nothing."""
    requested = parse(text)
    if requested is not None and all(
        any(scope.covers(letter, requested.resource_type) for scope in allowed_scopes)
        for letter in requested.permissions
    ):
        yield requested


@dataclass(frozen=True, slots=True)
class FhirNeed:
    """The FHIR `permissions`, such as `rs`, that a route requires. They apply to the resource type
    in the URL, or to `resource_type` if the URL has none. If `permissions` is empty, any FHIR scope
    is sufficient, and the route's handler makes its own checks."""

    permissions: str
    resource_type: str | None = None

    def met(self, held: Collection[Any], resource_type: str | None) -> bool:
        """Returns whether the scopes in `held` together grant all required FHIR permissions."""
        wanted = resource_type or self.resource_type
        scopes = [scope for scope in held if isinstance(scope, FhirScope)]
        if not self.permissions:
            return bool(scopes)
        return all(
            any(scope.covers(letter, wanted) for scope in scopes) for letter in self.permissions
        )

    def scope_names(self, resource_type: str | None) -> list[str]:
        """Returns the names of FHIR scopes that would each let a caller use the route: one for all
        resource types and, if the type is known, one for that type."""
        kind = resource_type or self.resource_type
        word = next(name for name, letters in _V1.items() if set(self.permissions) <= set(letters))
        names = [f"system/{ANY_TYPE}.{LETTERS if word == '*' else word}"]
        return names if kind is None else [*names, f"system/{kind}.{self.permissions}"]
