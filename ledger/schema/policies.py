"""Consortium policies: durations and limits for care, privacy, voting and the supply chain.

Policies are stored separately from the genesis parameters, so that networks created before policies
existed keep their genesis hash and state roots. No action changes a policy yet.
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Record
from chain.genesis import Positive
from chain.types import Role, Unsigned
from ledger.schema.consent import ACTIVE_CONSENTS_MAX
from ledger.schema.table import SINGLETON, Table
from ledger.state import EntryReader

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
EMERGENCIES_MAX: Final = 200
"""A hard limit on one organization's unreviewed emergencies. Unlike the policy `emergencies_max`,
it also counts those opened by clinicians whose keys an administrator has since blocked."""


class Policies(Record, frozen=True):
    """Care and privacy policies. Durations are in block time.

    - `treating_roles`: the roles of organizations that treat patients and may open emergencies
    - `duty_to_treat`: such an organization may read its own records for treatment despite a denial
    - `emergencies_max`: the limit on an organization's open or unreviewed emergencies
    - `clinician_emergencies_max`: each clinician's share of that limit
    - `emergency_surge`: how many emergencies within `emergency_surge_ms` raise an alert
    - `retention_ms`: how long organizations' records are protected from erasure, or 0
    - `staff_accesses_max`: how many of its staff's latest reads each organization can list
    """

    treating_roles: Annotated[tuple[Role, ...], Meta(max_length=8)] = ("clinic", "hospital")
    duty_to_treat: bool = True
    emergency_ms: Positive = 4 * HOUR_MS
    emergency_review_ms: Positive = 7 * DAY_MS
    emergency_beyond_summary: bool = False
    emergencies_max: Annotated[int, Meta(ge=1, le=EMERGENCIES_MAX)] = 100
    clinician_emergencies_max: Positive = 10
    emergency_surge: Positive = 10
    emergency_surge_ms: Positive = HOUR_MS
    retention_ms: Unsigned = 0
    staff_accesses_max: Positive = 1_000_000
    active_consents_max: Annotated[int, Meta(ge=1, le=ACTIVE_CONSENTS_MAX)] = 64


class VotingRules(Record, frozen=True):
    """The voting rules. A proposal needs more than `numerator`/`denominator` of the eligible
    members and more than half of all members. It stays open for `proposal_ms` of block time."""

    numerator: Positive = 2
    denominator: Positive = 3
    proposal_ms: Positive = 14 * DAY_MS


class SupplyPolicies(Record, frozen=True):
    """Supply chain policies. By default, a shipment is overdue after `transit_ms`. An event may be
    dated up to `future_ms` ahead of block time, and can be reversed within `undo_ms`."""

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
    return POLICIES.get(state) or _DEFAULTS


def voting_rules(state: EntryReader) -> VotingRules:
    return VOTING_RULES.get(state) or _VOTING_DEFAULTS


def supply_policies(state: EntryReader) -> SupplyPolicies:
    return SUPPLY_POLICIES.get(state) or _SUPPLY_DEFAULTS
