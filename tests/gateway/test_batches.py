"""Tests that the gateway's transaction batches fit the lowest limits that a vote can set."""

import pkgutil
from importlib import import_module

import gateway
from chain.genesis import PARAMETER_RANGES
from ledger.rules import RULES
from ledger.schema.record import CategoryRotate, KeyGrant
from ledger.schema.recovery import KeyReseal
from ledger.schema.succession import KeyInherited

LOWEST = {name: each.lowest for name, each in PARAMETER_RANGES.items()}


def test_every_fixed_batch_is_within_the_lowest_limits() -> None:
    modules = pkgutil.walk_packages(gateway.__path__, "gateway.")
    sizes = {
        name: value
        for module in modules
        for name, value in vars(import_module(module.name)).items()
        if name.startswith("TRANSACTION_") and name.endswith("_MAX")
    }
    assert 2 * sizes.pop("TRANSACTION_BYTES_MAX") <= LOWEST["transaction_bytes_max"]
    assert len(sizes) >= 4
    assert max(sizes.values()) <= min(LOWEST["actions_max"], LOWEST["attachments_max"])
    weight = max(RULES[kind].weight for kind in (CategoryRotate, KeyGrant, KeyReseal, KeyInherited))
    assert weight * max(sizes.values()) <= LOWEST["transaction_weight_max"]
