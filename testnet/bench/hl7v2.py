"""Measures the HL7 v2 intake with one sender, which waits for each acknowledgment.

One sender sends an admission and a report with five results for each of 100 patients over MLLP. It
waits for each acknowledgment, and each message takes a block, so the commit latency limits this
rate. Several senders work in parallel.

`--hl7v2` sends one node 10,000 messages about one patient, transfers and results in turn. It then
compares the node's CPU time for 300 further messages with that for new patients who have had 10.
Last, it sends older messages about three visits. Each visit has 200 messages, the most that are
replayed.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from client.api import Client
from client.inbox import INBOX
from gateway.hl7v2.statements import SOURCES_MAX
from node.operator.config import split_address
from testnet.bench.machine import cpu_time_s
from testnet.bench.measures import WAIT_S
from testnet.creation import Settings, make_testnet
from testnet.network import await_ready, operating, start, stop_all
from testnet.state import Testnet

RESULTS: Final = 5
"""The number of observations in each laboratory result message that the benchmark sends."""
FEW_MESSAGES: Final = 10
STAY_MESSAGES: Final = 2 * SOURCES_MAX
"""Every other message is about the visit, which so gets as many sources as can be replayed."""
REPLAYS: Final = 3
_START: Final = datetime(2020, 1, 1, tzinfo=UTC)


class HistoryCosts(NamedTuple):
    """A node's CPU time in ms for one message: in order for a patient with few and with many
    earlier messages, and for the latter out of order."""

    few_ms: float
    many_ms: float
    replay_ms: float


async def messages_per_s(testnet: Testnet, member: str, patients: int) -> float:
    """Returns the HL7 v2 messages per second that `member` commits. The benchmark sends one
    hospital admission and one laboratory result for each of `patients` patients."""
    async with sending(testnet, member) as send:
        for message in messages_of(patients):
            await send(message)
        started = time.perf_counter()
        for number in range(patients):
            for message in messages_of(number):
                await send(message)
        return 2 * patients / (time.perf_counter() - started)


@asynccontextmanager
async def sending(testnet: Testnet, member: str) -> AsyncIterator[Callable[[str], Awaitable[None]]]:
    """Yields a function that sends a message to `member` and waits until it is accepted."""
    address = testnet.node(member).mllp
    assert address is not None, "every hospital of a test network has an MLLP port"
    reader, writer = await asyncio.open_connection(*split_address(address))

    async def send(message: str) -> None:
        writer.write(b"\x0b" + message.encode() + b"\x1c\r")
        acknowledgment = await reader.readuntil(b"\x1c\r")
        assert b"\rMSA|AA|" in acknowledgment, f"a message was rejected: {acknowledgment!r}"

    with closing(writer):
        yield send


def messages_of(number: int) -> list[str]:
    """Returns the admission and the laboratory result of patient `number`."""
    visit = f"PV1|1|I{'|' * 17}visit-{number}\r"
    return [_opening("ADT^A01", f"A{number}", number) + visit, report_of(number, number)]


def report_of(patient: int, order: int, count: int = RESULTS) -> str:
    """Returns the laboratory result of the order with this number, with `count` values."""
    request = f"OBR|1||order-{order}|24323-8^Metabolic panel^LN|||20200101110000{'|' * 18}F\r"
    results = "".join(
        f"OBX|{number}|NM|2345-7^Glucose^LN|{number}|{90 + number}|mg/dL|||||F\r"
        for number in range(1, count + 1)
    )
    return _opening("ORU^R01", f"R{order}", patient) + request + results


def _opening(event: str, control_id: str, patient: int) -> str:
    header = f"MSH|^~\\&|ADMISSIONS||MEDLOCK||20200101120000||{event}|{control_id}|P|2.5.1\r"
    return f"{header}PID|1||bench-{patient}^^^^MR||Bench^Pat||19700101|F\r"


async def history_costs(path: Path, many: int, rounds: int) -> HistoryCosts:
    """Measures messages about a patient who has `many` earlier ones, on one node in `path`.

    In each of the `rounds`, that patient and a new one get the same number of messages in turn, so
    that both are measured on the same chain and under the same load.
    """
    testnet = make_testnet(path, Settings(1))
    name = testnet.nodes[0].name
    node = start(testnet, [name])[name]
    try:
        await await_ready(testnet, {name: node}, lambda _: None)
        async with sending(testnet, name) as send:

            async def cpu_ms(messages: list[str]) -> float:
                before_s = cpu_time_s(node.pid)
                for message in messages:
                    await send(message)
                return 1_000 * (cpu_time_s(node.pid) - before_s) / len(messages)

            known = _Patient("known")
            await cpu_ms(known.next_messages(many))
            few_ms = many_ms = 0.0
            for number in range(rounds):
                new = _Patient(f"new-{number}")
                await cpu_ms(new.next_messages(FEW_MESSAGES))
                few_ms += await cpu_ms(new.next_messages(FEW_MESSAGES))
                many_ms += await cpu_ms(known.next_messages(FEW_MESSAGES))
            stays = range(min(REPLAYS, many // STAY_MESSAGES))
            replay_ms = await cpu_ms([known.older_message(stay) for stay in stays])
        async with operating(testnet, name, WAIT_S) as transport:
            inbox = await Client(transport).get(INBOX)
        assert not inbox.items, "an older message was not replayed"
        return HistoryCosts(few_ms / rounds, many_ms / rounds, replay_ms)
    finally:
        stop_all(testnet)
        node.kill()  # `stop_all` misses a node that is still starting.
        node.wait()


class _Patient:
    """Writes the messages about one patient, a minute apart: transfers and results in turn."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._count = 0

    def next_messages(self, count: int) -> list[str]:
        minutes = range(self._count, self._count + count)
        self._count += count
        return [
            self._result(minute) if minute % 2 else self._transfer(minute) for minute in minutes
        ]

    def older_message(self, stay: int) -> str:
        """Returns a message from before all others about a stay, which names its physician."""
        visit = f"PV1|1|I|||||7^House{'|' * 12}{self._name}-{stay}"
        return self._message("ADT^A08", stay * STAY_MESSAGES - 1, visit)

    def _transfer(self, minute: int) -> str:
        visit = f"PV1|1|I|WARD{minute}{'|' * 16}{self._name}-{minute // STAY_MESSAGES}"
        allergy = "AL1|1|DA|7980^Penicillin G^RXNORM"
        return self._message("ADT^A02", minute, visit, allergy, "DG1|1||J18.9^Pneumonia^I10")

    def _result(self, minute: int) -> str:
        order = f"OBR|1||{self._name}-{minute}|2345-7^Glucose^LN|||{_time(minute)}{'|' * 18}F"
        result = "OBX|1|NM|2345-7^Glucose^LN||90|mg/dL|||||F"
        return self._message("ORU^R01", minute, order, result)

    def _message(self, event: str, minute: int, *segments: str) -> str:
        header = f"MSH|^~\\&|ADMISSIONS||MEDLOCK||{_time(minute)}||{event}|{minute}|P|2.5.1"
        patient = f"PID|1||{self._name}^^^^MR||Bench^Pat||19700101|F"
        return "\r".join((header, patient, *segments))


def _time(minute: int) -> str:
    return f"{_START + timedelta(minutes=minute):%Y%m%d%H%M%z}"
