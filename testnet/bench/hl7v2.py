"""Measures the HL7 v2 intake with one sender, which waits for each acknowledgment."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Final

from node.operator.config import split_address
from testnet.state import Testnet

RESULTS: Final = 5
"""The number of observations in each laboratory result message that the benchmark sends."""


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
    header = "MSH|^~\\&|ADMISSIONS||MEDLOCK||20200101120000||{}|{}|P|2.5.1\r"
    patient = f"PID|1||bench-{number}^^^^MR||Bench^Pat||19700101|F\r"
    visit = f"PV1|1|I{'|' * 17}visit-{number}\r"
    order = f"OBR|1||order-{number}|24323-8^Metabolic panel^LN|||20200101110000{'|' * 18}F\r"
    results = "".join(
        f"OBX|{each}|NM|2345-7^Glucose^LN|{each}|{90 + each}|mg/dL|||||F\r"
        for each in range(1, RESULTS + 1)
    )
    return [
        header.format("ADT^A01", f"A{number}") + patient + visit,
        header.format("ORU^R01", f"R{number}") + patient + order + results,
    ]
