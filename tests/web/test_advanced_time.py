"""After time travel, the pages count from the network's time and raise no alarm."""

from collections.abc import Iterator
from datetime import timedelta

import pytest
from playwright.sync_api import expect

from tests.web.checks import loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import go, shows
from tests.web.staff import open_emergency

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    network = Consortium(tmp_path_factory.mktemp("advanced") / "testnet")
    network.up()
    try:
        network.local.advance_time(timedelta(days=30))
        yield network
    finally:
        network.down()


def test_an_emergency_ends_in_hours(consortium: Consortium, devices: Devices) -> None:
    patient, doctor = consortium.new_patient(), consortium.new_staff("clinician", "hospital-a")
    page = devices.open(doctor, f"clinician/read?patient={patient}")
    open_emergency(page, "Unconscious")
    page.reload()
    loaded(page)
    go(page, "Emergency access")
    shows(page, "ends automatically in 4 hours")
    expect(page.get_by_text("date is in the future")).to_have_count(0)
