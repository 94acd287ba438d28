"""Alerts about goods that two members have taken in from outside the consortium."""

from collections.abc import Iterator
from functools import cache, partial

from client.models.supply_alerts import SupplyAlert
from node.api.alerts.viewer import DETAILS_MAX, Viewer
from supply.view.answers.objections import objections_with
from supply.view.answers.stays import annulment_of, is_retracted
from supply.view.facts import ClaimDecision, Event
from supply.view.indexes import Naming, OfClaim
from supply.view.names import has_gtin, product_of
from supply.view.rules.lots import Importers


def contested_intakes(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Yields an alert for each open claim. Its subject is what `claim uphold` takes."""
    deals_in = cache(partial(_deals_in, viewer))
    contested: dict[int, list[str]] = {}
    for objection in objections_with(viewer.snapshot, "contested"):
        name = objection.subject
        is_own = objection.member in viewer.members
        if is_own or viewer.is_regulator or not has_gtin(name) or deals_in(product_of(name)):
            contested.setdefault(objection.number, []).append(name)
    listed: set[int] = set()
    for number, names in contested.items():
        for claim in _claims_behind(viewer, viewer.snapshot.event(number), names[0]):
            if claim.number not in listed and _is_open(viewer, claim):
                listed.add(claim.number)
                yield from _alert(viewer, claim, sorted(names))


def _deals_in(viewer: Viewer, product: str) -> bool:
    if product in viewer.products:
        return True
    for key in viewer.snapshot.counters(Importers, product):
        if not viewer.snapshot.sums(key).keys().isdisjoint(viewer.members):
            return True
    return False


def _claims_behind(viewer: Viewer, event: Event, name: str) -> list[Event]:
    """Returns the claims that a finding stands for. The later event has the finding, but the first
    to commit has the item, so the claims can be other members' events."""
    item = viewer.tree.find(name)
    if item is None or item.voucher != event.member:
        return [event]
    claims = []
    for other in viewer.snapshot.events(Naming(name)):
        if other.is_intake and other.step == "commission" and other.member != event.member:
            claims.append(other)
    return claims


def _is_open(viewer: Viewer, claim: Event) -> bool:
    snapshot = viewer.snapshot
    if not claim.is_intake or claim.is_recording:
        return False
    if is_retracted(snapshot, claim) or annulment_of(snapshot, claim).struck:
        return False
    for number in snapshot.numbers(OfClaim(claim.member, claim.content_hash)):
        if number > claim.number and isinstance(snapshot.fact(number), ClaimDecision):
            return False
    return True


def _alert(viewer: Viewer, claim: Event, names: list[str]) -> Iterator[SupplyAlert]:
    rivals: set[str] = set()
    has_goods = False
    for location in filter(None, map(viewer.tree.locate, names)):
        rivals.add(location.item.maker)
        has_goods = has_goods or viewer.has(location)
    parties = (claim.member, *sorted(rivals - {claim.member}))
    if viewer.is_regulator or has_goods or not set(parties).isdisjoint(viewer.members):
        details = (*parties[: DETAILS_MAX - 1], names[0])
        yield SupplyAlert("intake.contested", claim.content_hash.hex(), claim.committed_ms, details)
