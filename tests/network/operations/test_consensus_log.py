"""A node's log tells what the network did, and its status what waits for its member."""

import json

import pytest

from medlock import endpoints
from node.operator.software import VERSION
from tests.network.harness import ForkedNetwork

pytestmark = [pytest.mark.network, pytest.mark.slow]
A, B = "hospital-a", "hospital-b"


@pytest.fixture(scope="module")
def network():
    with ForkedNetwork(settings={"log.level": "debug"}) as network:
        yield network


def events(network, name, level):
    text = (network.path / name / "log" / "node.log").read_text()
    lines = [json.loads(line) for line in text.split("\n")[:-1]]
    return [line["event"] for line in lines if line["level"] == level]


def has_event(network, name, level, *parts):
    return any(all(part in event for part in parts) for event in events(network, name, level))


def test_the_first_line_names_the_node(network):
    address = network.node(A).api_url.removeprefix("http://")
    assert has_event(network, A, "info", "node is up", A, VERSION, address)


def test_a_proposal_warns_each_member_until_it_has_voted(network):
    def warned(name):
        warnings = network.client(name).get(endpoints.STATUS)["warnings"]
        return [warning["cause"] for warning in warnings if warning["code"] == "proposal.open"]

    propose = ("consortium", "parameters", "propose", "transfer_days=7", "--json")
    proposal = json.loads(network.run(*propose, user=f"{A}-administrator"))["proposal"]
    (cause,) = network.wait_until(lambda: warned(B))
    assert proposal in cause
    assert network.wait_until(lambda: has_event(network, B, "warning", proposal))
    network.run("consortium", "proposal", "vote", proposal, "against", user=f"{B}-administrator")
    assert network.wait_until(lambda: not warned(B))
    assert network.wait_until(lambda: warned("wholesaler"))


def test_a_primarys_crash_is_in_the_log(network):
    primary = network.client(A).get_json("/v1/consensus")["primary"]
    witness = B if primary == A else A
    assert has_event(network, witness, "info", f"connected to peer {primary}")
    network.kill(primary)
    network.new_patient(witness)
    height = network.wait_for_agreement(witness)
    assert has_event(network, witness, "info", f"lost peer {primary}")
    assert has_event(network, witness, "info", "changing to view", "with the primary", "because")
    assert has_event(network, witness, "debug", f"committed block {height} ")
