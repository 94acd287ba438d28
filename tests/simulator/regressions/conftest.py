"""Runs each regression test once per variant. Variant 0 is unperturbed."""

import pytest

from tests.simulator.regressions.scripted_simulation import Perturbation


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "perturbation" in metafunc.fixturenames:
        variants = [Perturbation(seed) for seed in range(metafunc.config.getoption("--perturb"))]
        metafunc.parametrize("perturbation", variants, ids=str)
