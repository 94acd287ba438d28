"""A node's directory: locking, key files and their permissions, genesis files and cards."""

import subprocess
import sys
from pathlib import Path

import pytest

from chain.errors import InvalidMessage
from chain.genesis import Genesis
from client.genesis_file import save_card, save_genesis
from client.wallets.encrypted_file import KdfLimits
from node.operator.config import NodeConfig
from node.operator.directory import Directory, read_card, read_genesis
from node.operator.errors import OperatorError
from node.operator.founding import make_genesis
from node.operator.keys import (
    NODE_KEYS,
    PASSPHRASE,
    SERVICE_WALLET,
    Organization,
    find_passphrase,
    load_node_keys,
    load_service_wallet,
    new_organization,
    save_organization,
)
from tests.support.randomness import random_bytes

CHEAP = KdfLimits(operations=1, memory_bytes=8_192)


def organization(member: str = "hospital-a", *, with_node: bool = True) -> Organization:
    return new_organization(member, member.title(), "hospital", random_bytes, with_node=with_node)


def made(tmp_path: Path) -> tuple[Directory, Organization]:
    directory = Directory(tmp_path / "node")
    directory.create()
    one = organization()
    save_organization(directory.keys_path, one, None, random_bytes)
    return directory, one


def number_of(error: pytest.ExceptionInfo[OperatorError]) -> str:
    return error.value.number


HOLD = """
import sys
from pathlib import Path
from node.operator.directory import Directory
with Directory(Path(sys.argv[1])).lock("http://127.0.0.1:1"):
    print("held", flush=True)
    sys.stdin.read()
"""


def test_lock_error_names_the_owning_process(tmp_path: Path) -> None:
    directory = Directory(tmp_path)
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=Path(__file__).parents[3],
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdin is not None
        assert holder.stdout.readline() == b"held\n"
        running = directory.running()
        assert running is not None
        assert (running.pid, running.api) == (holder.pid, "http://127.0.0.1:1")
        with pytest.raises(OperatorError, match=f"process {holder.pid}") as caught:
            directory.lock("http://127.0.0.1:2").__enter__()
        assert number_of(caught) == "E014"
        holder.kill()
        holder.wait()
    assert directory.running() is None
    with directory.lock("http://127.0.0.1:2"):
        assert directory.running() is not None
    assert directory.running() is None


def test_create_rejects_a_nonempty_directory(tmp_path: Path) -> None:
    (tmp_path / "something").touch()
    with pytest.raises(OperatorError) as caught:
        Directory(tmp_path).create()
    assert number_of(caught) == "E008"


def test_saved_keys_load_unchanged(tmp_path: Path) -> None:
    directory, one = made(tmp_path)
    assert one.node is not None
    keys = directory.load_keys(NodeConfig())
    assert keys.member == "hospital-a"
    assert [key.seed for key in keys.consensus] == [key.seed for key in one.node.consensus]
    assert keys.transport.to_pem() == one.node.transport.to_pem()
    assert directory.load_wallet(NodeConfig()) == one.service


def test_key_files_are_private(tmp_path: Path) -> None:
    directory, _ = made(tmp_path)
    modes = {path.name: path.stat().st_mode & 0o777 for path in directory.keys_path.iterdir()}
    assert set(modes.values()) == {0o600}
    assert directory.keys_path.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("name", [NODE_KEYS, PASSPHRASE])
def test_rejects_a_key_file_that_others_can_read(tmp_path: Path, name: str) -> None:
    directory, _ = made(tmp_path)
    (directory.keys_path / name).chmod(0o640)
    with pytest.raises(OperatorError) as caught:
        directory.load_keys(NodeConfig())
    assert number_of(caught) == "E010"


@pytest.mark.guarantee("P2", "C5")
def test_keys_require_their_passphrase(tmp_path: Path) -> None:
    directory = Directory(tmp_path / "node")
    directory.create()
    save_organization(directory.keys_path, organization(), b"right", random_bytes, CHEAP)
    assert not (directory.keys_path / PASSPHRASE).exists()
    with pytest.raises(OperatorError) as missing:
        directory.load_keys(NodeConfig())
    assert number_of(missing) == "E009"
    for text, opens in ((b"wrong\n", False), (b"right\n", True)):
        file = tmp_path / "passphrase"
        file.write_bytes(text)
        file.chmod(0o600)
        passphrase = find_passphrase(directory.keys_path, file)
        if opens:
            assert load_node_keys(directory.keys_path, passphrase).member == "hospital-a"
            assert load_service_wallet(directory.keys_path, passphrase).kind == "service"
            continue
        for load in (load_node_keys, load_service_wallet):
            with pytest.raises(OperatorError) as caught:
                load(directory.keys_path, passphrase)
            assert number_of(caught) == "E009"


