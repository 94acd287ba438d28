"""Says whether a pack may be dispensed, and advises what to do next.

The ledger's own rule decides (`ledger.supply.queries.dry_run`). This module compares the label and
explains a rejection. The command line and the web app both show its verdict.
"""

import datetime as dt
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from client.epcis.barcode import possible_splits
from client.epcis.facts import day_after_ms, hidden_name
from client.models.supply import Finding, FindingCode, StepCode
from client.supply.pending import Pending
from client.supply.phrases import HOLDS, format_expiry, format_time_ago
from client.supply.scanned import Scanned, scan
from ledger.codes import REJECTIONS
from ledger.schema.goods import Amendment, ItemEntry, LotEntry
from ledger.schema.supply_fields import Hold
from ledger.state import StateReader, decoded
from ledger.supply.custody import ORDER, item_of, lot_for, origin_of
from ledger.supply.events.steps import is_ending
from ledger.supply.naming import is_lot
from ledger.supply.queries import items
from ledger.supply.queries.dry_run import dispensing_rejections
from ledger.supply.queries.inventory import inventory_of
from ledger.supply.queries.recalled import unapplied_use
from ledger.supply.queries.summaries import ItemSummary, Reason, class_reasons, item_summary
from ledger.supply.queries.trace import ActionAt
from node.api.routes.outlook import Outlook

STEPS: Final[Mapping[StepCode, str]] = {
    "report": "lock the goods away, do not send them back, and tell your quality officer now",
    "follow_recall": "take the recalled goods out of stock, and follow the recall",
    "dispose": "take the pack out of stock for disposal, and use another",
    "await_manufacturer": (
        "store the goods apart, at the right temperature, and ask the manufacturer"
    ),
    "await_lift": "store the pack apart until the quarantine is lifted, and use another",
    "check_records": "set the pack aside, and check whether your site recorded that by mistake",
    "check_scanner": "correct the scanner's settings, or type the code",
    "scan_pack": "scan the square code on a single pack",
    "request_key": "ask the manufacturer to share the product's key with your organization",
    "ask_supplier": "set the goods aside, and ask your supplier why no delivery to you is recorded",
    "check_contents": "open the container, and scan each pack in it",
    "ask_administrator": "set the goods aside, and ask your administrator",
    "pass_on": "leave the dispensing to a hospital, clinic or pharmacy",
    "compare_label": "compare the lot and expiry date with the label before you dispense",
    "dispense": "dispense the pack, and record that you did",
}
"""Maps the code of each next step for a scanned pack to its advice text, most urgent first."""
_STEP_AFTER: Final[Mapping[FindingCode, StepCode]] = {
    "recalled": "follow_recall",
    "expired": "dispose",
    "suspect": "report",
    "excursion": "await_manufacturer",
    "quarantined": "await_lift",
    "unknown": "report",
    "serial_hidden": "request_key",
    "lot_differs": "report",
    "expiry_differs": "report",
    "no_lot": "scan_pack",
    "no_serial": "scan_pack",
    "not_custodian": "ask_supplier",
    "in_transit": "ask_supplier",
    "held_inside": "check_contents",
    "not_dispenser": "pass_on",
    "rejected": "ask_administrator",
}
"""Maps each problem with a scanned pack to the advised next step. Problems whose advice depends on
who scanned the pack are not listed."""
_FINDINGS: Final[Mapping[str, Finding]] = {
    **{f"supply.{hold}": Finding(hold, HOLDS[hold]) for hold in ORDER},
    "supply.held_inside": Finding("held_inside", "something inside is on quality hold"),
    "supply.not_enough": Finding("not_custodian", "you have no stock of this lot"),
    "supply.unverified": Finding("not_custodian", "a sender shipped more of this lot than it had"),
    "supply.not_dispenser": Finding(
        "not_dispenser", "only hospitals, clinics and pharmacies can dispense"
    ),
}
"""Maps the ledger's rejection codes to the findings that they stand for."""
_SCANNER: Final = "check the scanner's settings"
_NO_SEPARATOR: Final = f"a separator is missing after the {{}}: {_SCANNER}"


@dataclass(frozen=True, slots=True)
class Examined:
    """The result of comparing a pack's scanned label with the ledger.

    `findings` are the problems found. The other fields are what the ledger knows about the goods,
    such as their identifier (`name`) and the `reasons` for their quality holds. Those fields are
    None or empty for unknown goods.
    """

    findings: tuple[Finding, ...]
    name: str | None = None
    lot: str | None = None
    expires_ms: int | None = None
    reasons: tuple[Reason, ...] = ()
    amendment: Amendment | None = None
    vouched_by: tuple[str, ...] = ()


