"""A successor finds the patients and customers in a former member's events."""

import pytest

from client.errors import ApiError
from client.transport import Transport
from ledger.queries import former_members, predecessors
from testnet.goods import events, names
from tests.cli.supply_commands import LOT, PRODUCT, SupplyCommands
from tests.support import outsiders
from tests.support.waiting import until

A, B, MAKER = "hospital-a", "hospital-b", "manufacturer"
AT_MS = 1_700_000_000_000


def test_a_recall_lists_a_predecessors_patients_apart(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    for member in (A, B):
        packs = cli.commission()
        cli.capture(MAKER, events.shipping(MAKER, packs, member, AT_MS))
        cli.capture(member, events.receiving(member, packs, AT_MS))
        cli.capture(member, events.dispensing(member, packs, AT_MS), more=("--patient", "4711"))
    cli.capture(MAKER, events.shipping(MAKER, sold := cli.commission(), B, AT_MS))
    cli.capture(B, events.receiving(B, sold, AT_MS), outsiders.sale(B, sold))
    cli.capture(MAKER, events.shipping(MAKER, cli.commission(), B, AT_MS))
    organization = ("consortium", "organization")
    removal = (*organization, "remove", B, "--successor", A, "--as", "regulator-administrator")
    proposal = cli.ok(*removal)["proposal"]
    for voter in (A, "regulator", MAKER, "wholesaler"):
        cli.run("consortium", "proposal", "vote", proposal, "for", "--as", f"{voter}-administrator")
    cli.ok(*organization, "hand-over", proposal, "--to", A, "--as", B)
    until(lambda: bool(predecessors(cli.command_node.store.state, A)))

    opening = ("supply", "recall", "open", names.lot(PRODUCT, LOT), "--class", "I")
    recall = cli.ok(*opening, "--as", f"{MAKER}-administrator")["recall"]
    search = ("supply", "recall", "patients", recall, "--patients", cli.file("patients", "4711"))
    found = cli.ok(*search, "--as", A)
    given = [(each["patient"], each["predecessor"]) for each in found["given"]]
    assert (given, found["counts"]["resolved"]) == ([("4711", None), ("4711", B)], 2)
    assert f"4711; a patient of {B}" in cli.output(*search, "--as", A)
    assert cli.ok(*search, "--as", MAKER)["given"] == []
    shown = cli.ok("supply", "recall", "show", recall, "--as", A)
    (former,) = (row for row in shown["progress"] if row["organization"] == B)
    assert (former["held"][0]["mantissa"], former["dispensings"]) == (1, 1)
    assert shown["gaps"] == []
    (row,) = cli.ok("supply", "recall", "customers", recall, "--as", A)["customers"]
    assert row["glns"] == [outsiders.CUSTOMER]

    (left,), download = former_members(cli.command_node.store.state), Transport.download
    assert left.handover is not None
    lost = left.handover.hex()

    async def without_keys(transport, path, *more, **named):
        if path.endswith(lost):
            raise ApiError("attachment.missing", "the content has not arrived", status=503)
        return await download(transport, path, *more, **named)

    monkeypatch.setattr(Transport, "download", without_keys)
    found = cli.ok(*search, "--as", A)
    assert [dose["patient"] for dose in found["given"]] == ["4711", None]
    assert "handover" in found["gap_codes"]
    assert not found["complete"]
    (gap,) = cli.ok("supply", "recall", "customers", recall, "--as", A)["gaps"]
    assert "keys are unavailable" in gap
