"""Each everyday story of `tests/supply/view/stories.py` also holds as EPCIS events in gateways."""

import datetime as dt
from contextlib import AsyncExitStack
from typing import ClassVar

import pytest

from chain.ownership import owned
from chain.types import DAY_MS, MINUTE_MS
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import PartyRegister, ProductRegister
from ledger.schema.quality import QuarantineLift, RecallOpen
from ledger.schema.supply_fields import NO_PATIENT
from ledger.supply.naming import names_in
from supply.view.facts import Decision, Recall
from testnet.goods import names
from tests.gateway.epcis.epcis_client import EpcisClient, document, served
from tests.gateway.epcis.http.market import read
from tests.gateway.epcis.http.stories import PARTIES, WRONG
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import hospital
from tests.ledger.supply.harness import COLD, GTIN
from tests.supply.view import telling
from tests.supply.view.stories import STORIES
from tests.supply.view.telling import HOSPITAL, MAKER, PHARMACY, WHOLESALER, Told
from tests.support.randomness import random_bytes

pytestmark = pytest.mark.slow

MEMBERS = {MAKER: "hospital-a", HOSPITAL: "hospital-b", WHOLESALER: WHOLESALER, PHARMACY: PHARMACY}
GLN_OWNERS = MEMBERS | {MAKER: MAKER}
UNIT_GTIN = "09521144000011"
"""The stories' unit doses, under the hospital's prefix."""
TYPES = {"object": "ObjectEvent", "aggregation": "AggregationEvent"}
SETTINGS = EpcisSettings(grace_ms=0)


class Traders(Hospitals):
    names = tuple(MEMBERS.values())
    roles: ClassVar = {"hospital-a": "manufacturer", WHOLESALER: "wholesaler", PHARMACY: "pharmacy"}


