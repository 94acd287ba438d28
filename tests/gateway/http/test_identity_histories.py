"""Random write histories through every interface never give two people one pseudonym, and a person
who always has the same number and details keeps one pseudonym."""

import json
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import canonical, parse
from client.api import Client
from client.errors import ApiError
from client.fhir_writing import Destination, put_bundle
from client.transport import Request, Response
from tests.gateway.http.feeds import CORRECTION, Feed, by, named, requesting, stub
from tests.gateway.http.harness import Harness, Hospital, observation, patient, transaction
from tests.gateway.http.patients import duplicates, repaired
from tests.support.randomness import random_bytes

PEOPLE = 7
STEPS = 45
REFUSED = {409, 412, 422}


@dataclass
class Person:
    """A hospital patient. `steady` means that their number and details never change."""

    name: int
    numbers: list[str]
    family: str
    birth_date: str
    sex: str
    steady: bool = True
    pseudonyms: set[str] = field(default_factory=set)

    def resource(self, rng: random.Random) -> Any:
        """Returns the Patient, with a policy number that everyone shares and shuffled
        identifiers."""
        record_number = patient("")["identifier"][0]
        identifiers = [record_number | {"value": each} for each in self.numbers]
        identifiers.append({"system": "http://insurer.example/policy", "value": "P1"})
        rng.shuffle(identifiers)
        return patient(self.family, birthDate=self.birth_date, gender=self.sex) | {
            "identifier": identifiers
        }


def people(rng: random.Random) -> list[Person]:
    """Returns people drawn from few numbers, names and dates, so that they overlap heavily. Any two
    still differ in number, birth date, sex or family name."""
    made: list[Person] = []
    while len(made) < PEOPLE:
        new = Person(
            len(made),
            rng.choice(([], ["1"], ["2"], ["3"], ["2", "4"])),
            rng.choice(("Ames", "Brook")),
            rng.choice(("1970-05-17", "2001-01-01")),
            rng.choice(("female", "male")),
        )
        if all(differ(new, other) for other in made):
            made.append(new)
    return made


def differ(one: Person, other: Person) -> bool:
    details = [(each.family, each.birth_date, each.sex) for each in (one, other)]
    if details[0] != details[1]:
        return True
    return bool(one.numbers and other.numbers) and set(one.numbers).isdisjoint(other.numbers)


class HospitalTransport:
    """The command line's connection to hospital A, using the test's clock."""

    def __init__(self, hospital: Hospital) -> None:
        self._hospital = hospital

    async def call(self, call: Request) -> Response:
        url = self._hospital.runner.url + call.path
        reply = await self._hospital.ask(
            call.method,
            url,
            who="service",
            params=call.query,
            data=call.body,
            headers=call.headers,
        )
        if reply.status >= 400:
            raise ApiError(
                reply.reason if "/fhir/" in url else reply.document["code"],
                "refused",
                status=reply.status,
            )
        return Response(reply.status, reply.body)


