"""A consortium of four admits a fifth member, changes a limit, upgrades and releases its first
member: over real processes, by the command line, and under load.

One story, told by one network: each test goes on where the one before ended. The next release is
`tests.support.next_release`.
"""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from chain.receipt import RECEIPT, verify_receipt
from client.errors import ApiError
from client.genesis_file import load_genesis
from client.transport import Request
from ledger.schema.consortium import ProposalVote
from testnet.plan import free_ports
from tests.network.consortium.harness import (
    MAKER,
    NEW,
    NEXT_RELEASE,
    OLD_RELEASE,
    ROOT,
    SELLER,
    A,
    B,
    Consortium,
    enrolment,
)
from tests.network.harness import NODES
from tests.support.next_release import NoticePost
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
AFTER_BLOCKS = 20


async def failing_routes(consortium: Consortium, node: str) -> list[str]:
    """Of the documents that a node serves, those for which it meets an unexpected error."""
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


async def test_a_fifth_member_is_admitted_gets_a_seat_and_reads_what_is_shared_with_it(
    consortium: Consortium,
) -> None:
    await consortium.ready(*NODES)
    founders = {name: each.pid for name, each in consortium.processes.items()}
    testnet, path = ("--dir", consortium.testnet.path, "--json"), consortium.paths[NEW]
    sample = ROOT / "configs/samples/story/patient.json"
    put = await consortium.medlock("record", "put", sample, "--as", B, *testnet)
    record = put.document["records"][-1]

    api_at, p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
    consortium.bases[NEW] = f"http://{api_at}"
    await consortium.medlock(
        *("init", "--org", NEW, "--role", "clinic", "--genesis", consortium.genesis, "--dir", path),
        *("--api-listen", api_at, "--p2p-listen", p2p_at),
    )
    consortium.start(NEW)
    (waiting,) = (await async_until(lambda: consortium.status(NEW)))["reasons"]
    assert waiting["code"] == "member.not_admitted"
    assert "waiting to be admitted" in consortium.log(NEW)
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
        assert "so it was modified after signing" in rejected.err
        opened = await consortium.by(A, "consortium", "organization", "admit", path / "card.json")
        await consortium.vote(opened, A, B, MAKER)
        await consortium.ready(NEW)

        opened = await consortium.by(A, "consortium", "validator", "admit", NEW)
        await consortium.vote(opened, A, B)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            opened["proposal"],
            "for",
            *consortium.asking(NEW),
        )
        assert (await consortium.by(MAKER, *deciding))["status"] == "enacted"

        reading = ("record", "get", record["id"], "--dir", path)
        await consortium.medlock(*reading, exit_code=5)
        patient = f"patient-{record['patient']}"
        granted = await consortium.medlock("consent", "grant", NEW, "--as", patient, *testnet)
        await consortium.wait_for_height(granted.document["height"], NEW)
        assert record["type"].encode() in (await consortium.medlock(*reading)).out
    assert NEW in (await consortium.agree(*NODES, NEW))["validators"]
    assert {name: consortium.processes[name].pid for name in NODES} == founders
    assert all(each.poll() is None for each in consortium.processes.values())


async def test_a_limit_changes_while_one_node_is_off_and_another_is_killed(
    consortium: Consortium,
) -> None:
    many = [enrolment() for _ in range(65)]
    async with consortium.load():
        await consortium.ended(SELLER, signal.SIGTERM)
        settings = ("actions_max=64", "term_blocks=20", "timeout_base_ms=800")
        opened = await consortium.by(A, "consortium", "parameters", "propose", *settings)
        await consortium.vote(opened, A, B, MAKER)
        deciding = consortium.signed(NEW, ProposalVote(bytes.fromhex(opened["proposal"]), "for"))
        async with consortium.api(B, NEW) as api:
            consortium.accepted.append((await api.submit(deciding, wait="accepted")).id)
        await consortium.ended(NEW, signal.SIGKILL)
        for name in (SELLER, NEW):
            consortium.start(name)
        await consortium.ready(*NODES, NEW)
    await consortium.agree(*NODES, NEW)
    assert (await consortium.by(NEW, "consortium", "parameters", "show"))["parameters"][
        "actions_max"
    ] == 64
    for name in (*NODES, NEW):
        with pytest.raises(ApiError, match="too_many_actions"):
            await consortium.submit(name, B, *many)
    await consortium.submit(SELLER, B, *many[:64])


async def test_half_an_upgrade_activates_nothing_and_a_node_can_go_back(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (A, B):
            await consortium.restart(name, NEXT_RELEASE)
        await consortium.restart(A, OLD_RELEASE)
        await consortium.restart(A, NEXT_RELEASE)

        async def is_connected() -> bool:
            return len((await consortium.status(MAKER))["peers"]) == len(NODES)

        await async_until(is_connected)
        shown = await consortium.by(MAKER, "consortium", "rules", "show")
        highest = {each["member"]: each["rules_version"] for each in shown["nodes"]}
        assert highest == {A: 2, B: 2, MAKER: 1, SELLER: 1, NEW: 1}

        opened = await consortium.by(
            B, "consortium", "rules", "activate", 2, "--after", AFTER_BLOCKS, release=NEXT_RELEASE
        )
        consortium.activation = opened["proposal"]
        await consortium.vote(opened, A, B, MAKER)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            consortium.activation,
            "for",
            *consortium.asking(*NODES, NEW),
        )
        await consortium.wait_for_height((await consortium.status(B))["height"], NEW)
        rejected = await consortium.medlock(*deciding, "--dir", consortium.paths[NEW], exit_code=1)
        assert "rules.not_ready" in rejected.err
        assert "medlock consortium rules show to see who must upgrade" in rejected.err

        rejections = []
        for name in (A, MAKER):
            with pytest.raises(ApiError) as caught:
                await consortium.submit(name, B, NoticePost(bytes(32)))
            rejections.append((caught.value.status, caught.value.code, caught.value.field))
        assert rejections[0] == rejections[1], "the next release refuses as the present one does"


