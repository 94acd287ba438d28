"""A node that keeps its documents in a real object store."""

from pathlib import Path

import pytest

from ledger.ids import organization_owner
from ledger.schema.care import ATTESTATION
from storage.packs import LARGE_BYTES_MIN
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, Gateways
from tests.network.harness import running
from tests.support.object_store import NEEDS_SERVER, server, write_credentials
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, *NEEDS_SERVER]


@pytest.mark.guarantee("P36", "L7", "L8")
async def test_erasure_is_attested_only_when_the_bucket_has_no_copy(tmp_path: Path) -> None:
    prefix, credentials = server().new_prefix(), write_credentials(tmp_path / "credentials")
    options = (
        *("--set", f"{A}:storage.objects={prefix.url}"),
        *("--set", f"{A}:storage.objects_credentials_file={credentials}"),
    )
    with running(tmp_path / "testnet", *options) as network:
        gateways = Gateways(network)
        scan = observation(note=[{"text": random_bytes(LARGE_BYTES_MIN).hex()}])
        located, _ = await gateways.load(A, transaction(patient("Liz"), scan))
        await async_until(prefix.hashes)
        prefix.put(bytes(32), b"a document of a block that was lost")
        erasure = await gateways.erase(bytes.fromhex(located.partition("/")[2])[:16])

        async def is_withheld() -> bool:
            return "erasure.withheld" in str((await network.get(A))["warnings"])

        await async_until(is_withheld)
        prefix.delete(bytes(32))
        attestation = ATTESTATION.key(erasure, organization_owner(A))
        await gateways.wait_for_entry(A, attestation, ATTESTATION)
        assert not prefix.hashes()
