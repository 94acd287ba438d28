"""Builders for recall, quarantine, suspect and verification actions."""

from chain.types import Hash
from ledger.schema.quality import (
    ExcursionDispose,
    QuarantineLift,
    QuarantinePlace,
    RecallAcknowledge,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
from ledger.schema.supply_fields import (
    Amount,
    Disposal,
    LotFacts,
    QuarantineReason,
    RecallClass,
    SuspectReason,
    Totals,
    Verdict,
)
from tests.ledger.harness import person
from tests.ledger.supply.harness import GTIN, SupplyHarness

RECALL = person("recall")
PRODUCT = f"01/{GTIN}"
CASE, PALLET = "00/095211410000000010", "00/095211410000000027"


def recall(
    *scope: str,
    name: str = "recall",
    recall_class: RecallClass = "I",
    note: Hash | None = None,
    outcomes: bool = True,
) -> RecallOpen:
    return RecallOpen(person(name), tuple(sorted(scope)), outcomes, recall_class, note)


def acknowledgment(
    held: int = 0, dispensed: int = 0, resolved: int = 0, notified: int = 0, name: str = "recall"
) -> RecallAcknowledge:
    return RecallAcknowledge(person(name), pieces(held), pieces(dispensed), resolved, notified)


def pieces(count: int) -> Totals:
    return (Amount(count, 0, ""),) if count else ()


def closing(name: str = "recall", *, lift: bool = False) -> RecallClose:
    return RecallClose(person(name), lift)


def quarantine(subject: str, reason: QuarantineReason = "damage") -> QuarantinePlace:
    return QuarantinePlace(subject, reason, None)


def quarantine_lift(subject: str, organization: str) -> QuarantineLift:
    return QuarantineLift(subject, organization)


def suspect_report(
    item: str, name: str = "report", reason: SuspectReason = "counterfeit"
) -> SuspectReport:
    return SuspectReport(person(name), item, reason, None)


def verification_request(
    item: str, name: str = "question", lot: LotFacts | None = None
) -> VerificationRequest:
    return VerificationRequest(person(name), item, lot)


def verification_response(verdict: Verdict, name: str = "question") -> VerificationRespond:
    return VerificationRespond(person(name), verdict, None)


def disposal(item: str, what: Disposal = "release") -> ExcursionDispose:
    return ExcursionDispose(item, what, None)


def sold_to(
    chain: SupplyHarness, buyer: str, *packs: str, manufacturer: str = "manufacturer"
) -> None:
    """Transfers the manufacturer's packs to `buyer`."""
    assert chain.ship(manufacturer, buyer, *packs).ok
    assert chain.receive(buyer, *packs).ok
