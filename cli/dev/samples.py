"""Loads the sample data of a new test network, and describes it for the web app's start page.

Each sample user combines their actions into as few transactions as possible, so loading is fast.
"""

import asyncio
import datetime as dt
import json
import os
import uuid
from collections.abc import Awaitable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

from chain.types import DAY_MS, HOUR_MS
from cli.dev.sample_care import load_care
from cli.dev.sample_stock import CASES, SCARCE, STOCK_PRODUCTS, offer, shortage, stock_events
from cli.dev.sample_users import (
    HOSPITAL,
    MANUFACTURER,
    OTHER,
    STAFF,
    Users,
    app_request,
)
from cli.supply.api_ledger import ApiLedger
from client.api import now_ms
from client.capture.planning import CaptureOptions, plan
from client.event_capture import EventToCapture, add_event
from client.files import write_atomically
from client.wallets.wallet import card, card_code, new_wallet
from ledger.actions import Action
from ledger.ids import device_of, organization_owner
from ledger.schema.consortium import ParametersChange, ParameterValue
from ledger.schema.discovery import DiscoverySet
from ledger.schema.goods import PartyRegister, ProductRegister
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.quality import RecallAcknowledge, RecallOpen, SuspectReport
from ledger.schema.supply_fields import Amount
from supply.epcis.document import parse_document
from testnet.creation import ADMINISTRATOR
from testnet.custodians import name_custodians
from testnet.goods import events, names
from testnet.links import link_key
from testnet.patients import PEOPLE, STRANGER
from testnet.state import Testnet

WHOLESALER: Final = "wholesaler"
PRODUCT: Final = names.gtin(10_200)
"""The GTIN of the sample packs. It differs from those in the demos and docs, to avoid conflicts."""
PATIENT: Final = "bed 7"
"""Hospital A's own identifier for the patient who received a pack of the recalled lot."""
_PARTIES: Final = {
    names.gln(member): member for member in (MANUFACTURER, WHOLESALER, HOSPITAL, OTHER)
}
_CHILLED: Final = names.gtin(10_201)
PRODUCTS: Final = (
    ProductRegister(
        PRODUCT,
        None,
        HOUR_MS,
        None,
        True,
        None,
        None,
        name="Amoxicillin 500 mg capsules",
        group="308191",
        units=20,
    ),
    ProductRegister(
        _CHILLED,
        (2_000, 8_000),
        HOUR_MS,
        None,
        True,
        None,
        None,
        name="Insulin glargine 100 units/mL injection",
        group="311041",
    ),
)
"""The sample products. Interchangeable ones share an RxNorm drug code in their `group` field."""
_CASE: Final = names.sscc(999_999_001)
_LOGGER: Final = names.asset(999_999_001)
_CELSIUS: Final = (4.6, 5.2, 7.4, 10.9, 12.3, 6.2, 4.8)
"""The hourly temperatures of a sample shipment to hospital A. The permitted range is 2 to 8 °C."""
_DISTANT_EXPIRY: Final = dt.date(2039, 12, 31)


@dataclass(frozen=True, slots=True)
class SamplePack:
    """A sample pack of medicine, described by the values on its label. `product` is a GTIN."""

    serial: str
    lot: str
    expiry: dt.date = _DISTANT_EXPIRY
    product: str = PRODUCT

    @property
    def name(self) -> str:
        return names.pack(self.product, self.serial)

    @property
    def barcode(self) -> str:
        """The pack's barcode as a human-readable GS1 element string."""
        return f"(01){self.product}(17){self.expiry:%y%m%d}(10){self.lot}(21){self.serial}"


PACKS: Final = {
    "good": SamplePack("1001", "K41"),
    "recalled": SamplePack("1002", "K17"),
    "expired": SamplePack("1003", "H08", dt.date(2024, 6, 30)),
    "stolen": SamplePack("1004", "K41"),
    "dispensed": SamplePack("1005", "K17"),
    "warm": SamplePack("2001", "C05", product=_CHILLED),
}
"""The sample packs that hospital A has received, by condition, such as "recalled"."""
_ELSEWHERE: Final = tuple(SamplePack(str(serial), "K17") for serial in range(1101, 1108))
"""The packs of the recalled sample lot that go to the wholesaler instead of hospital A."""


