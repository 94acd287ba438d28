"""The other members restore hospital A on a network of real nodes, while its old node runs."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.ownership import owned
from client.errors import ApiError
from testnet.ports import free_ports
from tests.ledger.governance_harness import suspension
from tests.network.consortium.harness import MANUFACTURER, OLD_VERSION, WHOLESALER, A, B, Consortium
from tests.network.harness import NODES
from tests.network.tls import secure
from tests.support.installation import init_options

pytestmark = [pytest.mark.network, pytest.mark.long]
SAMPLE = Path(__file__).parents[3] / "configs" / "samples" / "patient" / "patient.json"


@pytest.fixture
def consortium(tmp_path: Path) -> Iterator[Consortium]:
    made = Consortium(tmp_path)
    yield made
    made.kill()


async def test_restored_member_reads_its_old_records_and_the_thief_is_locked_out(
    consortium: Consortium, tmp_path: Path
) -> None:
    for name in NODES:
        consortium.start(name)
    await consortium.wait_until_ready(*NODES)
    written = await consortium.run_as(A, "record", "put", SAMPLE)
    record = next(each["id"] for each in written["records"] if each["type"] == "Observation")
    organization = ("consortium", "organization")
    name = owned(bytes(16), consortium.administrator(B).principal)
    proposal = replace(suspension("stolen", A), proposal=name)
    height = await consortium.submit(B, B, proposal)
    opened = {"proposal": proposal.proposal.hex(), "height": height}
    await consortium.vote(opened, B, MANUFACTURER, WHOLESALER)

    stolen, new = consortium.paths[A], tmp_path / "restored"
    api_at, p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
    await consortium.medlock(
        *("init", "--org", A, "--role", "hospital", "--genesis", consortium.genesis),
        *init_options(new),
        *("--restore", "--previous-dir", stolen, "--api-listen", api_at, "--p2p-listen", p2p_at),
    )
    opened = await consortium.run_as(B, *organization, "restore", A, new / "card.json")
    await consortium.vote(opened, B, MANUFACTURER, WHOLESALER)
    with pytest.raises(ApiError, match="not_verified"):
        async with consortium.api(B, A) as api:
            await api.members()

    consortium.paths["restored"], consortium.bases["restored"] = new, secure(new)
    consortium.start("restored")
    await consortium.wait_until_ready("restored")
    assert (await consortium.run_as("restored", "record", "get", record))["resourceType"]
    assert (await consortium.run_as("restored", "record", "put", SAMPLE))["records"]
    status = await consortium.status("restored")
    assert status["phase"] == "observing"

    # This network also serves to test a new certificate, because starting one is expensive.
    await consortium.run_as(WHOLESALER, "node", "rotate-certificate")
    made = await consortium.run_as(WHOLESALER, "node", "announce")
    await consortium.wait_for_height(made["height"], WHOLESALER)
    await consortium.restart(WHOLESALER, OLD_VERSION)
    await consortium.wait_until_ready(WHOLESALER)
