"""The `medlock consortium` commands, against a single validator."""

import asyncio
import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from chain.block import OK
from chain.card import card_fingerprint
from chain.document import to_document
from chain.genesis import Genesis, NodeEntry
from chain.keys import SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import sign_transport_owner, transport_certificate
from chain.types import DAY_MS
from cli.output import format_time
from cli.session import VALIDITY_MS
from client.api import connect, now_ms
from client.builder import TransactionBuilder
from client.crypto.category import Recipient
from client.crypto.shares import Custodians
from client.errors import ClientError
from client.genesis_file import save_card, save_genesis
from client.wallets.wallet import card, new_wallet
from client.wire import DISCOVERY_PATH, TOKEN_PATH
from ledger import queries
from ledger.actions import Action
from ledger.schema.consortium import NodeAnnounce
from ledger.schema.custodians import CUSTODIAN_PAIR, KeySplit
from ledger.schema.identity import OrganizationRekey
from node.operator.directory import read_card
from tests.cli.member_commands import (
    STAFF,
    MemberCommands,
    StaffedConsortium,
    save_wallets,
    serve_node,
    settings,
)
from tests.cli.terminal import Terminal
from tests.ledger.governance_harness import card_of
from tests.ledger.harness import ENCRYPTION
from tests.support import next_version
from tests.support.installation import init_options
from tests.support.randomness import random_bytes
from tests.support.waiting import until

B_KEY = SigningKey(b"b" * 32)
OTHER_KEY = SigningKey(b"o" * 32)
MEMBERS = ("hospital-a", "hospital-b", "regulator")
VOTE = ("consortium", "proposal", "vote")
NO_NODE = "http://192.0.2.1:1"
"""Plain HTTP to another host, which the client rejects immediately, so tests do not wait."""


@dataclass
class GovernanceCommands(MemberCommands):
    """Runs administrators' commands in a consortium of three, where only hospital A validates."""

    staffed_consortium: StaffedConsortium
    address: str

    def proposed(self, *arguments: object, by: str = "regulator") -> str:
        document = self.ok(*arguments, "--as", f"{by}-administrator")
        assert document["height"]
        return str(document["proposal"])

    def vote(self, proposal: str, by: str, *options: object, side: str = "for") -> Any:
        return self.ok(*VOTE, proposal, side, *options, "--as", f"{by}-administrator")

    def rejected_vote(self, proposal: str, by: str, *options: object) -> str:
        reply = self.fails(*(*VOTE, proposal, "for", *options, "--as", f"{by}-administrator"))
        return str(reply["cause"])

    def organizations(self) -> dict[str, Any]:
        listed = self.ok("consortium", "organization", "list", "--as", "hospital-b")[
            "organizations"
        ]
        return {each["id"]: each for each in listed}

    def announce(self) -> None:
        """Announces hospital B's node, as `medlock node announce` would."""
        node = NodeEntry(B_KEY.public, transport_certificate(B_KEY), ("127.0.0.1:2",))
        signature = sign_transport_owner(B_KEY, self.staffed_consortium.genesis.hash, "hospital-b")
        self.submit("hospital-b-administrator", NodeAnnounce(node, self.readiness(), signature))

    def submit(self, sender: str, action: Action) -> None:
        wallet = self.staffed_consortium.wallets[sender]
        builder = TransactionBuilder(self.staffed_consortium.network, wallet, random_bytes)
        builder.add(action)
        self.commit(builder)

    def commit(self, builder: TransactionBuilder) -> None:
        wallet = builder.sender
        built = builder.sign(now_ms() + VALIDITY_MS)

        async def submit() -> None:
            async with connect(self.address, (wallet.principal, wallet.signing_key)) as api:
                assert (await api.submit(built.raw, built.attachments)).result == OK

        asyncio.run(submit())

    def readiness(self, key: SigningKey = B_KEY, *, late_ms: int = 0) -> SignedReadiness:
        stored = self.command_node.store.tip()
        assert stored is not None
        reply = Readiness("hospital-b", key.public, stored.header.height, now_ms() + late_ms, 3)
        return sign_readiness(reply, key, self.staffed_consortium.genesis.hash)

    def shown(self, *readiness: SignedReadiness) -> Path:
        """Writes the statements to a file in the format of a node's response."""
        return self.file("readiness.json", json.dumps(response(*readiness)))


