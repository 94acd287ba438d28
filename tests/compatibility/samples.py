"""Makes and unpacks a version's sample files. Their keys belong to a discarded test network."""

import json
import shutil
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError

from medlock import LocalNetwork
from node.operator.software import VERSION

HERE: Final = Path(__file__).parent
VERSIONS: Final = sorted(each.name for each in HERE.glob("[0-9]*"))
_EVENTS: Final = HERE.parents[1] / "configs/samples/recall"


def unpack(version: str, target: Path) -> Any:
    """Copies the samples to `target`, with the node in `node/`, and returns the IDs in them."""
    for each in (HERE / version).iterdir():
        shutil.copyfile(each, target / each.name).chmod(0o600)
    with tarfile.open(target / "node.tar.xz") as archive:
        for member in archive:
            if (content := archive.extractfile(member)) is None:
                (target / member.name).mkdir(0o700)
            else:
                (target / member.name).touch(0o600)
                (target / member.name).write_bytes(content.read())
    return json.loads((target / "ids.json").read_text())


def request(url: str, token: str, body: object = None) -> Any:
    """Gets the JSON at `url`, or posts `body` there. Waits while the gateway catches up."""
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for _ in range(600):
        try:
            with opener.open(urllib.request.Request(url, data, headers), timeout=60) as response:
                return json.load(response)
        except HTTPError as error:
            with error:
                problem = error.read()
            if error.code != 503:
                break
        time.sleep(0.1)
    raise AssertionError(problem)


def make(target: Path) -> None:
    """Writes the samples to the folder `target`, whose name is the version."""
    if target.exists():
        raise SystemExit(
            f"{target} exists, and later versions must open it as it is. "
            "To save new samples, raise the version first."
        )
    with tempfile.TemporaryDirectory() as scratch, LocalNetwork(1) as network:
        ids = _write_records(network)
        _capture_events(network)
        _save(network, ids, Path(scratch))
        target.mkdir()
        for each in Path(scratch).iterdir():
            shutil.copyfile(each, target / each.name)


def _write_records(network: LocalNetwork) -> dict[str, Any]:
    ada = network.new_patient(name=[{"family": "Lovelace"}])
    condition = {"resourceType": "Condition", "subject": {"reference": ada.reference}}
    kept, erased = (
        network.client("hospital-a").write_record(condition | {"code": {"text": text}})
        for text in ("Asthma", "Migraine")
    )
    consent = network.client(ada).grant_consent("hospital-b")
    asked = network.run("erasure", "request", "--record", erased.id.hex(), "--json", user=ada)
    erasure = json.loads(asked)["erasure"]
    network.run("erasure", "approve", erasure, user="hospital-a-administrator")
    network.wait_until(lambda: "1 of 1" in network.run("erasure", "status", erasure, user=ada))
    return {
        "patient": ada.id.hex(),
        "record": kept.id.hex(),
        "erased": erased.id.hex(),
        "erasure": erasure,
        "consent": consent.id.hex(),
        "transaction": consent.transaction.hex(),
    }


def _capture_events(network: LocalNetwork) -> None:
    for member, gln in (("manufacturer", "9521141000014"), ("hospital-a", "9521143000012")):
        network.run("supply", "party", "register", gln, user=f"{member}-administrator")
    for gtin in ("09521141101254", "09521141101261", "09521141101278"):
        network.run("supply", "product", "register", gtin, user="manufacturer-administrator")
    network.run("supply", "capture", _EVENTS / "making.json", user="manufacturer")
    network.run("supply", "capture", _EVENTS / "shipping.json", user="manufacturer")
    network.run("supply", "capture", _EVENTS / "receiving.json", user="hospital-a")
    # A named query is not on the chain, so only the gateway's database and the backup have it.
    query = {"name": "received", "query": {"EQ_bizStep": ["receiving"]}}
    request(f"{network.node('hospital-a').epcis_url}/queries", network.token("hospital-a"), query)


def _save(network: LocalNetwork, ids: dict[str, Any], folder: Path) -> None:
    node, wallets = network.path / "hospital-a", network.path / "wallets"
    network.wait_for_agreement()
    network.run("receipt", "get", ids["transaction"], "-o", folder / "receipt.bin")
    exported = json.loads(network.run("chain", "export", "-o", folder / "chain.bin", "--json"))
    (folder / "ids.json").write_text(json.dumps(ids | {"height": exported["height"]}) + "\n")
    network.run("stop", "--dir", node)
    shutil.copy(wallets / f"patient-{ids['patient']}.wallet", folder / "patient.wallet")
    secret = shutil.copy(wallets / "passphrase", folder)
    network.run(
        "backup", "create", folder / "backup.bin", "--dir", node, "--passphrase-file", secret
    )
    for log in (*node.glob("log/*"), *node.rglob("LOG*")):
        log.unlink()  # Logs name paths on this machine.
    with tarfile.open(folder / "node.tar.xz", "w:xz") as archive:
        archive.add(node, "node")


if __name__ == "__main__":
    make(HERE / VERSION)
    sys.stdout.write(f"saved the samples in {HERE / VERSION}\n")
