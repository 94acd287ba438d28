"""Receipts from a real network verify offline, and any change to one is detected."""

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

from chain.genesis import Genesis
from chain.receipt import RECEIPT
from client.genesis_file import load_genesis
from client.verifier import NotVerified, verify_receipt
from tests.network.harness import NODES, Testnet, medlock, run

pytestmark = pytest.mark.network
WITHOUT_NETWORK = """
import sys
def refuse(event, arguments):
    if event in {"socket.connect", "socket.bind", "socket.getaddrinfo", "socket.sendto"}:
        raise AssertionError("the network was used")
sys.addaudithook(refuse)
from cli.main import main
main(sys.argv[1:])
"""


@dataclass(frozen=True)
class SavedReceipt:
    """A receipt file written by `receipt get`."""

    path: Path
    genesis_path: Path

    @property
    def raw(self) -> bytes:
        return self.path.read_bytes()

    @property
    def genesis(self) -> Genesis:
        return load_genesis(self.genesis_path)


@pytest.fixture
async def receipt(network: Testnet, tmp_path: Path) -> SavedReceipt:
    signed = network.new_transaction()
    async with network.api("hospital-a", "hospital-a-administrator") as api:
        await api.submit(signed.raw)
    path = tmp_path / "receipt"
    network.run("receipt", "get", signed.id.hex(), "-o", path)
    return SavedReceipt(path, network.path / "genesis.json")


@pytest.mark.guarantee("G7")
@pytest.mark.gate
def test_a_receipt_verifies_offline(receipt: SavedReceipt) -> None:
    arguments = ("receipt", "verify", receipt.path, "--genesis", receipt.genesis_path)
    output = run([sys.executable, "-P", "-c", WITHOUT_NETWORK, *map(str, arguments)])
    assert output.exit_code == 0, output.err
    proven = verify_receipt(receipt.raw, receipt.genesis)
    assert proven.signatures in {3, 4}
    assert output.out.decode().startswith(
        f"VALID height {proven.height}, {proven.signatures} of 4 signatures, result ok\n"
    )


@pytest.mark.guarantee("G7")
@pytest.mark.slow
def test_flipping_any_byte_invalidates_a_receipt(receipt: SavedReceipt) -> None:
    raw, genesis = receipt.raw, receipt.genesis
    for offset in range(len(raw)):
        for flip in (0x01, 0x80, 0xFF):
            with pytest.raises(NotVerified):
                verify_receipt(flipped(raw, offset, flip), genesis)


@pytest.mark.parametrize("share", [0.0, 0.3, 0.7, 1.0])
@pytest.mark.guarantee("C7")
def test_the_command_rejects_a_flipped_byte(receipt: SavedReceipt, share: float) -> None:
    raw = receipt.raw
    receipt.path.write_bytes(flipped(raw, int(share * (len(raw) - 1)), 0x10))
    output = medlock(
        "receipt", "verify", receipt.path, "--genesis", receipt.genesis_path, exit_code=7
    )
    assert b"VALID" not in output.out
    assert "error[E050]" in output.err


async def test_one_transaction_at_three_nodes_commits_once_with_one_receipt(
    network: Testnet,
) -> None:
    before = (await network.wait_for_agreement())["height"]
    signed = network.new_transaction()

    async def submit(node: str) -> tuple[int | None, int | None]:
        async with network.api(node, "hospital-a-administrator") as api:
            submitted = await api.submit(signed.raw)
        return submitted.height, submitted.index

    positions = await asyncio.gather(*map(submit, NODES[1:]))
    assert len(set(positions)) == 1
    after = (await network.wait_for_agreement(await network.commit("hospital-a")))["height"]
    committed: list[str] = []
    receipts = []
    for node in NODES:
        async with network.api(node) as api:
            receipts.append(RECEIPT.decode(await api.receipt(signed.id)))
            if node == "hospital-b":
                for height in range(before + 1, after + 1):
                    block = await api.get_json(f"/v1/blocks/{height}")
                    committed += [each["id"] for each in block["transactions"]]
    assert committed.count(signed.id.hex()) == 1
    seals = receipts[0].certificate
    assert len({msgspec.structs.replace(each, certificate=seals) for each in receipts}) == 1


def flipped(raw: bytes, offset: int, flip: int) -> bytes:
    return raw[:offset] + bytes([raw[offset] ^ flip]) + raw[offset + 1 :]