def response(*readiness: SignedReadiness) -> dict[str, Any]:
    return {"readiness": [to_document(each) for each in readiness]}


@contextmanager
def fake_node(document: dict[str, Any]) -> Iterator[str]:
    """Yields the address of a fake node that accepts any sign-in and returns `document`."""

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
    assert started.wait(10), "the node did not start"
    try:
        yield f"http://127.0.0.1:{ports[0]}"
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()


@pytest.fixture
def cli(
    staffed_consortium: StaffedConsortium, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> Iterator[GovernanceCommands]:
    save_wallets(tmp_path, staffed_consortium)
    with (
        serve_node(staffed_consortium, tmp_path) as (command_node, address),
        settings(tmp_path, address),
    ):
        yield GovernanceCommands(
            Terminal(capsys), tmp_path, command_node, staffed_consortium, address
        )


def test_members_suspend_and_reinstate_a_member(cli: GovernanceCommands) -> None:
    assert cli.output("consortium", "proposal", "list", "--as", "hospital-b") == "no proposals\n"
    out = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    assert cli.vote(out, "regulator")["status"] == "open"
    (listed,) = cli.ok("consortium", "proposal", "list", "--as", "hospital-b")["proposals"]
    assert (listed["id"], listed["status"], listed["organization"]) == (out, "open", "regulator")
    assert listed["subject"] == {"type": "organization.suspend", "organization": "hospital-b"}
    assert cli.vote(out, "hospital-a")["status"] == "enacted"
    shown = cli.ok("consortium", "proposal", "show", out, "--as", "hospital-a")
    assert (shown["voters"], shown["needed"], len(shown["votes"])) == (2, 2, 2)
    reply = (
        cli.output("consortium", "proposal", "show", out, "--as", "hospital-a")
        .split("\n\n")[1]
        .splitlines()
    )
    assert {tuple(line.split()[:2]) for line in reply[1:]} == {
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


def test_one_vote_against_declines_a_unanimous_proposal(cli: GovernanceCommands) -> None:
    out = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    assert cli.vote(out, "hospital-a", side="against")["status"] == "declined"
    assert cli.rejected_vote(out, "regulator") == "rejected: proposal.ended at actions[0].proposal"


def test_validator_is_admitted_with_a_readiness_file(cli: GovernanceCommands) -> None:
    cli.announce()
    before = cli.organizations()["hospital-b"]
    assert before["node"] == {"consensus_key": B_KEY.public.hex(), "addresses": ["127.0.0.1:2"]}
    assert not before["validator"]
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    assert cli.vote(opened, "regulator", "--ask", NO_NODE)["ready"] == []
    unready = cli.rejected_vote(opened, "hospital-a", "--ask", NO_NODE)
    assert unready == "rejected: validator.not_ready at actions[0].readiness"
    # The command picks the latest statement that is signed with the required key.
    files = cli.shown(cli.readiness(OTHER_KEY), cli.readiness(late_ms=-700_000), cli.readiness())
    done = cli.vote(opened, "hospital-a", "--readiness", files)
    assert (done["ready"], done["status"]) == (["hospital-b"], "enacted")
    assert cli.organizations()["hospital-b"]["validator"]
    listing = cli.output("consortium", "organization", "list", "--as", "hospital-b")
    rows = listing.splitlines()
    assert [each.split()[3] for each in rows[1:4]] == ["validator", "validator", "-"]
    assert rows[4] == "GS1 prefixes of hospital-a: 9521143"


def test_vote_fetches_readiness_and_reports_unreachable_nodes(cli: GovernanceCommands) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    cli.vote(opened, "regulator", "--ask", NO_NODE)
    with fake_node(response(cli.readiness())) as node:
        voted = cli.run(
            *(*VOTE, opened, "for", "--ask", NO_NODE, "--ask", node),
            *("--as", "hospital-a-administrator"),
        )
    assert voted.code == 0, voted.err
    assert voted.out.endswith("the proposal is enacted\n")
    first, second = voted.err.splitlines()
    assert first.startswith(f"no readiness statement from {NO_NODE}: ")
    assert second.startswith("hospital-b is at height ")


def test_forged_and_malformed_statements_are_ignored(cli: GovernanceCommands) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    true = cli.readiness()
    forged = SignedReadiness(replace_height(true.readiness), true.signature)
    voted = cli.run(
        *(*VOTE, opened, "for", "--readiness", cli.shown(forged)),
        *("--as", "regulator-administrator"),
    )
    assert voted.code == 0, voted.err
    assert "the readiness statement of hospital-b: invalid signature" in voted.err
    with fake_node({"readiness": "soon"}) as node:
        cause = cli.rejected_vote(opened, "hospital-a", "--ask", node)
    assert cause == "rejected: validator.not_ready at actions[0].readiness"


def replace_height(readiness: Readiness) -> Readiness:
    return Readiness(readiness.member, readiness.consensus_key, 9_999, readiness.at_ms, 3)


def test_validator_can_be_removed(cli: GovernanceCommands) -> None:
    cli.announce()
    admitted = cli.proposed("consortium", "validator", "admit", "hospital-b")
    for voter in ("regulator", "hospital-a"):
        cli.vote(admitted, voter, "--readiness", cli.shown(cli.readiness()))
    gone = cli.proposed("consortium", "validator", "remove", "hospital-a", by="hospital-b")
    cli.vote(gone, "regulator", "--ask", NO_NODE)
    unready = cli.rejected_vote(gone, "hospital-b", "--ask", NO_NODE)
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
def test_rejects_a_malformed_readiness_file(cli: GovernanceCommands, text: str) -> None:
    cli.announce()
    opened = cli.proposed("consortium", "validator", "admit", "hospital-b")
    reply = cli.fails(
        *(*VOTE, opened, "for", "--readiness", cli.file("wrong.json", text)),
        *("--as", "regulator-administrator"),
    )
    assert reply["number"] == "E018"


def test_invalid_arguments_are_usage_errors(cli: GovernanceCommands) -> None:
    for arguments in (
        ("consortium", "validator", "admit", "hospital-c"),
        ("consortium", "organization", "suspend", "nobody"),
        (*VOTE, "12", "for"),
        (*VOTE, "0" * 32, "perhaps"),
        ("consortium", "proposal", "show", "xyz"),
    ):
        reply = cli.fails(*arguments, "--as", "regulator-administrator")
        assert (reply["number"], reply["exit_code"]) == ("E070", 2)
    unknown = cli.fails(*VOTE, "0" * 32, "for", "--as", "regulator-administrator")
    assert unknown["number"] == "E034"
    by_doctor = cli.fails(
        "consortium", "validator", "admit", "hospital-b", "--as", "hospital-b-doctor"
    )
    assert by_doctor["cause"].startswith("rejected: sender.wrong_kind")


def test_members_admit_an_organization_by_its_card(cli: GovernanceCommands) -> None:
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
    other = cli.fails(*admitting, card_fingerprint(card_of("other")))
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
        ("timeout_ms_max=1", "timeout_ms_max must be at least timeout_base_ms"),
        ("term_blocks=0", "term_blocks must be between 1 and 1000000"),
        (f"term_blocks={10**30}", "term_blocks must be at most 1000000"),
        ("term_blocks=many", "invalid setting: term_blocks=many"),
        ("research_opt_out=1", "'research_opt_out' is not a parameter that can be changed by vote"),
    ],
)
def test_rejects_an_invalid_parameter_and_shows_its_limits(
    cli: GovernanceCommands, setting: str, cause: str
) -> None:
    proposing = ("consortium", "parameters", "propose", setting, "--as", "regulator-administrator")
    assert cli.fails(*proposing)["cause"] == cause