class Telling:
    """Sends a story's entries to the gateways, and asks its questions over HTTP."""

    def __init__(self, harness, clients, entries):
        self.harness, self.clients = harness, clients
        self.events = []
        self.replies = {}
        # EPCIS has only expiry days, so the stories' expiry at 04:10 must be a midnight.
        midnight_ms = (int(harness.clock.now_s * 1_000) // DAY_MS + 2) * DAY_MS
        self.offset_ms = midnight_ms - telling.ms("04:10")
        self.names = {telling.UNIT_DOSES: names.lot(UNIT_GTIN, "U1")}
        for number, entry in enumerate(entries):
            parent = entry.action.parent if isinstance(entry, Told) else None
            if parent and parent.startswith("00/"):
                self.names.setdefault(parent, names.sscc(number, GLN_OWNERS[entry.member]))

    def name(self, name):
        return self.names.get(name, name)

    def uri(self, name):
        return name if name.startswith("urn:") else names.link(self.name(name))

    def time(self, at_ms):
        return dt.datetime.fromtimestamp((at_ms + self.offset_ms) / 1_000, dt.UTC)

    def pass_to(self, at_ms):
        clock = self.harness.clock
        clock.now_s = max(clock.now_s, (at_ms + self.offset_ms) / 1_000)
        for client in self.clients.values():
            client.hospital.tokens.clear()

    async def submit(self, member, action):
        await self.harness.submit(self.clients[member].hospital.staff["administrator"], action)

    async def register(self, member, gtin, range_mc=None):
        action = ProductRegister(gtin, range_mc, telling.HOUR_MS, None, False, None, None)
        await self.submit(member, action)

    async def open_recall(self, *scope):
        sender = self.clients[MAKER].hospital.staff["administrator"]
        action = RecallOpen(owned(random_bytes(16), sender.principal), scope, True, "I", None)
        await self.submit(MAKER, action)
        return action.recall.hex()

    async def tell(self, entry):
        # The node would refuse a shipping of held goods that is under ten minutes old.
        self.pass_to(entry.committed_ms + 11 * MINUTE_MS)
        if isinstance(entry, Recall):
            await self.open_recall(*entry.scope)
        elif isinstance(entry, Decision):
            await self.submit(entry.member, QuarantineLift(entry.subject, MEMBERS[entry.member]))
        else:
            await self.capture(entry)

    async def capture(self, told):
        action, headers = told.action, {}
        if action.tag == NO_PATIENT:
            headers = {"Medlock-No-Patient": "true"}
        elif action.tag:
            headers = {"Medlock-Patient": "4711"}
        client = self.clients[told.member]
        reply = await client.post("/events", document(self.event(told)), headers=headers)
        assert reply.status == 201 or reply.document.get("recorded"), reply.body
        self.replies[told] = reply
        self.events.append(told)

    def event(self, told):
        action = told.action
        event = {
            "eventID": f"urn:example:{action.event.hex()}",
            "eventTime": self.time(action.event_time_ms).isoformat(),
            "eventTimeZoneOffset": "+00:00",
            "bizStep": action.step.replace("administering", "https://example.org/administering"),
        }
        event |= self.goods(action) | self.parties(told) | self.details(action)
        if action.disposition:
            event["disposition"] = action.disposition
        return event | WRONG if action.declares_error else event

    def goods(self, action):
        def items(groups):
            return [self.uri(name) for name in names_in(groups)]

        def amounts(quantities):
            return [
                {"epcClass": self.uri(quantity.item_class), "quantity": quantity.amount.mantissa}
                for quantity in quantities
            ]

        listed, counted = items(action.items), amounts(action.quantities)
        if action.kind == "transformation":
            found = {"type": "TransformationEvent", "bizStep": "repackaging"}
            found |= {"inputEPCList": listed, "inputQuantityList": counted}
            found["outputEPCList"] = items(action.outputs)
            found["outputQuantityList"] = amounts(action.output_quantities)
            if action.transformation:
                found["transformationID"] = "urn:example:job"
            return {name: value for name, value in found.items() if value}
        found = {"type": TYPES[action.kind], "action": action.action}
        if action.parent is None:
            return found | {"epcList": listed, "quantityList": counted}
        parent = self.uri(action.parent)
        return found | {"parentID": parent, "childEPCs": listed, "childQuantityList": counted}

    def parties(self, told):
        if told.action.step not in {"shipping", "void_shipping"}:
            return {}
        receiver = PARTIES["customer"]
        if told.action.receiver:
            receiver = names.party(GLN_OWNERS[told.action.receiver])
        sender = names.party(GLN_OWNERS[told.member])
        return {
            "sourceList": [{"type": "possessing_party", "source": sender}],
            "destinationList": [{"type": "possessing_party", "destination": receiver}],
        }

    def details(self, action):
        details = {}
        if action.lot:
            details["ilmd"] = {"cbvmda:lotNumber": action.lot.lot}
        if action.lot and action.lot.expires_ms:
            last_day = self.time(action.lot.expires_ms - 1).date()
            details["ilmd"]["cbvmda:itemExpirationDate"] = last_day.isoformat()
        for reading in action.readings:
            period = {
                "startTime": self.time(reading.from_ms).isoformat(),
                "endTime": self.time(reading.to_ms).isoformat(),
            }
            report = {"type": "Temperature", "value": reading.max_mc / 1_000, "uom": "CEL"}
            details["sensorElementList"] = [{"sensorMetadata": period, "sensorReport": [report]}]
        return details

    # The questions of `tests.supply.view.asking`.

    async def ask_stock(self, member, lot):
        rows = (await read(self.clients[member], "/v1/stock"))["rows"]
        own = [row for row in rows if self.name(lot).startswith(row["id"])]
        return tuple(sum(row[name] for row in own) for name in ("usable", "held", "on_the_way"))

    async def ask_approved(self, member, name):
        verdict = await read(self.clients[member], "/v1/supply/verdict", code=self.uri(name))
        return {finding["code"] for finding in verdict["findings"]} - {"not_dispenser"}

    async def ask_refused(self, member, name, code):
        codes = await self.ask_approved(member, name)
        return code in codes if code else bool(codes)

    async def ask_findings(self, member):
        codes = set()
        for number, told in enumerate(self.events, 1):
            if told.member == member:
                answer = await read(self.clients[member], "/v1/supply/findings", events=str(number))
                codes.update(finding["code"] for finding in answer["events"][0]["findings"])
        # A story says outright what consensus finds for itself: that an event is a recording.
        return {code.removeprefix("supply.") for code in codes} - {"unknown_product"}

    async def ask_blame(self, member):
        alerts = await read(self.clients[member], "/v1/supply/alerts")
        own = [found for found in alerts["attempts"] if found["organization"] == MEMBERS[member]]
        return {attempt["code"] for attempt in own}

    async def ask_recall(self, lot):
        path = f"/v1/recalls/{await self.open_recall(lot)}/dispensings"
        numbers = set()
        for client in self.clients.values():
            for recipients in ("patients", "outside"):
                page = await read(client, path, to=recipients)
                numbers.update(row["number"] for row in page["items"])
        return len(numbers)

    async def ask_capture(self, told):
        return {self.replies[told].document["code"]}


@pytest.fixture(scope="module")
def traders():
    return Traders()


async def begin(stack, traders, path, entries):
    harness = await stack.enter_async_context(served(traders, path, epcis=SETTINGS))
    sites = {MAKER: harness.a, HOSPITAL: harness.b}
    for member in (WHOLESALER, PHARMACY):
        site = hospital(traders, path, harness.solo, member, harness.a.session, SETTINGS)
        sites[member] = await stack.enter_async_context(site)
    clients = {member: EpcisClient(site) for member, site in sites.items()}
    story = Telling(harness, clients, entries)
    for member, owner in GLN_OWNERS.items():
        await story.submit(member, PartyRegister(names.gln(owner)))
    await story.register(MAKER, GTIN)
    await story.register(MAKER, COLD, (2_000, 8_000))
    if all(entry.action.binding for entry in entries if isinstance(entry, Told)):
        await story.register(HOSPITAL, UNIT_GTIN)
    return story


@pytest.mark.parametrize("title", [title for title, story in STORIES.items() if not story.parked])
async def test_story(traders, tmp_path, title):
    entries, expect, as_listed, _ = STORIES[title]
    async with AsyncExitStack() as stack:
        story = await begin(stack, traders, tmp_path, entries)
        for entry in entries:
            await story.tell(entry)
        story.pass_to(max(entry.committed_ms for entry in entries) + 4 * telling.HOUR_MS)
        # A recall changes the other answers, so it comes last.
        for question in sorted(expect + as_listed, key=lambda asked: asked.about[0] == "recall"):
            kind, *about = question.about
            assert await getattr(story, f"ask_{kind}")(*about) == question.answer, question.about
