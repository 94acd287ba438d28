"""Explanations for the rejection codes of the supply chain rules."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

SUPPLY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "supply.count_too_old": Explanation(
            "The lot has had too many movements since the time of this count.",
            "Count the lot again.",
        ),
        "supply.count_unclear": Explanation(
            "A count cannot say which goods are missing if they are packed or have serial numbers.",
            "First unpack the containers that were opened, or decommission the missing packs.",
        ),
        "supply.foreign_prefix": Explanation(
            "This GS1 key is not under one of your organization's GS1 company prefixes.",
            "Check the key, or propose the prefix with medlock consortium organization prefixes.",
        ),
        "notice.no_quantity": Explanation(
            "A need or an offer has no quantity.", "Say how much you need or offer."
        ),
        "notice.not_permitted": Explanation(
            "Only the product's manufacturer or a regulator can announce a shortage.",
            "Post a need instead.",
        ),
        "notice.nothing_usable": Explanation(
            "Your organization has none of these goods in this unit, or all of them are recalled, "
            "expired or on hold.",
            "Offer goods that medlock supply stock lists as usable.",
        ),
        "notice.unknown": Explanation(
            "Your organization has no notice of this kind about this lot or product.",
            "Check the kind and the goods with medlock supply notice list.",
        ),
        "notice.unknown_goods": Explanation(
            "The notice names neither a registered product nor a known lot of one.",
            "Name the goods as 01/GTIN or 01/GTIN/10/LOT.",
        ),
        "notice.wrong_end": Explanation(
            "The notice would end in the past, or more than 90 days from now.",
            "Choose an end within 90 days, and post the notice again later if it still applies.",
        ),
        "party.exists": Explanation(
            "Another member has registered this Global Location Number.",
            "Check the number. Its owner or a regulator can run medlock supply party assign.",
        ),
        "product.exists": Explanation(
            "Another manufacturer has already registered this GTIN.",
            "Check the GTIN. Its owner or a regulator can run medlock supply product assign.",
        ),
        "product.key_fixed": Explanation(
            "The key that hides a product's serial numbers cannot be added or replaced later.",
            "Repeat the registration without --hidden. The product keeps any key that it has.",
        ),
        "product.key_missing": Explanation(
            "The product's serial numbers are hidden, and its new manufacturer lacks the key.",
            "Ask the current manufacturer to run medlock supply product share first.",
        ),
        "assignment.unknown_key": Explanation(
            "No member has registered this GLN or GTIN.", "Check the number, or register it first."
        ),
        "assignment.not_permitted": Explanation(
            (
                "Only its owner or a regulator can offer a GLN or GTIN. A regulator cannot offer "
                "it to itself, and the owner cannot replace a regulator's offer."
            ),
            "Ask the owner or a regulator to make the offer.",
        ),
        "amendment.unknown_lot": Explanation(
            "No goods of this lot have been commissioned.", "Check the GTIN and the lot number."
        ),
        "amendment.not_permitted": Explanation(
            "Only the manufacturer or a regulator can change this lot's expiry date.",
            "Ask the manufacturer or a regulator to run medlock supply lot amend.",
        ),
        "product.no_key": Explanation(
            (
                "The product was registered without a key for hidden serial numbers, so there is "
                "no key to share."
            ),
            "Register another GTIN with hidden serial numbers, or use plain serial numbers.",
        ),
        "claim.not_permitted": Explanation(
            "Only a regulator can decide a claim, and it cannot decide its own.",
            "Ask a regulator to uphold or dismiss the claim.",
        ),
        "claim.unknown": Explanation(
            "The member has no open claim with this ID.",
            "Check the member and the ID. `medlock supply alerts` lists the open claims.",
        ),
        "product.not_manufacturer": Explanation(
            "Only manufacturers can register products.",
            "Ask the manufacturer to register the GTIN.",
        ),
        "product.unknown_organization": Explanation(
            "No member has this id.", "Check the id. GET /v1/members lists the members."
        ),
        "strike.not_permitted": Explanation(
            "Only a regulator can strike an event, and it cannot strike its own.",
            "Ask a regulator to strike the event. To withdraw your own, declare it an error.",
        ),
        "strike.unknown_event": Explanation(
            "No event has this number.", "Check the number with medlock supply trace."
        ),
        "supply.behind": Explanation(
            "The node has recorded events about these goods that it has not judged yet.",
            "Set the goods aside, and scan them again in a few minutes.",
        ),
        "supply.unjudged": Explanation(
            "The event is recorded, but a rule of the supply view failed on it. This is a defect "
            "in Medlock, and the scanner refuses the event's goods.",
            "Set the goods aside, and report the defect with the event's number.",
        ),
        "supply.already_commissioned": Explanation(
            "The item is already commissioned, and a serial number can be used only once.",
            "If your label is genuine, it may have been copied. Report the item as suspect. To "
            "correct your own event, first declare it and the item's later events errors.",
        ),
        "supply.amount_too_large": Explanation(
            "The event would raise the amount of a lot above 10^9 units.",
            "Use a larger unit for the lot.",
        ),
        "supply.beyond_shelf_life": Explanation(
            "The lot's expiry date exceeds the product's shelf life.",
            "Correct the expiry date of the lot.",
        ),
        "supply.captured_by_another": Explanation(
            "Another member has already captured the same event.",
            (
                "No action is needed, because the event has taken effect. To keep your own copy, "
                "capture it as a recording, which does not change custody."
            ),
        ),
        "supply.contested": Explanation(
            "Another member took in some of these goods first. Your intake is recorded as a claim, "
            "which that member and the regulators can see, but it gives you no custody yet.",
            "Set the goods aside, and show a regulator your supplier's file. Once the regulator "
            "has upheld your claims (`medlock supply claim`), capture the file again.",
        ),
        "supply.declaration_differs": Explanation(
            "The error declaration does not match the event that it reverses.",
            "Send a copy of the event with only the `errorDeclaration` field added. If it named a "
            "patient, name the same patient, even if that was the error.",
        ),
        "supply.declared_already": Explanation(
            "The event has already been reversed, or is itself an error declaration.",
            "Capture the correct facts as a new event.",
        ),
        "supply.device_attached": Explanation(
            "The device is already attached to an item.",
            "Detach the device from that item first. The device's own organization can always do "
            "so.",
        ),
        "supply.device_not_attached": Explanation(
            "The device is not attached to the item or to any container around it, or the reading "
            "is from another member's device.",
            "Attach the device with an association event, or specify the item that it is attached "
            "to.",
        ),
        "supply.event_exists": Explanation(
            "Your organization has already captured an event with this id.",
            "Generate a new event id, or omit it so that the gateway generates one.",
        ),
        "supply.excursion": Explanation(
            (
                "The item is on quality hold after a temperature excursion or a measurement gap, "
                "pending the manufacturer's decision."
            ),
            (
                "Contact the manufacturer's quality unit, or return the item with the "
                "EPCIS disposition `returned`."
            ),
        ),
        "supply.expired": Explanation(
            "The lot has expired.",
            "Return the item with the EPCIS disposition `returned`, or destroy it.",
        ),
        "supply.final": Explanation(
            "The item has a final status: dispensed, administered, destroyed, exported, "
            "decommissioned or consumed.",
            (
                "If the item has come back, capture a receipt with the disposition `returned`, and "
                "report any defect as a persistent disposition. If the status is a mistake, the "
                "organization that captured the event can reverse it for a limited time."
            ),
        ),
        "supply.foreign_device": Explanation(
            "Readings must be signed by the device or by a service of its organization.",
            "Ask that organization to capture the readings.",
        ),
        "supply.due_too_late": Explanation(
            "The shipment is due more than a year from now.",
            "Correct the time in --due or Medlock-Due, or leave it out.",
        ),
        "supply.future_event": Explanation(
            "The event or one of its readings is dated too far in the future.",
            "Correct the timestamp, or the clock that produced it.",
        ),
        "supply.heavy_event": Explanation(
            "The event involves more lots, containers or past events than its weight allows.",
            "Send the action again with heavy set. The gateway and the commands do this for you.",
        ),
        "supply.held_inside": Explanation(
            "The container cannot be moved because something in it is on quality hold.",
            "Unpack the held items, or return the container with the EPCIS disposition `returned`.",
        ),
        "supply.in_transit": Explanation(
            "The item is in transit between two members.",
            "Wait until the item has been received, or ask the sender to void the shipment.",
        ),
        "supply.in_use": Explanation(
            "Part of this pack has been dispensed, so it cannot be sold or packed again.",
            "Dispense the rest, destroy it, or ship it with the EPCIS disposition `returned`.",
        ),
        "supply.lot_expiry_differs": Explanation(
            "The lot was commissioned with a different expiry date.",
            "Check the date and the lot number. To change the date, run medlock supply lot amend.",
        ),
        "supply.no_expiry": Explanation(
            "Every pack of this product needs a lot and an expiry date.",
            "Set `cbvmda:lotNumber` and `cbvmda:itemExpirationDate` in the event's `ilmd` field.",
        ),
        "supply.intake_not_allowed": Explanation(
            "The product's manufacturer is a member, and does not allow an intake of new goods.",
            "Ask the manufacturer to ship the goods, or to register the product again with "
            "--allow-intake.",
        ),
        "supply.lot_differs": Explanation(
            "The ledger knows this pack, but as part of another lot.",
            "If you commissioned it wrongly, declare that event an error. Otherwise, compare the "
            "label with the supplier's file, and report the pack as suspect if they agree.",
        ),
        "supply.not_held": Explanation(
            "The event is marked despite_hold, but it does not dispense goods that are on hold.",
            "Capture the event without that mark.",
        ),
        "supply.not_intake": Explanation(
            "An intake can only commission, pack, unpack and observe goods, and ship them to you.",
            "Ask the supplier for a file that has only your delivery.",
        ),
        "supply.no_receiver": Explanation(
            "An event that voids a shipment of unserialized goods must name the receiving member.",
            "Set the destination's possessing or owning party to a registered GLN. To cancel a "
            "sale outside the consortium, declare its shipping an error.",
        ),
        "supply.no_serial": Explanation(
            "These packs are serialized, so they cannot be identified by lot or product.",
            "Identify each pack by its serial number.",
        ),
        "supply.no_tag": Explanation(
            (
                "An event that dispenses or administers goods, and any error declaration for it, "
                "needs a patient tag so that a recall can reach the patient."
            ),
            "Specify the patient with --patient or the Medlock-Patient header. For a ward's stock, "
            "use --no-patient or Medlock-No-Patient: true.",
        ),
        "supply.not_custodian": Explanation(
            "Another member has custody of the item.",
            (
                "Ask that member to capture the event or to ship the item to you. GET "
                "/v1/items/{epc} shows the custodian."
            ),
        ),
        "supply.not_dispenser": Explanation(
            "Only hospitals, clinics and pharmacies can dispense and administer.",
            "Ship the item to a hospital, clinic or pharmacy.",
        ),
        "supply.not_empty": Explanation(
            "The container is not empty.", "Unpack the container first."
        ),
        "supply.not_enough": Explanation(
            (
                "The organization does not have enough of the lot, the amount is packed in a "
                "container, or the lot's packs have serial numbers."
            ),
            (
                "Correct the amount, unpack the container, or list the serial numbers. An event "
                "with a source of the type `ward_stock` can take only what you have dispensed to "
                "wards, and a write-off or transformation without one only your stock."
            ),
        ),
        "supply.not_in_container": Explanation(
            "The item is not in the container that the event names.",
            "Check the item's location with GET /v1/items/{epc}.",
        ),
        "supply.not_in_transit": Explanation(
            (
                "The item is not in transit. It was never shipped, has already been received, or "
                "the event mixes items in transit with others. Or a return exceeds what you gave "
                "out."
            ),
            (
                "Check the item's location with GET /v1/items/{epc}. If an outside customer "
                "returns goods, name it in sourceList. If a quantity came in a container, "
                "receive the container. If your own shipment has come back, capture "
                "`void_shipping` for it. A quantity that goes to a ward, or comes back damaged, "
                "needs its dispensing and a source of the type `ward_stock`."
            ),
        ),
        "supply.not_manufacturer": Explanation(
            "Only the manufacturer that registered a GTIN can commission its packs and share its "
            "key.",
            "Send the transaction as the manufacturer.",
        ),
        "supply.not_receiver": Explanation(
            "The shipment is addressed to another member.",
            "Let that member receive it, or ask the sender to void the shipment and ship to you. "
            "If your own shipment has come back, capture `void_shipping` for it.",
        ),
        "supply.not_sender": Explanation(
            "Another member shipped the goods.",
            "Ask the sender to void the shipment. If you are its receiver, name your own GLN as "
            "the destination.",
        ),
        "supply.sold_in_cases": Explanation(
            "The intake has a quantity that left the consortium in cases, and does not say which.",
            "Ask your supplier for the cases' numbers, and commission those earlier in the file.",
        ),
        "supply.not_sold": Explanation(
            "The intake has goods that you or another member already have, and have not shipped "
            "out of the consortium.",
            "Capture the file again once their seller has captured its shipping. If the file only "
            "corrects your own intake, send it with --final or the header Medlock-Final: true. All "
            "members then see it if the goods are another member's.",
        ),
        "supply.not_taken": Explanation(
            "The event disputes items, but no late event has taken any of them from you.",
            "Report the items as suspect, which alerts their custodian and their manufacturer.",
        ),
        "supply.not_undoable": Explanation(
            (
                "The event cannot be reversed, because a later event depends on it or events of "
                "its type cannot be reversed."
            ),
            "Reverse the later events first, or capture a new event that corrects it.",
        ),
        "supply.only_a_part": Explanation(
            "The event is one part of a large event, and the other parts may depend on it.",
            "Declare the whole event an error, as you sent it. If only some of its parts were "
            "captured, use `medlock supply capture`, or `proceed` at your gateway.",
        ),
        "supply.overtaken": Explanation(
            (
                "Either the goods have later events that the ledger cannot put after this one, or "
                "their sender has reported a problem without identifying the affected goods."
            ),
            (
                "Check the event's time, and capture any missing earlier events first. If it "
                "empties or returns a container, list the contents. If it is large, split it. "
                "For a delivery, ask its sender to report its unpackings or lift its quarantine."
            ),
        ),
        "supply.packed_in_itself": Explanation(
            "A container cannot be packed in itself.", "Correct the event's `parentID`."
        ),
        "supply.quarantined": Explanation(
            "The item is in quarantine.",
            (
                "Wait until the organization that placed the quarantine lifts it, or return the "
                "item with the EPCIS disposition `returned`. If this event happened before you put "
                "the goods on hold, release them, capture the event again, and hold what is left."
            ),
        ),
        "supply.recalled": Explanation(
            "The lot or its product has been recalled.",
            "Return the item with the EPCIS disposition `returned` or `recalled`, or destroy it.",
        ),
        "supply.suspect": Explanation(
            "The item is on quality hold because it may be counterfeit, stolen or tampered with.",
            (
                "Wait for the manufacturer's verification, or return the item with the "
                "EPCIS disposition `returned`."
            ),
        ),
        "supply.too_deep": Explanation(
            "An item can be in at most 8 nested containers.", "Use fewer levels of packing."
        ),
        "supply.too_many_containers": Explanation(
            "The event opens more than 256 containers, or changes the quality holds in them.",
            "Specify the containers instead, or fewer goods per event.",
        ),
        "supply.too_many_devices": Explanation(
            "At most 16 devices can be attached to one item.", "Detach some devices first."
        ),
        "supply.too_many_lots": Explanation(
            (
                "The event involves too many lots. A container or an event can have at most 2,048, "
                "and an event can link at most 256 pairs of input and output lots."
            ),
            "Divide the goods among more containers or more events.",
        ),
        "supply.undo_too_late": Explanation(
            "The time limit for reversing this event has passed.",
            "Capture a new event that corrects the mistake.",
        ),
        "supply.unit_differs": Explanation(
            "The lot is measured in a different unit.", "Specify the amount in the lot's unit."
        ),
        "supply.unknown_device": Explanation(
            "Neither your organization nor the holder of its GS1 prefix has enrolled this device.",
            "Enroll the device under the id derived from its asset identifier.",
        ),
        "supply.unknown_event": Explanation(
            "Your organization has not captured an event with this id.",
            (
                "Use the id of the erroneous event. Only the organization that captured an event "
                "can reverse it."
            ),
        ),
        "supply.unknown_item": Explanation(
            "The item was never commissioned, or the lot has no unserialized amount.",
            "Check the identifier, or ask the manufacturer to commission the item.",
        ),
        "supply.unknown_product": Explanation(
            "No manufacturer has registered this GTIN, or a quantity has no GTIN.",
            "Ask the product's manufacturer to register the GTIN. If it is not a member, capture "
            "your supplier's file as an intake. List goods without a GTIN as single items.",
        ),
        "supply.unknown_receiver": Explanation(
            "The receiver is not a member.", "Check the id. GET /v1/members lists the members."
        ),
        "supply.unverified": Explanation(
            "A surplus from a count cannot be shipped or exceed the whole lot. Goods that were "
            "given out of a container on hold cannot be shipped either. Goods that their sender "
            "had already used up cannot be used until it reports where it got them.",
            "Capture the missing receipt, use or destroy the surplus, or count the lot again.",
        ),
    }
)