async def load_samples(network: Testnet) -> None:
    """Commits the sample data through the API, and gives each node the sample users and identifiers
    that the web app's start page offers."""
    async with AsyncExitStack() as stack:
        users = Users(network, stack)
        enrolled = asyncio.gather(
            *(_enroll(users, member) for member in (HOSPITAL, OTHER, WHOLESALER))
        )
        (patient, duplicate, keyless), recall = await asyncio.gather(
            load_care(users, enrolled), _load_goods(users, enrolled)
        )
    people = {
        "patient": (f"patient-{patient.hex()}", f"{PEOPLE[0].given} {PEOPLE[0].family}"),
        "clinician": ("demo-doctor", STAFF[HOSPITAL]["demo-doctor"][1]),
        "pharmacist": ("demo-pharmacist", STAFF[HOSPITAL]["demo-pharmacist"][1]),
        "officer": ("demo-privacy-officer", STAFF[HOSPITAL]["demo-privacy-officer"][1]),
        "operator": (HOSPITAL + ADMINISTRATOR, "Hospital A"),
    }
    at_other = {
        "patient": people["patient"],
        "clinician": ("demo-cardiologist", STAFF[OTHER]["demo-cardiologist"][1]),
        "operator": (OTHER + ADMINISTRATOR, "Hospital B"),
    }
    patient_card = card(network.load_wallet(people["patient"][0]))
    demo = {
        **_start_page(network, HOSPITAL, people),
        "patient": patient.hex(),
        "duplicate": duplicate.hex(),
        "keyless": keyless.hex(),
        "card": card_code(patient, patient_card.encryption_key),
        "packs": {state: pack.barcode for state, pack in PACKS.items()},
        "cases": [f"(00){case.removeprefix('00/')}" for case in CASES],
        "scarce": f"01/{SCARCE}",
        "recall": recall.hex(),
        "recipient": PATIENT,
        "app_request": app_request(network),
        "strangers": [],
    }
    if any(node.name == OTHER for node in network.nodes):
        demo["colleague"] = {
            "name": STAFF[OTHER]["demo-emergency-doctor"][1],
            "key": link_key(network.load_wallet("demo-emergency-doctor")),
            "api": network.node(OTHER).api,
        }
    stranger = {"given": STRANGER.given, "family": STRANGER.family, "birthDate": STRANGER.born}
    for node in network.nodes:
        own = demo
        if node.name == OTHER:
            # This start page must work while hospital A, with the duplicate and the app, is down.
            own = demo | _start_page(network, OTHER, at_other)
            own |= {"duplicate": "", "keyless": "", "app_request": "", "strangers": [stranger]}
        write_atomically(network.directory(node.name).demo_path, json.dumps(own).encode())


def _start_page(
    network: Testnet, hospital: str, people: dict[str, tuple[str, str]]
) -> dict[str, object]:
    """Describes a hospital's demo users. `people` has each role's wallet name and display name."""
    return {
        "member": hospital,
        "api": network.node(hospital).api,
        "users": {
            role: {"name": name, "key": link_key(network.load_wallet(file))}
            for role, (file, name) in people.items()
        },
        "names": sorted({person.family for person in PEOPLE if person.hospital == hospital}),
    }


async def _enroll(users: Users, member: str) -> None:
    """Registers a sample member's GLN, and enrolls its staff, patient app or temperature logger.
    Hospitals name key custodians and turn on finding patients, and hospital B opens a sample
    proposal and votes for it."""
    administrator = await users.session(member + ADMINISTRATOR)
    builder = administrator.api.builder()
    builder.add(PartyRegister(names.gln(member)))
    if member == WHOLESALER:
        keys = card(new_wallet("device", member, os.urandom))
        builder.add(
            PrincipalEnroll(
                device_of(_LOGGER, member), "device", keys.signing_key, keys.encryption_key
            )
        )
    else:
        users.enroll_staff(builder, member)
        name_custodians(users.network, builder)
        builder.add(DiscoverySet(organization_owner(member), findable=True))
    if member == HOSPITAL:
        users.enroll_app(builder)
    if member == OTHER:
        change = ParametersChange((ParameterValue("idle_timeout_ms", 10_000),))
        builder.vote(builder.open_proposal(change), "for")
    await administrator.commit(builder)


