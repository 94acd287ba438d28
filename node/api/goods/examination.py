"""Finds all reasons not to dispense scanned goods.

The supply view decides about the goods (`supply.view.answers.scanner`). This module adds the label
and the member's own right to dispense.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from client.models.lots import Amendment
from client.models.supply import Finding, FindingCode, HoldReason
from client.supply.scanned import Scanned, lot_name_of
from ledger import queries
from ledger.authority import is_organization_suspended
from ledger.state import decoded
from ledger.supply import lookups
from ledger.supply.naming import is_product
from ledger.supply.roles import DISPENSER_ROLES
from node.api.goods import refusals
from node.api.goods.labels import Scanning, expiry_findings, lot_findings, separator_finding
from node.api.goods.responses import amendment_of, hold_reasons
from supply.view.answers import causes, labels
from supply.view.answers.histories import is_unmeasured
from supply.view.answers.holders import has_held_goods, has_only_packs
from supply.view.answers.item_states import temperature_range
from supply.view.answers.scanner import Scan, scan
from supply.view.facts import USES, Decision, Event
from supply.view.names import product_of
from supply.view.rules.goods import Unmade
from supply.view.rules.lots import LotOf, item_expiry, lot_expiry
from supply.view.rules.tree import Location
from supply.view.snapshot import Snapshot

_HIDDEN: Final = Finding(
    "serial_hidden", "the serial number is hidden on the ledger, and this node has no key for you"
)
_UNSURE_IF_BEHIND: Final[tuple[FindingCode, ...]] = (
    "unknown",
    "undone",
    "in_transit",
    "not_custodian",
    "not_received",
    "behind",
)
"""The findings that genuine goods have until the view has their latest events. One final `behind`
stands for them all."""


@dataclass(frozen=True, slots=True)
class Examined:
    """`findings` are the problems with scanned goods. The other fields are what the ledger knows
    about the goods, as in a `Verdict`, and are None or empty for unknown goods."""

    findings: tuple[Finding, ...]
    name: str | None = None
    lot: str | None = None
    expires_ms: int | None = None
    reasons: tuple[HoldReason, ...] = ()
    amendment: Amendment | None = None
    vouched_by: tuple[str, ...] = ()
    unmeasured: bool = False
    partly_held: bool = False


def examine(snapshot: Snapshot, scanning: Scanning, label: Scanned) -> Examined:
    """Examines the label of a pack, or of goods without serial numbers."""
    name = scanning.ledger_name(label)
    if name is None:
        return Examined((_HIDDEN,))
    result = scan(snapshot, scanning.member, name, scanning.now_ms)
    examined = _Examiner(snapshot, scanning, label, name, result).examine()
    if "behind" not in result.codes:
        return examined
    # The view may lack a recall, or the lot of the pack.
    reasons = tuple(dict.fromkeys([*examined.reasons, *_named_recalls(scanning, label, examined)]))
    findings = [finding for finding in examined.findings if finding.code not in _UNSURE_IF_BEHIND]
    findings.extend(refusals.hold_findings(reasons, {}))
    return replace(examined, findings=_once([*findings, refusals.BEHIND]), reasons=reasons)


def examine_without_view(scanning: Scanning, label: Scanned) -> Examined:
    """Approves nothing, but shows the recalls that name the scanned pack, lot or product."""
    reasons = tuple(_named_recalls(scanning, label, Examined(())))
    return Examined((*refusals.hold_findings(reasons, {}), refusals.BEHIND), reasons=reasons)


def _named_recalls(scanning: Scanning, label: Scanned, examined: Examined) -> Iterator[HoldReason]:
    lots = [lot_name_of(label, number) for number in (label.lot, examined.lot) if number]
    names = dict.fromkeys([*lots, scanning.ledger_name(label) or label.name])
    known = {reason.recall for reason in examined.reasons}
    for name in filter(None, names):
        for recall, entry in lookups.recalls_naming(scanning.state, [name]):
            if recall not in known:
                known.add(recall)
                opened = (entry.organization, entry.opened_ms)
                yield HoldReason("recalled", name, *opened, None, recall, None)


def _once(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Keeps the first finding with each code."""
    by_code: dict[FindingCode, Finding] = {}
    for finding in findings:
        by_code.setdefault(finding.code, finding)
    return tuple(by_code.values())


