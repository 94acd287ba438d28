"""A consortium of four admits a fifth member, changes a limit, upgrades, and removes its first
member, through the command line and under load.

The tests share one network, and each continues where the previous one ended. The next software
version is `tests.support.next_version`.
"""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import astuple, replace

from chain.codec import Codec
from chain.ownership import owned
from chain.receipt import RECEIPT, verify_receipt
from client.errors import ApiError
from client.genesis_file import load_genesis
from client.transport import Request
from ledger.schema.consortium import ProposalOpen, ProposalVote
from ledger.schema.identity import PRINCIPAL, PrincipalEnroll
from testnet.ports import free_ports
from tests.ledger.governance_harness import card_of, change, joining
from tests.network.consortium.harness import (
    MANUFACTURER,
    NEW,
    NEXT_VERSION,
    OLD_VERSION,
    ROOT,
    WHOLESALER,
    A,
    B,
    Consortium,
    enrollment,
)
from tests.network.harness import NODES
from tests.network.tls import secure
from tests.support.installation import init_options
from tests.support.next_version import BulletinPost
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
ACCEPTED_MIN = 20


class WardEnroll(PrincipalEnroll, frozen=True, tag="principal.enroll"):
    ward: int = 1  # Not the next version's default, so that a ward of 0 is encoded too.


def additions(sender: bytes) -> tuple[WardEnroll, ProposalOpen, ProposalOpen, BulletinPost]:
    """Returns actions that use the next version's field, parameter, role and action."""
    parameter = change("bulletins", bulletins_max=5)
    role = joining("biobank", card_of("biobank", "biobank"))
    return (
        WardEnroll(*astuple(enrollment()), 7),
        replace(parameter, proposal=owned(parameter.proposal, sender)),
        replace(role, proposal=owned(role.proposal, sender)),
        BulletinPost(bytes(32)),
    )


async def failing_routes(consortium: Consortium, node: str) -> list[str]:
    """Returns the parameterless GET routes for which the node responds with status 500."""
    failing = []
    async with consortium.api(node) as api:
        paths = (await api.get_json("/openapi.json"))["paths"]
    async with consortium.api(node, deadline_s=1) as api:
        for path, methods in paths.items():
            if "get" in methods and "{" not in path and path not in {"/v1/events", "/readyz"}:
                try:
                    await api._transport.call(Request("GET", path))
                except ApiError as error:
                    failing += [path] if error.status == 500 else []
    return failing


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    made = Consortium(tmp_path_factory.mktemp("changing"))
    for name in NODES:
        made.start(name)
    yield made
    made.kill()


async def test_a_fifth_member_becomes_a_validator_and_reads_shared_records(
    consortium: Consortium,
) -> None:
    await consortium.wait_until_ready(*NODES)
    founders = {name: each.pid for name, each in consortium.processes.items()}
    testnet, path = ("--dir", consortium.testnet.path, "--json"), consortium.paths[NEW]
    sample = ROOT / "configs/samples/patient/patient.json"
    put = await consortium.medlock("record", "put", sample, "--as", B, *testnet)
    record = put.document["records"][-1]

    api_at, p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
    await consortium.medlock(
        *("init", "--org", NEW, "--role", "clinic", "--genesis", consortium.genesis),
        *init_options(path),
        *("--api-listen", api_at, "--p2p-listen", p2p_at),
    )
    consortium.bases[NEW] = secure(path)
    consortium.start(NEW)
    (waiting,) = (await async_until(lambda: consortium.status(NEW)))["reasons"]
    assert waiting["code"] == "member.not_admitted"
    await async_until(lambda: "waiting to be admitted" in consortium.log(NEW))
    assert await failing_routes(consortium, NEW) == []

    async with consortium.load():
        altered = path.parent / "altered.json"
        altered.write_text((path / "card.json").read_text().replace(p2p_at, "127.0.0.1:9"))
        rejected = await consortium.medlock(
            "consortium",
            "organization",
            "admit",
            altered,
            "--dir",
            consortium.paths[A],
            exit_code=3,
        )
        assert "the card was changed after it was signed" in rejected.err
        opened = await consortium.run_as(
            A, "consortium", "organization", "admit", path / "card.json"
        )
        await consortium.vote(opened, A, B, MANUFACTURER)
        await consortium.wait_until_ready(NEW)

        opened = await consortium.run_as(A, "consortium", "validator", "admit", NEW)
        await consortium.vote(opened, A, B)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            opened["proposal"],
            "for",
            *consortium.readiness_options(NEW),
        )
        assert (await consortium.run_as(MANUFACTURER, *deciding))["status"] == "enacted"

        reading = ("record", "get", record["id"], "--dir", path)
        await consortium.medlock(*reading, exit_code=5)
        patient = f"patient-{record['patient']}"
        granted = await consortium.medlock("consent", "grant", NEW, "--as", patient, *testnet)
        await consortium.wait_for_height(granted.document["height"], NEW)
        assert record["type"].encode() in (await consortium.medlock(*reading)).out
    assert NEW in (await consortium.wait_for_agreement(*NODES, NEW))["validators"]
    assert {name: consortium.processes[name].pid for name in NODES} == founders
    assert all(each.poll() is None for each in consortium.processes.values())