def test_activation_time_is_checked_and_only_a_scheduled_version_can_be_canceled(
    cli: GovernanceCommands,
) -> None:
    rules, sender = ("consortium", "rules"), ("--as", "regulator-administrator")
    with next_version.installed():
        past = cli.fails(*rules, "activate", 4, "--at", "2020-01-01", *sender)
        soon = cli.ok(*rules, "activate", 4, "--after", 1, *sender)["subject"]
    assert "rules.time_passed" in past["cause"]
    assert "Propose a later time" in past["fix"]
    assert (soon["after_ms"], soon["at_ms"]) == (86_400_000, None)
    assert "rules.not_scheduled" in cli.fails(*rules, "cancel", 4, *sender)["cause"]


def test_recount_applies_a_proposal_that_needs_fewer_votes_after_a_suspension(
    cli: GovernanceCommands,
) -> None:
    terms = cli.proposed("consortium", "parameters", "propose", "term_blocks=77")
    out = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    recount = ("consortium", "proposal", "recount", terms, "--as", "regulator-administrator")
    for member in ("regulator", "hospital-a"):
        cli.vote(terms, member)
    assert "proposal.undecided" in cli.fails(*recount)["cause"]
    for member in ("regulator", "hospital-a"):
        cli.vote(out, member)
    assert "the proposal has passed" in cli.output(*recount)
    shown = cli.ok("consortium", "parameters", "show", "--as", "hospital-a")
    assert shown["parameters"]["term_blocks"] == 77


