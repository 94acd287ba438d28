"""A transfer that makes progress does not time out, a retry adds no work, and errors are true."""

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from gateway.core.chain import VALIDITY_MS
from gateway.hl7v2.message import parse
from node.api.server.limits import BODY_S_MAX
from node.backend import Busy
from p2p.mesh import Channel
from p2p.wire import Kind, decode
from simulator.runtime.network import Frame
from simulator.simulation import Simulation
from tests.gateway.epcis.epcis_client import EpcisClient, commissioned, document
from tests.gateway.hl7v2.feeds import LAB, oru, pid
from tests.gateway.http.harness import Hospital, Reply, patient, transaction
from tests.gateway.http.simulated import simulate

CONTENT = bytes(780_000)
"""Large enough to be fetched in more than one part."""
DATA = b64encode(CONTENT).decode()
KEY = {"Idempotency-Key": "1"}
KINDS = ("raw", "create", "conditional", "update", "new patient", "import", "hl7v2", "epcis")


class Trial:
    """A gateway with one patient. It records the parts of attachments that validators ask for."""

    def __init__(self, simulation: Simulation, site: Hospital, owner: str) -> None:
        self.simulation, self.site, self.owner = simulation, site, owner
        self.store = simulation.machines["a"].process.backend.attachments
        self.parts: list[tuple[str, bytes, int]] = []
        """The (validator, hash, offset) of each request to `a` for a part other than the first."""
        self.is_lost: Callable[[Frame], bool] = lambda _: False
        self.stored = ""
        simulation.drop(self._watch)

    def _watch(self, frame: Frame, _: object) -> bool:
        if frame.target == "a" and carries(frame, Kind.ATTACHMENT_REQUEST):
            request = decode(frame.kind, frame.payload)
            if request.offset:
                self.parts.append((frame.source, request.hashes[0], request.offset))
        return self.is_lost(frame)

    def slow_down(self) -> None:
        self.simulation.network.conditions.link_ms_per_mb = 100_000

    def note(self, number: str = "1", data: str = DATA, owner: str = "") -> dict[str, Any]:
        return {
            "resourceType": "DocumentReference",
            "status": "current",
            "description": number,
            "masterIdentifier": {"system": "urn:notes", "value": number},
            "subject": {"reference": owner or "Patient?identifier=urn:hospital-a|Ames-1"},
            "content": [{"attachment": {"contentType": "application/pdf", "data": data}}],
        }

    async def create_unless(self, condition: str, note: Any) -> Reply:
        return await self.site.post(
            "/DocumentReference", note, headers={"If-None-Exist": condition}
        )

    async def upload(self, data: Any = CONTENT, **more: str) -> Reply:
        headers = KEY | {"Content-Type": "application/pdf", "X-Security-Context": self.owner}
        return await self.site.ask("POST", "/Binary", data=data, headers=headers | more)

    async def write(self, kind: str) -> str:
        """Sends a large write, and returns "ok" or its error code."""
        site, note = self.site, self.note(owner=self.owner)
        if kind == "hl7v2":
            raw = (
                oru(1, pid("Ames-1"), "1")
                + f"\rOBX|1|ED|A^^L||^AP^PDF^Base64^{DATA}||||||F".encode()
            )
            try:
                await site.gateway.intake.accept(LAB, raw, parse(raw))
            except Busy as busy:
                return busy.code
            return "ok"
        bundle = transaction(patient("Bell"), note)
        bundle["entry"][1]["resource"] = self.note(owner=bundle["entry"][0]["fullUrl"])
        reply = await {
            "raw": self.upload,
            "create": lambda: site.post("/DocumentReference", note, headers=KEY),
            "conditional": lambda: self.create_unless("identifier=urn:notes|1", self.note()),
            "update": lambda: site.put(
                f"/DocumentReference/{self.stored}", note | {"id": self.stored}
            ),
            "new patient": lambda: site.post("", bundle),
            "import": lambda: site.post("", bundle, headers=KEY),
            "epcis": lambda: EpcisClient(site).post(
                "/events", document(commissioned(1) | {"own:note": DATA})
            ),
        }[kind]()
        return "ok" if reply.status < 300 else reply.document.get("code") or reply.reason

    @property
    def copies(self) -> int:
        """How many different large attachments the validators have fetched."""
        return len({digest for _, digest, _ in self.parts})


def carries(frame: Frame, kind: Kind) -> bool:
    return frame.channel is Channel.BULK and frame.kind == kind


def run(path: Path, test: Callable[[Trial], Awaitable[None]]) -> None:
    async def prepared(simulation: Simulation, site: Hospital) -> None:
        owner = (await site.post("/Patient", patient("Ames"))).document["id"]
        trial = Trial(simulation, site, f"Patient/{owner}")
        trial.stored = (await site.post("/DocumentReference", trial.note("0", "AAAA"))).document[
            "id"
        ]
        await test(trial)

    simulate(path, prepared)