async def test_a_limit_changes_while_one_node_is_off_and_another_is_killed(
    consortium: Consortium,
) -> None:
    many = [enrollment() for _ in range(65)]
    async with consortium.load():
        await consortium.wait_for_exit(WHOLESALER, signal.SIGTERM)
        settings = ("actions_max=64", "term_blocks=20", "timeout_base_ms=800")
        opened = await consortium.run_as(A, "consortium", "parameters", "propose", *settings)
        await consortium.vote(opened, A, B, MANUFACTURER)
        deciding = consortium.signed(NEW, ProposalVote(bytes.fromhex(opened["proposal"]), "for"))
        async with consortium.api(B, NEW) as api:
            consortium.accepted.append((await api.submit(deciding, wait="accepted")).id)
        await consortium.wait_for_exit(NEW, signal.SIGKILL)
        for name in (WHOLESALER, NEW):
            consortium.start(name)
        await consortium.wait_until_ready(*NODES, NEW)
    await consortium.wait_for_agreement(*NODES, NEW)
    assert (await consortium.run_as(NEW, "consortium", "parameters", "show"))["parameters"][
        "actions_max"
    ] == 64
    for name in (*NODES, NEW):
        with pytest.raises(ApiError, match="too_many_actions"):
            await consortium.submit(name, B, *many)
    await consortium.submit(WHOLESALER, B, *many[:64])


async def test_a_partial_upgrade_activates_nothing_and_can_be_rolled_back(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (A, B):
            await consortium.restart(name, NEXT_VERSION)
        await consortium.restart(A, OLD_VERSION)
        await consortium.restart(A, NEXT_VERSION)

        async def is_connected() -> bool:
            return len((await consortium.status(MANUFACTURER))["peers"]) == len(NODES)

        await async_until(is_connected)
        shown = await consortium.run_as(MANUFACTURER, "consortium", "rules", "show")
        highest = {each["member"]: each["rules_version"] for each in shown["nodes"]}
        assert highest == {A: 4, B: 4, MANUFACTURER: 3, WHOLESALER: 3, NEW: 3}

        opened = await consortium.run_as(
            B, "consortium", "rules", "activate", 4, version=NEXT_VERSION
        )
        consortium.activation = opened["proposal"]
        await consortium.vote(opened, A, B, MANUFACTURER)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            consortium.activation,
            "for",
            *consortium.readiness_options(*NODES, NEW),
        )
        await consortium.wait_for_height((await consortium.status(B))["height"], NEW)
        rejected = await consortium.medlock(*deciding, "--dir", consortium.paths[NEW], exit_code=1)
        assert "rules.not_ready" in rejected.err
        assert "medlock consortium rules show to see who must upgrade" in rejected.err

        enrolled, *others = additions(consortium.administrator(B).principal)
        for action in (enrolled, replace(enrolled, ward=0), replace(enrolled, ward=-1), *others):
            rejections = []
            for name in (A, MANUFACTURER):
                with pytest.raises(ApiError) as caught:
                    await consortium.submit(name, B, action)
                error = caught.value
                rejections.append((error.status, error.code, error.field, str(error)))
            assert error.code in {"codec.wrong_type", "parameters.not_changeable"}
            assert rejections[0] == rejections[1], "both versions must return the same error"