def test_proposing_rules_requires_software_that_supports_them(cli: GovernanceCommands) -> None:
    activating = ("consortium", "rules", "activate", 4, "--as", "regulator-administrator")
    assert "up to version 3, not 4" in cli.fails(*activating)["cause"]
    with next_version.installed():
        made = cli.ok(*activating)
    assert made["subject"] == {
        "type": "rules.activate",
        "version": 4,
        "release": "0.2.0",
        "after_ms": 7 * 86_400_000,
        "forced": False,
        "at_ms": None,
    }
    cli.vote(made["proposal"], "regulator")
    cli.vote(made["proposal"], "hospital-b")
    assert "rules.not_ready" in cli.rejected_vote(made["proposal"], "hospital-a")


@pytest.mark.guarantee("G11")
async def test_rejection_says_when_a_key_change_is_possible(cli: GovernanceCommands) -> None:
    staffed = cli.staffed_consortium
    wallet, genesis_hash = staffed.wallets["hospital-a-administrator"], staffed.genesis.hash

    def announcing(*keys: SigningKey) -> TransactionBuilder:
        builder = TransactionBuilder(staffed.network, wallet, random_bytes)
        for key in keys:
            node = NodeEntry(key.public, transport_certificate(key), ("127.0.0.1:1",))
            statement = Readiness("hospital-a", key.public, 0, now_ms(), 3)
            ready = sign_readiness(statement, key, genesis_hash)
            signature = sign_transport_owner(key, genesis_hash, "hospital-a")
            builder.add(NodeAnnounce(node, ready, signature))
        return builder

    async with connect(cli.address, (wallet.principal, wallet.signing_key)) as api:
        await api.commit(announcing(*(OTHER_KEY, staffed.validator) * 2))
        with pytest.raises(ClientError, match="too_many_key_changes") as caught:
            await api.commit(announcing(B_KEY))
        allowed = format_time(await api.time_ms() + 30 * 86_400_000 + 1_000)
        assert f"possible again at {allowed}" in str(caught.value)

    # Another member relays it. Only callers who may read common data learn the time.
    other = staffed.wallets["hospital-b-administrator"]
    async with connect(cli.address, (other.principal, other.signing_key)) as api:
        with pytest.raises(ClientError, match=re.escape(f"possible again at {allowed}")):
            await api.commit(announcing(B_KEY))
        device = new_wallet("device", "hospital-b", random_bytes)
        enrolling = TransactionBuilder(staffed.network, other, random_bytes)
        enrolling.enroll(card(device))
        await api.commit(enrolling)
    async with connect(cli.address, (device.principal, device.signing_key)) as api:
        with pytest.raises(ClientError, match="too_many_key_changes") as caught:
            await api.submit(announcing(B_KEY).sign(now_ms() + 60_000).raw)
        assert "possible again" not in str(caught.value)


