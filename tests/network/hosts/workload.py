"""The requests that the campaign sends, and the searches that later find their effects."""

import itertools
import json
import logging
import re
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event
from typing import Any

from tests.network.hosts.clients import GLN, GTIN, Client, NotFoundError, WrongResponseError
from tests.network.hosts.consortium import HOSPITALS, PATIENCE_S, Consortium, Host, patiently
from tests.network.hosts.history import History, Read, Write

MARKER = re.compile(r"mark-\d+")
log = logging.getLogger(__name__)


class Doctor(Client):
    """A newly enrolled clinician."""

    def __init__(self, host: Host, tls: ssl.SSLContext) -> None:
        super().__init__(host, tls, f"./{host.member}-doctor.wallet")
        card = host.medlock(f"wallet new {self.wallet} --kind clinician --org {host.member} --json")
        enrolled = host.medlock(f"principal enroll - --timeout {PATIENCE_S}", card)
        self.id: str = re.findall(r"clinician (\w+)", enrolled)[0]

    def open_emergency(self, patient: str) -> None:
        options = f"--patient {patient} --note-file - --as {self.wallet}"
        patiently(lambda: self.host.medlock(f"emergency open {options}", "Unconscious."))


class Chart:
    """A newly registered patient, and their allergies as pairs of an ID and a marker."""

    def __init__(self, hospital: Client) -> None:
        self.hospital = hospital
        self.allergies: list[tuple[str, str]] = []
        patient = {"resourceType": "Patient", "name": [{"family": "Okafor"}]}
        self.patient = patiently(lambda: hospital.create(patient, "registration"))[:32]

    def add_allergy(self, marker: str) -> None:
        status = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
        allergy = {
            "resourceType": "AllergyIntolerance",
            "clinicalStatus": {"coding": [{"system": status, "code": "active"}]},
            "patient": {"reference": f"Patient/{self.patient}"},
            "code": {"text": marker},
        }
        self.allergies.append((self.hospital.create(allergy, marker), marker))


