"""Removes from research exports the data that would link a resource to the chain, such as ledger
ids. The result is not anonymous, because the clinical content still identifies people."""

import hmac
import re
from base64 import b64decode
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from chain.exact_json import Value
from gateway.fhir.meta import is_ledgers
from gateway.fhir.names import EXTENSION, MEMBER
from gateway.fhir.outcome import CODES_URI
from ledger import queries
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES
from ledger.state import DecodedState

_OURS: Final = "urn:medlock:"
_HEX: Final = re.compile(r"([0-9a-fA-F]{32,})(?:/_history/[0-9]+)?")
_BASE64: Final = re.compile(r"(?![0-9a-f]{64}\b)(?<![A-Za-z0-9.-])[A-Za-z0-9.-]{43,}")
"""Matches text that may be the base64 id of a Consent, AuditEvent or Provenance. Such an id starts
with the patient's pseudonym, so it must not be exported."""
_PREFIX_MAX: Final = 16
"""How far into a run of hex or base64 characters to look for the start of a ledger id. The id may
follow other characters, such as the `2F` of `%2F<id>`."""


def hashed(key: bytes, text: str) -> str:
    return hmac.digest(key, text.lower().encode(errors="replace"), "sha256").hex()


@dataclass(frozen=True, slots=True, repr=False)
class Pseudonymizer:
    """Replaces the ledger ids in one resource with keyed hashes. The resource belongs to the
    patient or organization `owner`. Each exporting service has its own hash `key`. Blocking."""

    key: bytes
    state: DecodedState
    owner: bytes

    def apply(self, value: Value) -> Value:
        """Returns the JSON `value` with ledger ids hashed. Removes Medlock's extensions, and nested
        resources that were generated from the ledger. Returns None if nothing is left."""
        if isinstance(value, str):
            return _HEX.sub(self._hex, _BASE64.sub(self._base64, value))
        if not isinstance(value, dict):
            return value
        # A stored Bundle can hold copies of the ledger's resources, with their block times.
        is_extension = str(value.get("url")).startswith(EXTENSION)
        if is_ledgers(value) if "resourceType" in value else is_extension:
            return None
        kept = {name: self._member(value, name) for name in value}
        return {name: member for name, member in kept.items() if member is not None} or None

    def _member(self, parent: dict[str, Value], name: str) -> Value:
        value, system = parent[name], str(parent.get("system"))
        if name == "meta":
            value = {"security": value.get("security")} if isinstance(value, dict) else None
        if name == "lastModified" and "resourceType" not in parent:
            return None
        if name == "data" and isinstance(value, str) and (text := _decoded(value)):
            is_clean = self.apply(text) == text and _HEX.sub(self._hex, value) == value
            return value if is_clean else None
        is_ours = system.startswith(_OURS) and system not in {MEMBER, CODES_URI}
        if is_ours and name in {"code", "value"}:
            return hashed(self.key, f"code {value}")
        if not isinstance(value, list):
            return self.apply(value)
        items = [self.apply(element) for element in value if not isinstance(element, list)]
        kept: list[Value] = [element for element in items if element is not None]
        # A repeating primitive and its extensions are two lists that are matched by position.
        is_aligned = name.startswith("_") or f"_{name}" in parent
        return (items if is_aligned else kept) if kept else None

    def _base64(self, found: re.Match[str]) -> str:
        starts = (found[0][at : at + 24] for at in range(_PREFIX_MAX + 1))
        return self._replaced(found[0], (b64decode(start, b"-.") for start in starts)) or found[0]

    def _hex(self, found: re.Match[str]) -> str:
        last = len(found[1]) - 32
        places = (*range(min(last, _PREFIX_MAX)), max(last - 32, 0), last)
        starts = (bytes.fromhex(found[1][at : at + 32]) for at in places)
        return self._replaced(found[1], starts) or found[0]

    def _replaced(self, text: str, starts: Iterable[bytes]) -> str | None:
        """Returns a keyed hash to replace `text` if it contains a ledger id, or else None. `starts`
        has the decoded bytes at each offset where an id could begin. An id is recognized by the
        known owner ID at its start."""
        for named in (start[:OWNER_BYTES] for start in starts):
            if named == self.owner or queries.organization_of_owner(self.state, named):
                return hashed(self.key, text)
            if queries.principal(self.state, named):
                # Otherwise, an author could learn anyone's hashes by listing their ids in a note.
                is_own = self.owner in person_of(self.state, named).ids
                return hashed(self.key, text if is_own else f"{self.owner.hex()} {text}")
        return None


def _decoded(data: str) -> str | None:
    """Decodes the base64 in a `data` element as text. Returns None if it is not base64 (the `data`
    of FHIR's SampledData type is not)."""
    try:
        return b64decode("".join(data.split()), validate=True).decode("latin-1")
    except ValueError:
        return None
