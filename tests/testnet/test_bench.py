"""The measuring tools of the benchmark."""

from threading import active_count

import pytest

from testnet.bench.machine import VerificationMeter
from testnet.bench.resources import measure_resources


def test_meter_takes_a_sample_even_if_stopped_immediately_and_leaves_no_thread() -> None:
    threads = active_count()
    with VerificationMeter() as meter:
        assert active_count() == threads + 1
    assert active_count() == threads
    assert meter.us > 0


@pytest.mark.long
def test_benchmark_searches_find_what_the_reader_may_see() -> None:
    report = measure_resources(21 * 68, lambda _: None)
    names = [each["name"] for each in report["figures"]]
    assert f"all Observations, exact total ({20 * 37})" in names, "one patient has not consented"
    empty = [each for each in names if each.endswith("(0)")]
    assert empty == ["status:not=final with no matches (0)"]
    assert sum(each["aim"] == 50 for each in report["figures"]) == 8