@dataclass
class History:
    """Makes random writes about people, and tracks who each record belongs to."""

    harness: Harness
    rng: random.Random
    path: Path
    people: list[Person]
    records: dict[str, Person] = field(default_factory=dict)
    """The person behind each Patient resource, by its id."""
    observations: dict[int, set[str]] = field(default_factory=lambda: defaultdict(set))
    accepted: int = 0
    files: Iterator[int] = field(default_factory=count)

    def admitted(self, person: Person, record: str) -> None:
        assert self.records.setdefault(record, person) is person, (
            "the record belonged to another person"
        )
        self.accepted += 1
        person.pseudonyms.add(record[:32])
        shared = {each.name for id_, each in self.records.items() if id_[:32] == record[:32]}
        assert shared == {person.name}, "two people share a pseudonym"
        if person.steady and person.numbers:
            assert len(person.pseudonyms) == 1, "one person has two pseudonyms"

    async def observe(self, person: Person, record: str) -> None:
        reply = await self.harness.a.post("/Observation", observation(f"Patient/{record}"))
        assert reply.status == 201, reply.body
        self.observations[person.name].add(reply.document["id"])

    # Ways to write.

    async def create(self, person: Person) -> None:
        conditions = (
            "",
            "",
            "",
            "identifier=http://insurer.example/policy|P1",
            f"family={person.family}",
        )
        condition = self.rng.choice(conditions)
        headers = {"If-None-Exist": condition} if condition else {}
        resource = person.resource(self.rng)
        reply = await self.harness.a.post("/Patient", resource, headers=headers)
        assert reply.status in {200, 201, *REFUSED}, reply.body
        if reply.status < 400:
            self.admitted(person, reply.document["id"])
            await self.observe(person, reply.document["id"])

    async def bundle(self, person: Person) -> None:
        other = self.rng.choice([each for each in self.people if each is not person])
        urn = "urn:uuid:00000000-0000-4000-8000-00000000000"
        made = transaction(
            person.resource(self.rng),
            other.resource(self.rng),
            observation(f"{urn}0"),
            observation(f"{urn}1"),
        )
        if self.rng.random() < 0.3:
            query = self.rng.choice(("identifier=http://insurer.example/policy|P1", "gender=male"))
            made["entry"][0]["request"] = {"method": "PUT", "url": f"Patient?{query}"}
        # A service may use any condition, but a person must name a patient.
        reply = await self.harness.a.post("", made, who="service")
        assert reply.status in {200, *REFUSED}, reply.body
        if reply.status == 200:
            ids = [each["response"]["location"].split("/")[1] for each in reply.document["entry"]]
            for who, record, seen in zip((person, other), ids, ids[2:], strict=False):
                self.admitted(who, record)
                self.observations[who.name].add(seen)

    async def batch(self, person: Person) -> None:
        """Sends a batch, whose entries run independently and concurrently."""
        others = self.rng.sample(self.people, 2)
        whose = [person, *others]
        made = transaction(*(each.resource(self.rng) for each in whose), kind="batch")
        reply = await self.harness.a.post("", made)
        assert reply.status == 200, reply.body
        for each, entry in zip(whose, reply.document["entry"], strict=True):
            answer = entry["response"]
            assert int(answer["status"][:3]) in {200, 201, *REFUSED}, answer
            if "location" in answer:
                self.admitted(each, answer["location"].split("/")[1])

    async def command(self, person: Person) -> None:
        """Runs `medlock record put`, sometimes with another person's pseudonym."""
        transport: Any = HospitalTransport(self.harness.a)
        claimed = None
        if self.records and self.rng.random() < 0.3:
            claimed = bytes.fromhex(self.rng.choice(list(self.records))[:32])
        raw = json.dumps(person.resource(self.rng)).encode()
        where = Destination(claimed)
        try:
            done = await put_bundle(Client(transport), raw, where, random_bytes(16).hex())
        except ApiError as failure:
            if failure.status != 409:
                raise
            return
        await self.harness.settled()
        self.admitted(person, done.id.hex())

    async def update(self, person: Person) -> None:
        """Updates a random Patient, who may be a different person."""
        if self.records:
            record = self.rng.choice(list(self.records))
            resource = person.resource(self.rng) | {"id": record}
            reply = await self.harness.a.put(f"/Patient/{record}", resource, who="service")
            assert reply.status in {200, *REFUSED}, reply.body
            if reply.status == 200:
                self.admitted(person, record)

    async def correct(self, person: Person) -> None:
        """Changes the family name to a unique one, using If-Match."""
        own = [record for record, whose in self.records.items() if whose is person]
        if not own:
            return
        person.steady = False
        before, person.family = person.family, f"Name {next(self.files)}"
        for record in own:
            current = await self.harness.a.get(f"/Patient/{record}")
            resource = person.resource(self.rng) | {"id": record}
            headers = {"If-Match": current.headers["ETag"]}
            reply = await self.harness.a.put(
                f"/Patient/{record}", resource, headers=headers, who="service"
            )
            assert reply.status == 200, (before, reply.body)

    async def delete(self, person: Person) -> None:
        own = [record for record, whose in self.records.items() if whose is person]
        # `separate` needs two people at the end.
        if own and len({each.name for each in self.records.values()}) > 2:
            person.steady = False
            record = self.rng.choice(own)
            # A Patient cannot be deleted while results refer to it.
            for each in (await self.harness.a.get(f"/Observation?patient={record}")).resources:
                if each["subject"]["reference"] == f"Patient/{record}":
                    assert (await self.harness.a.delete(f"/Observation/{each['id']}")).status == 204
                    self.observations[person.name].remove(each["id"])
            assert (await self.harness.a.delete(f"/Patient/{record}", who="service")).status == 204
            del self.records[record]

    async def run(self) -> None:
        ways: list[Callable[[Person], Awaitable[None]]] = [
            *(self.create, self.create, self.create, self.bundle, self.bundle, self.batch),
            *(self.command,),
            *(self.command, self.update, self.update, self.correct, self.delete),
        ]
        for _ in range(STEPS):
            await self.rng.choice(ways)(self.rng.choice(self.people))

    # Repairs.

    async def merge_all(self) -> None:
        """Gives a number to everyone without one, then merges the duplicates that this reveals."""
        for person in self.people:
            if not person.numbers:
                person.numbers = [f"late {person.name}"]
        for record, person in self.records.items():
            resource = person.resource(self.rng) | {"id": record}
            reply = await self.harness.a.put(f"/Patient/{record}", resource, who="service")
            assert reply.status == 200, reply.body
        expected = defaultdict(set)
        for record, person in self.records.items():
            expected[person.name].add(record[:32])
        while offered := [each for each in await duplicates(self.harness) if not each["differs"]]:
            pair = {"patient": offered[0]["patient"], "into": offered[0]["other"]}
            whose = [name for name, ids in expected.items() if set(pair.values()) <= ids]
            assert len(whose) == 1, "two people are listed as duplicates"
            merged = await repaired(self.harness, "merge", pair)
            if merged.status != 200:  # the id that has keys must remain
                assert merged.document["code"] == "patient.merge_loses_keys"
                reverse = {"patient": pair["into"], "into": pair["patient"]}
                assert (await repaired(self.harness, "merge", reverse)).status == 200

    async def found(self, record: str) -> set[str]:
        reply = await self.harness.a.get(f"/Observation?patient={record}&_count=500")
        return {each["id"] for each in reply.resources}

    async def separate(self) -> None:
        """Files one person's records under another's pseudonym, then separates them."""
        records = {person.name: record for record, person in self.records.items()}
        (_, first), (other, _) = self.rng.sample(sorted(records.items()), 2)
        before = await self.found(first)
        patient_ = canonical(parse(json.dumps(self.people[other].resource(self.rng)).encode()))
        written = await self.harness.a.gateway.writer.put(bytes.fromhex(first[:32]), patient_)
        wrong = written.outcome.hex()
        await self.harness.settled()
        made = await self.harness.a.post("/Observation", observation(f"Patient/{wrong}"))
        mixed = made.document["id"]
        assert mixed in await self.found(first)
        asked = {"patient": first[:32], "other": None, "records": [wrong]}
        done = await repaired(self.harness, "separate", asked)
        assert done.status == 200, done.body
        assert set(done.document["moved"]) == {wrong, mixed}
        assert await self.found(first) == before
        assert len(await self.found(done.document["other"])) == 1


