"""`--dir DIR` is enough for any command to find the node, the right wallet and the passphrase."""

import asyncio
import json
import os
import re
import shutil
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import click
import jwt
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from chain.document import to_document
from cli.arguments import FOR_ANY_USER, own_file
from cli.main import main
from client.files import write_atomically
from client.wallets.wallet import Wallet, card, load_wallet, save_wallet
from client.wire import DISCOVERY_PATH, TOKEN_PATH
from gateway.keys.vault import open_vault_key
from node.operator.directory import Directory
from node.operator.keys import RANDOM_PASSPHRASE
from tests.cli.command_tree import COMMANDS, options_of
from tests.cli.terminal import Outcome, Terminal, descriptor, forget_settings
from tests.support.installation import init_options, init_text
from tests.support.randomness import random_bytes

ROOT = Path(__file__).parents[2]
BY_ADMINISTRATORS = {
    *(
        "erasure approve",
        "erasure decline",
        "legal-hold place",
        "legal-hold lift",
        "gateway allow-sign-in",
        "node announce",
        "node declare-storage",
        "quorum install",
        "quorum sign",
        "supply claim",
        "supply strike",
    ),
    "principal unblock",
    *("replica add", "replica remove"),
    *("principal block", "principal enroll", "principal list", "principal rotate-key"),
    *("consortium organization rotate-key", "consortium proposal vote"),
    *("supply excursion dispose", "supply quarantine lift", "supply party register"),
    *("supply lot amend", "supply party assign", "supply product assign"),
    *("supply recall close", "supply recall open", "supply verification respond"),
    "supply recall resume",
    *(
        "consortium organization admit",
        "consortium organization custodians",
        "consortium organization discovery",
        "consortium organization prefixes",
        "consortium organization reinstate",
        "consortium organization remove",
        "consortium organization restore",
        "consortium organization suspend",
    ),
    *(
        "consortium parameters propose",
        "consortium proposal recount",
        "consortium rules activate",
        "consortium rules cancel",
        "consortium validator admit",
        "consortium validator remove",
    ),
}
BY_PERSONS = {
    *("access decide", "access dispute", "access disputes", "access resolve"),
    *("careplan propose", "careplan respond", "careplan revise", "consent grant", "consent revoke"),
    *("emergency close", "emergency open", "emergency review", "erasure request"),
    "erasure withdraw",
    *("proxy appoint", "proxy revoke", "recovery open", "recovery sheet"),
    *("identity approve", "identity overrule", "patient activate", "patient merge"),
    "inbox show",
    *("patient discoveries", "patient hide", "patient unhide"),
    "patient doubtful",
    "patient find",
    "patient join",
    "patient separate",
    "patient transfer",
}
"""Commands for patients, proxies, clinicians and auditors, whose wallets a node does not have."""
WITHOUT_DIRECTORY = {
    "backup passphrase",
    "bench",
    "wallet cosign",
    "genesis create",
    "recovery restore",
    "simulate",
}
OFFLINE = {"quorum install", "wallet export", "wallet forget", "wallet show"}
WITH_WALLET = {name for name in COMMANDS if "--as" in options_of(name)}

