"""All members store the same data, so their disks fill at about the same time. The consortium can
still vote then, and resumes once space is freed.

The nodes use a storage quota, so no real disk has to be filled.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from client.builder import Provision
from client.crypto.category import CategoryName
from client.errors import ApiError
from client.genesis_file import load_genesis
from client.wallets.wallet import card, new_wallet
from client.writing import organization_recipient
from ledger.ids import organization_owner
from ledger.schema.consent import ConsentRevoke
from ledger.schema.consortium import OrganizationSuspend
from ledger.schema.record import EPOCH
from node.operator.directory import Directory
from tests.network.faults.quota import QUOTA_BYTES, RESERVE_BYTES, fill_up
from tests.network.gateways import Gateways
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms, medlock, running
from tests.network.reconfigured import log, restart
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until, until

pytestmark = [pytest.mark.network, pytest.mark.long]
AT, HOME = "wholesaler", "hospital-a"


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Testnet]:
    with running(
        tmp_path / "testnet",
        *("--set", f"storage.quota_bytes={QUOTA_BYTES}"),
        *("--set", f"storage.reserve_bytes={RESERVE_BYTES}"),
    ) as made:
        yield made


def wait_for_log(directories: list[Directory], text: str, count: int = 1) -> None:
    until(lambda: all(log(each).count(text) >= count for each in directories))


def wait_for_disk_level(directory: Directory, level: str) -> None:
    """Waits until the node reports `level` for its own disk and for those of all its peers."""

    def levels() -> set[str | None]:
        peers = medlock("peers", "--json", "--dir", directory.path).document["peers"]
        return {each["disk"] and each["disk"]["level"] for each in peers}

    until(lambda: levels() == {level})
    assert medlock("status", "--json", "--dir", directory.path).document["disk"]["level"] == level


async def wait_for_rotation(network: Testnet, name: CategoryName) -> None:
    genesis = load_genesis(network.path / "genesis.json")
    async with network.api(HOME) as api:

        async def next_epoch() -> bytes | None:
            return (await api.state(EPOCH.key(*name.parts[:3], name.epoch + 1), genesis)).value

        await async_until(next_epoch)


async def test_members_can_vote_with_full_disks_and_resume_when_space_is_freed(
    network: Testnet,
) -> None:
    directories = [Directory(network.path / name) for name in NODES]
    await network.wait_for_agreement(await network.commit(AT))
    for each in directories:
        fill_up(each, 10)
    wait_for_log(directories, "the disk is filling up")
    wait_for_disk_level(directories[0], "scarce")
    assert medlock("peers", "--dir", directories[0].path).out.count(b"% free (scarce)") == 3
    await network.wait_for_agreement(await network.commit(AT))

    gateways, patient = Gateways(network), new_wallet("patient", None, random_bytes)
    async with network.api(HOME) as api:
        (home,) = (each for each in await api.members() if each.id == HOME)
    builder = gateways.builder(network.wallet(HOME))
    key = builder.register_patient(card(patient), patient.signing_key, organization_recipient(home))
    await gateways.commit(HOME, builder)
    builder = gateways.builder(patient)
    consent = builder.grant_consent(
        patient.principal, organization_owner("hospital-b"), Provision()
    )
    await gateways.commit(HOME, builder)

    for each in directories:
        fill_up(each, 3)
    wait_for_log(directories, "rejects new records")
    builder = gateways.builder(network.wallet(HOME))
    builder.put(b"{}", key)
    record = builder.sign(in_half_an_hour_ms())
    for name in NODES:
        async with network.api(name, HOME, deadline_s=3.0) as api:
            with pytest.raises(ApiError) as rejected:
                await api.submit(record.raw, record.attachments)
        assert (rejected.value.status, rejected.value.code) == (503, "storage.low")
    builder = gateways.builder(patient)
    builder.add(ConsentRevoke(consent))
    await gateways.commit(HOME, builder)
    await wait_for_rotation(network, key.name)
    await gateways.decide(OrganizationSuspend("hospital-b"))

    for each in directories:
        (each.path / "ballast").unlink()
    wait_for_log(directories, "resolved: the disk is nearly full")
    wait_for_disk_level(directories[0], "enough")
    await gateways.create(HOME, {"resourceType": "Organization", "name": "Radiology"})

    full = Directory(network.path / AT)
    fill_up(full, 0.5)
    until(lambda: full.running() is None)
    output = medlock("run", "--dir", full.path, exit_code=3).err
    assert "error[E028]" in output
    assert f"delete {full.reserve_path}" in output
    full.reserve_path.unlink()
    restart(full)
    await network.wait_for_agreement(await network.commit("hospital-a"))