@pytest.mark.guarantee("P51")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_records_of_two_people_never_mix_and_repairs_restore_each_owner(
    harness: Harness, tmp_path: Path, seed: int
) -> None:
    rng = random.Random(seed)
    history = History(harness, rng, tmp_path, people(rng))
    await history.run()
    assert history.accepted > PEOPLE, "most writes are valid"
    await history.merge_all()
    for record, person in history.records.items():
        # If a Patient was deleted, its pseudonym can no longer be listed as a duplicate.
        merged = {each[:32] for each, whose in history.records.items() if whose is person}
        assert await history.found(record) >= {
            each for each in history.observations[person.name] if each[:32] in merged
        }
        others = set().union(
            *(seen for name, seen in history.observations.items() if name != person.name)
        )
        assert await history.found(record) <= set().union(*history.observations.values()) - others
    await history.separate()


OTHER_DETAILS = (
    ("name", named("", "Berta Ames")["name"]),
    ("name", named("", "Anna Brook")["name"]),
    ("birthDate", "1990-02-04"),
    ("gender", "male"),
)
SAMPLES = [f"{letters}{digit}" for letters in ("ek", "eK") for digit in range(5)]


@dataclass(eq=False)
class Subject:
    """A person as feeds describe them. `telling` is the element in which they differ from someone
    else with the same number. `ids` has the Patient that each of their numbers led to."""

    numbers: list[str]
    details: dict[str, Any]
    telling: str | None = None
    ids: dict[str, str] = field(default_factory=dict)
    results: set[str] = field(default_factory=set)


