"""Makes an operator's first mistakes, and follows the advice that the commands print."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.operator.directory import Directory
from tests.network.harness import NODES, medlock, running
from tests.support.installation import init_options
from tests.support.settings import write

pytestmark = [pytest.mark.network, pytest.mark.slow]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The host and port of an API with TLS."""
    with running(tmp_path_factory.mktemp("tls") / "testnet", names=NODES[:1], tls=True) as network:
        port = network.base(NODES[0]).rpartition(":")[2]
        yield f"localhost:{port}"


@pytest.mark.parametrize(
    ("scheme", "cause"), [("http://", "expects TLS"), ("", "does not start with https://")]
)
def test_an_address_without_https_is_corrected(address: str, scheme: str, cause: str) -> None:
    error = medlock("status", "--api", scheme + address, exit_code=2).err
    assert cause in error
    assert "nothing is listening" not in error
    assert "token" not in error
    (advised,) = re.findall(r"use (https://[^\s,]+)", error)
    assert advised == f"https://{address}"
    assert "ready" in medlock("status", "--api", advised).out.decode()


def test_a_shortened_setting_is_completed(tmp_path: Path) -> None:
    node = Directory(tmp_path / "node")
    medlock("init", "--org", "a", "--role", "regulator", *init_options(node.path))
    write(node, "api", 'tls_cert = "x"')
    error = medlock("config", "validate", "--dir", node.path, exit_code=3).err
    assert "did you mean api.tls_certificate?" in error
