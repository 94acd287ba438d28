"""A random day on a ward, with untidy input through HL7 v2 and FHIR and with crashes, doubles
nothing, loses nothing, and files nothing under the wrong person."""

import random
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from ledger.access import patient_queries
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, merge, open_ward, oru, pid
from tests.gateway.http.harness import observation, transaction
from tests.support import campaign

STEPS = 70
OTHERS_KEY = "AE hl7v2.key_of_another_patient"


class CrashError(Exception):
    """Stands for the end of the gateway's process."""


@dataclass
class Person:
    """`numbers` are all that the person has had, and the last one is in use."""

    numbers: list[str]
    family: str
    given: str
    born: str
    is_admitted: bool = False

    def pid(self, number: str = "") -> str:
        return pid(number or self.numbers[-1], f"{self.family}^{self.given}", self.born)


@dataclass
class Fact:
    """A message, which says that the visit or order `key` of `person` has `value` at `minute`."""

    data: bytes
    person: Person
    key: str = ""
    value: str = ""
    minute: int = 0


@dataclass
class Day:
    ward: Ward
    rng: random.Random
    people: list[Person] = field(
        default_factory=lambda: [
            Person(["a1"], "Ames", "Anna", "19700517"),
            Person(["A1"], "Ames", "Berta", "19700517"),
            Person(["3"], "Ames", "Anna", "19990101"),
            Person(["4"], "Cole", "Dora", "19310202"),
        ]
    )
    minute: int = 0
    delayed: list[Fact] = field(default_factory=list)
    accepted: list[Fact] = field(default_factory=list)

    async def step(self) -> None:
        self.minute += 1
        person = self.rng.choice(self.people)
        actions = [self.visit, self.result, self.result, self.by_fhir]
        if person.is_admitted:
            actions += [self.resend, self.deliver_late, self.reuse, self.renumber]
        await self.rng.choice(actions)(person)

    def untidy(self, person: Person) -> str:
        """Returns a PID with any of the person's numbers, in any case, and maybe fewer details."""
        name = self.rng.choice([f"{person.family}^{person.given}".upper(), person.family, ""])
        born, sex = (self.rng.choice([each, each, ""]) for each in (person.born, "F"))
        return pid(self.rng.choice(person.numbers), name, born, sex)

    def key(self, person: Person, letters: str) -> str:
        """Returns a key. Those of different people differ only in case."""
        index = self.people.index(person)
        stem = "".join(it.upper() if index >> at & 1 else it for at, it in enumerate(letters))
        return f"{stem}{self.rng.randrange(2)}"

    async def visit(self, person: Person) -> None:
        key, place = self.key(person, "vi"), f"Ward{self.minute}"
        patient = person.pid(self.rng.choice(person.numbers))
        data = adt(self.rng.choice(["A01", "A02", "A08"]), self.minute, patient, key, ward=place)
        fact = Fact(data, person, key, place, self.minute)
        await (self.send if person.is_admitted else self.deliver)(fact)
        person.is_admitted = True

    async def result(self, person: Person) -> None:
        key, secret = self.key(person, "or"), self.rng.random() < 0.1
        value = f"{key} at {self.minute}"
        data = oru(self.minute, self.untidy(person), key, secret=secret, K=value)
        await self.send(Fact(data, person, key, value, self.minute))

    async def by_fhir(self, person: Person) -> None:
        number, value = person.numbers[-1], f"fhir {self.minute}"
        stub = {"resourceType": "Patient", "identifier": [{"system": MRN, "value": number}]}
        result = observation(valueString=value)
        del result["valueQuantity"]
        headers = {"Prefer": "no-demo-wallet"}
        reply = await self.ward.harness.a.post("", transaction(stub, result), headers=headers)
        assert reply.status == 200, reply.body
        self.accepted.append(Fact(b"", person, value, value))

    async def renumber(self, person: Person) -> None:
        """Registers the person a second time and merges the two, or gives them a new number."""
        old, new = person.numbers[-1], f"n{self.minute}"
        if self.rng.random() < 0.5:
            await self.deliver(Fact(adt("A28", self.minute, person.pid(new)), person))
            await self.send(Fact(merge(self.minute, person.pid(new), old), person))
        else:
            await self.deliver(Fact(merge(self.minute, person.pid(new), old, "A47"), person))
        person.numbers.append(new)

    async def reuse(self, person: Person) -> None:
        """Sends someone else's result under the person's number, or under their order number."""
        other = self.rng.choice([each for each in self.people if each is not person])
        data = oru(self.minute, other.pid(self.rng.choice(person.numbers)), "new", K="wrong")
        assert await self.ward.send(data) == "AE patient.another_person"
        for each in [it for it in self.accepted if it.person is person and b"ORU" in it.data][:1]:
            data = oru(self.minute, other.pid(), each.key, K="wrong")
            assert await self.ward.send(data) == OTHERS_KEY

    async def resend(self, _: Person) -> None:
        if self.rng.random() < 0.3:
            self.ward.lose_hashes()
        before = self.ward.versions()
        await self.ward.accept(self.rng.choice([it.data for it in self.accepted if it.data]))
        assert self.ward.versions() == before

    async def send(self, fact: Fact) -> None:
        if self.rng.random() < 0.3:
            self.delayed.append(fact)
        else:
            await self.deliver(fact)

    async def deliver_late(self, _: Person | None = None) -> None:
        if self.delayed:
            await self.deliver(self.delayed.pop(self.rng.randrange(len(self.delayed))))

    async def deliver(self, fact: Fact) -> None:
        if self.rng.random() < 0.1:
            await self.crash_during(fact.data)
        answer = await self.ward.send(fact.data)
        is_merge_late = any(b"A40" in it.data and it.person is fact.person for it in self.delayed)
        if answer == OTHERS_KEY and is_merge_late:
            self.delayed.append(fact)
        else:
            assert answer == "AA", fact.data
            self.accepted.append(fact)

    async def crash_during(self, data: bytes) -> None:
        """Ends the gateway before the commit, before the indexing, or before it keeps the hash."""
        gateway = self.ward.harness.a.gateway
        write = gateway.writer.write

        async def write_and_crash(*arguments: Any, **options: Any) -> None:
            await write(*arguments, **options)
            raise CrashError

        crash = Mock(side_effect=CrashError)
        points = [(gateway.writer, "write", each) for each in (crash, write_and_crash)]
        with pytest.MonkeyPatch.context() as patch, suppress(CrashError):
            patch.setattr(*self.rng.choice([*points, (gateway.message_history, "add", crash)]))
            await self.ward.send(data)
        await self.ward.restart(lose_database=self.rng.random() < 0.3)

    async def check(self) -> None:
        ward = self.ward
        latest = {it.key: it for it in sorted(self.accepted, key=lambda it: it.minute) if it.key}
        stored = [
            (value_of(it), it["person"]) for it in await ward.stored("Observation", "Encounter")
        ]
        assert sorted(value for value, _ in stored) == sorted(it.value for it in latest.values())
        owners, pseudonyms = dict(stored), []
        for person in self.people:
            expected = sorted(each.value for each in latest.values() if each.person is person)
            pseudonyms += {owners[each] for each in expected}
            assert len({owners[each] for each in expected}) <= 1, person
            for number in person.numbers:
                query = f"?patient.identifier={MRN}|{number}&_count=100"
                lists = [
                    await ward.harness.a.get(it + query) for it in ("/Observation", "/Encounter")
                ]
                assert sorted(value_of(it) for each in lists for it in each.resources) == expected
        assert sorted(pseudonyms) == sorted(await ward.people("Patient"))
        readers = {
            access.actor
            for owner in {record[:16] for record in ward.versions()}
            for _, access in patient_queries.accesses_of(ward.state, owner, 10_000)
        }
        assert readers == {ward.harness.a.staff["clinician"].principal}


def value_of(resource: Any) -> str:
    return str(resource.get("valueString") or resource["location"][0]["location"]["display"])


@pytest.mark.guarantee("P63")
@pytest.mark.long
@pytest.mark.parametrize("number", range(campaign.rounds(2)))
async def test_ward_day(hospitals: Hospitals, tmp_path: Path, number: int) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        day = Day(ward, random.Random(f"{campaign.seed()}/{number}"))
        for _ in range(STEPS):
            await day.step()
        while day.delayed:
            await day.deliver_late()
        await day.check()
        before = ward.versions()
        ward.lose_hashes()
        await ward.accept(*(each.data for each in reversed(day.accepted) if each.data))
        assert ward.versions() == before