@pytest.mark.parametrize("kind", KINDS)
def test_a_retry_after_a_timeout_uploads_nothing(tmp_path: Path, kind: str) -> None:
    async def test(trial: Trial) -> None:
        trial.is_lost = lambda frame: carries(frame, Kind.ATTACHMENT_REQUEST)
        assert await trial.write(kind) == "transaction.timeout"
        copies = 2 if kind == "hl7v2" else 1  # The source message contains the document too.
        assert trial.store.pending_bytes // len(DATA) == copies
        retry = asyncio.create_task(trial.write(kind))
        await asyncio.sleep(1)
        assert trial.store.pending_bytes // len(DATA) == copies
        trial.is_lost = lambda _: False
        assert (await retry, trial.copies) == ("ok", copies)

    run(tmp_path, test)


def test_a_fenced_write_reuses_its_uploads(tmp_path: Path) -> None:
    async def test(trial: Trial) -> None:
        trial.simulation.network.conditions.link_ms_per_mb = 5_000
        write = asyncio.create_task(trial.write("new patient"))
        await asyncio.sleep(1)
        await trial.site.gateway.fence._replace()  # As after another write's timeout.
        assert not write.done()
        assert (await write, trial.copies) == ("ok", 1)
        assert len(trial.parts) == len(set(trial.parts))

    run(tmp_path, test)


@pytest.mark.parametrize("kind", ["raw", "create"])
def test_a_write_and_its_retry_wait_for_one_transfer(tmp_path: Path, kind: str) -> None:
    async def test(trial: Trial) -> None:
        trial.slow_down()
        first = asyncio.create_task(trial.write(kind))
        await asyncio.sleep(VALIDITY_MS / 1_000 + 1)
        assert not first.done()
        trial.simulation.network.conditions.link_ms_per_mb = 0
        assert (await trial.write(kind), await first, trial.copies) == ("ok", "ok", 1)

    run(tmp_path, test)


def test_a_large_conditional_write_holds_up_only_writes_that_may_find_it(tmp_path: Path) -> None:
    async def test(trial: Trial) -> None:
        trial.is_lost = lambda frame: carries(frame, Kind.ATTACHMENT_REQUEST)
        large = asyncio.create_task(trial.write("conditional"))
        await asyncio.sleep(1)
        conditions = (
            *("identifier=1", "identifier=x,urn:notes%7C1", "identifier=urn:notes|&description=1"),
            *("description=1", "subject:Patient.family=Ames&description=1"),
        )
        note = trial.note("1", "AAAA")
        same = asyncio.gather(
            *(trial.create_unless(f"{it}&patient={trial.owner}", note) for it in conditions)
        )
        await asyncio.sleep(1)
        other = await trial.create_unless("identifier=urn:notes|2", trial.note("2", "AAAA"))
        assert (other.status, large.done()) == (201, False)
        trial.is_lost = lambda _: False
        assert await large == "ok"
        assert [each.status for each in await same] == [200] * len(conditions)

    run(tmp_path, test)


def test_a_late_part_neither_ends_nor_restarts_a_transfer(tmp_path: Path) -> None:
    async def test(trial: Trial) -> None:
        def asked_by(member: str) -> list[int]:
            return [offset for source, _, offset in trial.parts if source == member]

        restarts = []

        def is_lost(frame: Frame) -> bool:
            if frame.target != "a" or not carries(frame, Kind.ATTACHMENT_REQUEST):
                return False
            if asked_by(frame.source) and not decode(frame.kind, frame.payload).offset:
                restarts.append(frame.source)
            return len(asked_by(frame.source)) == 1

        trial.is_lost = is_lost
        assert (await trial.write("create"), restarts) == ("ok", [])
        assert len(trial.parts) > len(set(trial.parts))

    run(tmp_path, test)


def test_a_key_cannot_hide_a_different_raw_upload(tmp_path: Path) -> None:
    async def test(trial: Trial) -> None:
        trial.is_lost = lambda frame: carries(frame, Kind.ATTACHMENT_REQUEST)
        for outcome in ("transaction.timeout", "ok"):
            assert await trial.write("raw") == outcome
            for other in (
                await trial.upload(CONTENT[:-1] + b"x"),
                await trial.upload(**{"Content-Type": "image/png"}),
            ):
                assert (other.status, other.reason) == (422, "binary.key_reused")
            trial.is_lost = lambda _: False

    run(tmp_path, test)


@pytest.mark.parametrize("media_type", ["application/pdf", "application/fhir+json"])
def test_a_body_may_be_slow_but_not_stop(tmp_path: Path, media_type: str) -> None:
    async def test(trial: Trial) -> None:
        binary = {"resourceType": "Binary", "contentType": "text/plain", "data": DATA[:200_000]}
        data = json.dumps(binary | {"securityContext": {"reference": trial.owner}}).encode()
        headers = {"Content-Type": media_type, "Content-Length": str(len(data))}

        async def slowly(step: int) -> AsyncIterator[bytes]:
            for start in range(0, len(data), step):
                yield data[start : start + step]
                await asyncio.sleep(0.6 * BODY_S_MAX)

        stopped = asyncio.create_task(trial.upload(slowly(10), **headers))
        await asyncio.sleep(BODY_S_MAX / 2)
        assert (await trial.site.post("/Patient", patient("Doe"))).status == 201
        reply = await asyncio.wait_for(stopped, BODY_S_MAX)
        assert (reply.status, reply.reason) == (408, "http.body_too_slow")
        assert not trial.store.pending_bytes
        assert (await trial.upload(slowly(70_000), **headers)).status == 201

    run(tmp_path, test)
