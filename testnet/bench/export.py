"""Measures `$export`, from the first request to the last line of its files."""

import asyncio
import time

import aiohttp

from testnet.bench.gateway import BASE, WAIT_S
from testnet.network import operating
from testnet.state import Testnet


async def exported_per_s(testnet: Testnet, member: str) -> float:
    """Runs a bulk export of the patients of `member`, and returns the resources exported per
    second."""
    async with operating(testnet, member, WAIT_S) as transport:
        headers = {
            "Authorization": f"Bearer {(await transport.token()).text}",
            "Purpose-Of-Use": "HOPERAT",
        }
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as session:
        started, lines = time.perf_counter(), 0
        async with session.get(
            f"{testnet.node(member).api}{BASE}/Group/registered/$export"
        ) as kickoff:
            status = kickoff.headers["Content-Location"]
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