class Workload:
    """Each hospital writes allergies and admissions, and the manufacturer commissions packs. A
    doctor at each hospital reads its allergies, and in an emergency those of the other."""

    write_interval_s = 4.0
    read_interval_s = 6.0
    """Longer than the writers' interval, so that unread records remain while nothing commits."""
    shared_purpose = "ETREAT"
    """The purpose for which a doctor reads the other hospital's records."""

    def __init__(self, consortium: Consortium) -> None:
        self.history = History()
        self.stopping = Event()
        self._numbers = itertools.count()
        # Steps of the golden ratio spread any number of clients over an interval.
        self._offsets = itertools.count(step=0.618)
        tls = ssl.create_default_context(cafile=consortium.authority.root)
        tls.load_cert_chain(consortium.sender.certificate, consortium.sender.key)
        hosts = consortium.hosts
        self._services = {member: Client(host, tls) for member, host in hosts.items()}
        for what in (f"party register {GLN}", f"product register {GTIN}"):
            hosts["manufacturer"].medlock(
                f"supply {what} --as administrator --timeout {PATIENCE_S}"
            )
        self._doctors = [Doctor(hosts[member], tls) for member in HOSPITALS]
        self._charts = [Chart(self._services[member]) for member in HOSPITALS]
        self._share_charts()

    def clients(self) -> Iterator[Callable[[], None]]:
        """Yields functions that each send requests until `stopping` is set."""
        for protocol, send in self._writers():
            yield partial(self._keep_writing, protocol, send)
        for doctor, chart in itertools.product(self._doctors, self._charts):
            yield partial(self._keep_reading, doctor, chart)

    def check_diversion(self) -> None:
        """Raises OSError unless a doctor can read a record whose author died before it granted
        any key."""
        chart, doctor = self._charts[0], self._doctors[1]
        patiently(partial(self._write, self._new_write("FHIR"), chart.add_allergy))
        chart.hospital.host.kill()
        patiently(partial(self._read, doctor, chart, 0))
        chart.allergies.clear()
        chart.hospital.host.start()

    def check_writers(self) -> None:
        """Raises OSError unless every writer succeeds once more."""
        for protocol, send in self._writers():
            patiently(partial(self._write, self._new_write(protocol), send))

    def check_service(self) -> None:
        """Raises OSError unless every writer and reader succeeds once more."""
        self.check_writers()
        for doctor, chart in itertools.product(self._doctors, self._charts):
            patiently(partial(self._read, doctor, chart, -1))

    def check_settled(self) -> None:
        """Raises OSError unless all nodes have the same chain and empty local logs."""
        statuses = [service.status() for service in self._services.values()]
        if any(status["gateway"]["deferred"]["waiting"] for status in statuses):
            raise OSError("a local log has not drained")
        if len({status["block_hash"] for status in statuses}) > 1:
            raise OSError("the nodes have different last blocks")

    def violations(self) -> list[str]:
        """Lets the nodes settle, and compares what they hold with the history."""
        self.check_service()
        patiently(self.check_settled)
        history = self.history
        log.info("acknowledged: %s", dict(Counter(each.protocol for each in history.acknowledged)))
        log.info("served reads: %d; unavailable: %d", len(history.served), len(history.unavailable))
        stored, logged = patiently(self.stored), patiently(self.logged)
        log.info("stored writes: %d; logged reads: %d", len(stored), len(logged))
        return list(history.violations(stored, logged))

    def stored(self) -> list[Write]:
        """Returns each write once for every record version or event that contains it."""
        found = [("EPCIS", event) for event in self._services["wholesaler"].events()]
        for chart in self._charts:
            for protocol, query in (
                ("FHIR", f"AllergyIntolerance?patient={chart.patient}"),
                ("HL7 v2", "Encounter?class=IMP"),
            ):
                for resource in chart.hospital.search(query):
                    found += [(protocol, resource)] * int(resource["meta"]["versionId"])
        return [Write(protocol, MARKER.findall(json.dumps(each))[0]) for protocol, each in found]

    def logged(self) -> list[Read]:
        """Returns the doctors' reads according to the patients' access logs."""
        return [
            Read(doctor.id, record)
            for chart in self._charts
            for event in self._access_log(chart)
            for doctor in self._doctors
            if doctor.id in json.dumps(event["agent"][0])
            for record in set(re.findall(r"[0-9a-f]{64}", json.dumps(event["entity"][1:])))
        ]

    def _share_charts(self) -> None:
        for doctor, chart in zip(self._doctors, reversed(self._charts), strict=True):
            doctor.open_emergency(chart.patient)

    def _access_log(self, chart: Chart) -> Iterator[Any]:
        return chart.hospital.search(f"AuditEvent?patient={chart.patient}")

    def _turns(self, interval_s: float) -> Iterator[None]:
        """Yields at a steady rate until `stopping` is set. A late client skips the turns that it
        missed."""
        offset_s = next(self._offsets) * interval_s
        while not self.stopping.wait(interval_s - (time.monotonic() - offset_s) % interval_s):
            yield

    def _writers(self) -> Iterator[tuple[str, Callable[[str], None]]]:
        yield "EPCIS", self._commission
        for chart in self._charts:
            yield "FHIR", chart.add_allergy
            yield "HL7 v2", partial(self._admit, chart.hospital)

    def _commission(self, serial: str) -> None:
        self._services["manufacturer"].commission(serial)

    def _admit(self, hospital: Client, visit: str) -> None:
        hospital.admit(visit)

    def _keep_writing(self, protocol: str, send: Callable[[str], None]) -> None:
        """Repeats each write until it is acknowledged, as an interface engine does."""
        write = self._new_write(protocol)
        for _ in self._turns(self.write_interval_s):
            with self._recording_failure(str(write)):
                self._write(write, send)
                write = self._new_write(protocol)

    def _keep_reading(self, doctor: Doctor, chart: Chart) -> None:
        """Asks for each record only once, so that no other log entry can stand in for a read."""
        position = 0
        for _ in self._turns(self.read_interval_s):
            if position < len(chart.allergies):
                with self._recording_failure(f"{doctor.wallet} {chart.allergies[position]}"):
                    self._read(doctor, chart, position)
                position += 1

    def _new_write(self, protocol: str) -> Write:
        return Write(protocol, f"mark-{next(self._numbers)}")

    def _write(self, write: Write, send: Callable[[str], None]) -> None:
        send(write.marker)
        self.history.acknowledged.append(write)
        log.debug("acknowledged: %s", write)

    def _read(self, doctor: Doctor, chart: Chart, position: int) -> None:
        record, marker = chart.allergies[position]
        purpose = "TREAT" if doctor.host is chart.hospital.host else self.shared_purpose
        try:
            allergy = doctor.read(f"AllergyIntolerance/{record}", purpose)
        except NotFoundError as error:
            if doctor.host is chart.hospital.host:
                raise
            # Only the node that acknowledged a write is certain to have its block already.
            raise OSError(str(error)) from error
        if allergy["code"]["text"] != marker:
            raise WrongResponseError(f"{record} does not contain {marker}")
        self.history.served.append(Read(doctor.id, record))
        log.debug("served: %s to %s for %s", record, doctor.wallet, purpose)

    @contextmanager
    def _recording_failure(self, request: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.history.unavailable.append(str(error))
            log.debug("unavailable: %s: %s", request, error)
        except WrongResponseError as error:
            self.history.errors.append(f"{request}: {error}")
            log.info("wrong response: %s: %s", request, error)
