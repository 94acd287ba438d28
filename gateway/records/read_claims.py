"""Groups permitted reads into the entries of the access log."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from client.builder import AccessClaim
from client.crypto.category import CategoryKey, CategoryName
from gateway.core.contents import name_of
from gateway.records.access_log import Logged
from gateway.records.permissions import ReadPlan, Requester
from gateway.records.permitted_periods import GroupKey
from ledger.ids import owner_of
from ledger.schema.fields import ACCESSED_RECORDS_MAX


@dataclass(frozen=True, slots=True)
class Permitted:
    """A permitted read. `logged` is its on-chain access, or None if it is logged later or never.
    `key` is the record's category key for a repeated read, and otherwise None."""

    plan: ReadPlan
    logged: Logged | None
    key: CategoryKey | None = None
    listed: bytes | None = None
    """For a read in a bulk export, the access that was logged on the chain when it was listed."""


class Listed(NamedTuple):
    """A record version that a bulk export will include. `access` is the ID of the access log entry
    that covers the read, or empty if the read needs none."""

    record: bytes
    version: int
    access: bytes


def claims_of(
    requester: Requester, plans: Sequence[ReadPlan]
) -> list[tuple[AccessClaim, Sequence[ReadPlan]]]:
    """Groups the authorized reads `plans`, and returns (access log entry, its reads) pairs. Reading
    all of an author's records in a category takes one entry. Other reads share one entry per
    patient and grounds, with up to 128 records each."""
    grouped: dict[tuple[object, ...], list[ReadPlan]] = {}
    for plan in plans:
        assert plan.basis is not None, "a read that is logged must have a basis"
        key: tuple[object, ...] = (owner_of(plan.record), plan.basis)
        if plan.whole_group:
            key += (plan.category, plan.author)
        grouped.setdefault(key, []).append(plan)
    claims: list[tuple[AccessClaim, Sequence[ReadPlan]]] = []
    for group in grouped.values():
        size = len(group) if group[0].whole_group else ACCESSED_RECORDS_MAX
        parts = [group[start : start + size] for start in range(0, len(group), size)]
        claims += [(claim_of(requester, part), part) for part in parts]
    return claims


def claim_of(requester: Requester, part: Sequence[ReadPlan]) -> AccessClaim:
    first = part[0]
    assert first.basis is not None, "a read that is logged must have a basis"
    return AccessClaim(
        owner_of(first.record),
        requester.principal,
        requester.purpose,
        first.basis.kind,
        first.basis.cited,
        () if first.whole_group else tuple(plan.record for plan in part),
        first.category if first.whole_group else None,
        first.author if first.whole_group else None,
        requester.user,
    )


def group_of(plan: ReadPlan) -> GroupKey:
    return GroupKey(owner_of(plan.record), plan.category, plan.author)


def key_name(plan: ReadPlan) -> CategoryName:
    return name_of(plan.record, plan.entry)
