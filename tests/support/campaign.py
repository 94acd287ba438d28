"""How much a test does that can be made as long as one likes.

Without the environment of `scripts/campaign` it is what the suite has time for.
"""

import os

from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

ROUNDS_VARIABLE = "CAMPAIGN_ROUNDS"
SEED_VARIABLE = "CAMPAIGN_SEED"
EXAMPLES_VARIABLE = "CAMPAIGN_EXAMPLES"


def rounds(in_the_suite: int) -> int:
    """How often to do it."""
    return int(os.environ.get(ROUNDS_VARIABLE, str(in_the_suite)))


def seed() -> int:
    """Where rng begins; the suite always begins in the same place."""
    return int(os.environ.get(SEED_VARIABLE, "1"))


def examples(in_the_suite: int) -> int:
    """How many inputs a fuzzing test tries."""
    return int(os.environ.get(EXAMPLES_VARIABLE, str(in_the_suite)))


def configure_hypothesis() -> None:
    """In the suite a test gets the same inputs on every machine, in a campaign many others."""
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


def budget(in_the_suite: int) -> settings:
    """Hypothesis' settings for a test that tries more inputs in a campaign."""
    return settings(max_examples=examples(in_the_suite), suppress_health_check=list(HealthCheck))


def machine(in_the_suite: int, steps: int) -> settings:
    """`budget` for a machine that takes so many steps. A story that fails is told by the suite as
    it was found, and comes again each time; a campaign takes the minutes to make it short."""
    phases = tuple(Phase) if EXAMPLES_VARIABLE in os.environ else (Phase.generate,)
    return settings(budget(in_the_suite), stateful_step_count=steps, phases=phases)
