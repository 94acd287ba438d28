"""Explanations for the codes with which consensus rejects supply chain actions."""

from collections.abc import Mapping
from typing import Final

from ledger.explanation import Explanation

SUPPLY_REJECTIONS: Final[Mapping[str, Explanation]] = frozendict(
    {
        "assignment.not_permitted": Explanation(
            "Only its owner or a regulator can offer a GLN or GTIN. A regulator cannot offer it "
            "to itself, and the owner cannot replace a regulator's offer.",
            "Ask the owner or a regulator to make the offer.",
        ),
        "assignment.unknown_key": Explanation(
            "No member has registered this GLN or GTIN.", "Check the number, or register it first."
        ),
        "claim.not_permitted": Explanation(
            "Only a regulator can decide a claim, and it cannot decide its own.",
            "Ask a regulator to uphold or dismiss the claim.",
        ),
        "notice.no_quantity": Explanation(
            "A need or an offer has no quantity.", "Say how much you need or offer."
        ),
        "notice.not_permitted": Explanation(
            "Only the product's manufacturer or a regulator can announce a shortage.",
            "Post a need instead.",
        ),
        "notice.unknown": Explanation(
            "Your organization has no notice of this kind about this lot or product.",
            "Check the kind and the goods with medlock supply notice list.",
        ),
        "notice.unknown_goods": Explanation(
            "The notice names neither a registered product nor a lot of one.",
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
            "Another member has already registered this GTIN.",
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
        "product.no_key": Explanation(
            "The product was registered without a key for hidden serial numbers, so there is no "
            "key to share.",
            "Register another GTIN with hidden serial numbers, or use plain serial numbers.",
        ),
        "product.not_manufacturer": Explanation(
            "Only a manufacturer can register a GTIN that is not under its own GS1 company "
            "prefixes.",
            "Ask the manufacturer to register the GTIN. For your own outputs, such as unit doses, "
            "use a GTIN under your own prefix.",
        ),
        "product.unknown_organization": Explanation(
            "No member has this id.", "Check the id. GET /v1/members lists the members."
        ),
        "quarantine.exists": Explanation(
            "The organization has already quarantined this item, lot or product.",
            "To change the reason, lift the existing quarantine first.",
        ),
        "quarantine.not_permitted": Explanation(
            "Only staff of the manufacturer, a regulator, the custodian or the named receiver can "
            "place a quarantine. Only a person at that organization or a regulator can lift it.",
            "Send the transaction as a principal with that role.",
        ),
        "recall.awaited": Explanation(
            "The recall already waits for this organization because of its medical records.",
            "Do not send the action again until the organization has acknowledged the recall.",
        ),
        "recall.closed": Explanation(
            "The recall is already closed.",
            "If the recall was a mistake, close it again with the option to lift it.",
        ),
        "recall.exists": Explanation(
            "A recall with this id already exists.", "Generate a new random id."
        ),
        "recall.not_permitted": Explanation(
            "Only an administrator or auditor of the goods' manufacturer or of a regulator can "
            "open a recall. If the manufacturer is not a member, an importer can recall what it "
            "took in. Only that organization or a regulator can close a recall.",
            "Send the transaction as a principal with that role.",
        ),
        "recall.too_many": Explanation(
            "A product in the scope has too many unlifted recalls (8 per organization, 64 in "
            "total), or the recall already has 9,000 names.",
            "Lift a redundant recall of these goods, or open a second recall for further names.",
        ),
        "recall.unchanged": Explanation(
            "The recall already covers these goods.", "Do not send the action again."
        ),
        "recall.unknown": Explanation("No recall has this id.", "Check the id."),
        "strike.not_permitted": Explanation(
            "Only a regulator can strike an event, and it cannot strike its own.",
            "Ask a regulator to strike the event. To withdraw your own, declare it an error.",
        ),
        "strike.unknown_event": Explanation(
            "No event has this number.", "Check the number with medlock supply trace."
        ),
        "supply.amount_too_large": Explanation(
            "A quantity in the event is above 10^9 units.", "Use a larger unit for the lot."
        ),
        "supply.captured_by_another": Explanation(
            "Another member has already captured an event with this ID and content.",
            "If you only forwarded that member's file, no action is needed. If the event is your "
            "own, send it again with --final or the header Medlock-Final: true.",
        ),
        "supply.declaration_differs": Explanation(
            "The error declaration does not match the event that it withdraws.",
            "Send a copy of the event with only the `errorDeclaration` field added. If it named a "
            "patient, name the same patient, even if that was the error.",
        ),
        "supply.declared_already": Explanation(
            "The event has already been declared an error, or is itself an error declaration.",
            "Capture the correct facts with a new eventID.",
        ),
        "supply.due_too_late": Explanation(
            "The shipment is due more than a year from now.",
            "Correct the time in --due or Medlock-Due, or leave it out.",
        ),
        "supply.event_exists": Explanation(
            "Your organization has already captured an event with this id.",
            "Generate a new event id, or omit it so that the gateway generates one.",
        ),
        "supply.foreign_prefix": Explanation(
            "This GS1 key is not under one of your organization's GS1 company prefixes.",
            "Check the key, or propose the prefix with medlock consortium organization prefixes. "
            "If you refilled another member's container, its own events must arrive too.",
        ),
        "supply.no_tag": Explanation(
            "An event that dispenses or administers goods, and any error declaration for it, "
            "needs a patient tag so that a recall can reach the patient.",
            "Specify the patient with --patient or the Medlock-Patient header. For a ward's "
            "stock, use --no-patient or Medlock-No-Patient: true.",
        ),
        "supply.not_dispenser": Explanation(
            "Only hospitals, clinics and pharmacies can dispense and administer.",
            "If the goods went to a hospital, clinic or pharmacy, declare the event an error, and "
            "capture a shipping with a new eventID.",
        ),
        "supply.not_intake": Explanation(
            "An intake can only commission, pack, unpack and observe goods, and ship them to you.",
            "Ask the supplier for a file that has only your delivery.",
        ),
        "supply.not_manufacturer": Explanation(
            "Only the member that registered a GTIN can make its goods and share its key. Only a "
            "manufacturer can commission them without inputs.",
            "Send the transaction as the manufacturer. For your own outputs, register a GTIN "
            "under your own prefix, and capture a transformation.",
        ),
        "supply.not_sender": Explanation(
            "Another member shipped the goods.",
            "Ask the sender to void the shipment. If you are its receiver, name your own GLN as "
            "the destination.",
        ),
        "supply.only_a_part": Explanation(
            "The event is one part of a large event, and the other parts may depend on it.",
            "Declare the whole event an error, as you sent it. If only some of its parts were "
            "captured, use `medlock supply capture`, or `proceed` at your gateway.",
        ),
        "supply.packed_in_itself": Explanation(
            "A container cannot be packed in itself.", "Correct the event's `parentID`."
        ),
        "supply.undo_too_late": Explanation(
            "An event can be declared an error only for 30 days after it was recorded.",
            "Capture a new event that corrects the mistake, or ask a regulator to strike the "
            "event.",
        ),
        "supply.unknown_device": Explanation(
            "Neither your organization nor the holder of its GS1 prefix has enrolled this device.",
            "Enroll the device under the id derived from its asset identifier.",
        ),
        "supply.unknown_product": Explanation(
            "No member has registered this GTIN, or a quantity has no GTIN.",
            "Ask the product's manufacturer to register the GTIN. If it is not a member, capture "
            "your supplier's file as an intake. List goods without a GTIN as single items.",
        ),
        "supply.unknown_receiver": Explanation(
            "The receiver is not a member.", "Check the id. GET /v1/members lists the members."
        ),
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
            "The item has no GTIN, or no member has registered its GTIN.",
            "Check the identifier, or request a verification for each pack in the container. If "
            "the manufacturer is not a member, ask a regulator to verify the goods.",
        ),
        "verification.not_permitted": Explanation(
            "Only the manufacturer's staff can respond to a request. A regulator can also respond "
            "to its own.",
            "Send the transaction as a principal with that role.",
        ),
        "verification.unknown": Explanation("No verification has this id.", "Check the id."),
    }
)

RESERVED_CODES: Final = (
    "recall.packaging",
    "supply.count_too_old",
    "supply.foreign_device",
    "supply.future_event",
    "supply.heavy_event",
    "supply.in_transit",
    "supply.no_receiver",
    "supply.no_serial",
    "supply.not_empty",
    "supply.not_held",
    "supply.not_sold",
    "supply.not_taken",
    "supply.not_undoable",
    "supply.overtaken",
    "supply.sold_in_cases",
    "supply.too_many_containers",
    "supply.too_many_devices",
    "supply.too_many_lots",
    "supply.unknown_event",
)
"""Codes of rules version 1 that never occur. Old blocks and programs know their meanings, so they
must not get new ones."""
