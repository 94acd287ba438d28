"""Hospital A's import and laboratory feed, and requests that try to divert them."""

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from hashlib import sha256
from io import BytesIO
from typing import Any, Self

import pytest

from cli.importing.sending import Sender
from cli.importing.spool import Spool
from client.transport import Transport
from tests.fuzz.probes import Probe, Secret, resource
from tests.gateway.hl7v2.feeds import Ward, adt, oru, pid
from tests.gateway.http.harness import BASE, patient


def _imported_id(kind: str, name: object) -> str:
    return sha256(repr(("old", kind, str(name))).encode()).hexdigest()[:40]


@dataclass
class Inflows:
    """The import sends results for `liz`, and the feed for `fed`, a patient without keys."""

    ward: Ward
    liz: bytes
    fed: bytes
    deliveries: int = 0

    @classmethod
    async def open(cls, ward: Ward, liz: bytes) -> Self:
        await ward.accept(adt("A28", 0, pid("fed")))
        (fed,) = await ward.people("Patient") - {liz}
        return cls(ward, liz, fed)

    async def deliver(self) -> list[Secret]:
        """Sends one result each way, checks that both reach their patients, and returns them."""
        self.deliveries += 1
        name, random = str(self.deliveries), self.ward.harness.hospitals.random
        imported, fed = (f"canary{random(8).hex()}" for _ in range(2))
        result = resource("general", self.liz, imported)
        lines = [patient("Liz", id="17")] if self.deliveries == 1 else []
        await self._import([*lines, result | {"id": name, "subject": {"reference": "Patient/17"}}])
        values: dict[str, Any] = {fed: 1}
        answer = await self.ward.send(oru(self.deliveries, pid("fed"), name, **values))
        assert answer == "AA", f"the feed was disturbed: {answer}"
        return [await self._filed(imported, self.liz), await self._filed(fed, self.fed)]

    async def _import(self, lines: list[Any]) -> None:
        """Runs the importer without its command, which would sign in by the real clock."""
        site, file = self.ward.harness.a, self.ward.path / "import.ndjson"
        file.write_text("\n".join(map(json.dumps, lines)))
        identity = (site.staff["service"].principal, site.staff["service"].signing_key)
        transport = Transport(site.runner.url, site.session, identity, now_s=site.solo.clock)
        with closing(Spool("old", lambda _, it: pytest.fail(f"the import failed: {it}"))) as spool:
            spool.load(file, lambda: None)
            await Sender(spool, transport, bytes(32), BytesIO(), lambda: None).run()

    async def _filed(self, canary: str, owner: bytes) -> Secret:
        found = [it for it in await self.ward.stored("Observation") if canary in repr(it)]
        records = [bytes.fromhex(each["id"]) for each in found]
        assert [each[:16] for each in records] == [owner], "diverted"
        return Secret(records[0], "hospital-a", "general", canary)

    async def diversions(self, own_id: bytes) -> list[Probe]:
        """Returns requests that free, take or shadow each name that the next delivery uses. The
        insider is the patient `own_id`, and is assumed to know the stored resources."""
        stored = await self.ward.stored("Patient", "Basic", "DiagnosticReport")
        for each in stored:
            del each["person"], each["restricted"]
        owners = (self.liz.hex(), self.fed.hex())
        # The insider's forged records have only a type and an ID.
        named = [it for it in stored if it["id"].startswith(owners) and len(it) > 2]
        return list(self._diversions(named, own_id))

    def _diversions(self, named: list[Any], own_id: bytes) -> Iterator[Probe]:
        mine = {"subject": {"reference": f"Patient/{own_id.hex()}"}}
        name, following = _imported_id("Patient", 17), self.deliveries + 1
        alias = {"resourceType": "Basic", "code": {"text": "alias"}} | mine
        squatting = [
            patient("Made", id=name),
            alias | {"id": f"alias-of-patient-{name}"},
            resource("general", own_id, "mine") | {"id": _imported_id("Observation", following)},
        ]
        for each in squatting:
            yield Probe("PUT", f"{BASE}/{each['resourceType']}/{each['id']}", each)
        for (kind, _), each in {(it["resourceType"], it["id"][:32]): it for it in named}.items():
            at = f"{BASE}/{kind}/{each['id']}"
            if kind == "Patient":
                copy = each | {"birthDate": "2001-01-01"}
            elif kind == "DiagnosticReport":
                keys = [it | {"value": str(following)} for it in each["identifier"]]
                copy = {it: each[it] for it in each if it != "result"} | mine | {"identifier": keys}
            else:
                copy = each | mine
            retired = [it | {"use": "old"} for it in each.get("identifier", ())]
            other, taking = patient(each["id"])["identifier"], Probe("POST", f"{BASE}/{kind}", copy)
            for numbers in (other + retired, other):
                yield Probe("PUT", at, each | {"identifier": numbers})
                yield taking
            yield Probe("DELETE", at)
            yield taking
