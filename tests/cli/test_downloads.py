"""Commands whose download stalls."""

from pathlib import Path

import pytest
from aiohttp import web

from testnet.goods import events
from tests.cli.member_commands import SAMPLES
from tests.cli.supply_commands import SupplyCommands


def stall(monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    """Makes the node announce one byte more than it sends, in the responses for `path`."""
    prepare = web.StreamResponse.prepare

    async def announce_more(response: web.StreamResponse, request: web.BaseRequest) -> object:
        if path in request.path and not response.prepared:
            response.headers["Content-Length"] = str((response.content_length or 0) + 1)
        return await prepare(response, request)

    monkeypatch.setattr(web.StreamResponse, "prepare", announce_more)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "wallet"),
    [
        ("/attachments/", "hospital-a"),
        ("/content", "hospital-a-doctor"),
        ("/shipments/", "hospital-a"),
    ],
)
def test_stalled_download_names_the_cause_and_the_fix(
    cli: SupplyCommands, tmp_path: Path, path: str, wallet: str
) -> None:
    output = tmp_path / "output"
    if path == "/shipments/":
        loan = events.shipping("hospital-a", cli.delivered(), "hospital-b", 1_700_000_000_003)
        (sent,) = cli.capture("hospital-a", loan)["events"]
        command = ["supply", "shipment", "file", sent["id"], "-o", output]
    else:
        put = cli.ok("record", "put", SAMPLES / "patient.json", "--as", "hospital-a")
        command = ["record", "get", put["records"][-1]["id"]]
    command += ["--as", wallet]
    with pytest.MonkeyPatch.context() as patch:
        stall(patch, path)
        error = cli.fails(*command, "--timeout", 3)
    assert "the download stalled for 3 s, or stayed below 2 KiB/s" in error["cause"]
    assert "check the connection to the node" in error["fix"]
    assert not output.exists()
    assert cli.output(*command)
