"""Tests that no supply chain route reveals which patient received a dispensing.

The routes come from the route tables, so a new path parameter needs a value here.
"""

import re

import pytest

from gateway.http.epcis.routes import EPCIS_ROUTES
from node.api.routes import items, recalls, registers, supply_alerts, verdict
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    Harness,
    document,
    encoded,
    epc,
    event,
    event_id,
)

PATIENT = "CANARY, bed 12"
PLACED = re.compile(r"{(\w+)}")
PLACE = "https://id.gs1.org/414/9521141000014"
VALUES = {
    "eventID": event_id(1),
    "eventType": "ObjectEvent",
    "epc": epc(1),
    "bizStep": "dispensing",
    "bizLocation": PLACE,
    "readPoint": PLACE,
    "disposition": "dispensed",
    "queryName": "given",
    "class": "01/09521141012345/10/L",
    "gtin": "09521141012345",
    "group": "197361",
    "gln": "9521141000014",
    "id": "0" * 64,
    "captureID": "0" * 32,
    "subscriptionID": "0" * 32,
    "token": "0" * 32,
}


@pytest.mark.guarantee("P25")
@pytest.mark.slow
async def test_no_supply_route_reveals_the_patient(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    for number in (1, 2):
        given = event(
            number,
            bizStep="dispensing",
            disposition="dispensed",
            readPoint={"id": PLACE},
            bizLocation={"id": PLACE},
        )
        reply = await client.post("/events", document(given), headers={"Medlock-Patient": PATIENT})
        assert reply.status == 201, reply.body
    query = {"name": "given", "query": {"EQ_bizStep": ["dispensing"]}}
    assert (await client.post("/queries", query)).status == 201

    answered = set()
    routes = [*EPCIS_ROUTES]
    for module in (items, recalls, registers, supply_alerts, verdict):
        routes += module.ROUTES
    for route in routes:
        if route.method != "GET":
            continue
        path = PLACED.sub(lambda found: encoded(VALUES[found[1]]), route.path)
        for hospital in (harness.a, harness.b):
            for who in hospital.staff:
                url = hospital.runner.url + path
                reply = await EpcisClient(hospital, who).get(url)
                assert b"CANARY" not in reply.body, (route.name, hospital.member, who)
                if reply.status == 200 and event_id(1).encode() in reply.body:
                    answered.add(route.name)
    assert {"queryEvents", "getEvent", "listEpcEvents", "listQueryEvents"} <= answered
