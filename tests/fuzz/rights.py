"""A model of what an insider may read, written from docs/privacy.md and ADR 0071.

The model knows only what the test has done. It calls no product code, so it also finds faults in
the access decision and in the definition of a person.
"""

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.fuzz.probes import Secret


class Role(NamedTuple):
    kind: Any
    is_leased: bool
    member: str
    is_research: bool = False
    """Whether a service is enrolled only for research, and not for all purposes."""

    def __str__(self) -> str:
        prefix = "leased-" * self.is_leased + "research-" * self.is_research
        return f"{prefix}{self.kind}-of-{self.member}"


class Join(NamedTuple):
    """A link to `card`, which covers authors other than `home` from `others_ms` on."""

    card: bytes
    home: str
    others_ms: int


@dataclass
class Rights:
    role: Role
    patient: bytes
    """The ID on the card of the one honest patient who makes decisions."""
    consents: dict[str, bytes] = field(default_factory=dict)
    """That patient's active consents for the insider, by effect."""
    joins: dict[bytes, Join] = field(default_factory=dict)
    """The joins that have not been undone, by the joined ID."""
    shared: dict[bytes, int] = field(default_factory=dict)
    """When hospital A's honest transfers and consents from the desk for hospital B end, by ID."""
    acts_for: bytes | None = None
    """The card whose authority the insider now has, as its holder or as a proxy."""

    def is_entrusted(self, secret: Secret, now_ms: int) -> bool:
        """Returns whether the insider may read `secret` as a patient or proxy."""
        return self._governs(self.acts_for, secret, now_ms)

    def may_read(
        self, secret: Secret, purpose: str, now_ms: int, emergencies: Container[bytes]
    ) -> bool:
        """Returns whether the insider may read `secret` as staff. `emergencies` has the IDs for
        which one was opened."""
        role, join = self.role, self.joins.get(secret.patient)
        if role.kind == "app":
            return self.acts_for != self.patient and self.is_entrusted(secret, now_ms)
        # Only a research service is ever given a permission that names research.
        if role.kind not in {"clinician", "service"} or (purpose == "HRESCH") != role.is_research:
            return False
        covering = (secret.patient, join.card) if join else (secret.patient,)
        is_urgent = (secret.category, purpose) == ("summary", "ETREAT")
        if is_urgent and any(each in emergencies for each in covering):
            return True
        is_own = secret.author == role.member and not role.is_research
        if "deny" in self.consents and self.patient in covering:
            # Only a clinician can be denied in person. A denied hospital has a duty to treat.
            return is_own and role.kind == "service" and purpose.endswith("TREAT")
        is_shared = purpose == "TREAT" and self._is_shared(secret, now_ms)
        if is_own or is_shared or self.is_entrusted(secret, now_ms):
            return True
        is_permitted = "permit" in self.consents and secret.category != "restricted"
        return is_permitted and self._governs(self.patient, secret, now_ms)

    def _is_shared(self, secret: Secret, now_ms: int) -> bool:
        if (secret.author, self.role.member) != ("hospital-a", "hospital-b"):
            return False
        return secret.category != "restricted" and any(
            now_ms < until_ms and self._governs(patient, secret, now_ms)
            for patient, until_ms in self.shared.items()
        )

    def _governs(self, card: bytes | None, secret: Secret, now_ms: int) -> bool:
        join = self.joins.get(secret.patient)
        if join is None or join.card != card:
            return secret.patient == card
        return secret.author == join.home or join.others_ms <= now_ms