@pytest.mark.guarantee("G12", "L11")
def test_restore_needs_a_card_for_that_member_and_network(cli: GovernanceCommands) -> None:
    def card(name: str, genesis: Genesis) -> Path:
        path, file = cli.path / name, cli.path / f"{name}.json"
        save_genesis(file, genesis)
        cli.ok(
            *("init", "--org", "hospital-b", "--role", "hospital", *init_options(path)),
            *("--genesis", file, "--restore"),
        )
        return path / "card.json"

    restore, ours = ("consortium", "organization", "restore"), cli.staffed_consortium.genesis
    right, foreign = card("right", ours), card("foreign", replace(ours, chain_id="other"))
    suspension = cli.proposed("consortium", "organization", "suspend", "hospital-b")
    for voter in ("hospital-a", "regulator"):
        cli.vote(suspension, voter)
    for member, file, code in (
        ("hospital-a", right, "restore.other_member"),
        ("hospital-b", foreign, "card.not_for_restore"),
    ):
        error = cli.fails(*restore, member, file, "--as", "regulator-administrator")
        assert code in error["cause"]
        assert "medlock init --restore" in error["fix"]
    proposal = cli.proposed(*restore, "hospital-b", right)
    shown = cli.output("consortium", "proposal", "show", proposal, "--as", "regulator")
    assert card_fingerprint(read_card(right)) in shown
    for voter in ("hospital-a", "regulator"):
        cli.vote(proposal, voter)
    assert "auth.not_verified" in cli.fails("principal", "list", "--as", "hospital-b")["cause"]
    listed = cli.ok("principal", "list", "--dir", right.parent, "--api", cli.address)
    blocked = [each["blocked"] for each in listed["staff"]]
    assert (blocked.count(False), blocked.count(True)) == (2, len(STAFF))


@pytest.mark.guarantee("G25")
def test_hand_over_names_missing_keys_and_waits_for_the_vote(cli: GovernanceCommands) -> None:
    def hand_over(proposal: str) -> tuple[str, ...]:
        command = ("consortium", "organization", "hand-over", proposal)
        return (*command, "--to", "hospital-a", "--as", "hospital-b")

    remove = ("consortium", "organization", "remove", "hospital-b", "--successor", "hospital-a")
    cli.submit("hospital-b-administrator", OrganizationRekey(ENCRYPTION, 0))
    assert "--lost-key 2-2 --loss" in cli.fails(*hand_over(cli.proposed(*remove)))["fix"]
    for wrong in (("--lost-key", "2"), ("--loss", "x"), ("--lost-key", "2-", "--loss", "x")):
        assert cli.fails(*remove, *wrong, "--as", "regulator-administrator")["number"] == "E070"
    proposal = cli.proposed(*remove, "--lost-key", "2", "--loss", "its newest records")
    assert "the proposal is open" in cli.fails(*hand_over(proposal))["cause"]
    assert cli.vote(proposal, "hospital-a")["status"] == "open"
    assert cli.vote(proposal, "regulator")["status"] == "approved"
    assert cli.ok(*hand_over(proposal))["successor"] == "hospital-a"


