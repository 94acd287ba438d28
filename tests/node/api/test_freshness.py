"""Which answers a node holds back while it may lack blocks."""

from types import SimpleNamespace

import pytest

from chain.errors import InvalidMessage, Rejected
from gateway.http.routes import GATEWAY_ROUTES
from node.api.server.app import ROUTES
from node.api.server.freshness import OPERATORS_PATHS, doubted, serves_data
from node.api.server.problems import Problem, not_found
from node.backend import Busy
from node.health.condition import Reason

JUDGMENTS = (
    Rejected("consent.unknown"),
    not_found("record", "path.id"),
    Problem(403, "access.denied", ""),
    Problem(409, "record.exists", ""),
    Problem(412, "version.conflict", ""),
    Problem(401, "auth.not_verified", ""),
    InvalidMessage("transaction.unknown_sender"),
    InvalidMessage("transaction.expired"),
)
OTHER_ERRORS = (
    InvalidMessage("codec.wrong_type"),
    Problem(401, "auth.token", ""),
    Problem(403, "auth.scope", ""),
    Problem(403, "search.no_person", ""),
    Problem(422, "fhir.code_invalid", ""),
    Problem(410, "record.erased", ""),
    Problem(413, "http.body_too_large", ""),
    Busy("mempool.full", ""),
    KeyError("a defect"),
)
NODES = {
    # Its freshness when the request began, its reasons now, and the code that replaces a judgment.
    "current": ("current", (), None),
    "abstaining": ("current", ("votes.lost",), None),
    "cut off": ("behind", ("quorum.out_of_reach",), "node.behind"),
    "cut off meanwhile": ("current", ("quorum.out_of_reach",), "node.behind"),
    "caught up meanwhile": ("behind", (), "node.behind"),
    "recovering": ("recovering", ("chain.recovering",), "node.behind"),
    "wrong clock": ("current", ("clock.differs",), "node.wrong_clock"),
}


@pytest.mark.parametrize("node", NODES)
def test_only_judgments_of_a_doubtful_node_become_retries(node):
    began, codes, replacement = NODES[node]
    backend = SimpleNamespace(reasons=lambda: [Reason(code, "", "") for code in codes])
    for error in OTHER_ERRORS:
        assert doubted(error, backend, began) is error
    for error in JUDGMENTS:
        answer = doubted(error, backend, began)
        if replacement is None:
            assert answer is error
        else:
            assert (answer.status, answer.code, answer.retry_after_s) == (503, replacement, 1)
            assert error.code in answer.cause


def test_a_recovering_node_serves_nothing_about_patients_or_goods():
    routes = [route for route in (*ROUTES, *GATEWAY_ROUTES) if not route.access.public]
    served = {route.path for route in routes if not serves_data(route.path, route.access)}
    assert served == {
        *("/metrics", "/v1/activity", "/v1/consensus", "/v1/evidence", "/v1/peers"),
        *("/v1/readiness", "/v1/status"),
        *("/v1/dev/clock", "/v1/dev/faults", "/v1/replicas", "/v1/replicas/remove"),
        *("/v1/blocks", "/v1/blocks/{block}", "/v1/chain", "/v1/genesis", "/v1/history/{height}"),
        *("/v1/members", "/v1/time", "/v1/time/proof"),
    }
    assert all(any(path.startswith(prefix) for path in served) for prefix in OPERATORS_PATHS)
