"""Every code that the rules of the supply chain refuse with; see `ledger.codes`."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

SUPPLY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "party.exists": Explanation(
            "This Global Location Number is already registered.",
            "Check the number; GS1 assigns each to one company.",
        ),
        "party.not_registrar": Explanation(
            "Locations and products are registered by administrators and services of the "
            "organization.",
            "Have one of them sign.",
        ),
        "product.exists": Explanation(
            "This GTIN is already registered.",
            "Check the GTIN; GS1 assigns each to one company.",
        ),
        "product.no_key": Explanation(
            "The product was registered without a key for hidden serial numbers, so there is none "
            "to share.",
            "Register a GTIN with such a key, or use open serial numbers.",
        ),
        "product.not_manufacturer": Explanation(
            "Only manufacturers can register products.",
            "Have the manufacturer register its GTIN.",
        ),
        "product.unknown_organization": Explanation(
            "No member has this id.",
            "Check the id; GET /v1/members lists them.",
        ),
        "supply.already_commissioned": Explanation(
            "The item is already commissioned, and a serial number can be used only once.",
            "If your label is genuine, it may have been copied: report the item as suspect.",
        ),
        "supply.amount_too_large": Explanation(
            "The event would raise the amount of a lot above 10^9 units.",
            "Count the lot in a larger unit.",
        ),
        "supply.beyond_shelf_life": Explanation(
            "The lot would expire later than the shelf life of its product allows.",
            "Correct the expiry date of the lot.",
        ),
        "supply.captured_by_another": Explanation(
            "Another member has captured the same event already.",
            "There is nothing to do: the event has taken effect. To keep a copy of your own, "
            "capture it as a recording.",
        ),
        "supply.declaration_differs": Explanation(
            "The error declaration differs from the event that it takes back.",
            "Send a copy of the event with only the errorDeclaration added.",
        ),
        "supply.declared_already": Explanation(
            "The event was already taken back, or is an error declaration itself.",
            "Capture the correct facts as a new event.",
        ),
        "supply.device_attached": Explanation(
            "The device is already attached to an item.",
            "Detach it there first; its own organization can always do that.",
        ),
        "supply.device_not_attached": Explanation(
            "The device is not attached to the item, nor to a container around it.",
            "Attach it with an association event, or name the item that it is attached to.",
        ),
        "supply.event_exists": Explanation(
            "Another event of your organization already has this id.",
            "Generate a new event id, or leave it out so that the gateway generates one.",
        ),
        "supply.excursion": Explanation(
            "The item is held after a temperature excursion or a gap in its measurements, until "
            "its manufacturer decides.",
            "Ask the manufacturer's quality unit, or return the item with the disposition "
            "returned.",
        ),
        "supply.expired": Explanation(
            "The lot has expired.",
            "Return the item with the disposition returned, or destroy it.",
        ),
        "supply.final": Explanation(
            "The item has a final status: dispensed, administered, destroyed, exported, "
            "decommissioned or consumed.",
            "If that was an error, the organization that captured the event can take it back for "
            "a limited time.",
        ),
        "supply.foreign_device": Explanation(
            "Readings are signed by the device itself, or by a service of its organization.",
            "Have that organization capture the readings.",
        ),
        "supply.future_event": Explanation(
            "The event, or a reading, is dated further in the future than the policy allows.",
            "Correct the time, or the clock that it came from.",
        ),
        "supply.held_inside": Explanation(
            "Something in the container is held, so the container cannot be moved on.",
            "Unpack what is held, or return the container with the disposition returned.",
        ),
        "supply.in_transit": Explanation(
            "The item is in transit between two members.",
            "Wait until the receiver has received it, or have the sender void the shipment.",
        ),
        "supply.in_use": Explanation(
            "Patients got a part of this pack, so it is neither sold nor packed again.",
            "Dispense the rest, destroy it, or ship it with the disposition returned.",
        ),
        "supply.lot_expiry_differs": Explanation(
            "The lot was commissioned with another expiry date.",
            "Correct the expiry date, or the lot.",
        ),
        "supply.no_expiry": Explanation(
            "Every pack of this product needs a lot and an expiry date.",
            "Name both in the ilmd of the event: cbvmda:lotNumber and cbvmda:itemExpirationDate.",
        ),
        "supply.no_receiver": Explanation(
            "A shipment must name the member that receives it, unless it is exported.",
            "Name the possessing or owning party of the destination by a registered GLN.",
        ),
        "supply.no_serial": Explanation(
            "These packs have serial numbers, and this names their lot or product.",
            "Name each pack with its serial number.",
        ),
        "supply.no_tag": Explanation(
            "To dispense or administer, an event must have the tag by which a recall can reach "
            "the patient, and so must the error declaration that takes it back.",
            "Name the patient: --patient, or the header Medlock-Patient of a gateway.",
        ),
        "supply.not_capturer": Explanation(
            "Events are captured by administrators, clinicians, services and devices of an "
            "organization.",
            "Have one of them sign.",
        ),
        "supply.not_custodian": Explanation(
            "Another member has custody of the item.",
            "GET /v1/items/{epc} shows who. Have that member capture the event, or ship the item "
            "to you first.",
        ),
        "supply.not_dispenser": Explanation(
            "Only hospitals, clinics and pharmacies can dispense and administer.",
            "Ship the item to one of them.",
        ),
        "supply.not_empty": Explanation(
            "The container is not empty.",
            "Unpack it first.",
        ),
        "supply.not_enough": Explanation(
            "The organization has less of the lot than the event moves, or it is packed in a "
            "container.",
            "Correct the amount, or unpack the container.",
        ),
        "supply.not_in_container": Explanation(
            "The item is not in the container that the event names.",
            "GET /v1/items/{epc} shows where it is.",
        ),
        "supply.not_in_transit": Explanation(
            "The item is not in transit: it was not shipped, was already received, or the event "
            "also names items that are not in transit.",
            "GET /v1/items/{epc} shows where it is.",
        ),
        "supply.not_manufacturer": Explanation(
            "Only the manufacturer that registered a GTIN can commission its packs and share its "
            "key.",
            "Have the manufacturer sign.",
        ),
        "supply.not_receiver": Explanation(
            "The shipment names another receiver.",
            "Have that member receive it, or have the sender void the shipment and ship to you.",
        ),
        "supply.not_sender": Explanation(
            "Another member shipped the item.",
            "Have the sender void its shipment.",
        ),
        "supply.not_undoable": Explanation(
            "The event cannot be taken back: a later event depends on it, or its kind does not "
            "allow it.",
            "Take back the later events first, or capture a new event that corrects it.",
        ),
        "supply.packed": Explanation(
            "The item is packed in a container and moves only with it.",
            "Unpack it first, or name the outermost container.",
        ),
        "supply.packed_in_itself": Explanation(
            "A container cannot be packed in itself.",
            "Correct the parent.",
        ),
        "supply.quarantined": Explanation(
            "The item is in quarantine.",
            "Wait until the organization that placed it releases it, or return the item with the "
            "disposition returned.",
        ),
        "supply.recalled": Explanation(
            "The lot or its product is recalled.",
            "Return the item with the disposition returned or recalled, or destroy it.",
        ),
        "supply.suspect": Explanation(
            "The item is held as suspect: it may be counterfeit, stolen or tampered with.",
            "Wait for the manufacturer's answer, or return the item with the disposition returned.",
        ),
        "supply.too_deep": Explanation(
            "An item can be in at most 8 nested containers.",
            "Use fewer levels of packing.",
        ),
        "supply.too_many_containers": Explanation(
            "The items that the event holds or releases are in more than 256 containers.",
            "Name the containers instead, or fewer items at once.",
        ),
        "supply.too_many_devices": Explanation(
            "At most 16 devices can be attached to one item.",
            "Detach some.",
        ),
        "supply.too_many_lots": Explanation(
            "A container can have at most 64 lots, and an event can move at most 256.",
            "Use more containers, or more events.",
        ),
        "supply.undo_too_late": Explanation(
            "The time for taking back an event is over.",
            "Capture a new event that corrects it.",
        ),
        "supply.unit_differs": Explanation(
            "The lot is counted in another unit.",
            "Give the amount in the unit of the lot.",
        ),
        "supply.unknown_device": Explanation(
            "No device with this id is enrolled.",
            "Enrol the device under the id that is derived from its asset identifier.",
        ),
        "supply.unknown_event": Explanation(
            "Your organization has captured no event with this id.",
            "Name the id of the event that was an error. Only the organization that captured an "
            "event can take it back.",
        ),
        "supply.unknown_item": Explanation(
            "The item was never commissioned, or the lot has no amount without serial numbers.",
            "Check the name, or have the manufacturer commission it.",
        ),
        "supply.unknown_product": Explanation(
            "No manufacturer has registered this GTIN.",
            "Have its manufacturer register it.",
        ),
        "supply.unknown_receiver": Explanation(
            "No member has the id of the receiver.",
            "Check the id; GET /v1/members lists them.",
        ),
    }
)