async def _load_goods(users: Users, enrolled: Awaitable[object]) -> bytes:
    """Commissions, ships and recalls the sample packs, and returns the recall's ID. First waits for
    `enrolled`, the task that enrolls the sample `users`."""
    made, sent, arrived, forwarded, received, given = (
        now_ms() - days * DAY_MS for days in (9, 7, 6, 5, 4, 1)
    )
    expired, warm = [PACKS["expired"].name], [PACKS["warm"].name]
    direct = [pack.name for pack in PACKS.values() if pack.name not in expired + warm]
    rest = [pack.name for pack in _ELSEWHERE]
    lots: dict[tuple[str, dt.date], list[str]] = {}
    for pack in (*PACKS.values(), *_ELSEWHERE):
        lots.setdefault((pack.lot, pack.expiry), []).append(pack.name)

    await enrolled
    await _submit(
        users,
        MANUFACTURER,
        [
            PartyRegister(names.gln(MANUFACTURER)),
            *PRODUCTS,
            *STOCK_PRODUCTS,
            shortage(now_ms()),
        ],
        *(
            events.commissioning(MANUFACTURER, packs, lot, expiry.isoformat(), made)
            for (lot, expiry), packs in lots.items()
        ),
        events.packing(MANUFACTURER, _CASE, warm, made + HOUR_MS),
        events.shipping(MANUFACTURER, [_CASE, *rest], WHOLESALER, sent),
        events.shipping(MANUFACTURER, direct, HOSPITAL, sent),
        # Shipping an expired pack gets a finding, unless it is for return or disposal.
        events.shipping(MANUFACTURER, expired, HOSPITAL, sent) | {"disposition": "returned"},
        *stock_events(MANUFACTURER, now_ms()),
    )
    await _submit(
        users,
        WHOLESALER,
        [],
        events.receiving(WHOLESALER, [_CASE, *rest], arrived),
        events.attaching(WHOLESALER, _CASE, _LOGGER, forwarded - HOUR_MS),
        events.shipping(WHOLESALER, [_CASE], HOSPITAL, forwarded),
        events.shipping(WHOLESALER, rest[:4], OTHER, forwarded),
        _readings(forwarded),
    )
    await _submit(
        users,
        HOSPITAL,
        [],
        events.receiving(HOSPITAL, [*direct, *expired, _CASE], received),
        events.unpacking(HOSPITAL, _CASE, received + HOUR_MS),
        events.dispensing(HOSPITAL, [PACKS["dispensed"].name], given),
        *stock_events(HOSPITAL, now_ms()),
    )
    builder = (await users.session(MANUFACTURER + ADMINISTRATOR)).api.builder()
    recall, report = builder.new_id(), builder.new_id()
    lot = names.lot(PRODUCT, PACKS["recalled"].lot)
    reports: list[Action] = [
        RecallOpen(recall, (lot,), outcomes=True, recall_class="II", note=None),
        SuspectReport(report, PACKS["stolen"].name, "stolen", None),
    ]
    await _submit(users, MANUFACTURER + ADMINISTRATOR, reports)
    await _submit(
        users,
        OTHER,
        [RecallAcknowledge(recall, (Amount(2, 0, ""),), (), 0, 0)],
        events.receiving(OTHER, rest[:4], received),
        events.shipping(OTHER, rest[:2], MANUFACTURER, now_ms()) | {"disposition": "returned"},
        *stock_events(OTHER, now_ms()),
    )
    await _submit(users, OTHER, [offer(now_ms())])
    return recall


def _readings(start_ms: int) -> events.Event:
    """Returns the hourly readings of the sample temperature logger as one EPCIS event. Separate
    events would load more slowly, because every node indexes each one."""
    hourly = [
        events.measuring(WHOLESALER, _CASE, _LOGGER, (str(value), str(value)), (ms, ms + HOUR_MS))
        for value, ms in zip(_CELSIUS, count(start_ms, HOUR_MS))
    ]
    return hourly[-1] | {"sensorElementList": [event["sensorElementList"][0] for event in hourly]}


async def _submit(
    users: Users, wallet: str, actions: Sequence[Action], *made: events.Event
) -> None:
    """Commits `actions`, followed by any EPCIS events passed as further arguments, in one
    transaction. The sample user with the demo wallet named `wallet` signs it."""
    session = await users.session(wallet)
    builder = session.api.builder()
    for action in actions:
        builder.add(action)
    if made:
        key = await ApiLedger(session).write_key(None, builder)
        # Without an ID, every member would have to compute each event's hash.
        named = [event | {"eventID": uuid.uuid4().urn} for event in made]
        parsed = parse_document(json.dumps(events.document(named, now_ms())).encode()).events
        for raw, event in zip(made, parsed, strict=True):
            # Goods without serial numbers go to a ward.
            is_given = raw["bizStep"] == "dispensing" and "quantityList" not in raw
            options = CaptureOptions(patient=PATIENT if is_given else None, no_patient=not is_given)
            for planned in plan([event], options, builder.sender):
                facts = partial(planned.action, planned.parsed(), parties=_PARTIES, hidden={})
                add_event(builder, EventToCapture(planned.id, planned.document, facts), key)
    await session.commit(builder)
