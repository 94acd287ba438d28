"""What the members decide, command by command, against a node of one validator."""

import asyncio
import json
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from chain.block import OK
from chain.card import card_fingerprint
from chain.document import to_document
from chain.genesis import NodeEntry
from chain.keys import SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import transport_certificate
from cli.records.bundle_submission import VALIDITY_MS, now_ms
from client.api import connect
from client.builder import TransactionBuilder
from client.genesis_file import save_card
from client.wire import DISCOVERY_PATH, TOKEN_PATH
from ledger.schema.consortium import NodeAnnounce
from tests.cli.member_commands import (
    MemberCommands,
    StaffedConsortium,
    save_wallets,
    serve_node,
    settings,
)
from tests.cli.terminal import Terminal
from tests.ledger.governance_harness import card_of
from tests.support import next_version

B_KEY = SigningKey(b"b" * 32)
OTHER_KEY = SigningKey(b"o" * 32)
MEMBERS = ("hospital-a", "hospital-b", "regulator")
NO_NODE = "http://192.0.2.1:1"
"""Where no token is sent: it would travel readable. So nothing is waited for."""


@dataclass
class GovernanceCommands(MemberCommands):
    """Three members, of whom hospital A's node alone votes; administrators type commands."""

    staffed_consortium: StaffedConsortium
    address: str

    def proposed(self, *arguments: object, by: str = "regulator") -> str:
        document = self.ok(*arguments, "--as", f"{by}-administrator")
        assert document["height"]
        return str(document["proposal"])

    def vote(self, proposal: str, by: str, *options: object, side: str = "for") -> Any:
        return self.ok(
            "consortium",
            "proposal",
            "vote",
            proposal,
            side,
            *options,
            "--as",
            f"{by}-administrator",
        )

    def refused_vote(self, proposal: str, by: str, *options: object) -> str:
        said = self.refused(
            *(
                "consortium",
                "proposal",
                "vote",
                proposal,
                "for",
                *options,
                "--as",
                f"{by}-administrator",
            )
        )
        return str(said["cause"])

    def organizations(self) -> dict[str, Any]:
        listed = self.ok("consortium", "organization", "list", "--as", "hospital-b")[
            "organizations"
        ]
        return {each["id"]: each for each in listed}

    def announce(self) -> None:
        """Hospital B names its node, as the command of its operator does."""
        node = NodeEntry(B_KEY.public, transport_certificate(B_KEY), ("127.0.0.1:2",))
        wallet = self.staffed_consortium.wallets["hospital-b-administrator"]
        builder = TransactionBuilder(self.staffed_consortium.network, wallet, os.urandom)
        builder.add(NodeAnnounce(node, self.readiness()))
        built = builder.sign(now_ms() + VALIDITY_MS)

        async def submit() -> None:
            async with connect(self.address, (wallet.principal, wallet.signing_key)) as api:
                assert (await api.submit(built.raw)).result == OK

        asyncio.run(submit())

    def readiness(self, key: SigningKey = B_KEY, *, late_ms: int = 0) -> SignedReadiness:
        stored = self.command_node.store.tip()
        assert stored is not None
        said = Readiness("hospital-b", key.public, stored.header.height, now_ms() + late_ms, 1)
        return sign_readiness(said, key, self.staffed_consortium.genesis.hash)

    def shown(self, *readiness: SignedReadiness) -> Path:
        """A file with what a node answers."""
        return self.file("readiness.json", json.dumps(answer(*readiness)))


def answer(*readiness: SignedReadiness) -> dict[str, Any]:
    return {"readiness": [to_document(each) for each in readiness]}