@pytest.mark.guarantee("G25")
def test_keys_stay_on_the_machine_if_the_ledger_would_reject_the_handover(
    cli: GovernanceCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def much_later(_: object) -> int:
        return now_ms() + 15 * DAY_MS

    def error() -> Any:
        command = ("consortium", "organization", "hand-over", proposal)
        return cli.fails(*command, "--to", "hospital-a", "--as", "hospital-b")

    organization = ("consortium", "organization")
    proposal = cli.proposed(*organization, "remove", "hospital-b", "--successor", "hospital-a")
    suspension = cli.proposed(*organization, "suspend", "hospital-a")
    for voter in ("hospital-a", "regulator"):
        cli.vote(proposal, voter)
    with monkeypatch.context() as patch:
        for module in ("organization", "proposal"):
            patch.setattr(f"cli.consortium.{module}.ledger_ms", much_later)
        assert "the proposal is expired, so no keys" in error()["cause"]
        assert "proposed again" in error()["fix"]
        listed = cli.ok("consortium", "proposal", "list", "--as", "regulator")["proposals"]
        assert [each["status"] for each in listed] == ["expired", "expired"]
    for voter in ("hospital-b", "regulator"):
        cli.vote(suspension, voter)
    assert "hospital-a is suspended or has left, so no keys" in error()["cause"]


def test_names_the_custodian_at_fault(cli: GovernanceCommands) -> None:
    command = ("consortium", "organization", "custodians", "--as", "regulator-administrator")
    # These are named twice, without a node, the sender itself, and not a member.
    for second in ("hospital-a", "hospital-b", "regulator", "nobody"):
        assert f"{second} cannot be" in cli.fails(*command, "hospital-a", second)["cause"]
    cli.announce()
    pair = ["hospital-a", "hospital-b"]
    cli.ok(*command, *pair)
    assert cli.ok(*command) == {"members": pair, "coverage": "summaries", "proposed": None}
    cli.ok(*command, "--none")
    assert cli.ok(*command)["members"] == []


class TestWithoutWaiver:
    """All three members are hospitals, and the parameters are those of production."""

    @pytest.fixture
    def staffed_consortium(self, monkeypatch: pytest.MonkeyPatch) -> StaffedConsortium:
        monkeypatch.setattr("tests.cli.member_commands.TESTNET_PARAMETERS", {})
        monkeypatch.setattr(StaffedConsortium, "members", [(it, "hospital") for it in MEMBERS])
        return StaffedConsortium()

    @pytest.mark.guarantee("G33", "G35")
    def test_custodians_need_an_officer_and_delay_a_handover(self, cli: GovernanceCommands) -> None:
        cli.announce()
        organization, pair = ("consortium", "organization"), ["hospital-a", "hospital-b"]
        naming = (*organization, "custodians", *pair, "--coverage", "unrestricted")
        waiting = cli.ok(*naming, "--as", "regulator-administrator")
        assert (waiting["members"], waiting["proposed"]["custodians"]["members"]) == ([], pair)
        assert cli.ok(*naming, "--approve", "--as", "regulator-auditor")["members"] == pair

        wallet = cli.staffed_consortium.wallets["regulator"]
        builder = TransactionBuilder(cli.staffed_consortium.network, wallet, random_bytes)
        members = queries.members(cli.command_node.store.state)
        builder.custodians = Custodians(
            tuple(it for it in members if it.id in pair), "unrestricted"
        )
        author = Recipient(wallet.author, wallet.organization_keys[0].public)
        builder.register_without_keys(builder.new_id(), author)
        cli.commit(builder)
        cli.command_node.held_back = (KeySplit,)
        proposal = cli.proposed(*organization, "remove", "hospital-b", "--successor", "hospital-a")
        for voter in ("hospital-a", "regulator"):
            cli.vote(proposal, voter)
        hand_over = (
            *organization,
            "hand-over",
            proposal,
            "--to",
            "hospital-a",
            "--as",
            "hospital-b",
        )
        assert "still have key shares, so no keys" in cli.fails(*hand_over)["cause"]
        cli.command_node.held_back = ()
        until(lambda: not list(CUSTODIAN_PAIR.scan(cli.command_node.store.state)))
        assert cli.ok(*hand_over)["successor"] == "hospital-a"
