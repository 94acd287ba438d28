"""Sizes of the tests that `scripts/campaign` runs for longer. The suite uses the small defaults."""

import os
from collections.abc import Sequence

from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

ROUNDS_VARIABLE = "CAMPAIGN_ROUNDS"
SEED_VARIABLE = "CAMPAIGN_SEED"
EXAMPLES_VARIABLE = "CAMPAIGN_EXAMPLES"


def rounds(default: int) -> int:
    """Returns the number of rounds to run."""
    return int(os.environ.get(ROUNDS_VARIABLE, str(default)))


def sample[T](cases: Sequence[T], step: int) -> Sequence[T]:
    """Returns every `step`th case in the suite, and all cases in a campaign."""
    if ROUNDS_VARIABLE in os.environ:
        return cases
    return cases[::step]


def seed() -> int:
    """Returns the campaign's seed, which is always 1 in the suite."""
    return int(os.environ.get(SEED_VARIABLE, "1"))


def examples(default: int) -> int:
    """Returns the number of inputs for a fuzzing test."""
    return int(os.environ.get(EXAMPLES_VARIABLE, str(default)))


def configure_hypothesis() -> None:
    """Makes Hypothesis generate the same inputs on every machine, except in a campaign."""
    is_suite = EXAMPLES_VARIABLE not in os.environ
    settings.register_profile(
        "medlock",
        deadline=None,
        derandomize=is_suite,
        database=None,
        print_blob=True,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("medlock")
    if is_suite:
        # Hypothesis also draws the literals of all modules imported so far, so inputs would depend
        # on which tests a process ran before. It has no setting for this.
        vars(providers)["_get_local_constants"] = Constants


def budget(default: int) -> settings:
    """Returns Hypothesis settings for a test that tries more inputs in a campaign."""
    return settings(max_examples=examples(default), suppress_health_check=list(HealthCheck))


def machine(default: int, steps: int) -> settings:
    """Returns `budget` for a state machine. Only a campaign takes the minutes to shrink a failure;
    the suite reports it as found, and reproduces it on every run."""
    phases = tuple(Phase) if EXAMPLES_VARIABLE in os.environ else (Phase.generate,)
    return settings(budget(default), stateful_step_count=steps, phases=phases)
