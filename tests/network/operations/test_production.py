"""A production node does not start with development settings."""

from pathlib import Path

import pytest

from node.operator.config import SETTINGS, variable
from tests.network.harness import medlock

pytestmark = pytest.mark.network
VALUES = {
    "clock_offset_ms": "11000",
    "p2p.latency_ms": "20",
    "storage.quota_bytes": "1000000",
    "gateway.patient_wallets": '"wallets"',
}
SWITCHES = {setting.toml: name for name, setting in SETTINGS.items() if setting.development}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("production") / "node"
    medlock("init", "--org", "clinic", "--role", "clinic", "--dir", directory)
    return directory


def test_every_development_setting_is_tested() -> None:
    assert SWITCHES.keys() == VALUES.keys()


@pytest.mark.parametrize("switch", VALUES)
def test_rejects_a_development_setting_in_the_file(node: Path, switch: str, tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    table, _, key = switch.rpartition(".")
    config.write_text((f"[{table}]\n" if table else "") + f"{key} = {VALUES[switch]}\n")
    output = medlock("config", "validate", "--file", config, exit_code=3)
    assert "error[E005]" in output.err
    assert switch in output.err
    allowed = config.with_name("development.toml")
    allowed.write_text("development = true\n" + config.read_text())
    medlock("config", "validate", "--file", allowed)


@pytest.mark.parametrize("switch", VALUES)
def test_rejects_a_development_setting_in_the_environment(node: Path, switch: str) -> None:
    given = {variable(SWITCHES[switch]): VALUES[switch]}
    output = medlock("run", "--dir", node, exit_code=3, environ=given)
    assert "error[E005]" in output.err
    assert variable(SWITCHES[switch]) in output.err
