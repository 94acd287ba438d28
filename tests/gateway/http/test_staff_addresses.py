"""A record that every member can read has nobody's home address or phone number."""

from typing import Any

from tests.gateway.http.feeds import Feed
from tests.gateway.http.harness import Harness

WORK = {"use": "work", "city": "Ulm"}
HOME = {"use": "home", "city": "Rom"}
HOME_PHONE = {"use": "home", "system": "phone", "value": "555"}
DOCTOR = {"resourceType": "Practitioner", "id": "d"}
ROLE = {"resourceType": "PractitionerRole"}
PRIVATE: dict[str, dict[str, Any]] = {
    "Practitioner.address[1]": DOCTOR | {"address": [WORK, HOME]},
    "Practitioner.telecom[0]": DOCTOR | {"telecom": [HOME_PHONE]},
    "PractitionerRole.telecom[0]": ROLE | {"telecom": [HOME_PHONE]},
    "PractitionerRole.contained[0].address[0]": ROLE
    | {"contained": [DOCTOR | {"address": [HOME]}], "practitioner": {"reference": "#d"}},
    "Organization.contact[0].address": {
        "resourceType": "Organization",
        "name": "Clinic",
        "contact": [{"address": HOME}],
    },
}


async def test_home_address_is_not_shared_with_every_member(harness: Harness) -> None:
    feed = Feed(harness)
    for place, resource in PRIVATE.items():
        reply = await feed.send("POST", resource["resourceType"], resource)
        assert reply.status == 400, place
        assert (reply.reason, reply.issue["expression"]) == ("record.not_public", [place])

    doctor = await feed.create(DOCTOR | {"address": [WORK, {"city": "Ulm"}]})
    assert (await feed.send("PATCH", doctor, {"address": [HOME]})).status == 400
    assert await feed.version(doctor) == "1"
