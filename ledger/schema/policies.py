"""Policies of the consortium: durations and limits for care, privacy, votes and the supply chain.

They have keys of their own and are not among the parameters of genesis, so that networks from
before these rules keep their genesis hash and state roots. Where a key is absent, the defaults
apply. No action changes a policy yet.
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Record
from chain.genesis import Positive
from chain.types import Role, Unsigned
from ledger.schema.consent import CONSENTS_IN_FORCE_MAX
from ledger.schema.table import (
    SINGLETON,
    Table,
)
from ledger.state import EntryReader

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
EMERGENCIES_MAX: Final = 200
"""The upper limit of the policy `emergencies_max`: the opening of an emergency reads as many."""


class Policies(Record, frozen=True):
    """Durations are in block time.

    `treating_roles` are the roles of organizations that treat patients: only these open
    emergencies. `duty_to_treat`: a denial for such an organization as a whole does not stop it from
    reading for treatment what it wrote itself. `emergencies_max` is how many emergencies of an
    organization may be open or wait for their review; `emergency_surge` within
    `emergency_surge_ms` are unusually many, which the hospitals concerned are told. `retention_ms`
    is how long records of organizations are protected from erasure; 0 if no law demands it. Of the
    accesses of an organization's staff, the last `staff_accesses_max` are listed together.
    """

    treating_roles: tuple[Role, ...] = ("clinic", "hospital")
    duty_to_treat: bool = True
    emergency_ms: Positive = 4 * HOUR_MS
    emergency_review_ms: Positive = 7 * DAY_MS
    emergency_beyond_summary: bool = False
    emergencies_max: Annotated[int, Meta(ge=1, le=EMERGENCIES_MAX)] = 100
    emergency_surge: Positive = 10
    emergency_surge_ms: Positive = HOUR_MS
    retention_ms: Unsigned = 0
    staff_accesses_max: Positive = 1_000_000
    consents_in_force_max: Annotated[int, Meta(ge=1, le=CONSENTS_IN_FORCE_MAX)] = 64


class VotingRules(Record, frozen=True):
    """A proposal needs more than `numerator`/`denominator` of the members that may vote, and is
    open for `proposal_ms` of block time."""

    numerator: Positive = 2
    denominator: Positive = 3
    proposal_ms: Positive = 14 * DAY_MS


class SupplyPolicies(Record, frozen=True):
    """`transit_ms`: after which time in transit a shipment is overdue. `future_ms`: how far ahead
    of block time an event may be dated. `undo_ms`: for how long an organization may take back an
    event."""

    transit_ms: Positive = 7 * DAY_MS
    future_ms: Unsigned = 10 * MINUTE_MS
    undo_ms: Unsigned = 30 * DAY_MS


POLICIES: Final = Table("policies", Policies, SINGLETON)
"""Care and privacy policies. If absent, the defaults apply."""
VOTING_RULES: Final = Table("voting-rules", VotingRules, SINGLETON)
"""The voting threshold and period. If absent, the defaults apply."""
SUPPLY_POLICIES: Final = Table("supply-policies", SupplyPolicies, SINGLETON)
"""Supply chain policies. If absent, the defaults apply."""
_DEFAULTS: Final = Policies()
_VOTING_DEFAULTS: Final = VotingRules()
_SUPPLY_DEFAULTS: Final = SupplyPolicies()


def policies(state: EntryReader) -> Policies:
    """The policies for care and privacy."""
    return POLICIES.get(state) or _DEFAULTS


def voting_rules(state: EntryReader) -> VotingRules:
    """The rules for votes on proposals."""
    return VOTING_RULES.get(state) or _VOTING_DEFAULTS


def supply_policies(state: EntryReader) -> SupplyPolicies:
    """The policies for the supply chain."""
    return SUPPLY_POLICIES.get(state) or _SUPPLY_DEFAULTS
