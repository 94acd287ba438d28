"""The scanner's route, which says whether a pack may be dispensed and what to do next.

The command line and the web app both show its verdict.
"""

import datetime as dt
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from client import endpoints
from client.models.supply import Finding, FindingCode, NextStep, StepCode, Verdict
from client.supply.phrases import CHECK_SCANNER
from client.supply.scanned import Scanned, scan
from ledger.supply.naming import is_product
from node.api.auth.access import COMMON_DATA, Scope
from node.api.goods.examination import Examined, examine, examine_without_view
from node.api.goods.labels import Scanning, not_compared, year_of
from node.api.routes.supply_parameters import FORMS
from node.api.server.calls import Call
from node.api.server.paging import read_state
from node.api.server.parameters import matching, named, number
from node.api.server.routing import Router
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.epcis.keys import from_elements
from supply.view.answers.own_holds import liftable, may_hold
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()
STEPS: Final[Mapping[StepCode, str]] = {
    "report": "lock the goods away, do not send them back, and tell your quality officer now",
    "follow_recall": "take the recalled goods out of stock, and follow the recall",
    "dispose": "take the pack out of stock for disposal, and use another",
    "await_manufacturer": (
        "store the goods apart, at the right temperature, and ask the manufacturer"
    ),
    "await_lift": "store the pack apart until the quarantine is lifted, and use another",
    "check_records": "set the pack aside, and check whether your site recorded that by mistake",
    "check_scanner": CHECK_SCANNER,
    "scan_pack": "scan the square code on a single pack",
    "request_key": "ask the manufacturer to share the product's key with your organization",
    "receive_first": "check that the goods came from your supplier, and record their receipt",
    "ask_supplier": "set the goods aside, and ask your supplier why no delivery to you is recorded",
    "check_contents": "open the container, and scan each pack in it",
    "ask_administrator": "set the goods aside, and ask your administrator",
    "pass_on": "leave the dispensing to a hospital, clinic or pharmacy",
    "scan_again": "scan again in a minute, and tell your administrator if this answer stays",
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
    "not_received": "receive_first",
    "not_custodian": "ask_supplier",
    "in_transit": "ask_supplier",
    "held_inside": "check_contents",
    "not_dispenser": "pass_on",
    "behind": "scan_again",
    "unjudged": "ask_administrator",
    "rejected": "ask_administrator",
}
"""Maps each problem with a scanned pack to the advised next step. Problems whose advice depends on
who scanned the pack are not listed."""


def _code(text: str) -> str:
    """Validates a scanned barcode. Raises `InvalidMessage`, naming any likely scanner fault."""
    scan(text, dt.datetime.now(dt.UTC).year, "query.code")
    return text


@ROUTES.get(
    endpoints.VERDICT,
    COMMON_DATA,
    named("code", _code, f"required; a pack or a lot: {FORMS}"),
    named("lot", matching("(?s).{1,20}"), "the lot on the label, if `code` lacks it"),
    number(
        "expires_ms", 0, 2**53 - 1, "the end of the label's expiry day (UTC), if `code` lacks it"
    ),
    problems=(503,),
)
async def get_verdict(call: Call) -> Verdict:
    """Checks whether the caller's organization may dispense a pack, and advises what to do next.

    While the node's supply view is behind or being rebuilt, the finding `behind` refuses all goods.
    The answer is `current` only if a quorum has just confirmed that the node has every block.
    """
    label, member = _label_of(call), call.authenticated.member

    def serial_key(gtin: str) -> bytes | None:
        # Only the gateway's own staff have this scope, and they can query serial numbers anyway.
        return call.api.serial_key(gtin) if call.may(Scope.EPCIS_QUERY) else None

    def read(snapshot: Snapshot, state: StateSnapshot) -> Verdict:
        scanning = Scanning(state, member, call.next_block_ms(state), serial_key)
        verdict = _verdict(label, examine(snapshot, scanning, label), member, state)
        return _with_own_holds(verdict, snapshot, scanning)

    def read_without_view(state: StateSnapshot) -> Verdict:
        scanning = Scanning(state, member, call.next_block_ms(state), serial_key)
        return _verdict(label, examine_without_view(scanning, label), member, state)

    # A node needs seconds to notice a silent link. It asks only once, and answers either way,
    # because a pharmacy that is cut off must keep working.
    is_confirmed = await call.backend.confirm_current()
    try:
        verdict = await call.backend.read_goods(read)
    except ViewUnavailable:
        verdict = await read_state(call, read_without_view)
    return replace(verdict, current=verdict.current and is_confirmed)


def _label_of(call: Call) -> Scanned:
    given = call.arguments
    code = scan(given["code"], year_of(int(call.api.clock() * 1_000)), "query.code")
    identifier = code.identifier
    if is_product(code.name) and given["lot"]:
        elements = ("01", identifier.gtin), ("10", given["lot"])
        identifier = from_elements(elements, "query.lot", any_lot=True)
    lot = code.lot or given["lot"] or None
    return Scanned(identifier, lot, code.expires_ms or given["expires_ms"])


def _verdict(label: Scanned, found: Examined, member: str, state: StateSnapshot) -> Verdict:
    step = next_step(label, found, member)
    return Verdict(
        item=label.name,
        dispensable=not found.findings,
        findings=found.findings,
        reasons=found.reasons,
        next_step=NextStep(step, STEPS[step]),
        not_compared=not_compared(label),
        id=found.name,
        lot=found.lot,
        expires_ms=found.expires_ms,
        height=state.header.height,
        unmeasured=found.unmeasured,
        partly_held=found.partly_held,
        amendment=found.amendment,
        vouched_by=found.vouched_by,
        current=all(finding.code != "behind" for finding in found.findings),
    )


def _with_own_holds(verdict: Verdict, snapshot: Snapshot, scanning: Scanning) -> Verdict:
    if verdict.id is None:
        return verdict
    subjects = [reason.subject for reason in verdict.reasons if reason.hold == "quarantined"]
    codes = {finding.code for finding in verdict.findings}
    if verdict.partly_held or not codes.isdisjoint(("quarantined", "held_inside")):
        subjects.insert(0, verdict.id)
    return replace(
        verdict,
        may_hold=may_hold(snapshot, scanning.member, verdict.id),
        liftable=tuple(liftable(snapshot, scanning.member, subjects, scanning.now_ms)),
    )


def next_step(label: Scanned, examined: Examined, member: str) -> StepCode:
    """Returns a code for what the person who scanned `label` should do next. If there are several
    findings, the advice is for the most urgent one."""
    steps = {_step_after(finding, member) for finding in examined.findings}
    # An event with the disposition "stolen" appears as an ordinary quarantine.
    if any(reason.reason == "stolen" for reason in examined.reasons):
        steps.add("report")
    steps.add("compare_label" if not_compared(label) else "dispense")
    return next(step for step in STEPS if step in steps)


def _step_after(finding: Finding, member: str) -> StepCode:
    if finding.scanner is not None:
        return "check_scanner"
    if finding.code in _STEP_AFTER:
        return _STEP_AFTER[finding.code]
    # A pack that was dispensed or destroyed elsewhere cannot be here, unless it is a copy.
    return "check_records" if finding.organization == member else "report"