@contextmanager
def saying(document: dict[str, Any]) -> Iterator[str]:
    """The address of a node that signs everybody in, and shows this of itself."""

    async def respond(request: web.Request) -> web.Response:
        if request.path == DISCOVERY_PATH:
            return web.json_response({"token_endpoint": str(request.url.with_path(TOKEN_PATH))})
        if request.path == TOKEN_PATH:
            return web.json_response(
                {"access_token": "t", "token_type": "bearer", "scope": "", "expires_in": 300}
            )
        assert request.path == "/v1/readiness"
        assert request.headers["Authorization"] == "Bearer t"
        return web.json_response(document)

    loop, started, ports = asyncio.new_event_loop(), threading.Event(), []
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    server = TestServer(app, skip_url_asserts=True)

    def run() -> None:
        loop.run_until_complete(server.start_server())
        ports.append(server.port)
        started.set()
        loop.run_forever()
        loop.run_until_complete(server.close())
        loop.close()

    thread = threading.Thread(target=run)
    thread.start()
    assert started.wait(10), "the node does not start"
    try:
        yield f"http://127.0.0.1:{ports[0]}"
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()


@pytest.fixture
def cli(
    staffed_consortium: StaffedConsortium,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> Iterator[GovernanceCommands]:
    save_wallets(tmp_path, staffed_consortium)
    with (
        serve_node(staffed_consortium, tmp_path) as (command_node, address),
        settings(tmp_path, address),
    ):
        yield GovernanceCommands(
            Terminal(capsys), tmp_path, command_node, staffed_consortium, address
        )


def test_members_suspend_one_of_theirs_and_let_it_back_in(cli: GovernanceCommands) -> None:
    assert cli.output("consortium", "proposal", "list", "--as", "hospital-b") == "no proposals\n"
    out = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    assert cli.vote(out, "regulator")["status"] == "open"
    (listed,) = cli.ok("consortium", "proposal", "list", "--as", "hospital-b")["proposals"]
    assert (listed["id"], listed["status"], listed["organization"]) == (out, "open", "regulator")
    assert listed["subject"] == {"type": "organization.suspend", "organization": "hospital-b"}
    assert cli.vote(out, "hospital-a")["status"] == "enacted"
    shown = cli.ok("consortium", "proposal", "show", out, "--as", "hospital-a")
    assert (shown["voters"], shown["needed"], len(shown["votes"])) == (2, 2, 2)
    said = (
        cli.output("consortium", "proposal", "show", out, "--as", "hospital-a")
        .split("\n\n")[1]
        .splitlines()
    )
    assert {tuple(line.split()[:2]) for line in said[1:]} == {
        ("hospital-a", "for"),
        ("regulator", "for"),
    }
    listing = cli.output("consortium", "organization", "list", "--as", "hospital-b")
    (line,) = [line for line in listing.splitlines() if line.startswith("hospital-b")]
    assert line.endswith("suspended")
    back = cli.proposed("consortium", "organization", "reinstate", "hospital-b", by="hospital-a")
    cli.vote(back, "regulator")
    assert cli.vote(back, "hospital-a", side="for")["ready"] == []
    assert not cli.organizations()["hospital-b"]["suspended"]


def test_a_vote_against_ends_what_needs_all(cli: GovernanceCommands) -> None:
    out = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    assert cli.vote(out, "hospital-a", side="against")["status"] == "declined"
    assert cli.refused_vote(out, "regulator") == "rejected: proposal.ended at actions[0].proposal"


def test_a_validator_is_admitted_with_readiness_from_a_file(cli: GovernanceCommands) -> None:
    cli.announce()
    before = cli.organizations()["hospital-b"]
    assert before["node"] == {"consensus_key": B_KEY.public.hex(), "addresses": ["127.0.0.1:2"]}
    assert not before["validator"]
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    assert cli.vote(opened, "regulator", "--ask", NO_NODE)["ready"] == []
    unready = cli.refused_vote(opened, "hospital-a", "--ask", NO_NODE)
    assert unready == "rejected: validator.not_ready at actions[0].readiness"
    # Of two keys that a node holds, the one that is asked for is shown; the latest word of it.
    files = cli.shown(cli.readiness(OTHER_KEY), cli.readiness(late_ms=-700_000), cli.readiness())
    done = cli.vote(opened, "hospital-a", "--readiness", files)
    assert (done["ready"], done["status"]) == (["hospital-b"], "enacted")
    assert cli.organizations()["hospital-b"]["validator"]
    listing = cli.output("consortium", "organization", "list", "--as", "hospital-b")
    assert [line.split()[3] for line in listing.splitlines()[1:]] == ["votes", "votes", "-"]


def test_nodes_are_asked_and_those_that_do_not_answer_are_named(cli: GovernanceCommands) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    cli.vote(opened, "regulator", "--ask", NO_NODE)
    with saying(answer(cli.readiness())) as node:
        voted = cli.run(
            *("consortium", "proposal", "vote", opened, "for", "--ask", NO_NODE, "--ask", node),
            *("--as", "hospital-a-administrator"),
        )
    assert voted.code == 0, voted.err
    assert voted.out.endswith("the proposal is enacted\n")
    first, second = voted.err.splitlines()
    assert first.startswith(f"{NO_NODE} did not prove readiness: ")
    assert second.startswith("hospital-b has the chain up to height ")


def test_a_forged_word_and_a_nonsensical_answer_are_left_out(cli: GovernanceCommands) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    true = cli.readiness()
    forged = SignedReadiness(replace_height(true.readiness), true.signature)
    voted = cli.run(
        *("consortium", "proposal", "vote", opened, "for", "--readiness", cli.shown(forged)),
        *("--as", "regulator-administrator"),
    )
    assert voted.code == 0, voted.err
    assert "hospital-b is not signed with its key" in voted.err
    with saying({"readiness": "soon"}) as node:
        cause = cli.refused_vote(opened, "hospital-a", "--ask", node)
    assert cause == "rejected: validator.not_ready at actions[0].readiness"


def replace_height(readiness: Readiness) -> Readiness:
    return Readiness(readiness.member, readiness.consensus_key, 9_999, readiness.at_ms, 1)


def test_a_validator_is_removed(cli: GovernanceCommands) -> None:
    cli.announce()
    admitted = cli.proposed("consortium", "validator", "admit", "hospital-b")
    for voter in ("regulator", "hospital-a"):
        cli.vote(admitted, voter, "--readiness", cli.shown(cli.readiness()))
    gone = cli.proposed("consortium", "validator", "remove", "hospital-a", by="hospital-b")
    cli.vote(gone, "regulator", "--ask", NO_NODE)
    unready = cli.refused_vote(gone, "hospital-b", "--ask", NO_NODE)
    assert unready == "rejected: validator.not_ready at actions[0].readiness"
    forced = cli.proposed(
        "consortium", "validator", "remove", "hospital-b", "--forced", by="hospital-a"
    )
    assert cli.ok("consortium", "proposal", "show", forced, "--as", "regulator")["subject"] == {
        "type": "validator.remove",
        "organization": "hospital-b",
        "forced": True,
    }
    cli.vote(forced, "regulator", "--ask", NO_NODE)
    assert cli.vote(forced, "hospital-a", "--ask", NO_NODE)["status"] == "enacted"
    assert not cli.organizations()["hospital-b"]["validator"]


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"readiness": [{}]}', "[" * 99_999])
def test_a_file_that_shows_no_readiness_is_refused(cli: GovernanceCommands, text: str) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    said = cli.refused(
        *(
            "consortium",
            "proposal",
            "vote",
            opened,
            "for",
            "--readiness",
            cli.file("wrong.json", text),
        ),
        *("--as", "regulator-administrator"),
    )
    assert said["code"] == "E018"


