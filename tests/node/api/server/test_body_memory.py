"""Request bodies of all callers share one limit, and none of them can take all of it."""

import asyncio

import pytest

from node.api.server.body_memory import BodyMemory
from node.api.server.dispatch import API
from node.backend import Busy
from tests.node.api.conftest import Node
from tests.support.waiting import async_until

MSGPACK = {"Content-Type": "application/msgpack"}


def test_client_may_use_only_as_much_as_remains_free() -> None:
    memory = BodyMemory(900)
    with memory.request_of("a") as first, memory.request_of("a") as second:
        first.hold(300)
        second.hold(150)
        with pytest.raises(Busy):
            second.hold(151)
        with memory.request_of("b") as other:
            other.hold(225)
            with pytest.raises(Busy):
                other.hold(226)
        first.hold(100)
        second.hold(350)
    assert (memory.budget.used, memory.budget._used) == (0, {})


async def test_concurrent_bodies_share_one_limit(node: Node) -> None:
    memory = node.runner._web_runner.app[API].body_memory = BodyMemory(3 << 20)
    slow = asyncio.Event()

    async def half() -> object:
        yield bytes(1 << 20)
        await slow.wait()
        yield b"x"

    async def send(body: object) -> tuple[int, str]:
        reply = await node.ask(
            "POST", "/v1/transactions", wallet=node.cast.clinician, data=body, headers=MSGPACK
        )
        return reply.status, reply.code

    await node.token(node.cast.clinician)
    first = asyncio.create_task(send(half()))
    await async_until(lambda: memory.budget.used >= 1 << 20)
    assert await send(bytes(1 << 20)) == (503, "http.body_memory")
    slow.set()
    assert (await first)[0] == 400
    assert (await send(bytes(1 << 20)))[0] == 400
    assert memory.budget.used == 0


async def test_parsed_json_values_count_against_the_limit(node: Node) -> None:
    node.runner._web_runner.app[API].body_memory = BodyMemory(1 << 20)
    body = b'{"transaction":"","attachments":[' + b'"",' * 9_000 + b'""]}'
    reply = await node.ask(
        "POST",
        "/v1/transactions",
        wallet=node.cast.clinician,
        data=body,
        headers={"Content-Type": "application/json"},
    )
    assert (reply.status, reply.code) == (503, "http.body_memory")
