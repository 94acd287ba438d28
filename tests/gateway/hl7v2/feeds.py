"""Sends HL7 v2 messages to a hospital's intake, and reads what it has stored."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from shutil import rmtree
from typing import Any

from chain.types import DAY_MS
from client.inbox_flags import is_inbox_flag
from gateway.epcis.service.supply import DEFAULTS
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.intake import Intake
from gateway.hl7v2.message import Rejected, parse
from gateway.hl7v2.mllp import END, START, MllpServer
from gateway.hl7v2.unlogged import read_unlogged
from gateway.records.decrypting import Opened
from ledger.access.decision import is_restricted
from ledger.identity.persons import survivor
from ledger.records.scopes import is_record_erased
from ledger.schema.consent import ACCESS
from ledger.schema.record import RECORD
from ledger.state import DecodedState, decoded
from node.api.server.listener import open_port
from node.clock import SystemClock
from node.operator.hl7_senders import Sender
from node.workers import ThreadWorkers
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, Reply, hospital, patient, served

MRN = "urn:hospital-a"
ADT = Sender(
    "admissions", master=True, numbers={"": MRN}, placeholder_names=("Trauma",), time_zone="UTC"
)
LAB = Sender("laboratory", numbers={"": MRN}, time_zone="UTC")


def pid(number: str = "1", name: str = "Ames^Anna", born: str = "19700517", sex: str = "F") -> str:
    return f"PID|1||{number}||{name}||{born}|{sex}"


def at(minute: int) -> str:
    return f"20230301{minute // 60:02}{minute % 60:02}00"


def message(event: str, minute: int, *segments: str) -> bytes:
    header = f"MSH|^~\\&|APP||||{at(minute)}||{event}|1|P|2.5"
    return "\r".join((header, *segments)).encode()


def adt(
    trigger: str, minute: int, person: str, visit: str = "", *more: str, ward: str = ""
) -> bytes:
    return message(f"ADT^{trigger}", minute, person, f"PV1|1|I|{ward}{'|' * 16}{visit}", *more)


def merge(minute: int, person: str, prior: str, trigger: str = "A40") -> bytes:
    return message(f"ADT^{trigger}", minute, person, f"MRG|{prior}")


def oru(minute: int, person: str, order: str, *, secret: bool = False, **values: object) -> bytes:
    """Returns a final report with a result for each of `values`."""
    results = (f"OBX|1|ST|{code}^^L||{value}||||||F" for code, value in values.items())
    orc = f"ORC|RE{'|' * 27}{'R' if secret else ''}"
    return message("ORU^R01", minute, person, orc, f"OBR|1||{order}|PANEL^^L{'|' * 21}F", *results)


@dataclass
class Ward:
    """Hospital A with an intake."""

    harness: Harness
    path: Path
    running: AsyncExitStack
    intake: Intake = field(init=False)

    def __post_init__(self) -> None:
        self.intake = self.harness.a.gateway.intake

    async def send(self, data: bytes, sender: Sender | None = None) -> str:
        """Returns the acknowledgment code, followed by the codes of the error or the warnings."""
        sender = sender or (LAB if b"|ORU^" in data else ADT)
        try:
            warnings = await self.intake.accept(sender, data, parse(data))
        except Rejected as rejection:
            return f"{rejection.kind.acknowledgment} {rejection.problem.code}"
        return " ".join(("AA", *(each.code for each in warnings)))

    async def accept(self, *messages: bytes) -> None:
        for each in messages:
            assert await self.send(each) == "AA", each

    async def not_applied(self) -> int:
        """Returns how many late messages the inbox lists."""
        url = f"{self.harness.a.runner.url}/v1/rejected-messages"
        entries = (await self.harness.a.ask("GET", url)).document["items"]
        return sum(entry["code"] == "hl7v2.not_applied" for entry in entries)

    async def deliver(self, data: bytes) -> str:
        """Sends a message through an MLLP port, and returns its ACK from the code onward."""
        sender = replace(LAB if b"|ORU^" in data else ADT, application=data.split(b"|")[2].decode())
        with open_port("127.0.0.1", 0) as socket, closing(ThreadWorkers(1)) as workers:
            server = MllpServer(
                socket=socket,
                credentials=Credentials((sender,), Path(), None),
                accept=self.intake.accept,
                note_rejected=self.intake.note_rejected,
                workers=workers,
                clock=SystemClock(),
                connections_max=8,
                development=False,
            )
            async with asyncio.TaskGroup() as tasks:
                serving = tasks.create_task(server.run())
                reader, writer = await asyncio.open_connection(*socket.getsockname())
                with closing(writer):
                    writer.write(START + data + END)
                    frame = await reader.readuntil(END)
                serving.cancel()
        return frame.decode().partition("\rMSA|")[2]

    async def restart(
        self, *, lose_database: bool = False, meanwhile: Callable[[], object] = lambda: None
    ) -> None:
        harness, old = self.harness, self.harness.a
        engine = old.gateway.database.engine
        await old.stop()
        if lose_database:
            rmtree(self.path / old.member)
        meanwhile()
        again = hospital(
            harness.hospitals,
            self.path,
            harness.solo,
            old.member,
            old.session,
            DEFAULTS,
            engine=engine,
        )
        harness.a = await self.running.enter_async_context(again)
        self.intake = harness.a.gateway.intake

    def lose_hashes(self) -> None:
        with self.harness.a.gateway.database.writing() as rows:
            rows.run("DELETE FROM hl7_message")

    def wait_a_month(self) -> None:
        self.harness.clock.now_s += 31 * DAY_MS / 1_000
        for each in (self.harness.a, self.harness.b):
            each.tokens.clear()

    @property
    def state(self) -> DecodedState:
        return decoded(self.harness.solo.store.state)

    @property
    def height(self) -> int:
        tip = self.harness.solo.store.tip()
        assert tip is not None
        return tip.header.height

    @property
    def accesses(self) -> int:
        return len(list(self.harness.solo.store.state.scan(ACCESS.prefix)))

    def versions(self) -> dict[bytes, int]:
        """Returns the current version of each record that is not erased, except the `flags`."""
        return {it: version for it, version in self._versions().items() if not is_inbox_flag(it)}

    def flags(self) -> dict[bytes, int]:
        """Returns the versions of the inbox's Flags, which the gateway writes in the background."""
        return {it: version for it, version in self._versions().items() if is_inbox_flag(it)}

    @property
    def blocks(self) -> int:
        """The chain's height, without the blocks that write the `flags`."""
        return self.height - sum(self.flags().values())

    def _versions(self) -> dict[bytes, int]:
        found = RECORD.page(self.state, b"", 100_000)
        return {it: entry.version for it, entry in found if not is_record_erased(self.state, it)}

    async def stored(self, *kinds: str) -> list[Any]:
        """Returns hospital A's resources of these types, without logging a read. Each also has its
        `id`, its `person`, and whether it is `restricted`."""
        entries = dict(RECORD.page(self.state, b"", 100_000))
        wanted = [(it, None) for it in self.versions() if entries[it].organization == "hospital-a"]
        resources = [
            json.loads(each.content)
            | {
                "id": each.record.hex(),
                "person": survivor(self.state, each.record[:16]),
                "restricted": is_restricted(self.state, each.record),
            }
            for each in await read_unlogged(self.harness.a.gateway.resources, wanted)
            if isinstance(each, Opened)
        ]
        return [each for each in resources if each["resourceType"] in kinds]

    async def people(self, *kinds: str) -> set[bytes]:
        return {each["person"] for each in await self.stored(*kinds)}


@asynccontextmanager
async def open_ward(hospitals: Hospitals, path: Path) -> AsyncIterator[Ward]:
    async with served(hospitals, path) as harness, AsyncExitStack() as running:
        yield Ward(harness, path, running)


async def with_keys(ward: Ward, number: str = "1") -> bytes:
    """Registers the patient of `pid(number)` by FHIR, which gives them a demo wallet."""
    resource = patient("Ames", identifier=[{"system": MRN, "value": number}])
    return bytes.fromhex((await ward.harness.a.post("/Patient", resource)).document["id"])[:16]


async def ask(ward: Ward, patient: bytes, who: str = "service", verb: str = "messages") -> Reply:
    a = ward.harness.a
    url = f"{a.runner.url}/v1/gateway/patients/{patient.hex()}/{verb}"
    return await a.ask("GET" if verb == "messages" else "POST", url, who=who)
