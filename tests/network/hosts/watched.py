"""Adds clients that keep asking for things that change, to see whether an answer goes back."""

import itertools
import json
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import Lock
from typing import Any, NamedTuple

from tests.network.hosts.clients import Client, NotFoundError
from tests.network.hosts.consortium import HOSPITALS, Consortium, patiently
from tests.network.hosts.history import Sighting
from tests.network.hosts.workload import MARKER, Chart, Doctor, Workload

log = logging.getLogger(__name__)


class Question(NamedTuple):
    """A request whose answer shows a version of `subject`."""

    client: Client
    subject: str
    ask: Callable[[], int]


def number_of(marker: str) -> int:
    """Returns a positive number that grows with each new marker."""
    return 1 + int(marker.removeprefix("mark-"))


def version_of(resource: Any) -> int:
    return int(resource["meta"]["versionId"])


class Prescription:
    """A MedicationRequest that its hospital keeps changing."""

    def __init__(self, chart: Chart) -> None:
        self.hospital = chart.hospital
        self.subject = f"the prescription of {chart.hospital.host.member}"
        self._patient = chart.patient
        self._doses = itertools.count(1)
        self._resource = {
            "resourceType": "MedicationRequest",
            "status": "active",
            "intent": "order",
            "subject": {"reference": f"Patient/{chart.patient}"},
            "medicationCodeableConcept": {"text": "Warfarin"},
        }
        self._id = patiently(lambda: self.hospital.create(self._resource, "prescription"))

    def update(self) -> int:
        change = {"id": self._id, "dosageInstruction": [{"text": f"Dose {next(self._doses)}"}]}
        return version_of(self.hospital.update(self._resource | change))

    def read(self, reader: Client, purpose: str) -> int:
        try:
            return version_of(reader.read(f"MedicationRequest/{self._id}", purpose))
        except NotFoundError:
            return 0

    def search(self, reader: Client, purpose: str) -> int:
        found = reader.search(f"MedicationRequest?patient={self._patient}", purpose)
        return max(map(version_of, found), default=0)


class WatchedWorkload(Workload):
    """Each hospital also updates, reads and searches a prescription, which the other's doctor reads
    and searches too. It searches for its latest admission, and the others for the latest event."""

    question_interval_s = 3.0

    def __init__(self, consortium: Consortium) -> None:
        super().__init__(consortium)
        self._prescriptions = [Prescription(chart) for chart in self._charts]
        self._latest_visits: dict[Client, str] = {}
        self._questions = list(self._list_questions())
        readers = (*itertools.product(self._doctors, self._charts), *self._questions)
        self._reading = {reader: Lock() for reader in readers}

    def clients(self) -> Iterator[Callable[[], None]]:
        yield from super().clients()
        for question in self._questions:
            yield partial(self._keep_asking, question)

    def check_service(self) -> None:
        super().check_service()
        for question in self._questions:
            patiently(partial(self._record, question))

    @contextmanager
    def all_reads_logged(self) -> Iterator[None]:
        """Holds back all readers, and waits until their earlier reads are on the chain."""
        with ExitStack() as held:
            for lock in self._reading.values():
                held.enter_context(lock)
            for member in HOSPITALS:
                patiently(partial(self._check_local_log, self._services[member]))
            yield

    def _check_local_log(self, hospital: Client) -> None:
        if hospital.status()["gateway"]["deferred"]["waiting"]:
            raise OSError("a local log has not drained")

    def _list_questions(self) -> Iterator[Question]:
        for prescription, visitor in zip(self._prescriptions, self._doctors[::-1], strict=True):
            hospital, subject = prescription.hospital, prescription.subject
            yield Question(hospital, subject, prescription.update)
            yield Question(hospital, subject, partial(prescription.read, hospital, "TREAT"))
            yield Question(hospital, subject, partial(prescription.search, hospital, "TREAT"))
            yield Question(visitor, subject, partial(prescription.read, visitor, "ETREAT"))
            yield Question(visitor, subject, partial(prescription.search, visitor, "ETREAT"))
            yield Question(hospital, "admissions", partial(self._find_latest_visit, hospital))
        for member in ("manufacturer", "wholesaler"):
            service = self._services[member]
            yield Question(service, "events", partial(self._find_latest_event, service))

    def _keep_asking(self, question: Question) -> None:
        for _ in self._turns(self.question_interval_s):
            request = f"{question.subject} at {question.client.host.member}"
            with self._reading[question], self._recording_failure(request):
                self._record(question)

    def _record(self, question: Question) -> None:
        asked_s = time.monotonic()
        version = question.ask()
        node = question.client.host.member
        sighting = Sighting(node, question.subject, version, asked_s, time.monotonic())
        self.history.sightings.append(sighting)
        log.debug("%s", sighting)

    def _commission(self, serial: str) -> None:
        manufacturer = self._services["manufacturer"]

        def commission() -> int:
            manufacturer.commission(serial)
            return number_of(serial)

        self._record(Question(manufacturer, "events", commission))

    def _find_latest_event(self, service: Client) -> int:
        # Not only the last one, because an abandoned write can commit after a later one.
        events = service.events("orderBy=recordTime&orderDirection=DESC&eventCountLimit=3")
        return max(map(number_of, MARKER.findall(json.dumps(list(events)))), default=0)

    def _admit(self, hospital: Client, visit: str) -> None:
        def admit() -> int:
            hospital.admit(visit)
            self._latest_visits[hospital] = visit
            return number_of(visit)

        self._record(Question(hospital, "admissions", admit))

    def _find_latest_visit(self, hospital: Client) -> int:
        visit = self._latest_visits.get(hospital)
        if visit is None or not list(hospital.search(f"Encounter?identifier={visit}")):
            return 0
        return number_of(visit)

    def _read(self, doctor: Doctor, chart: Chart, position: int) -> None:
        with self._reading[doctor, chart]:
            super()._read(doctor, chart, position)
