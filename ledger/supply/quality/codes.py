"""Explanations for the rejection codes of the quality rules."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

QUALITY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "excursion.decided_already": Explanation(
            "The manufacturer has already decided on this excursion.",
            "No action is needed. The decision is shown with the excursion.",
        ),
        "excursion.not_permitted": Explanation(
            (
                "Only an administrator or auditor of the manufacturer of the item and all its "
                "contents can decide on an excursion."
            ),
            (
                "Ask the manufacturer's quality unit to decide. If the goods are from several "
                "manufacturers, unpack them first."
            ),
        ),
        "excursion.unknown": Explanation(
            "The item is not on hold for a temperature excursion.", "Check the item's identifier."
        ),
        "quarantine.exists": Explanation(
            "The organization has already quarantined this item, lot or product.",
            "To change the reason, lift the existing quarantine first.",
        ),
        "quarantine.not_permitted": Explanation(
            (
                "Only staff of the manufacturer, a regulator, the custodian or the named receiver "
                "can place a quarantine. Only a person at that organization or a regulator can "
                "lift it."
            ),
            "Send the transaction as a principal with that role.",
        ),
        "quarantine.unknown": Explanation(
            "The organization has not quarantined this item, lot or product.",
            "Check the identifier, and which organization placed the quarantine.",
        ),
        "recall.closed": Explanation(
            "The recall is already closed.",
            "If the recall was a mistake, close it again with the option to lift it.",
        ),
        "recall.exists": Explanation(
            "A recall with this id already exists.",
            "Generate a new random id.",
        ),
        "recall.not_permitted": Explanation(
            (
                "Only an administrator or auditor of the goods' manufacturer or of a regulator "
                "can open a recall, or of a member that vouched for a lot without a manufacturer. "
                "Only that organization or a regulator can close it. Any "
                "staff except devices can acknowledge it."
            ),
            "Send the transaction as a principal with that role.",
        ),
        "recall.packaging": Explanation(
            "The serial number is that of a case or kit, whose contents may have left it.",
            "Recall its lot, or the serial numbers of the packs that it contained.",
        ),
        "recall.too_many": Explanation(
            (
                "Goods in the scope have too many active recalls (8 per organization, 64 in "
                "total), or the recall already has 9,000 names."
            ),
            "Lift a redundant recall of these goods, or open a second recall for further names.",
        ),
        "recall.unchanged": Explanation(
            "The recall already covers these goods.", "Do not send the action again."
        ),
        "recall.unknown": Explanation("No recall has this id.", "Check the id."),
        "suspect.exists": Explanation(
            "A report with this id already exists.", "Generate a new random id."
        ),
        "verification.answered": Explanation(
            "The manufacturer has already responded to this request.",
            "Read the response, or send a new request.",
        ),
        "verification.exists": Explanation(
            "A verification with this id already exists.", "Generate a new random id."
        ),
        "verification.no_manufacturer": Explanation(
            (
                "The manufacturer cannot be determined: no member has registered the GTIN, or the "
                "container has goods from several manufacturers."
            ),
            "Check the identifier, or request a verification for each item in the container. If "
            "the manufacturer is not a member, ask a regulator to verify the goods.",
        ),
        "verification.not_permitted": Explanation(
            (
                "Only staff other than devices can request a verification, and only the "
                "manufacturer's staff can respond."
            ),
            "Send the transaction as a principal with that role.",
        ),
        "verification.not_quality_unit": Explanation(
            "Only an administrator or auditor of the manufacturer can clear a suspect item.",
            "Ask the manufacturer's quality unit to respond.",
        ),
        "verification.own_dispute": Explanation(
            "You cannot clear this item, because you are a party to the dispute about it.",
            "Ask a regulator to request a verification of the item and to respond to it.",
        ),
        "verification.unknown": Explanation("No verification has this id.", "Check the id."),
    }
)