def test_missing_wallet_error_suggests_the_as_option(tmp_path: Path) -> None:
    directory, _ = made(tmp_path)
    (directory.keys_path / SERVICE_WALLET).unlink()
    with pytest.raises(OperatorError) as caught:
        directory.load_wallet(NodeConfig())
    assert number_of(caught) == "E009"
    assert "--as" in caught.value.fix


def test_rejects_modified_or_foreign_key_files(tmp_path: Path) -> None:
    directory, _ = made(tmp_path)
    path = directory.keys_path / NODE_KEYS
    raw = path.read_bytes()
    for changed in (raw[:-1] + bytes([raw[-1] ^ 1]), raw[:40], b"", b"\x01\x93abc"):
        path.write_bytes(changed)
        with pytest.raises(OperatorError) as caught:
            directory.load_keys(NodeConfig())
        assert number_of(caught) == "E009"


def test_repr_hides_secrets(tmp_path: Path) -> None:
    directory, one = made(tmp_path)
    shown = repr((one, directory.load_keys(NodeConfig())))
    assert one.node is not None
    for secret in (one.node.consensus[0].seed, one.service.signing_seed):
        assert secret.hex() not in shown
        assert repr(secret)[2:-1] not in shown
    assert "PRIVATE KEY" not in shown


def test_member_without_a_node_has_no_node_keys(tmp_path: Path) -> None:
    directory = Directory(tmp_path / "pharmacy")
    directory.create()
    one = organization("pharmacy", with_node=False)
    save_organization(directory.keys_path, one, None, random_bytes)
    assert one.card(()).node is None
    with pytest.raises(OperatorError, match="this directory cannot run a node") as caught:
        directory.load_keys(NodeConfig())
    assert number_of(caught) == "E001"


def genesis_of(*organizations: Organization) -> Genesis:
    cards = [each.card(("127.0.0.1:1",)) for each in organizations]
    return make_genesis(cards, "test", None, {"term_blocks": 256}, 1_000)


def test_genesis_sorts_members_and_applies_parameters(tmp_path: Path) -> None:
    made_one = genesis_of(organization("b"), organization("a"), organization("c", with_node=False))
    assert [member.id for member in made_one.members] == ["a", "b", "c"]
    assert made_one.first_proposer == "a"
    assert made_one.parameters.term_blocks == 256
    path = tmp_path / "genesis.json"
    save_genesis(path, made_one)
    assert read_genesis(path).hash == made_one.hash


@pytest.mark.parametrize(
    ("chain_id", "proposer", "parameters"),
    [
        ("Not A Slug", None, {}),
        ("test", "nobody", {}),
        ("test", None, {"term_blocks": -1}),
        ("test", None, {"term_blocks": 0}),
    ],
)
def test_rejects_invalid_genesis_settings(
    chain_id: str, proposer: str | None, parameters: dict[str, int]
) -> None:
    with pytest.raises(OperatorError) as caught:
        make_genesis([organization().card(("h:1",))], chain_id, proposer, parameters, 1)
    assert number_of(caught) == "E013"


def test_genesis_rejects_duplicate_cards_or_no_nodes() -> None:
    one = organization()
    for cards in ([one, one], [organization("c", with_node=False)]):
        with pytest.raises(OperatorError) as caught:
            genesis_of(*cards)
        assert number_of(caught) == "E013"


def test_rejects_malformed_genesis_files_and_cards(tmp_path: Path) -> None:
    path = tmp_path / "genesis.json"
    with pytest.raises(OperatorError) as missing:
        read_genesis(path)
    assert number_of(missing) == "E006"
    assert "from a member" in missing.value.fix
    assert "genesis create" not in missing.value.fix, "that would found another network"
    save_genesis(path, genesis_of(organization()))
    text = path.read_text("utf-8")
    for broken in ("", "[]", "{", text.replace('"chain_id"', '"chain"'), "[" * 100_000):
        path.write_text(broken, "utf-8")
        with pytest.raises(OperatorError) as caught:
            read_genesis(path)
        assert number_of(caught) == "E006"
    card = tmp_path / "card.json"
    save_card(card, organization().card(("h:1",)))
    assert read_card(card).id == "hospital-a"
    card.write_text(card.read_text("utf-8").replace('"hospital"', '"hotel"'), "utf-8")
    with pytest.raises(OperatorError, match="role") as caught:
        read_card(card)
    assert number_of(caught) == "E013"


def test_malformed_card_raises_an_operator_error(tmp_path: Path) -> None:
    path = tmp_path / "card.json"
    path.write_bytes(b"\xff")
    with pytest.raises(OperatorError):
        read_card(path)
    assert not issubclass(OperatorError, InvalidMessage)