ID, LONG_ID, PACK = "ab" * 16, "ab" * 32, "urn:epc:id:sgtin:0614141.107346.2017"
PLAN = str(ROOT / "configs" / "samples" / "patient" / "care-plan.json")
EVENT = {
    "@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"],
    "type": "ObjectEvent",
    "action": "OBSERVE",
    "eventTime": "2026-01-01T00:00:00Z",
    "eventTimeZoneOffset": "+00:00",
    "epcList": [PACK],
}
VALUES = {
    **dict.fromkeys(("patient", "into", "other", "principal", "proposal"), ID),
    **dict.fromkeys(("recall", "verification", "proxy"), ID),
    **dict.fromkeys(("record", "transaction", "erasure", "hold", "plan"), LONG_ID),
    **dict.fromkeys(("emergency", "request", "change", "claims"), LONG_ID),
    **dict.fromkeys(("item", "subject"), PACK),
    "access": "ab" * 40,
    **dict.fromkeys(("entry", "entries"), "ab" * 8),
    "event": "urn:uuid:1",
    "gtin": "10614141073464",
    "goods": "01/10614141073464/10/A1",
    **dict.fromkeys(("name", "member", "grantee", "successor"), "hospital-b"),
    "consent": "ab" * 48,
    "location": "local",
    "gln": "0614141000005",
    "output": "output",
    "card": "principal.json",
    "names": "event.json",
    "file": str(ROOT / "configs" / "samples" / "demo-patient.json"),
    "source": "ehr",
    "reason": "Stroke",
    "path": str(ROOT / "configs" / "samples" / "demo-patient.json"),
}
"""The value to pass for each required argument that is not a choice, by parameter name."""
ARGUMENTS = {
    "gateway allow-sign-in": ["clinician"],
    "consortium organization admit": ["node/card.json"],
    "consortium organization restore": ["hospital-b", "node/card.json"],
    "consortium organization remove": ["hospital-b", "--loss", "nothing"],
    "consortium parameters propose": ["term_blocks=5"],
    "consortium rules activate": ["2"],
    "consortium rules cancel": ["2"],
    "chain history": ["1", "--checkpoint", "event.json", "-o", "output"],
    "careplan propose": [PLAN, "--patient", ID],
    "careplan revise": [LONG_ID, PLAN],
    "quorum sign": ["statement.json", "--gone", "hospital-b"],
    "replica add": ["1", "replica.file", "--address", "a:1", "--passphrase-file", "passphrase"],
    "replica remove": ["1", "--destroyed"],
    "supply capture": ["event.json"],
    "supply count": ["01/10614141073464/10/A1", "93"],
    "supply locate": [PACK],
    "supply strike": ["1"],
    "supply notice post": ["need", "01/10614141073464", "5"],
    "supply lot amend": ["01/10614141073464/10/A1", "--expiry", "2031-06-30", "--reason", "Typo"],
}
"""The full arguments of the commands for which `VALUES` is not enough."""


def arguments_of(name: str) -> list[str]:
    if name in ARGUMENTS:
        return ARGUMENTS[name]
    words = []
    for each in COMMANDS[name].params:
        if each.required and not {"--dir", "--as"} & set(each.opts):
            is_choice = isinstance(each.type, click.Choice)
            assert is_choice or each.name in VALUES, f"add a value for {each.name!r} to VALUES"
            value = each.type.choices[0] if is_choice else VALUES[str(each.name)]  # type: ignore[attr-defined]
            words += [each.opts[0], value] if isinstance(each, click.Option) else [value]
    return words


@dataclass
class FakeNode:
    """A fake node that records who signs in and then denies them."""

    url: str = ""
    callers: list[str] = field(default_factory=list)

    async def respond(self, request: web.Request) -> web.Response:
        if request.path == DISCOVERY_PATH:
            return web.json_response({"token_endpoint": self.url + TOKEN_PATH})
        if request.path == TOKEN_PATH:
            assertion = str((await request.post())["client_assertion"])
            self.callers.append(jwt.decode(assertion, options={"verify_signature": False})["iss"])
        return web.json_response({"code": "auth.denied"}, status=403)


@pytest.fixture(scope="module")
def fake_node() -> Iterator[FakeNode]:
    made, loop = FakeNode(), asyncio.new_event_loop()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", made.respond)
    server = TestServer(app)
    loop.run_until_complete(server.start_server())
    made.url = f"http://127.0.0.1:{server.port}"
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield made
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.run_until_complete(server.close())
    loop.close()


