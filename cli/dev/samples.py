"""The demo users and sample packs that a new test network starts with, all at hospital A."""

import asyncio
import datetime as dt
import json
import os
import time
from dataclasses import dataclass
from typing import Final

from chain.types import PrincipalKind
from cli.connection import ConnectionOptions, resolve
from cli.session import Invocation, Session
from cli.supply.capture import CaptureOptions, capture_file
from client.wallets.wallet import card, new_wallet, save_wallet
from ledger.actions import Action
from ledger.ids import RANDOM_BYTES
from ledger.schema.goods import PartyRegister, ProductRegister
from ledger.schema.policies import DAY_MS
from ledger.schema.quality import RecallOpen, SuspectReport
from node.operator.keys import RANDOM_PASSPHRASE
from testnet.creation import ADMINISTRATOR
from testnet.goods import events, names
from testnet.links import link
from testnet.state import PASSPHRASE, Testnet

MANUFACTURER: Final = "manufacturer"
HOSPITAL: Final = "hospital-a"
PRODUCT: Final = names.gtin(10_200)
"""The GTIN of the sample packs. It differs from those in the demos and docs, to avoid conflicts."""
PATIENT: Final = "bed 7"
"""Hospital A's own identifier for the patient who received a pack of the recalled lot."""
_STAFF: Final[dict[str, tuple[str, PrincipalKind, str]]] = {
    "goods/scan": ("demo-pharmacist", "clinician", "Sam Okafor"),
    "privacy/todo": ("demo-privacy-officer", "auditor", "Robin Weber"),
    "clinician/find": ("demo-doctor", "clinician", "Dr Alex Moreau"),
}
"""The wallet name, kind and display name of the demo user for each start page of the web app."""
_PATIENT_FILE: Final = "demo-patient"
"""The file that stores the sample patient's pseudonym."""
_DISTANT_EXPIRY: Final = dt.date(2039, 12, 31)


@dataclass(frozen=True, slots=True)
class SamplePack:
    """The label data of a pack of `PRODUCT`."""

    serial: str
    lot: str
    expiry: dt.date = _DISTANT_EXPIRY

    @property
    def name(self) -> str:
        """The pack's identifier on the ledger."""
        return names.pack(PRODUCT, self.serial)

    @property
    def barcode(self) -> str:
        """The pack's barcode as a human-readable GS1 element string."""
        return f"(01){PRODUCT}(17){self.expiry:%y%m%d}(10){self.lot}(21){self.serial}"


PACKS: Final = {
    "good": SamplePack("1001", "K41"),
    "recalled": SamplePack("1002", "K17"),
    "expired": SamplePack("1003", "H08", dt.date(2024, 6, 30)),
    "stolen": SamplePack("1004", "K41"),
    "dispensed": SamplePack("1005", "K17"),
}


def load_goods(network: Testnet) -> int:
    """Creates sample packs in various conditions, such as recalled. Returns the last block's
    height."""
    now_ms = time.time_ns() // 1_000_000
    made_ms, sent_ms, received_ms, given_ms = (now_ms - days * DAY_MS for days in (9, 5, 4, 1))
    expired = PACKS["expired"].name
    usable = [each.name for each in PACKS.values() if each.name != expired]
    product = ProductRegister(
        PRODUCT, None, 0, None, packs_expire=True, shelf_life_ms=None, seals=None
    )
    _submit(network, HOSPITAL, PartyRegister(names.gln(HOSPITAL)))
    _submit(network, MANUFACTURER, PartyRegister(names.gln(MANUFACTURER)), product)
    _capture(
        network,
        MANUFACTURER,
        *(
            events.commissioning(
                MANUFACTURER, [each.name], each.lot, each.expiry.isoformat(), made_ms
            )
            for each in PACKS.values()
        ),
        events.shipping(MANUFACTURER, usable, HOSPITAL, sent_ms),
        # The ledger allows shipping an expired pack only for return or disposal.
        events.shipping(MANUFACTURER, [expired], HOSPITAL, sent_ms) | {"disposition": "returned"},
    )
    deliveries = (events.receiving(HOSPITAL, each, received_ms) for each in (usable, [expired]))
    _capture(network, HOSPITAL, *deliveries)
    given = events.dispensing(HOSPITAL, [PACKS["dispensed"].name], given_ms)
    _capture(network, HOSPITAL, given, patient=PATIENT)
    lot = names.lot(PRODUCT, PACKS["recalled"].lot)
    return _submit(
        network,
        MANUFACTURER,
        RecallOpen(os.urandom(RANDOM_BYTES), (lot,), outcomes=True, recall_class="II", note=None),
        SuspectReport(os.urandom(RANDOM_BYTES), PACKS["stolen"].name, "stolen", None),
    )


def enroll_people(network: Testnet, patient: str) -> None:
    """Enrolls the demo staff at hospital A and saves the demo patient's pseudonym."""
    from gateway.records.staff_names import STAFF_FILE  # noqa: PLC0415 - slow, and seldom needed

    passphrase = (network.wallets / PASSPHRASE).read_bytes().strip()

    async def enroll(session: Session) -> None:
        builder, lines = session.builder(), []
        for file, kind, name in _STAFF.values():
            wallet = new_wallet(kind, HOSPITAL, os.urandom)
            save_wallet(
                network.wallets / f"{file}.wallet",
                wallet,
                passphrase,
                os.urandom,
                RANDOM_PASSPHRASE,
            )
            builder.enroll(card(wallet))
            lines.append(f'{wallet.principal.hex()} = "{name}"\n')
        (network.directory(HOSPITAL).path / STAFF_FILE).write_text("".join(lines), "utf-8")
        await session.commit(builder)

    Invocation(_options(network, HOSPITAL + ADMINISTRATOR)).run(enroll)
    (network.path / _PATIENT_FILE).write_text(patient, "utf-8")


def demo_links(network: Testnet) -> dict[str, str]:
    """Returns a sign-in link for each section of the web app that has a demo user."""
    wallets = {}
    if (file := network.path / _PATIENT_FILE).exists():
        wallets["patient/home"] = f"patient-{file.read_text('utf-8')}"
    wallets["network/now"] = HOSPITAL + ADMINISTRATOR
    wallets |= {page: name for page, (name, _, _) in _STAFF.items()}
    return {
        page.partition("/")[0]: link_as(network, name, page)
        for page, name in wallets.items()
        if network.wallet(name) is not None
    }


def link_as(network: Testnet, name: str, page: str = "") -> str:
    """Returns a web app link that signs in with the demo wallet `name` and opens `page`."""
    wallet = resolve(_options(network, name)).unlocked.wallet
    own = [node for node in network.nodes if node.org == wallet.organization]
    return link((own[0] if own else network.node(HOSPITAL)).api, wallet, page)


def _options(network: Testnet, wallet: str) -> ConnectionOptions:
    # Use a single node, so that each transaction sees the block of the previous one.
    return ConnectionOptions(node=HOSPITAL, directory=network.path, wallet=wallet)


def _submit(network: Testnet, member: str, *actions: Action) -> int:
    async def submit(session: Session) -> int:
        builder = session.builder()
        for each in actions:
            builder.add(each)
        return int((await session.submit(builder))["height"])

    return Invocation(_options(network, member + ADMINISTRATOR)).run(submit)


def _capture(
    network: Testnet, member: str, *made: events.Event, patient: str | None = None
) -> None:
    raw = json.dumps(events.document(made, time.time_ns() // 1_000_000)).encode()
    endpoint = resolve(_options(network, member))
    asyncio.run(capture_file(endpoint, raw, CaptureOptions(patient=patient)))
