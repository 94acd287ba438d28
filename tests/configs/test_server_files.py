"""Checks the alert rules, the systemd unit and the container files, with the real tools if any."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from node.operator.config import OTHER_VARIABLES, load_file
from node.operator.errors import Exit
from tests.support.programs import require_program

CONFIGS = Path(__file__).parents[2] / "configs"
RULE_TESTS = Path(__file__).with_name("alerts_test.yml")
UNIT = CONFIGS / "medlock.service"


def output_of(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_every_alert_has_a_rule_test() -> None:
    alerts = set(re.findall(r"- alert: (\w+)", (CONFIGS / "alerts.yml").read_text()))
    assert alerts
    assert set(re.findall(r'alertname="(\w+)"', RULE_TESTS.read_text())) == alerts


@pytest.mark.long
def test_each_alert_is_silent_and_then_fires() -> None:
    promtool = require_program("promtool", "prometheus")
    assert "SUCCESS" in output_of(promtool, "test", "rules", RULE_TESTS)


@pytest.mark.long
def test_unit_is_valid_and_confined(tmp_path: Path) -> None:
    analyze = require_program("systemd-analyze", "systemd")
    # The check requires that the program exists.
    installed = tmp_path / UNIT.name
    installed.write_text(UNIT.read_text().replace("/opt/medlock/bin/medlock", sys.executable))
    assert UNIT.name not in output_of(analyze, "verify", installed), "a setting would be ignored"
    report = output_of(analyze, "security", "--offline=true", UNIT)
    (exposure,) = re.findall(r"exposure level for medlock.service: ([\d.]+)", report)
    assert float(exposure) <= 2.0


def test_unit_does_not_restart_a_node_that_needs_its_operator() -> None:
    (codes,) = re.findall(r"(?m)^RestartPreventExitStatus=(.*)", UNIT.read_text())
    assert set(map(int, codes.split())) == {Exit.USAGE, Exit.CONFIG, Exit.INTEGRITY}


def test_container_is_not_root_and_keeps_the_node_in_its_only_volume() -> None:
    text = (CONFIGS / "Containerfile").read_text()
    (user,) = re.findall(r"(?m)^USER (\d+):", text)
    (volume,) = re.findall(r"(?m)^VOLUME (.*)", text)
    variables = dict(re.findall(r"(MEDLOCK_\w+)=(\S+)", text))
    assert int(user) > 0
    assert Path(variables["MEDLOCK_DIR"]).parent == Path(volume)
    assert variables.keys() <= OTHER_VARIABLES, "a node rejects unknown variables"


@pytest.mark.long
def test_compose_file_is_valid_and_configures_the_node() -> None:
    compose = shutil.which("docker-compose")
    if compose is None:
        pytest.skip("docker-compose is missing: micromamba install -c conda-forge docker-compose")
    production = CONFIGS / "production"
    printed = output_of(compose, "-f", production / "compose.yaml", "config", "--format", "json")
    services = json.loads(printed)["services"]
    node, database = services["node"], services["database"]
    config = load_file(production / "node.toml", {}, node["environment"]).config
    (secret,) = node["secrets"]
    assert config.keys_passphrase_file == Path("/run/secrets", secret["target"])
    mounts = {volume["source"]: volume["target"] for volume in node["volumes"]}
    assert f"\nVOLUME {mounts['node']}\n" in (CONFIGS / "Containerfile").read_text()
    assert config.gateway_database.whole.endswith(f"?host={mounts['socket']}")
    assert database["network_mode"] == "none", "it trusts everyone who can connect"
