"""A time without a UTC offset is read in a configured time zone, and never in the machine's."""

import json
import re
from pathlib import Path

import pytest

from medlock import LocalNetwork
from tests.cli.terminal import Terminal
from tests.gateway.hl7v2.messages import PID, frame, segment
from tests.upgrade.saved_feed import send

NO_ZONE = "AE (hl7v2.no_time_zone)"
NODE_ZONE = 'time_zone = "Europe/Berlin"'
SENDER_ZONE = 'time_zone = "America/New_York"'
CONFIG = """
{node}
gateway.patient_systems = ["urn:example:mrn"]
[hl7v2.senders.ward]
application = "WARD"
numbers = {{ HOSP = "urn:example:mrn" }}
{sender}
"""


@pytest.mark.parametrize(
    ("node", "sender", "sent", "admitted", "expected"),
    [
        (NODE_ZONE, "", "20240301100000", "202403010900", '"2024-03-01T09:00:00+01:00"'),
        ("", SENDER_ZONE, "20240301100000", "202403010900", '"2024-03-01T09:00:00-05:00"'),
        (NODE_ZONE, SENDER_ZONE, "20240301100000", "202403010900", '"2024-03-01T09:00:00-05:00"'),
        ("", "", "20240301100000+0200", "202403010900", '"2024-03-01T09:00:00+02:00"'),
        ("", "", "20240301100000", "202403010900+0200", NO_ZONE),
        ("", "", "20240301100000", "202403010900", NO_ZONE),
        ("", "", "", "202403010900", NO_ZONE),
        ("", "", "", "20240301", '"2024-03-01"'),
        ("", 'time_zone = "Mars"', "", "", "hl7v2.senders.ward.time_zone: expected the name of"),
    ],
)
def test_the_zone_of_a_time_without_an_offset(
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
    node: str,
    sender: str,
    sent: str,
    admitted: str,
    expected: str,
) -> None:
    (tmp_path / "node.toml").write_text(CONFIG.format(node=node, sender=sender))
    visit = segment("PV1", f2="I", f19="V1", f44=admitted)
    file = tmp_path / "admission.hl7"
    file.write_bytes(frame("ADT^A01", "EVN|A01|202403010930+0200", visit, at=sent))
    shown = Terminal(capsys).run("hl7", "convert", file, "--dir", tmp_path, "--sender", "ward")
    assert expected in shown.out + shown.err


def register(network: LocalNetwork, application: str, sent: str) -> str:
    return send(network, f"MSH|^~\\&|{application}||||{sent}||ADT^A28|1|P|2.5\r{PID}")


@pytest.mark.slow
@pytest.mark.network
def test_a_node_without_a_zone_starts_warns_and_rejects_only_such_times() -> None:
    settings = {"hl7v2.senders.laboratory.time_zone": "Europe/Berlin"}
    with LocalNetwork(1, settings=settings) as network:
        assert register(network, "ADMISSIONS", "20240301090000") == "AA"
        network.kill("hospital-a")
        config = network.path / "hospital-a" / "node.toml"
        config.write_text(re.sub(r"time_zone = .*", "", config.read_text(), count=1))
        network.restart("hospital-a")
        status = json.loads(network.run("status", "--json", user="hospital-a"))
        causes = {warning["code"]: warning["cause"] for warning in status["warnings"]}
        assert "admissions" in causes["gateway.time_zone"]
        assert "laboratory" not in causes["gateway.time_zone"]
        assert register(network, "ADMISSIONS", "20240301100000") == "AE hl7v2.no_time_zone"
        assert register(network, "ADMISSIONS", "20240301100000+0100") == "AA"
        assert register(network, "LABORATORY", "20240301100000") == "AA"
