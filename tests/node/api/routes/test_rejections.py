"""Which rejected events in blocks of rules version 1 are published as attempts."""

import pytest

from chain.block import Result
from node.api.alerts.rejections import UNANNOUNCED, rejection_in
from tests.ledger.supply.harness import TAG, groups, pack
from tests.supply.view.telling import BAG, action_of

DOSE = {"step": "dispensing", "tag": TAG}
RECEIPT = {"step": "receiving"}


@pytest.mark.parametrize(
    ("code", "item", "fields", "kind"),
    [
        ("unknown_item", pack("A"), DOSE, "rejected.counterfeit"),
        ("unknown_item", BAG, DOSE, None),
        ("unknown_item", pack("A"), DOSE | {"may_wait": True}, None),
        ("unknown_item", pack("A"), {"step": "inspecting"}, None),
        ("unknown_item", pack("A"), RECEIPT | {"vouched": True, "awaits_sale": True}, None),
        ("recalled", pack("A"), DOSE | {"may_wait": True}, "rejected.held"),
        ("not_in_transit", pack("A"), RECEIPT, UNANNOUNCED),
        ("not_in_transit", pack("A"), RECEIPT | {"disposition": "returned"}, None),
        ("event_exists", pack("A"), DOSE, None),
    ],
)
def test_a_rejection_is_published_only_if_it_suggests_fraud(code, item, fields, kind):
    action = action_of("object", "OBSERVE", items=groups([item]), event_time_ms=0, **fields)
    rejection = rejection_in({1: action}, Result(f"supply.{code}", "actions[1].items[0].names[0]"))
    if kind is None:
        assert rejection is None
    else:
        assert rejection == (kind, (item,), action)
