"""`medlock testnet env` gives a test in any language what it needs to use a network."""

import json
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from testnet.transcript import Shell
from tests.network.harness import NODES, Testnet, running
from tests.support import zygote

pytestmark = [pytest.mark.network, pytest.mark.slow]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("env") / "it's $a net", names=NODES[:2]) as network:
        yield network


def after_eval(network: Testnet, command: str, arguments: str = "") -> str:
    path = f"{zygote.program().parent}:{os.environ['PATH']}"
    variables = {"MEDLOCK_TESTNET": network.path.name, "TESTNET_HOSPITAL_B_TOKEN": "old"}
    shell = Shell(network.path.parent, path, variables)
    return shell.run(f'eval "$(medlock testnet env {arguments})"; {command}')


def test_parallel_runs_enroll_each_role_once(pair: Testnet) -> None:
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(lambda _: pair.testnet("env", "--json").document, range(2))
    assert first["nodes"] == second["nodes"]
    assert all(user["token"] for user in first["users"].values())
    listed = pair.run("principal", "list", "--as", "pharmacy-administrator", "--json").document
    kinds = sorted(each["kind"] for each in listed["staff"])
    assert kinds == ["administrator", "auditor", "clinician", "device", "service"]


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
@pytest.mark.parametrize(
    ("user", "url", "arguments"),
    [
        ("HOSPITAL_B_CLINICIAN", "HOSPITAL_B_FHIR_URL/Patient?family=Doe", ""),
        ("HOSPITAL_A", "HOSPITAL_A_EPCIS_URL/events", ""),
        ("REGULATOR", "HOSPITAL_B_API_URL/v1/status", "regulator --node hospital-b"),
    ],
)
def test_curl_can_use_the_variables(pair: Testnet, user: str, url: str, arguments: str) -> None:
    curl = f'curl -fsS -H "Authorization: Bearer $TESTNET_{user}_TOKEN" "$TESTNET_{url}"'
    assert json.loads(after_eval(pair, curl, arguments))


def test_commands_can_use_the_wallets_from_any_directory(pair: Testnet) -> None:
    command = (
        'cd /; MEDLOCK_PASSPHRASE_FILE="$TESTNET_PASSPHRASE_FILE" medlock status --json '
        '--api "$TESTNET_HOSPITAL_B_API_URL" --as "$TESTNET_HOSPITAL_B_WALLET"'
    )
    assert json.loads(after_eval(pair, command))["node"] == "hospital-b"


@pytest.mark.parametrize("arguments", [("nobody",), ("--node", "nobody")])
def test_unknown_names_are_errors(pair: Testnet, arguments: tuple[str, ...]) -> None:
    result = pair.testnet("env", *arguments, exit_code=2)
    assert "'nobody'" in result.err
    assert not result.out


def test_a_stopped_node_has_no_tokens(pair: Testnet) -> None:
    pair.testnet("env")
    pair.testnet("kill", "hospital-b")
    printed = after_eval(pair, 'echo "${TESTNET_HOSPITAL_B_TOKEN-unset}"')
    assert printed == "hospital-b is not running, so there are no tokens for it.\nunset\n"
    pair.down()
    assert "medlock testnet up" in after_eval(pair, "true")
    pair.up()