def year_of(at_ms: int) -> int:
    """Returns the UTC year, which is needed to interpret a barcode's two-digit year."""
    return dt.datetime.fromtimestamp(at_ms // 1_000, dt.UTC).year


def not_compared(label: Scanned) -> tuple[str, ...]:
    """Returns the fields, such as lot and expiry, that a pack's scanned `label` lacks, and that
    therefore were not checked against the ledger."""
    found = {"lot": label.lot, "expiry": label.expires_ms}
    if label.identifier.is_class:
        del found["lot"]  # The lot is the subject of the query.
    return tuple(name for name, value in found.items() if value is None)


@dataclass(frozen=True, slots=True)
class Examiner:
    """Checks whether `organization` may dispense scanned goods. `serial_key` returns the key with
    which a GTIN's serial numbers are hidden on the ledger, or None if it is unavailable.
    `pending` has the events that are queued or waiting in the organization's gateway."""

    state: StateReader
    organization: str
    now_ms: int
    serial_key: Callable[[str], bytes | None]
    action_at: ActionAt
    pending: Sequence[Pending] = ()

    def examine(self, label: Scanned) -> Examined:
        """Compares the label of a pack, or of goods without serial numbers, with the ledger."""
        if label.identifier.is_class:
            return self._examine_lot(label)
        name = self._ledger_name(label)
        if name is None:
            message = "the serial number is hidden on the ledger, and this node has no key for you"
            return Examined((Finding("serial_hidden", message),))
        found = item_summary(self.state, name, self.now_ms)
        if found is None:
            return Examined((self._unknown(label),))
        others = dict.fromkeys(self._reasons_inside(found), "contain")
        others |= dict.fromkeys(self._reasons_around(found), "are packed in")
        others = {reason: how for reason, how in others.items() if reason not in found.reasons}
        reasons = (*dict.fromkeys(found.reasons), *others)
        problems = self._problems(found, _hold_findings(reasons, others))
        findings = (
            *self._given_out(found),
            *self._label_findings(label, found),
            *self._ledger_findings(name, problems),
        )
        amendment = None if found.lot is None else found.lot.amendment
        vouch = found.custody.entry.vouch
        vouchers = () if vouch is None else (vouch.member,)
        lot = _lot_of(found) or None
        return Examined(findings, name, lot, _expiry_of(found), reasons, amendment, vouchers)

    def next_step(self, label: Scanned, examined: Examined) -> StepCode:
        """Returns a code for what the person who scanned `label` should do next. If checking the
        label (`examined`) found several problems, the advice is for the most urgent one."""
        steps = {self._step_after(each) for each in examined.findings}
        # An event with the disposition "stolen" appears as an ordinary quarantine.
        if any(each.reason == "stolen" for each in examined.reasons):
            steps.add("report")
        steps.add("compare_label" if not_compared(label) else "dispense")
        return next(each for each in STEPS if each in steps)

    def _step_after(self, finding: Finding) -> StepCode:
        if finding.scanner is not None:
            return "check_scanner"
        is_ours = finding.organization == self.organization
        # A pack that was dispensed or destroyed elsewhere cannot be here, unless it is a copy.
        return _STEP_AFTER.get(finding.code, "check_records" if is_ours else "report")

    def _given_out(self, found: ItemSummary) -> Iterator[Finding]:
        """Describes the organization's own use of a pack, if it has not taken effect."""
        member, names = self.organization, (found.custody.item, *found.custody.containers)
        if waiting := self._waiting(found.custody.item):
            yield from waiting
        elif found.custody.status == "active" and (
            given := unapplied_use(self.state, member, names, self.action_at)
        ):
            code: FindingCode = "consumed" if given.kind == "transformation" else "dispensed"
            message = (
                f"your site has already {code} the pack, but that event was only recorded: "
                "send it again, or declare it an error"
            )
            yield Finding(code, message, member, given.recorded_ms)

    def _ledger_name(self, label: Scanned) -> str | None:
        """Returns the ledger's identifier for the pack with the scanned `label`, or None if the
        product has hidden serial numbers and `serial_key` returns no key for it."""
        gtin = label.identifier.gtin
        product = items.product(self.state, gtin) if label.shows_serial else None
        if product is None or product.seals is None:
            return label.name
        key = self.serial_key(gtin)
        return None if key is None else hidden_name(label.identifier, key, "query.code")

    def _examine_lot(self, label: Scanned) -> Examined:
        name, base = label.name, decoded(self.state)
        lot = lot_for(base, name, self.organization)
        if lot is None:
            if is_lot(name) or items.product(base, label.identifier.gtin) is None:
                message = "the ledger does not know this lot: nobody has commissioned any of it"
                return Examined((Finding("unknown", message),))
            message = "the code does not include a lot: scan the full barcode"
            return Examined((Finding("no_lot", message),), name)
        reasons = tuple(class_reasons(base, name, lot, self.now_ms, self.organization))
        problems = _hold_findings(reasons, {})
        if self._has_only_packs(name, lot):
            # The label lacks the serial number, by which a held or copied pack is recognized.
            message = "packs of this lot have serial numbers: scan the full barcode"
            problems.append(Finding("no_serial", message))
        else:
            problems = self._ledger_findings(name, problems) or self._waiting(name)
        return Examined(
            (*_expiry_findings(label, lot), *problems),
            name,
            label.identifier.lot or None,
            lot.expires_ms,
            reasons,
            lot.amendment,
            items.vouchers(base, name),
        )

    def _waiting(self, name: str) -> list[Finding]:
        return Outlook(self.state, self.organization, self.now_ms, self.pending).findings(name)

    def _has_only_packs(self, name: str, lot: LotEntry) -> bool:
        ours = [
            each
            for each in inventory_of(self.state, name)
            if self.organization == (each.receiver or each.member)
        ]
        return all(each.amount is None for each in ours) if ours else lot.amount is None

    def _ledger_findings(self, name: str, problems: Iterable[Finding]) -> list[Finding]:
        """Returns no findings exactly if the ledger would accept a dispensing of `name`. Its rule
        stops at the first problem, so a rejection is explained with all known `problems`."""
        codes = dispensing_rejections(self.state, self.organization, name, self.now_ms)
        findings = {each.code: each for each in problems} if codes else {}
        for code in codes:
            if finding := _FINDINGS.get(code):
                findings.setdefault(finding.code, finding)
            elif not findings:
                findings["rejected"] = Finding("rejected", " ".join(REJECTIONS[code]))
        return list(findings.values())

    def _reasons_inside(self, found: ItemSummary) -> Iterator[Reason]:
        """Yields the reasons for holds on the lots inside a kit or case."""
        for content in () if found.container is None else found.container.contents:
            yield from self._lot_reasons(content.item_class, found.custody.entry, found)

    def _reasons_around(self, found: ItemSummary) -> Iterator[Reason]:
        """Yields the reasons for holds on the lots of the kits that a pack is in."""
        base = decoded(self.state)
        for kit in filter(None, (item_of(base, it) for it in found.custody.containers)):
            reasons = self._lot_reasons(kit.lot, kit, found) if kit.lot else ()
            yield from (it for it in reasons if it.hold != "expired")

    def _lot_reasons(self, name: str, kit: ItemEntry, found: ItemSummary) -> Iterator[Reason]:
        """Yields the reasons for holds on the lot `name`, which came with `kit` to the custodian of
        the scanned goods."""
        base, member = decoded(self.state), found.custody.custodian
        if lot := lot_for(base, name, member, origin_of(kit)):
            yield from class_reasons(base, name, lot, self.now_ms, member, origin_of(kit) or None)

    def _unknown(self, label: Scanned) -> Finding:
        """Returns the finding for a pack that the ledger does not know.

        A scanner that drops the barcode's field separator makes the serial number run into the next
        field. If the ledger knows the pack by the first part of the scanned serial number, the
        finding blames the scanner.
        """
        message, year = "the ledger does not know this pack", year_of(self.now_ms)
        for each in possible_splits(label.identifier.serial, year) if label.shows_serial else ():
            meant = scan(f"01{label.identifier.gtin}21{each.value}", year)
            name = self._ledger_name(meant)
            found = None if name is None else item_summary(self.state, name, self.now_ms)
            if found is None:
                continue
            expires_ms = None if each.expiry is None else day_after_ms(each.expiry)
            if each.lot in {"", _lot_of(found)} and _fits(expires_ms, found.lot):
                message += f", but {meant.name}: {_NO_SEPARATOR.format('serial number')}"
                return Finding("unknown", message, scanner="separator")
        return Finding("unknown", f"{message}: its manufacturer has not commissioned it")

    def _label_findings(self, label: Scanned, found: ItemSummary) -> Iterator[Finding]:
        if label.lot is not None and label.lot != _lot_of(found):
            yield self._wrong_lot(label.lot, _lot_of(found))
        yield from _expiry_findings(label, found.lot)

    def _problems(self, found: ItemSummary, holds: Iterable[Finding]) -> Iterator[Finding]:
        """Describes a rejected pack's status, `holds` and custody, where they are unusual."""
        custody = found.custody
        if custody.status != "active":
            yield self._ended(custody.status, found)
        yield from holds
        if found.shipment is not None:
            receiver = found.shipment[1].receiver
            if receiver != self.organization:
                yield Finding("in_transit", f"the pack is in transit to {receiver}", receiver)
        elif custody.custodian != self.organization:
            message = f"the pack is in the custody of {custody.custodian}, not in yours"
            yield Finding("not_custodian", message, custody.custodian)

    def _wrong_lot(self, on_label: str, lot: str) -> Finding:
        message = f"the lot on the label is wrong; according to the ledger it is {lot or '-'}"
        if on_label.casefold() == lot.casefold():
            message += f": only upper and lower case differ, {_SCANNER}"
            return Finding("lot_differs", message, scanner="letter_case")
        if any(each.value == lot for each in possible_splits(on_label, year_of(self.now_ms))):
            message += f": {_NO_SEPARATOR.format('lot')}"
            return Finding("lot_differs", message, scanner="separator")
        return Finding("lot_differs", message)

    def _ended(self, status: FindingCode, found: ItemSummary) -> Finding:
        """Returns a finding that says when and by whom the pack `found` was taken out of
        circulation. `status` says how, for example by dispensing."""
        # The event that arrived last may be an earlier holder's.
        own = (it for _, it in found.events if it.organization == found.custody.custodian)
        valid = [it for it in own if it.error is None and is_ending(it)]
        if found.custody.containers or not valid:
            # It was used up together with its container, whose events are not listed here.
            return Finding(status, f"the pack was {status}", found.custody.custodian)
        last = valid[0]
        who = "your own site" if last.organization == self.organization else last.organization
        message = f"the pack was {status} {format_time_ago(last.recorded_ms, self.now_ms)} by {who}"
        return Finding(status, message, last.organization, last.recorded_ms)


def _fits(expires_ms: int | None, lot: LotEntry | None) -> bool:
    """Returns whether the expiry date on a scanned label is the current expiry date of its `lot`,
    or one that the lot had earlier. A label without a date always matches."""
    return expires_ms is None or (lot is not None and lot.is_labeled(expires_ms))


def _expiry_findings(label: Scanned, lot: LotEntry | None) -> Iterator[Finding]:
    if not _fits(label.expires_ms, lot):
        expires_ms = None if lot is None else lot.expires_ms
        message = "the expiry date on the label is wrong; according to the ledger: "
        yield Finding("expiry_differs", message + format_expiry(expires_ms))


def _hold_findings(reasons: Sequence[Reason], others: Mapping[Reason, str]) -> list[Finding]:
    """Describes the holds that `reasons` explain, most serious first. `others` has the reasons that
    concern other goods, each with a verb for how the scanned goods are related to those."""
    by_hold = {hold: [each for each in reasons if each.hold == hold] for hold in ORDER}
    return [_hold_finding(hold, own, others) for hold, own in by_hold.items() if own]


def _hold_finding(hold: Hold, own: Sequence[Reason], others: Mapping[Reason, str]) -> Finding:
    message = HOLDS[hold]
    for verb in dict.fromkeys(others[each] for each in own if each in others):
        subjects = dict.fromkeys(each.subject for each in own if others.get(each) == verb)
        message += f": they {verb} {', '.join(subjects)}"
    if sources := dict.fromkeys(each.source for each in own if each.source):
        message += f": they were made from {', '.join(sources)}"
    given = [f"{each.reason}, according to {each.organization}" for each in own if each.reason]
    return Finding(hold, f"{message}: {'; '.join(given)}" if given else message)


def _lot_of(found: ItemSummary) -> str:
    return unquote(found.custody.entry.lot.partition("/10/")[2])


def _expiry_of(found: ItemSummary) -> int | None:
    return None if found.lot is None else found.lot.expires_ms