class _Examiner:
    """Explains the view's `result` for the goods that the ledger calls `name`."""

    def __init__(
        self, snapshot: Snapshot, scanning: Scanning, label: Scanned, name: str, result: Scan
    ) -> None:
        self._snapshot = snapshot
        self._scanning = scanning
        self._label = label
        self._name = name
        self._result = result
        self._member = scanning.member
        self._tree = snapshot.tree(scanning.member)

    def examine(self) -> Examined:
        if self._label.identifier.is_class:
            if self._snapshot.cell(LotOf(self._name)) is None:
                return self._unknown_lot()
            return self._lot()
        location = self._tree.locate(self._name)
        if location is None:
            return self._unknown_item()
        return self._item(location)

    def _item(self, location: Location) -> Examined:
        snapshot, scanning, item = self._snapshot, self._scanning, location.item
        codes = set(self._result.codes)
        found = causes.item_causes(
            snapshot, self._tree, location, self._result.orders, scanning.now_ms
        )
        lot, voucher = labels.lot_number_of(snapshot, item), labels.voucher_of(snapshot, item)
        dates = labels.item_dates(snapshot, item, self._member)
        expires_ms = item_expiry(self._tree.step, item, self._member) or None
        findings = [
            *lot_findings(snapshot, scanning, self._label, lot),
            *expiry_findings(self._label, dates, expires_ms),
        ]
        custody = list(refusals.custody_findings(snapshot, location, self._member, scanning.now_ms))
        if custody:
            codes -= refusals.ABOUT_CUSTODY
        report = self._result.own_report
        if isinstance(report, Event) and self._is_use(report):
            codes.discard("quarantined")
            custody.append(refusals.own_use_finding(report))
        elif report is not None:
            found = self._with_report(found, report)
        reasons = hold_reasons(scanning.state, found)
        findings.extend(finding for finding in custody if finding.at_ms is not None)
        findings.extend(refusals.hold_findings(reasons, self._related(location, reasons)))
        findings.extend(custody)
        if any(reason.reason == "input" for reason in reasons) and not item.levels:
            codes.discard("held_inside")  # That is the code of this hold, and nothing is inside.
        return Examined(
            findings=self._with_codes(findings, codes),
            name=self._name,
            lot=lot or None,
            expires_ms=expires_ms,
            reasons=reasons,
            amendment=amendment_of(dates),
            vouched_by=(voucher,) if voucher else (),
            unmeasured=self._is_unmeasured(),
        )

    def _lot(self) -> Examined:
        snapshot, scanning, name = self._snapshot, self._scanning, self._name
        codes = set(self._result.codes)
        found = causes.lot_causes(snapshot, self._tree, name, self._result.orders, scanning.now_ms)
        reasons = hold_reasons(scanning.state, found)
        dates = labels.lot_dates(snapshot, name, self._member)
        expires_ms = lot_expiry(self._tree.step, name, self._member) or None
        findings = [
            *expiry_findings(self._label, dates, expires_ms),
            *refusals.hold_findings(reasons, {}),
        ]
        lacks_serial = has_only_packs(snapshot, self._member, name)
        if lacks_serial:
            # The label lacks the serial number, by which a held or copied pack is recognized.
            message = "packs of this lot have serial numbers: scan the full barcode"
            findings.append(Finding("no_serial", message))
            codes -= {"not_enough", "held_inside"}
        refused = self._with_codes(findings, codes)
        return Examined(
            findings=refused,
            name=name,
            lot=self._label.identifier.lot or None,
            expires_ms=expires_ms,
            reasons=reasons,
            amendment=amendment_of(dates),
            vouched_by=tuple(labels.importers_of(snapshot, name)),
            # The readings of packs are in their own histories, not in that of their lot.
            unmeasured=not lacks_serial and self._is_unmeasured(),
            partly_held=not refused and has_held_goods(snapshot, self._member, name),
        )

    def _unknown_item(self) -> Examined:
        if self._snapshot.cell(Unmade(self._name)):
            message = "the pack's commissioning was withdrawn as an error"
            return self._unknown(Finding("undone", message))
        message = "the ledger does not know this pack"
        hint = separator_finding(self._snapshot, self._scanning, self._label, "unknown", message)
        message += ": its manufacturer has not commissioned it"
        return self._unknown(hint or Finding("unknown", message))

    def _unknown_lot(self) -> Examined:
        gtin = self._label.identifier.gtin
        if is_product(self._name) and lookups.product(self._scanning.state, gtin) is not None:
            message = "the code does not include a lot: scan the full barcode"
            return replace(self._unknown(Finding("no_lot", message)), name=self._name)
        message = "the ledger does not know this lot"
        hint = separator_finding(self._snapshot, self._scanning, self._label, "unknown", message)
        message += ": nobody has commissioned any of it"
        return self._unknown(hint or Finding("unknown", message))

    def _unknown(self, finding: Finding) -> Examined:
        found = [causes.order_cause(order, self._name) for order in self._result.orders]
        reasons = hold_reasons(self._scanning.state, causes.most_serious_first(found))
        findings = [finding, *refusals.hold_findings(reasons, {})]
        if "unjudged" in self._result.codes:
            findings.append(refusals.code_finding("unjudged", is_lot=False))
        return Examined(tuple(findings), reasons=reasons)

    def _with_codes(self, findings: list[Finding], codes: set[str]) -> tuple[Finding, ...]:
        """Adds a finding for each code that none has explained, and for the member's rights."""
        is_lot = self._label.identifier.is_class
        rest = [refusals.code_finding(code, is_lot=is_lot) for code in sorted(codes)]
        return _once([*findings, *rest, *self._rights_findings()])

    def _rights_findings(self) -> Iterator[Finding]:
        state = decoded(self._scanning.state)
        organization = queries.organization(state, self._member)
        if organization is None or organization.role not in DISPENSER_ROLES:
            yield Finding("not_dispenser", "only hospitals, clinics and pharmacies can dispense")
        if is_organization_suspended(state, self._member):
            yield refusals.rejection_finding("organization.suspended")

    def _is_use(self, report: Event) -> bool:
        return report.step in {*USES, "transform"} and not report.reports_problem

    def _with_report(
        self, found: list[causes.Cause], report: Event | Decision
    ) -> list[causes.Cause]:
        """Adds the member's own report, unless the hold that it has placed is still there."""
        cause = causes.Cause("quarantined", self._name, report.member, report.committed_ms)
        if isinstance(report, Decision):
            cause = cause._replace(hold="suspect", reason=report.reason)
        else:
            cause = cause._replace(report=report.event)
        if any(other._replace(subject=self._name) == cause for other in found):
            return found
        return causes.most_serious_first([*found, cause])

    def _related(self, location: Location, reasons: Iterable[HoldReason]) -> dict[str, str]:
        """Returns a verb for each subject of a hold that is inside the item, or a kit around it."""
        item = location.item
        own = {*location.names, item.lot, product_of(item.lot)}
        inside = set(map(product_of, self._tree.lots(self._name)))
        related = {}
        for subject in {reason.subject for reason in reasons} - own:
            if item.levels and product_of(subject) in inside:
                related[subject] = "contain"
            elif any(subject == around.lot for around in location.items[1:]):
                related[subject] = "are packed in"
        return related

    def _is_unmeasured(self) -> bool:
        has_range = temperature_range(self._tree, self._name) is not None
        return has_range and is_unmeasured(self._snapshot, self._name)