def test_what_is_mistyped_is_a_usage_error(cli: GovernanceCommands) -> None:
    for arguments in (
        ("consortium", "validator", "admit", "hospital-c"),
        ("consortium", "organization", "suspend", "nobody"),
        ("consortium", "proposal", "vote", "12", "for"),
        ("consortium", "proposal", "vote", "0" * 32, "perhaps"),
        ("consortium", "proposal", "show", "xyz"),
    ):
        said = cli.refused(*arguments, "--as", "regulator-administrator")
        assert (said["code"], said["exit_code"]) == ("E070", 2)
    unknown = cli.refused(
        "consortium", "proposal", "vote", "0" * 32, "for", "--as", "regulator-administrator"
    )
    assert unknown["code"] == "E034"
    by_doctor = cli.refused(
        "consortium", "validator", "admit", "hospital-b", "--as", "hospital-b-doctor"
    )
    assert by_doctor["cause"].startswith("rejected: proposal.not_administrator")


def test_members_admit_the_organization_of_a_card(cli: GovernanceCommands) -> None:
    card, path = card_of("clinic"), cli.file("card.json", "")
    save_card(path, card)
    admitting = (
        "consortium",
        "organization",
        "admit",
        path,
        "--as",
        "regulator-administrator",
        "--fingerprint",
    )
    other = cli.refused(*admitting, card_fingerprint(card_of("other")))
    assert other["cause"] == f"{path} has the fingerprint {card_fingerprint(card)}"
    proposal = cli.ok(*admitting, card_fingerprint(card))["proposal"]
    assert card_fingerprint(card) in cli.output(
        "consortium", "proposal", "show", proposal, "--as", "hospital-a"
    )
    assert "organization.admit  clinic" in cli.output(
        "consortium", "proposal", "list", "--as", "hospital-a"
    )
    assert [cli.vote(proposal, by)["status"] for by in MEMBERS] == ["open", "open", "enacted"]
    assert cli.organizations()["clinic"]["validator"] is False