async def test_the_rules_are_activated_and_a_node_that_went_back_stops_in_order(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (MAKER, SELLER, NEW):
            await consortium.restart(name, NEXT_RELEASE)
    # Without load, so that the chain cannot reach the activation before the node has gone back.
    deciding = (
        "consortium",
        "proposal",
        "vote",
        consortium.activation,
        "for",
        *consortium.asking(*NODES, NEW),
    )
    first = (await consortium.by(NEW, *deciding, release=NEXT_RELEASE))["height"] + AFTER_BLOCKS
    await consortium.restart(SELLER, OLD_RELEASE)
    needs = f"this chain needs Medlock 0.2.0 or later from height {first}"

    await async_until(lambda: needs in consortium.log(SELLER))
    assert needs in (await consortium.status(SELLER))["warnings"][0]["cause"]
    async with consortium.load():
        for again in (OLD_RELEASE, NEXT_RELEASE):
            code, output = await consortium.ended(SELLER)
            assert (code, f"{needs}; install it and start again" in output) == (3, True)
            consortium.start(SELLER, again)
        await consortium.wait_for_height(first, *NODES, NEW)
        assert "starting from genesis" not in consortium.log(SELLER).partition(needs)[2]
        await consortium.submit(SELLER, B, NoticePost(bytes(32)))
    assert (await consortium.agree(*NODES, NEW))["rules"]["version"] == 2


async def test_the_first_member_is_released(consortium: Consortium) -> None:
    others = (B, MAKER, SELLER, NEW)
    async with consortium.load():
        opened = await consortium.by(
            B, "consortium", "validator", "remove", A, release=NEXT_RELEASE
        )
        await consortium.vote(opened, B, MAKER)
        deciding = (
            "consortium",
            "proposal",
            "vote",
            opened["proposal"],
            "for",
            *consortium.asking(*others),
        )
        assert (await consortium.by(NEW, *deciding, release=NEXT_RELEASE))["status"] == "enacted"
    await consortium.agree(A, *others)
    leaving = ("consortium", "organization", "remove", A, "--loss", "It has no patients.")
    opened = await consortium.by(B, *leaving, release=NEXT_RELEASE)
    await consortium.vote(opened, B, MAKER, NEW)
    await consortium.submit(B, B, enrolment())
    assert A not in (await consortium.agree(*others))["peers"]
    with pytest.raises(ApiError):
        await consortium.submit(B, A, enrolment())
    assert (await consortium.ended(A, signal.SIGTERM))[0] == 0


async def test_a_node_without_a_chain_finds_members_that_genesis_does_not_name(
    consortium: Consortium,
) -> None:
    """The only node that runs is the one that is not a founder's."""
    height = (await consortium.status(NEW))["height"]
    for name in (B, MAKER, SELLER):
        await consortium.ended(name, signal.SIGTERM)
    shutil.rmtree(consortium.paths[SELLER] / "data")
    found = await consortium.by(SELLER, "node", "find-peers", "--api", consortium.bases[NEW])
    assert found == {"height": height, "nodes": sorted((B, MAKER, SELLER, NEW))}
    consortium.start(SELLER, NEXT_RELEASE)
    await consortium.wait_for_height(height, SELLER)
    await consortium.agree(SELLER, NEW)


async def test_all_that_was_accepted_has_a_receipt_that_verifies_offline(
    consortium: Consortium, tmp_path: Path
) -> None:
    """From the newest member's node, which has learnt the first blocks from the others."""
    genesis, on_chain = load_genesis(consortium.genesis), set()
    async with consortium.api(NEW) as api:
        for height in range(1, (await consortium.status(NEW))["height"] + 1):
            for each in (await api.get_json(f"/v1/blocks/{height}"))["transactions"]:
                raw = await api.receipt(bytes.fromhex(each["id"]))
                verify_receipt(RECEIPT.decode(raw), genesis)
                on_chain.add(each["id"])
    assert len(consortium.accepted) > AFTER_BLOCKS
    assert {each.hex() for each in consortium.accepted} - on_chain == set()
    export = tmp_path / "chain"
    await consortium.by(NEW, "chain", "export", "-o", export, release=NEXT_RELEASE)
    verifying = ("chain", "verify", export, "--genesis", consortium.genesis)
    await consortium.medlock(*verifying, release=NEXT_RELEASE)
    too_old = await consortium.medlock(*verifying, exit_code=3)
    assert "this chain needs Medlock 0.2.0 or later" in too_old.err, "and not: it is forged"