@pytest.fixture(scope="module")
def founded(fake_node: FakeNode, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A node directory whose passphrase is stored elsewhere."""
    path = tmp_path_factory.mktemp("founded") / "hospital-a"
    listen = fake_node.url.removeprefix("http://")
    for command in (
        f"init --org hospital-a --role hospital {init_text(path)} --api-listen {listen}",
        f"genesis create {path}/card.json -o {path}/genesis.json",
    ):
        with pytest.raises(SystemExit, match="0"):
            main(command.split())
    directory = Directory(path)
    passphrase = directory.passphrase(directory.load_config({}, {}).config)
    open_vault_key(directory.keys_path, passphrase, random_bytes, create=True)
    return path


@dataclass
class Operator:
    """Runs commands next to a copy of the node directory."""

    terminal: Terminal
    fake_node: FakeNode
    path: Path

    def wallet(self, kind: str) -> Wallet:
        directory = Directory(self.path)
        passphrase = directory.passphrase(directory.load_config({}, {}).config)
        return load_wallet(directory.keys_path / f"{kind}.wallet", passphrase)

    def run(self, name: str, *options: object) -> Outcome:
        self.fake_node.callers.clear()
        return self.terminal.run(*name.split(), *arguments_of(name), *options, "--json")

    def caller(self, name: str, *options: object) -> str:
        """Runs a command and returns the principal that it signed in as."""
        outcome = self.run(name, *options)
        assert self.fake_node.callers, (
            f"`{name}` did not sign in. Add it to BY_PERSONS if it uses personal_command, or to "
            f"ARGUMENTS if it needs other arguments. It printed: {outcome.err}"
        )
        return self.fake_node.callers[0]

    def id_of(self, kind: str) -> str:
        return self.wallet(kind).principal.hex()


@pytest.fixture
def operator(
    founded: Path,
    fake_node: FakeNode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Operator:
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    made = Operator(Terminal(capsys), fake_node, shutil.copytree(founded, tmp_path / "node"))
    Path(VALUES["card"]).write_text(json.dumps(to_document(card(made.wallet("service")))), "utf-8")
    write_atomically(Path("passphrase"), b"the passphrase of a new file")
    Path("event.json").write_text(json.dumps(EVENT), "utf-8")
    return made


def test_every_node_related_command_accepts_dir() -> None:
    assert {name for name in COMMANDS if "--dir" not in options_of(name)} == WITHOUT_DIRECTORY


@pytest.mark.parametrize("name", sorted(WITH_WALLET - BY_PERSONS - OFFLINE))
def test_every_command_signs_in_with_the_right_default_wallet(
    operator: Operator, name: str
) -> None:
    kind = "administrator" if name in BY_ADMINISTRATORS else "service"
    needs_api = name in {"node find-peers", "chain import"}
    elsewhere = ("--api", operator.fake_node.url) if needs_api else ()
    assert operator.caller(name, "--dir", operator.path, *elsewhere) == operator.id_of(kind), (
        "BY_ADMINISTRATORS must list exactly the commands that use administrator_command"
    )


def test_commands_documented_for_administrators_default_to_that_wallet() -> None:
    for name in WITH_WALLET - BY_ADMINISTRATORS:
        words = " ".join((COMMANDS[name].help or "").split())
        assert not re.search(r"(Requires|as) (an|its|their) administrator", words), name


@pytest.mark.parametrize("name", sorted(BY_PERSONS))
def test_personal_commands_never_default_to_an_organization_wallet(
    operator: Operator, name: str
) -> None:
    failure = operator.run(name, "--dir", operator.path)
    assert (failure.code, operator.fake_node.callers) == (2, [])
    assert "--as" in failure.error["fix"] + failure.error["cause"]


def test_wallet_commands_use_the_directorys_passphrase(operator: Operator) -> None:
    here = ("--dir", operator.path)
    assert operator.run("wallet show", "--card", *here).document["kind"] == "administrator"
    assert operator.run("wallet show", "service", "--card", *here).document["kind"] == "service"
    assert operator.run("wallet forget", *here).document["file"].endswith("service.wallet")


@pytest.mark.parametrize("kind", ["service", "administrator"])
def test_as_accepts_a_wallet_kind_or_file(operator: Operator, kind: str) -> None:
    for named in (kind, operator.path / "keys" / f"{kind}.wallet", f"node/keys/{kind}.wallet"):
        options = ("--dir", operator.path, "--as", named)
        assert operator.caller("consortium organization list", *options) == operator.id_of(kind)


def test_wallet_file_is_unlocked_with_its_directorys_passphrase(operator: Operator) -> None:
    options = ("--api", operator.fake_node.url, "--as", "node/keys/administrator.wallet")
    assert operator.caller("consortium organization list", *options) == operator.id_of(
        "administrator"
    )


def test_directory_wallet_works_with_another_members_node(operator: Operator) -> None:
    config = operator.path / "node.toml"
    listen = operator.fake_node.url.removeprefix("http://")
    config.write_text(config.read_text("utf-8").replace(listen, "127.0.0.1:1"), "utf-8")
    options = ("--dir", operator.path, "--api", operator.fake_node.url)
    assert operator.caller("consortium proposal vote", *options) == operator.id_of("administrator")


def test_administrators_own_passphrase_is_required(operator: Operator) -> None:
    administrator = operator.wallet("administrator")
    path = operator.path / "keys" / "administrator.wallet"
    path.unlink()
    save_wallet(path, administrator, b"mine", random_bytes, RANDOM_PASSPHRASE)
    no_passphrase = operator.run("consortium proposal vote", "--dir", operator.path)
    assert no_passphrase.error["cause"].startswith("passphrase.none")
    options = ("--dir", operator.path, "--passphrase-fd", descriptor(b"mine"))
    assert operator.caller("consortium proposal vote", *options) == administrator.principal.hex()


def test_reads_work_without_the_administrator_wallet(operator: Operator) -> None:
    (operator.path / "keys" / "administrator.wallet").unlink()
    assert operator.caller("consortium proposal list", "--dir", operator.path) == operator.id_of(
        "service"
    )
    failure = operator.run("consortium proposal vote", "--dir", operator.path).error
    assert "administrator.wallet" in failure["cause"]
    assert "--as" in failure["fix"]


def test_member_without_a_node_must_pass_api(operator: Operator) -> None:
    operator.terminal.run("init", "--org", "b", "--role", "clinic", "--no-node", *init_options("b"))
    failure = operator.run("consortium organization list", "--dir", "b", "--timeout", "0.1").error
    assert "--api with the URL" in failure["fix"]
    assert operator.caller(
        "consortium organization list", "--dir", "b", "--api", operator.fake_node.url
    )


@pytest.mark.parametrize("group", ["receipt", "chain"])
def test_proofs_are_verified_against_the_directorys_genesis(operator: Operator, group: str) -> None:
    assert operator.run(f"{group} verify", "--dir", operator.path).error["number"] == "E050"
    assert "--genesis" in operator.run(f"{group} verify").error["fix"]


@pytest.mark.long
def test_no_command_writes_to_another_users_directory(operator: Operator) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can give a directory to another user")
    paths = [operator.path, *operator.path.rglob("*")]
    for path in paths:
        shutil.chown(path, "nobody")
    before = [path.stat().st_mtime_ns for path in paths]
    for command in (
        *(f"{name} --dir node" for name in set(COMMANDS) - WITHOUT_DIRECTORY - FOR_ANY_USER),
        f"principal list --api {operator.fake_node.url} --as node/keys/service.wallet",
        "genesis create node/card.json -o node/other.json",
    ):
        assert "sudo -u nobody" in operator.terminal.run(*command.split()).err, command
    for name in FOR_ANY_USER:
        assert "sudo" not in operator.run(name, "--dir", "node").err
    assert [path.stat().st_mtime_ns for path in paths] == before


def test_every_output_option_but_the_simulators_checks_the_owner() -> None:
    outputs = {name: it for name in COMMANDS for it in COMMANDS[name].params if "-o" in it.opts}
    assert [name for name, option in outputs.items() if option.callback is not own_file] == [
        "simulate"
    ]