class UntidyHistory:
    """Sends results with incomplete Patients, reused numbers, repeats, corrections and merges."""

    def __init__(self, harness: Harness, rng: random.Random) -> None:
        self.harness, self.rng, self.feed = harness, rng, Feed(harness)
        self.sent: list[tuple[Subject, str, Any]] = []
        self.people = [
            Subject(["x"], named("x", "Carla Cole")),
            Subject(["X"], named("X", "Carla Cole", "1991-01-01")),
            Subject(["y", "Y"], named("y", "Dora Dunn")),
        ]
        for number, (element, value) in zip("ab", rng.sample(OTHER_DETAILS, 2), strict=True):
            anna = named(number, "Anna Ames")
            self.people += [
                Subject([number], it, element) for it in (anna, anna | {element: value})
            ]

    async def send(self, person: Subject, number: str, bundle: Any) -> list[str] | None:
        """Returns the locations of the Patient and the result, or None if they are rejected."""
        reply = await self.feed.send("POST", "", bundle)
        if reply.status in REFUSED:
            return None
        assert reply.status == 200, reply.body
        locations = [each["response"]["location"] for each in reply.document["entry"]]
        record, result = (each.split("/")[1] for each in locations)
        person.ids.setdefault(number, record)
        person.results.add(result)
        return locations

    async def report(self, person: Subject) -> None:
        """Sends a result twice. The input always tells apart people who share a number, except that
        the number alone stands for the one who has registered with it."""
        rng, number = self.rng, self.rng.choice(person.numbers)
        required = None if person.ids else person.telling
        details = {k: v for k, v in person.details.items() if k == required or rng.random() < 0.7}
        sample = rng.choice(SAMPLES)
        result = observation(identifier=[{"system": "urn:lab", "value": sample}])
        bundle = transaction(details | stub(number), result)
        for index, url in enumerate((by(number), f"Observation?identifier=urn:lab|{sample}")):
            ways = [{"ifNoneExist": url.partition("?")[2]}, {"method": "PUT", "url": url}, {}]
            requesting(bundle, index, **rng.choice(ways[: 3 - index]))
        if await self.send(person, number, bundle):
            self.sent.append((person, number, bundle))
            before = await self.versions(person)
            assert await self.send(person, number, bundle), "a repeated transaction is rejected"
            assert await self.versions(person) == before, "a repeated transaction changes something"

    async def versions(self, person: Subject) -> list[str]:
        return [await self.feed.version(f"Patient/{each}") for each in person.ids.values()] + [
            await self.feed.version(f"Observation/{each}") for each in sorted(person.results)
        ]

    async def late(self, _: Subject) -> None:
        if self.sent:
            await self.send(*self.rng.choice(self.sent))

    async def correct(self, person: Subject) -> None:
        if person.telling is None and len(person.numbers) == 1:
            (number,) = person.numbers
            person.details["name"] = [{"family": f"Name {self.rng.random()}", "given": ["Carla"]}]
            reply = await self.feed.send("PUT", by(number), person.details, **CORRECTION)
            assert reply.status in {200, 201}, reply.body

    async def merge(self) -> None:
        person = self.people[2]
        for number in person.numbers:
            made = await self.feed.send("POST", "Patient", stub(number))
            person.ids[number] = made.document["id"]
        pair = {"patient": person.ids["y"][:32], "into": person.ids["Y"][:32]}
        assert (await repaired(self.harness, "merge", pair)).status == 200


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_untidy_feeds_give_each_person_exactly_their_own_results(
    harness: Harness, seed: int
) -> None:
    rng = random.Random(seed)
    history = UntidyHistory(harness, rng)
    for step in range(STEPS):
        way = rng.choice([*[history.report] * 4, history.late, history.correct])
        await way(rng.choice(history.people))
        if step == STEPS // 2:
            await history.merge()
    results = [each for person in history.people for each in person.results]
    assert len(results) == len(set(results)) > PEOPLE, "two people share a result, or few have any"
    for person in history.people:
        for number, record in person.ids.items():
            for query in (f"patient={record}", f"patient.identifier=urn:hospital-a|{number}"):
                found = await history.feed.send("GET", f"Observation?{query}")
                assert {each["id"] for each in found.resources} == person.results, query
