"""Measures `$export`, from the first request to the last line of its files."""

import asyncio
import time

import aiohttp

from node.operator.config import NodeConfig
from testnet.bench.gateway import BASE, WAIT_S
from testnet.network import operating
from testnet.state import Testnet


def allow_export(testnet: Testnet, member: str) -> None:
    """Permits the gateway service of `member` to run bulk exports, by adding it to
    `[gateway.export]` in node.toml. Call it before the node starts."""
    directory = testnet.directory(member)
    service = directory.load_wallet(NodeConfig()).principal
    with directory.config_path.open("a", encoding="utf-8") as file:
        file.write(f'\n[gateway.export]\n{service.hex()} = "HOPERAT"\n')


async def exported_per_s(testnet: Testnet, member: str) -> float:
    """Runs a bulk export of the patients of `member`, and returns the resources exported per
    second."""
    async with operating(testnet, member, WAIT_S) as transport:
        headers = {"Authorization": f"Bearer {(await transport.token()).text}"}
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as session:
        started, lines = time.perf_counter(), 0
        async with session.get(f"{testnet.node(member).api}{BASE}/Group/registered/$export") as it:
            status = it.headers["Content-Location"]
        manifest = None
        while manifest is None:
            await asyncio.sleep(0.05)
            async with session.get(status) as response:
                manifest = await response.json() if response.status == 200 else None
        assert not manifest["error"], "some records were not exported"
        for file in manifest["output"]:
            async with session.get(file["url"]) as response:
                async for chunk in response.content.iter_any():
                    lines += chunk.count(b"\n")
        return lines / (time.perf_counter() - started)
