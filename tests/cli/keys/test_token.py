"""`medlock wallet token` prints a working token with only the requested scopes."""

import asyncio
import time
from http import HTTPStatus

import aiohttp

from tests.cli.supply_commands import SupplyCommands

FIVE_MINUTES_MS = 300_000


async def _status(address: str, path: str, token: str) -> int:
    headers = {"Authorization": f"Bearer {token}"}
    async with (
        aiohttp.ClientSession() as session,
        session.get(address + path, headers=headers) as reply,
    ):
        return reply.status


def test_prints_only_a_token_that_the_api_accepts(
    cli: SupplyCommands, supply_node: tuple[object, object, str]
) -> None:
    printed = cli.run("wallet", "token", "--as", "wholesaler")
    assert (printed.code, printed.err) == (0, "")
    assert printed.out.count("\n") == 1
    token = printed.out.removesuffix("\n")
    assert asyncio.run(_status(supply_node[2], "/v1/members", token)) == HTTPStatus.OK


def test_json_includes_scopes_and_expiry(cli: SupplyCommands) -> None:
    before_ms = int(time.time() * 1_000)
    made = cli.ok("wallet", "token", "--as", "wholesaler")
    assert made["scopes"] == sorted(made["scopes"])
    assert len(made["scopes"]) > 1
    assert 0 < made["expires_ms"] - before_ms - FIVE_MINUTES_MS < 60_000
    narrowed = cli.ok("wallet", "token", "--as", "wholesaler", "--scope", made["scopes"][0])
    assert narrowed["scopes"] == made["scopes"][:1]
    failure = cli.fails("wallet", "token", "--as", "wholesaler", "--scope", "everything")
    assert "not entitled to any of these scopes" in str(failure)
