"""Clients that keep writing to their own node, and repeat a write until it is acknowledged."""

import threading
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from http.client import HTTPException

from chain.errors import MedlockError
from tests.upgrade.history import FHIR, HOSPITAL, OTHER, Release, observation
from tests.upgrade.saved_feed import Feed, send

FIRST_EVENT = datetime(2026, 1, 1, tzinfo=UTC)
PAUSE_S = 0.5
WAIT_S_MAX = 30
PACK = "09521141101018"


class Writer:
    """Writes the numbers from 0 up. `id` is in the ID of everything that it stores."""

    node = HOSPITAL

    def __init__(self, release: Release) -> None:
        self.release = release
        self.acknowledged = 0
        self.longest_wait_s = 0.0
        self._token = ""

    def __str__(self) -> str:
        return f"{type(self).__name__} at {self.node}"

    def run(self, stopping: threading.Event) -> None:
        while not stopping.wait(PAUSE_S):
            started_s, problem = time.monotonic(), "not sent"
            while problem:
                try:
                    problem = self.write(self.acknowledged)
                except (OSError, HTTPException, MedlockError) as error:
                    problem = repr(error)
                waited_s = time.monotonic() - started_s
                self.longest_wait_s = max(self.longest_wait_s, waited_s)
                assert waited_s < 10 * WAIT_S_MAX, f"{self} gives up: {problem}"
                if problem:
                    time.sleep(PAUSE_S)
            self.acknowledged += 1

    def write(self, number: int) -> str:
        """Returns "" once the write is acknowledged, or else why it must be repeated."""
        raise NotImplementedError

    def stored(self) -> list[int]:
        raise NotImplementedError

    def check(self) -> None:
        found, expected = Counter(self.stored()), Counter(range(self.acknowledged))
        assert expected, f"{self} wrote nothing"
        assert found == expected, f"{self} lost {expected - found}, and gained {found - expected}"
        assert self.longest_wait_s <= WAIT_S_MAX, f"{self} waited {self.longest_wait_s:.0f} s"

    def post(self, path: str, body: dict, **headers: str) -> str:
        self._token = self._token or self.release.network.token(self.node)
        headers["Authorization"] = f"Bearer {self._token}"
        status, content = self.release.send(self.node, "POST", path, body, headers)
        assert status in {200, 201, 401, 503}, f"{self} got {status}: {content!r}"
        if status == 401:
            self._token = ""
        return "" if status < 300 else content.decode()

    def search(self, query: str) -> list[dict]:
        found, url = [], f"{FHIR}/{query}&_count=100"
        while url:
            page = self.release.call("GET", url, user=self.node)
            entries = page.get("entry", [])
            found += [entry["resource"] for entry in entries if entry["search"]["mode"] == "match"]
            url = {link["relation"]: link["url"] for link in page["link"]}.get("next")
        return found


class FhirWriter(Writer):
    def __init__(self, release: Release, node: str) -> None:
        super().__init__(release)
        self.node = node
        number = {"system": f"urn:example:{node}:mrn", "value": "Busy"}
        patient = {"resourceType": "Patient", "identifier": [number], "name": [{"family": node}]}
        release.call("POST", f"{FHIR}/Patient", patient, node)
        (stored,) = self.search("Patient?identifier=Busy")
        self._patient, self.id = stored["id"], stored["id"][:32]

    def write(self, number: int) -> str:
        resource = observation("", self._patient, number)
        del resource["id"]
        return self.post(f"{FHIR}/Observation", resource, **{"Idempotency-Key": f"busy-{number}"})

    def stored(self) -> list[int]:
        found = self.search(f"Observation?patient={self._patient}")
        return [resource["valueInteger"] for resource in found]


class Hl7Writer(Writer):
    def __init__(self, release: Release) -> None:
        super().__init__(release)
        self._feed = Feed("Monitored")
        assert send(release.network, self._feed.visit("A01", 1, "WARD")) == "AA"
        (stored,) = self.search("Patient?identifier=Monitored")
        self._patient, self.id = stored["id"], stored["id"][:32]

    def write(self, number: int) -> str:
        message = self._feed.potassium(2, "F", str(number))
        message = message.replace("|K-Monitored|", f"|K-{number}|").replace(
            "|2|P|", f"|K{number}|P|"
        )
        answer = send(self.release.network, message)
        assert answer == "AA", f"{self} got {answer}"
        return ""

    def stored(self) -> list[int]:
        found = self.search(f"Observation?patient={self._patient}")
        return [int(resource["valueQuantity"]["value"]) for resource in found]


class EpcisWriter(Writer):
    node = "manufacturer"
    id = "urn:example:inspection:"

    def write(self, number: int) -> str:
        event = {
            "@context": ["https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"],
            "type": "ObjectEvent",
            "eventID": f"{self.id}{number}",
            "eventTime": (FIRST_EVENT + timedelta(seconds=number)).isoformat(),
            "eventTimeZoneOffset": "+00:00",
            "action": "OBSERVE",
            "bizStep": "inspecting",
            "epcList": [f"https://id.gs1.org/01/{PACK}/21/INSPECTED"],
        }
        return self.post("/epcis/events", event)

    def stored(self) -> list[int]:
        path = "/epcis/events?EQ_bizStep=inspecting&perPage=1000"
        found = self.release.call("GET", path, user=self.node)
        ids = [
            event["eventID"]
            for event in found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
        ]
        return [int(id_.removeprefix(self.id)) for id_ in ids if id_.startswith(self.id)]


def all_writers(release: Release) -> list[Writer]:
    hospitals = [FhirWriter(release, node) for node in (HOSPITAL, OTHER)]
    return [*hospitals, Hl7Writer(release), EpcisWriter(release)]
