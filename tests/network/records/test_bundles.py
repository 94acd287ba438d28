"""Real FHIR bundles reach every node, open only with the right keys, and are never in plaintext."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from client import endpoints
from client.errors import NotARecipient
from client.reading import RecordReader
from ledger.ids import organization_owner
from tests.network.harness import NODES, ORGANIZATIONS, Testnet, running
from tests.network.plaintext import LENGTH_MIN, find_in_files, personal_strings, read_all_files
from tests.support.decrypting import decrypt

pytestmark = [pytest.mark.network, pytest.mark.long]
PATIENT_BUNDLES = ("Buster_Hoeger", "Clemente_Kreiger", "Liz_Conn")
ORGANIZATION_BUNDLES = ("hospitalInformation", "practitionerInformation")


@pytest.fixture(scope="module")
def uncompressed(fhir: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """A network without LevelDB compression, so that its files can be searched for plaintext."""
    with running(
        tmp_path_factory.mktemp("bundles") / "testnet", "--set", "storage.leveldb_compression=none"
    ) as made:
        yield made


@pytest.fixture(scope="module")
def put(uncompressed: Testnet, fhir: Path) -> dict[str, Any]:
    """The output of `record put` for each bundle."""
    printed = {
        name: uncompressed.run(
            "record", "put", fhir / f"{name}.json", "--as", "hospital-a", "--json"
        ).document
        for name in (*ORGANIZATION_BUNDLES, *PATIENT_BUNDLES)
    }
    height = max(each["height"] for each in printed.values())
    asyncio.run(uncompressed.wait_for_agreement(height, idle=True))
    return printed


def test_a_bundle_is_one_transaction_and_every_resource_a_record(
    put: dict[str, Any], fhir: Path
) -> None:
    assert len({each["transaction"] for each in put.values()}) == len(put)
    for name, printed in put.items():
        types = [each["resourceType"] for each in resources(fhir / f"{name}.json")]
        assert [each["type"] for each in printed["records"]] == types


async def test_every_node_has_every_record(uncompressed: Testnet, put: dict[str, Any]) -> None:
    for node in NODES:
        async with uncompressed.api(node) as api:
            for printed in put.values():
                owner = bytes.fromhex(printed["records"][0]["id"])[:16]
                found = {
                    each.id.hex(): each.entry async for each in api.items(endpoints.RECORDS, owner)
                }
                for record in printed["records"]:
                    entry = found[record["id"]]
                    assert entry.transaction.hex() == printed["transaction"]
                    assert entry.content is not None
                    ciphertext = await api.attachment(entry.content.ciphertext)
                    assert len(ciphertext) > LENGTH_MIN


@pytest.mark.parametrize("name", PATIENT_BUNDLES)
async def test_the_patient_reads_every_record_at_another_hospital(
    uncompressed: Testnet, put: dict[str, Any], fhir: Path, name: str
) -> None:
    printed = put[name]
    (patient,) = {record["patient"] for record in printed["records"]}
    wallet = f"patient-{patient}"
    contents = await read_all(uncompressed, "hospital-b", wallet, printed)
    assert list(map(stored, contents)) == unlinked(resources(fhir / f"{name}.json"))

    first = printed["records"][0]["id"]
    output = uncompressed.run("record", "get", first, "--as", wallet, "--node", "hospital-b")
    assert output.out == contents[0]


@pytest.mark.parametrize("stranger", ["hospital-b", "wholesaler"])
async def test_other_members_store_records_but_cannot_decrypt_them(
    uncompressed: Testnet, put: dict[str, Any], stranger: str
) -> None:
    for name in PATIENT_BUNDLES:
        async with uncompressed.api(stranger) as api:
            wallet, chain_id = uncompressed.wallet(stranger), uncompressed.network.chain_id
            for record in put[name]["records"]:
                with pytest.raises(NotARecipient):
                    await decrypt(api, wallet, chain_id, bytes.fromhex(record["id"]))
    first = put[PATIENT_BUNDLES[0]]["records"][0]["id"]
    output = uncompressed.run("record", "get", first, "--as", stranger, exit_code=5)
    assert output.out == b""


@pytest.mark.parametrize("name", ORGANIZATION_BUNDLES)
async def test_every_member_can_read_records_without_a_patient(
    uncompressed: Testnet, put: dict[str, Any], fhir: Path, name: str
) -> None:
    printed = put[name]
    assert {record["patient"] for record in printed["records"]} == {None}
    owner = organization_owner("hospital-a").hex()
    assert all(record["id"].startswith(owner) for record in printed["records"])
    expected = unlinked(resources(fhir / f"{name}.json"))
    for organization in ORGANIZATIONS:
        node = organization if organization in NODES else "manufacturer"
        contents = await read_all(uncompressed, node, organization, printed)
        assert list(map(stored, contents)) == expected


@pytest.mark.guarantee("G3")
@pytest.mark.gate
def test_no_node_stores_personal_data_in_plaintext(
    uncompressed: Testnet, put: dict[str, Any], fhir: Path, tmp_path: Path
) -> None:
    strings = {
        string
        for name in put
        for string in personal_strings(json.loads((fhir / f"{name}.json").read_bytes()))
    }
    assert len(strings) > 500
    assert {b"Faith Tremblay", b"999-59-2277", b"555-866-2259", b"1988-03-16"} <= strings
    for planted in (b"\0Liz Conn\0", b"\xff" + b"999-59-2277"):
        (tmp_path / "spilled").write_bytes(bytes(range(256)) + planted)
        assert find_in_files(tmp_path, strings), "the search must find planted plaintext"

    assert b"medlock-testnet" in read_all_files(uncompressed.path / "hospital-a" / "data")
    for node in NODES:
        assert not find_in_files(uncompressed.path / node, strings)
    uncompressed.down()
    for node in NODES:
        assert not find_in_files(uncompressed.path / node, strings)


async def read_all(network: Testnet, node: str, wallet: str, printed: Any) -> list[bytes]:
    """Reads the records at `node` with `wallet`, and returns their contents in bundle order."""
    async with network.api(node, wallet) as api:
        reader = RecordReader(api, network.wallet(wallet), network.network.chain_id)
        ids = [bytes.fromhex(record["id"]) for record in printed["records"]]
        first = await reader.open(ids[0])
        rest = await asyncio.gather(*(reader.open(each) for each in ids[1:]))
        return [each.content for each in (first, *rest)]


def stored(content: bytes) -> Any:
    return unlinked(json.loads(content, parse_float=marked, parse_int=marked))


def unlinked(value: Any) -> Any:
    """Returns `value` without its ids and references, which the gateway assigns."""
    if isinstance(value, dict):
        return {name: unlinked(it) for name, it in value.items() if name not in {"id", "reference"}}
    return [unlinked(each) for each in value] if isinstance(value, list) else value


def resources(path: Path) -> list[Any]:
    """Returns the bundle's resources, with numbers kept as marked text so that none is rounded."""
    document = json.loads(path.read_bytes(), parse_float=marked, parse_int=marked)
    return [entry["resource"] for entry in document["entry"]]


def marked(number: str) -> str:
    return f"\0{number}\0"