def test_members_change_parameters(cli: GovernanceCommands) -> None:
    proposal = cli.proposed(
        "consortium", "parameters", "propose", "term_blocks=7", "actions_max=64"
    )
    assert "actions_max=64 term_blocks=7" in cli.output(
        "consortium", "proposal", "list", "--as", "hospital-a"
    )
    for by in MEMBERS:
        cli.vote(proposal, by)
    shown = cli.output(
        "consortium", "parameters", "show", "--as", "hospital-b-administrator"
    ).splitlines()
    assert ["actions_max", "64", "64", "4096"] in [line.split()[:4] for line in shown]


@pytest.mark.parametrize(
    ("setting", "cause"),
    [
        ("timeout_ms_max=1", "timeout_ms_max has to be at least timeout_base_ms"),
        ("term_blocks=0", "term_blocks has to be between 1 and 1000000"),
        (f"term_blocks={10**30}", "term_blocks is at most 1000000"),
        ("term_blocks=many", "term_blocks=many is refused"),
        ("state_buckets=16", "no parameter that a vote can change is named 'state_buckets'"),
    ],
)
def test_a_parameter_outside_its_limits_is_refused_with_them(
    cli: GovernanceCommands, setting: str, cause: str
) -> None:
    proposing = ("consortium", "parameters", "propose", setting, "--as", "regulator-administrator")
    assert cli.refused(*proposing)["cause"] == cause


def test_rules_are_proposed_by_a_release_that_has_them(cli: GovernanceCommands) -> None:
    activating = ("consortium", "rules", "activate", 2, "--as", "regulator-administrator")
    assert "up to version 1, not 2" in cli.refused(*activating)["cause"]
    with next_version.installed():
        made = cli.ok(*activating)
    assert made["subject"] == {
        "type": "rules.activate",
        "version": 2,
        "release": "0.2.0",
        "after_blocks": 1_000,
        "forced": False,
    }
    cli.vote(made["proposal"], "regulator")
    cli.vote(made["proposal"], "hospital-b")
    assert "rules.not_ready" in cli.refused_vote(made["proposal"], "hospital-a")