async def test_a_downgraded_node_stops_cleanly_when_new_rules_activate(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (MANUFACTURER, WHOLESALER, NEW):
            await consortium.restart(name, NEXT_VERSION)
    readiness = consortium.readiness_options(*NODES, NEW)

    async def decide(proposal: str) -> int:
        vote = ("consortium", "proposal", "vote", proposal, "for", *readiness)
        return (await consortium.run_as(NEW, *vote, version=NEXT_VERSION))["height"]

    await decide(consortium.activation)
    await consortium.restart(WHOLESALER, OLD_VERSION)
    scheduled = "this chain needs Medlock 0.2.0 or later from 20"
    await async_until(lambda: scheduled in consortium.log(WHOLESALER))
    assert scheduled in (await consortium.status(WHOLESALER))["warnings"][0]["cause"]

    now = ("consortium", "rules", "activate", 4, "--after", 0, "--forced")
    opened = await consortium.run_as(B, *now, version=NEXT_VERSION)
    await consortium.vote(opened, A, B, MANUFACTURER)
    await consortium.wait_for_height((await consortium.status(B))["height"], NEW)
    first = await decide(opened["proposal"]) + 1
    needs = f"this chain needs Medlock 0.2.0 or later from height {first}"
    async with consortium.load():
        for again in (OLD_VERSION, NEXT_VERSION):
            code, output = await consortium.wait_for_exit(WHOLESALER)
            assert (
                code,
                f"{needs}; install that software version and start the node again" in output,
            ) == (3, True)
            consortium.start(WHOLESALER, again)
        await consortium.wait_for_height(first, *NODES, NEW)
        assert "starting from genesis" not in consortium.log(WHOLESALER).partition(needs)[2]
        enrolled, proposed, *others = additions(consortium.administrator(B).principal)
        height = await consortium.submit(WHOLESALER, B, enrolled, proposed, *others)
        opened = {"height": height, "proposal": proposed.proposal.hex()}
        await consortium.vote(opened, A, B, MANUFACTURER, NEW)
    shown = await consortium.run_as(B, "consortium", "parameters", "show", version=NEXT_VERSION)
    assert shown["parameters"]["bulletins_max"] == 5
    async with consortium.api(B) as api:
        untyped = Codec(list, name="principal", bytes_max=PRINCIPAL.bytes_max)
        assert (await api.value(PRINCIPAL.key(enrolled.principal), untyped))[-1] == enrolled.ward
    assert (await consortium.wait_for_agreement(*NODES, NEW))["rules"]["version"] == 4


async def test_the_first_member_is_removed(consortium: Consortium) -> None:
    others = (B, MANUFACTURER, WHOLESALER, NEW)
    async with consortium.load():
        opened = await consortium.run_as(
            B, "consortium", "validator", "remove", A, version=NEXT_VERSION
        )
        await consortium.vote(opened, B, MANUFACTURER)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            opened["proposal"],
            "for",
            *consortium.readiness_options(*others),
        )
        assert (await consortium.run_as(NEW, *deciding, version=NEXT_VERSION))[
            "status"
        ] == "enacted"
    await consortium.wait_for_agreement(A, *others)
    leaving = ("consortium", "organization", "remove", A, "--loss", "It has no patients.")
    opened = await consortium.run_as(B, *leaving, version=NEXT_VERSION)
    await consortium.vote(opened, B, MANUFACTURER, NEW)
    await consortium.submit(B, B, enrollment())

    async def is_disconnected() -> bool:
        return A not in (await consortium.wait_for_agreement(*others))["peers"]

    await async_until(is_disconnected)
    with pytest.raises(ApiError):
        await consortium.submit(B, A, enrollment(A))
    assert (await consortium.wait_for_exit(A, signal.SIGTERM))[0] == 0


async def test_a_node_without_a_chain_finds_members_admitted_after_genesis(
    consortium: Consortium,
) -> None:
    """The only running node belongs to the member that is not in the genesis file."""
    height = (await consortium.status(NEW))["height"]
    for name in (B, MANUFACTURER, WHOLESALER):
        await consortium.wait_for_exit(name, signal.SIGTERM)
    shutil.rmtree(consortium.paths[WHOLESALER] / "data")
    found = await consortium.run_as(
        WHOLESALER, "node", "find-peers", "--api", consortium.bases[NEW]
    )
    assert (found["height"], found["nodes"]) == (height, sorted((B, MANUFACTURER, WHOLESALER, NEW)))
    consortium.start(WHOLESALER, NEXT_VERSION)
    await consortium.wait_for_height(height, WHOLESALER)
    await consortium.wait_for_agreement(WHOLESALER, NEW)


async def test_every_accepted_transaction_has_a_receipt_that_verifies_offline(
    consortium: Consortium, tmp_path: Path
) -> None:
    """Uses the newest member's node, which synced the first blocks from its peers."""
    genesis, on_chain = load_genesis(consortium.genesis), set()
    async with consortium.api(NEW, NEW) as api:
        for height in range(1, (await consortium.status(NEW))["height"] + 1):
            for each in (await api.get_json(f"/v1/blocks/{height}"))["transactions"]:
                raw = await api.receipt(bytes.fromhex(each["id"]))
                verify_receipt(RECEIPT.decode(raw), genesis)
                on_chain.add(each["id"])
    assert len(consortium.accepted) > ACCEPTED_MIN
    assert {each.hex() for each in consortium.accepted} - on_chain == set()
    export = tmp_path / "chain"
    await consortium.run_as(NEW, "chain", "export", "-o", export, version=NEXT_VERSION)
    verifying = ("chain", "verify", export, "--genesis", consortium.genesis)
    await consortium.medlock(*verifying, version=NEXT_VERSION)
    too_old = await consortium.medlock(*verifying, exit_code=3)
    assert "this chain needs Medlock 0.2.0 or later" in too_old.err, (
        "the chain must not be reported as forged"
    )
