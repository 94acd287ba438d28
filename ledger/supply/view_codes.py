"""Explanations for the codes that come from the supply view instead of consensus.

Most are findings about an event that is already recorded, so sending it again changes nothing. A
node also uses them to refuse a decision, a new shipping or a checked document before the commit.
"""

from collections.abc import Mapping
from typing import Final

from ledger.explanation import Explanation

_CORRECT: Final = (
    "If a recorded event is wrong, declare it an error, and capture the correct facts with a "
    "new eventID."
)

VIEW_CODES: Final[Mapping[str, Explanation]] = frozendict(
    {
        "amendment.not_permitted": Explanation(
            "Only the manufacturer or a regulator can change this lot's expiry date.",
            "Ask the manufacturer or a regulator to run medlock supply lot amend.",
        ),
        "amendment.unknown_lot": Explanation(
            "No goods of this lot have been commissioned.", "Check the GTIN and the lot number."
        ),
        "claim.unknown": Explanation(
            "The member has no open claim with this ID.",
            "Check the member and the ID. `medlock supply alerts` lists the open claims.",
        ),
        "excursion.decided_already": Explanation(
            "The manufacturer has already decided on this excursion.",
            "No action is needed. The decision is shown with the excursion.",
        ),
        "excursion.not_permitted": Explanation(
            "Only an administrator or auditor of the manufacturer of the item and all its "
            "contents can decide on an excursion.",
            "Ask the manufacturer's quality unit to decide. If the goods are from several "
            "manufacturers, unpack them first.",
        ),
        "excursion.unknown": Explanation(
            "The item is not on hold for a temperature excursion.", "Check the item's identifier."
        ),
        "notice.nothing_usable": Explanation(
            "Your organization has none of these goods in this unit, or all of them are recalled, "
            "expired or on hold.",
            "Offer goods that medlock supply stock lists as usable.",
        ),
        "quarantine.unknown": Explanation(
            "The organization has no hold on this item, lot or product that it may lift.",
            "Check the identifier. Another member's quarantine or report of a problem is that "
            "member's to lift, or a regulator's.",
        ),
        "supply.already_commissioned": Explanation(
            "The item is already commissioned, and a serial number can be used only once.",
            "If your label is genuine, it may have been copied. Report the item as suspect. "
            f"{_CORRECT}",
        ),
        "supply.behind": Explanation(
            "The node has recorded events about these goods that it has not judged yet.",
            "Set the goods aside, and scan them again in a few minutes.",
        ),
        "supply.beyond_shelf_life": Explanation(
            "The lot's expiry date exceeds the product's shelf life.",
            f"The new goods are on hold. {_CORRECT}",
        ),
        "supply.contested": Explanation(
            "Another member took in some of these goods first. Your intake is recorded as a "
            "claim, which that member and the regulators can see, but it gives you no custody "
            "yet.",
            "Set the goods aside, and show a regulator your supplier's file. Your intake takes "
            "effect once the regulator has upheld the claim (`medlock supply claim`).",
        ),
        "supply.count_unclear": Explanation(
            "A count that differs changes nothing while packs of the lot with serial numbers are "
            "in stock, because it cannot say which are missing.",
            "Decommission the missing packs by their serial numbers, or capture the missing "
            "receipt.",
        ),
        "supply.device_attached": Explanation(
            "The device is already attached to an item.",
            f"Capture the missing event that detached the device from that item. {_CORRECT}",
        ),
        "supply.device_not_attached": Explanation(
            "The device is not attached to the item or to any container around it, or the reading "
            "is from another member's device.",
            f"Capture the missing association event that attached the device. {_CORRECT}",
        ),
        "supply.excursion": Explanation(
            "The item is on quality hold after a temperature excursion or a measurement gap, "
            "pending the manufacturer's decision.",
            "Set the goods aside, and contact the manufacturer's quality unit. To return them, "
            f"use the EPCIS disposition `returned`. {_CORRECT}",
        ),
        "supply.expired": Explanation(
            "The goods had expired at the time of the event.",
            f"Destroy them, or return them with the EPCIS disposition `returned`. {_CORRECT}",
        ),
        "supply.final": Explanation(
            "The item has a final status: dispensed, administered, destroyed, exported, "
            "decommissioned or consumed.",
            "If the item has come back, capture the missing receipt with the disposition "
            "`returned`. If this event or the earlier one is wrong, declare it an error, and "
            "capture the correct facts with a new eventID.",
        ),
        "supply.held_inside": Explanation(
            "Something in the container is on quality hold, or the goods were made by a "
            "transformation that has a finding.",
            "Set the goods aside, and resolve that hold or finding. If the held items had been "
            f"unpacked, capture the missing unpacking. {_CORRECT}",
        ),
        "supply.in_use": Explanation(
            "The pack has been dispensed or sold, wholly or in part, so it cannot be shipped for "
            "sale.",
            "Use the rest, destroy it, or ship it with the EPCIS disposition `returned`. "
            f"{_CORRECT}",
        ),
        "supply.intake_not_allowed": Explanation(
            "The product's manufacturer is a member, and does not allow an intake of new goods.",
            "The goods are on hold. Ask the manufacturer to capture its own events for them, and "
            "declare your intake an error. If they were sold out of the consortium, ask their "
            "seller to capture that shipping.",
        ),
        "supply.lot_differs": Explanation(
            "This pack is known, but as part of another lot.",
            "Compare the label with the supplier's file, and report the pack as suspect if they "
            f"agree. {_CORRECT}",
        ),
        "supply.lot_expiry_differs": Explanation(
            "The lot was commissioned with a different expiry date.",
            "Check the date and the lot number. To change the lot's date, run medlock supply lot "
            f"amend. {_CORRECT}",
        ),
        "supply.no_expiry": Explanation(
            "Every pack of this product needs a lot and an expiry date.",
            "Declare the event an error, and capture it again with a new eventID. Set "
            "`cbvmda:lotNumber` and `cbvmda:itemExpirationDate` in its `ilmd` field.",
        ),
        "supply.not_custodian": Explanation(
            "Another member had the item at the time of the event.",
            "Ask that member to capture its missing shipping. GET /v1/items/{epc} shows the "
            f"custodian. {_CORRECT}",
        ),
        "supply.not_enough": Explanation(
            "Your organization did not have enough of the lot at the time of the event. The "
            "lacking quantity has moved as unbacked goods, which are on hold.",
            "Capture the missing receipt, or ask your supplier to capture its shipping. An event "
            "with a source of the type `ward_stock` can take only what you have dispensed to "
            f"wards. {_CORRECT}",
        ),
        "supply.not_in_container": Explanation(
            "The item was not in the container that the event names.",
            "Check its location with GET /v1/items/{epc}, and capture the missing packing. "
            f"{_CORRECT}",
        ),
        "supply.not_in_transit": Explanation(
            "The goods were not on their way at the time of the event. They were never shipped or "
            "had already been received, or a return exceeds what you gave out.",
            "Ask the sender to capture its missing shipping. If an outside customer returns "
            "goods, name it in sourceList. If your own shipment has come back, capture "
            f"`void_shipping` for it. {_CORRECT}",
        ),
        "supply.not_receiver": Explanation(
            "The shipment is addressed to another member.",
            "Ask the sender to void the shipment and ship to you. If your own shipment has come "
            f"back, capture `void_shipping` for it. {_CORRECT}",
        ),
        "supply.quarantined": Explanation(
            "The goods were in quarantine at the time of the event.",
            "Set them aside until the quarantine is lifted, or return them with the EPCIS "
            "disposition `returned`. If they had been released, capture the missing release. "
            f"{_CORRECT}",
        ),
        "supply.recalled": Explanation(
            "The lot or its product has been recalled.",
            "Destroy the goods, or return them with the EPCIS disposition `returned` or "
            "`recalled`. If a patient got them, follow the recall's instructions.",
        ),
        "supply.suspect": Explanation(
            "The item is on quality hold because it may be counterfeit, stolen or tampered with, "
            "or because two members report having it.",
            "Wait for a verification by the manufacturer or a regulator, or return the item with "
            f"the EPCIS disposition `returned`. {_CORRECT}",
        ),
        "supply.too_deep": Explanation(
            "An item can be in at most 8 nested containers.",
            "Declare the packing an error, and use fewer levels in a packing with a new eventID.",
        ),
        "supply.unit_differs": Explanation(
            "The lot is measured in a different unit, so the quantity has not moved.",
            "Declare the event an error, and capture it again with a new eventID and the lot's "
            "unit.",
        ),
        "supply.unjudged": Explanation(
            "The event is recorded, but a rule of the supply view failed on it. This is a defect "
            "in Medlock, and the scanner refuses the event's goods.",
            "Set the goods aside, and report the defect with the event's number.",
        ),
        "supply.unknown_item": Explanation(
            "The item had not been commissioned at the time of the event.",
            "Ask the manufacturer to capture its missing commissioning, or capture your outside "
            f"supplier's file as an intake. {_CORRECT}",
        ),
        "supply.unverified": Explanation(
            "The goods are a surplus from a count, which can be used but not passed on, or their "
            "sender never had them.",
            "Capture the missing receipt, or ask the sender to report where it got the goods. "
            f"{_CORRECT}",
        ),
        "verification.not_quality_unit": Explanation(
            "Only an administrator or auditor of the manufacturer can clear a suspect item.",
            "Ask the manufacturer's quality unit to respond.",
        ),
        "verification.own_dispute": Explanation(
            "You cannot clear this item, because you are a party to the dispute about it.",
            "Ask a regulator to request a verification of the item and to respond to it.",
        ),
    }
)
