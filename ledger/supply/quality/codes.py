"""Every code that the rules about quality refuse with; see `ledger.codes`."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

QUALITY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "excursion.decided_already": Explanation(
            "The manufacturer has already decided about this excursion.",
            "Read the decision.",
        ),
        "excursion.not_permitted": Explanation(
            "Only an administrator or auditor of the manufacturer of the item and of everything "
            "in it can decide about an excursion.",
            "Have the manufacturer's quality unit sign. Unpack goods of several manufacturers "
            "first.",
        ),
        "excursion.unknown": Explanation(
            "The item is not held for an excursion.",
            "Check the name of the item.",
        ),
        "quarantine.in_force": Explanation(
            "The organization has already placed a quarantine on this.",
            "To change the reason, release that one first.",
        ),
        "quarantine.not_permitted": Explanation(
            "An item can be held by staff of its custodian, its manufacturer or a regulator, a "
            "lot or product only by the latter two. A person of the organization that placed the "
            "quarantine, or of a regulator, can release it.",
            "Have one of them sign.",
        ),
        "quarantine.unknown": Explanation(
            "The organization has not placed a quarantine on this.",
            "Check the name, and which organization placed the quarantine.",
        ),
        "recall.closed": Explanation(
            "The recall is already closed.",
            "If it was a mistake, close it once more with the option to lift it.",
        ),
        "recall.exists": Explanation(
            "A recall with this id already exists.",
            "Generate a new random id.",
        ),
        "recall.not_permitted": Explanation(
            "A recall is opened by an administrator or auditor of the manufacturer of its whole "
            "scope or of a regulator, closed by the same organization or a regulator, and "
            "acknowledged by staff except devices.",
            "Have one of them sign.",
        ),
        "recall.too_many": Explanation(
            "Too many recalls are in force on a lot or product that this one names, or on a lot "
            "that was made from it: 8 of one organization, or 64 altogether.",
            "Lift one that was a mistake, or that another one covers. If the limit was reached on "
            "a lot that was made from the goods, recall the goods alone for now (--no-outcomes).",
        ),
        "recall.unknown": Explanation(
            "No recall has this id.",
            "Check the id.",
        ),
        "suspect.exists": Explanation(
            "A report with this id already exists.",
            "Generate a new random id.",
        ),
        "suspect.not_permitted": Explanation(
            "Suspect items are reported by administrators, auditors, clinicians and services of "
            "an organization.",
            "Have one of them sign.",
        ),
        "verification.answered": Explanation(
            "The manufacturer has already answered.",
            "Read the answer, or ask again.",
        ),
        "verification.exists": Explanation(
            "A verification with this id already exists.",
            "Generate a new random id.",
        ),
        "verification.no_manufacturer": Explanation(
            "The manufacturer cannot be determined: the GTIN is not registered, or the container "
            "has goods of several manufacturers.",
            "Check the name, or ask about the contents one by one.",
        ),
        "verification.not_permitted": Explanation(
            "Verifications are requested by staff except devices, and answered by those of the "
            "manufacturer.",
            "Have one of them sign.",
        ),
        "verification.not_quality_unit": Explanation(
            "Only an administrator or auditor of the manufacturer can clear an item that is held "
            "as suspect.",
            "Have the manufacturer's quality unit sign.",
        ),
        "verification.unknown": Explanation(
            "No verification has this id.",
            "Check the id.",
        ),
    }
)
