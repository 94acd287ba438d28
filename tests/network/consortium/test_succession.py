"""Hospital A leaves a network of real nodes, and hospital B becomes its successor."""

import asyncio
from collections.abc import Iterator
from typing import Any

import aiohttp
import pytest

from client.builder import Provision
from client.errors import ApiError
from ledger.schema.consortium import ProposalVote, ValidatorRemove
from node.operator.directory import Directory
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, B, Gateways
from tests.network.harness import CommandResult, Testnet, running
from tests.network.reconfigured import log
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
VOTERS = (B, "manufacturer", "regulator", "wholesaler")


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("succession") / "testnet", tls=True) as own:
        yield own


@pytest.mark.guarantee("P11")
async def test_records_of_a_former_member_stay_readable_through_its_successor(
    network: Testnet,
) -> None:
    gateways = Gateways(network)

    async def command(wallet: str, *arguments: str, exit_code: int = 0) -> CommandResult:
        full = (*arguments, "--as", wallet, "--node", B)
        return await asyncio.to_thread(network.run, *full, exit_code=exit_code)

    async def pass_proposal(proposal: bytes) -> None:
        for each in VOTERS:
            # A node that is behind when its peers disconnect it would never learn why.
            await network.wait_for_height(A, (await network.get(B))["height"])
            builder = gateways.builder(network.wallet(f"{each}-administrator"))
            builder.add(ProposalVote(proposal, "for"))
            await gateways.commit(B, builder, read_at=())

    _, path = await gateways.load(A, transaction(patient("Liz"), observation()))
    liz, administrator = bytes.fromhex(path.partition("/")[2])[:16], f"{B}-administrator"
    builder = gateways.builder(network.wallet(administrator))
    removal = builder.open_proposal(ValidatorRemove(A, forced=True))
    await gateways.commit(B, builder)
    await pass_proposal(removal)

    opened = await command(
        administrator, "consortium", "organization", "remove", A, "--successor", B, "--json"
    )
    assert f"{B} takes over the patients of {A} and receives its encryption keys" in opened.err
    proposal = opened.document["proposal"]
    handing = ("consortium", "organization", "hand-over", proposal, "--to")
    assert "not a proposal to remove" in (await command(A, *handing, "wholesaler", exit_code=2)).err
    assert "the proposal is open" in (await command(A, *handing, B, exit_code=2)).err
    await pass_proposal(bytes.fromhex(proposal))
    incomplete = await command(f"{A}-administrator", *handing, B, exit_code=2)
    assert "--lost-key 1-1" in " ".join(incomplete.err.split())
    await command(A, *handing, B)

    async def knows_it_left() -> Any:
        async with aiohttp.request("GET", f"{network.base(A)}/readyz") as response:
            return "member.former" in await response.text()

    await async_until(knows_it_left)
    removed = "this organization was removed from the consortium"
    await async_until(lambda: removed in log(Directory(network.path / A)))

    async def is_disconnected() -> bool:
        return A not in (await network.get(B))["peers"]

    await async_until(is_disconnected)
    with pytest.raises(ApiError):
        async with network.api(B, A) as api:
            await api.members()
    listed = await command(administrator, "consortium", "organization", "list")
    assert f"{A} has left; its successor is {B}" in listed.out.decode()

    network.kill_and_wait(A)
    assert (await gateways.get(B, f"/{path}")).status == 403
    builder = gateways.builder(gateways.patient(liz))
    builder.grant_consent(liz, network.wallet(B).author, Provision())
    await gateways.commit(B, builder, read_at=())
    assert (await gateways.get(B, f"/{path}")).document["resourceType"] == "Observation"
