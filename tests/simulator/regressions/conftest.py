"""Each story is told several times; telling 0 is the plain one."""

import pytest

from tests.simulator.regressions.scripted_simulation import Perturbation


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "perturbation" in metafunc.fixturenames:
        variants = [Perturbation(seed) for seed in range(metafunc.config.getoption("--perturb"))]
        metafunc.parametrize("perturbation", variants, ids=str)
