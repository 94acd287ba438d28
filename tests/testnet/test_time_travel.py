"""A test network's clocks move forward together, and sign-in keeps the real time."""

import json
import re
import subprocess
import urllib.request
from datetime import timedelta

import pytest

from chain.types import DAY_MS
from client.api import now_ms
from medlock import AccessDenied, MedlockError, Provision, endpoints
from node.operator.advanced_time import advanced_path
from testnet import clocks
from testnet.goods import events
from testnet.state import load_testnet
from tests.network.harness import ForkedNetwork

pytestmark = [pytest.mark.network, pytest.mark.slow]
A, B, W = "hospital-a", "hospital-b", "wholesaler"


@pytest.fixture(scope="module")
def shared():
    with ForkedNetwork() as network:
        yield network


@pytest.fixture
def network(shared):
    shared.reset()
    return shared


def advanced_ms(network):
    return clocks.advanced_ms(load_testnet(network.path))


def block_ms(network, name=A):
    return network.client(name).get(endpoints.TIME).timestamp_ms


def test_a_consent_expires_and_everything_else_goes_on(network):
    patient = network.new_patient()
    condition = {"resourceType": "Condition", "subject": {"reference": patient.reference}}
    record = network.client(A).write_record(condition)
    terms = Provision(valid_until_ms=block_ms(network) + 30 * DAY_MS)
    network.client(patient).grant_consent(B, terms)
    reader, token = network.client(f"{B}-clinician"), network.token(A)
    network.advance_time(timedelta(days=29))
    assert reader.read_record(record.id).resource["resourceType"] == "Condition"

    before_ms = block_ms(network)
    printed = json.loads(network.run("testnet", "advance", "2d", "--json"))
    assert printed["advanced_ms"] == advanced_ms(network)
    assert min(block_ms(network, name) for name in network.names) >= before_ms + 2 * DAY_MS
    with pytest.raises(AccessDenied):
        reader.read_record(record.id)
    url = f"{network.node(A).fhir_url}/{patient.reference}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        assert response.status == 200
    network.client(patient).grant_consent(B)
    network.wait_for_agreement()
    assert reader.read_record(record.id).resource["resourceType"] == "Condition"
    for name in network.names:
        status = network.client(name).get(endpoints.STATUS)
        assert status["reasons"] == []
        assert "chain.ahead" not in str(status["warnings"])


def test_the_time_survives_a_restart_and_a_long_pause(network):
    network.advance_time(3_600)
    patient = network.new_patient()
    network.kill(*network.names)
    # The same as a day without nodes, after which a client's transactions would arrive expired.
    later_ms = advanced_ms(network) + DAY_MS
    for name in network.names:
        advanced_path(load_testnet(network.path).directory(name)).write_text(str(later_ms))
    earliest_ms = now_ms() + later_ms
    network.restart(*network.names)
    network.heal()
    network.wait_until(lambda: block_ms(network) >= earliest_ms)
    assert network.client(patient).grant_consent(B).id


def test_a_count_is_dated_by_the_networks_time(network):
    gtin = "09521141101018"
    network.run("supply", "product", "register", gtin, user="manufacturer-administrator")
    network.advance_time(timedelta(days=2))
    earliest_ms = block_ms(network)
    lot = f"01/{gtin}/10/L1"
    made = events.making("manufacturer", lot, "5", "", "2090-01-01", earliest_ms)
    file = network.path / "made.json"
    file.write_text(json.dumps(events.document([made], earliest_ms)))
    network.run("supply", "capture", file, user="manufacturer")
    network.run("supply", "count", lot, 3, user="manufacturer")
    trace = network.run("supply", "trace", lot, "--json", user="manufacturer")
    times = re.findall(r'"event_time_ms": ?(\d+)', trace)
    assert len(times) >= 2
    assert min(map(int, times)) >= earliest_ms


@pytest.mark.parametrize(
    ("duration", "cause"),
    [
        (-1, "cannot advance the clocks by -1"),
        (timedelta(0), "cannot advance"),
        ("4h", "cannot advance the clocks by '4h'"),
        (float("nan"), "cannot advance"),
        (timedelta(days=40_000), "more than 36,500 days"),
    ],
)
def test_a_bad_duration_changes_nothing(network, duration, cause):
    before_ms = advanced_ms(network)
    with pytest.raises(MedlockError, match=cause):
        network.advance_time(duration)
    assert advanced_ms(network) == before_ms


def test_no_clock_moves_unless_all_can(network):
    def refusal(duration):
        with pytest.raises(subprocess.CalledProcessError) as failure:
            network.run("testnet", "advance", duration)
        return failure.value.stderr

    before_ms = advanced_ms(network)
    for duration in ("-4d", "-1h", "0s", "4"):
        assert "must be a positive duration" in refusal(duration)
    network.partition([A, B])
    assert "cannot reach a quorum" in refusal("4h")
    network.heal()
    network.kill(W)
    assert f"{W} is stopped" in refusal("4h")
    assert advanced_ms(network) == before_ms


def test_a_single_node_advances_without_a_warning(caplog):
    with ForkedNetwork(1) as network:
        network.advance_time(timedelta(days=400))
        assert block_ms(network) > now_ms() + 399 * DAY_MS
        assert network.client(network.new_patient()).grant_consent(A).id
    assert "hours ahead" not in caplog.text
