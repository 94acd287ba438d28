"""Compares a scanned label with what the ledger knows about its goods."""

import datetime as dt
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from client.models.supply import Finding, FindingCode
from client.supply.phrases import format_expiry
from client.supply.scanned import Scanned, possibly_meant
from ledger.state import StateReader
from ledger.supply import lookups
from ledger.supply.naming import is_lot
from supply.epcis.facts import hidden_name
from supply.view.answers.labels import Dates, item_dates, lot_dates, lot_number_of
from supply.view.rules.goods import ItemOf
from supply.view.rules.lots import LotOf
from supply.view.snapshot import Snapshot

_SCANNER: Final = "check the scanner's settings"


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
class Scanning:
    """A scan by `member`. `serial_key` returns the key with which a GTIN's serial numbers are
    hidden on the ledger, or None if it is unavailable."""

    state: StateReader
    member: str
    now_ms: int
    serial_key: Callable[[str], bytes | None]

    def ledger_name(self, label: Scanned) -> str | None:
        """Returns the ledger's identifier for scanned goods, or None if it has a hidden serial
        number for which there is no key."""
        if not label.shows_serial:
            return label.name
        gtin = label.identifier.gtin
        product = lookups.product(self.state, gtin)
        if product is None or product.seals is None:
            return label.name
        key = self.serial_key(gtin)
        if key is None:
            return None
        return hidden_name(label.identifier, key, "query.code")


def lot_findings(
    snapshot: Snapshot, scanning: Scanning, label: Scanned, lot: str
) -> Iterator[Finding]:
    """Compares the lot on a pack's label with the number of its `lot`."""
    if label.lot is None or label.lot == lot:
        return
    message = f"the lot on the label is wrong; according to the ledger it is {lot or '-'}"
    if label.lot.casefold() == lot.casefold():
        message += f": only upper and lower case differ, {_SCANNER}"
        yield Finding("lot_differs", message, scanner="letter_case")
    else:
        hint = separator_finding(snapshot, scanning, label, "lot_differs", message)
        yield hint or Finding("lot_differs", message)


def expiry_findings(label: Scanned, dates: Dates, expires_ms: int | None) -> Iterator[Finding]:
    """A label may predate an amendment, so any date that was given for the goods is genuine."""
    if not _has_genuine_date(label, dates):
        message = "the expiry date on the label is wrong; according to the ledger: "
        yield Finding("expiry_differs", message + format_expiry(expires_ms))


def separator_finding(
    snapshot: Snapshot, scanning: Scanning, label: Scanned, code: FindingCode, message: str
) -> Finding | None:
    """Returns a finding that blames the scanner, if a label that does not fit the ledger would fit
    it with the separators that a scanner may have dropped."""
    for meant in possibly_meant(label, year_of(scanning.now_ms)):
        if not _fits(snapshot, scanning, meant):
            continue
        if meant.name != label.name:
            message += f", but {meant.name}"
        has_run_on = label.shows_serial and meant.identifier.serial != label.identifier.serial
        field = "serial number" if has_run_on else "lot"
        message += f": a separator is missing after the {field}: {_SCANNER}"
        return Finding(code, message, scanner="separator")
    return None


def _fits(snapshot: Snapshot, scanning: Scanning, label: Scanned) -> bool:
    if is_lot(label.name):
        dates = lot_dates(snapshot, label.name, scanning.member)
        return snapshot.cell(LotOf(label.name)) is not None and _has_genuine_date(label, dates)
    name = scanning.ledger_name(label)
    item = None if name is None else snapshot.cell(ItemOf(name))
    if item is None or label.lot not in {None, lot_number_of(snapshot, item)}:
        return False
    return _has_genuine_date(label, item_dates(snapshot, item, scanning.member))


def _has_genuine_date(label: Scanned, dates: Dates) -> bool:
    return label.expires_ms is None or label.expires_ms in dates.given_ms
