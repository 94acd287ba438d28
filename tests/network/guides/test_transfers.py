"""Runs the guide to transfers and consent at the desk against real nodes."""

import sysconfig

import pytest

from testnet.transcript import console_blocks
from tests.network.transcript import ROOT, document_shell

pytestmark = [pytest.mark.network, pytest.mark.long]
BLOCKS = console_blocks((ROOT / "docs" / "transfers.md").read_text("utf-8"))


@pytest.mark.guarantee("G16")
def test_hospital_b_reads_the_chart_of_a_patient_without_keys(tmp_path):
    with document_shell(BLOCKS, tmp_path, tls=False) as shell:
        for block in BLOCKS[1:-1]:
            shell.check(block)
        assert "denied" in shell.run("medlock record get $OBSERVATION --as doctor-b")
        transfer = "medlock patient transfer $PATIENT --as doctor-a --to"
        assert "--reason must be" in shell.run(f"{transfer} hospital-b --reason ' '")
        assert "another hospital or clinic" in shell.run(f"{transfer} nobody --reason Stroke")
        assert "at most transfer_days" in shell.run(f"{transfer} hospital-b --reason x --days 15")
        assert "may read" in shell.run(f"{transfer} hospital-b --reason Stroke --days 14")
        token = shell.run("medlock wallet token --as doctor-b").strip()
        url = f"{shell.testnet.node('hospital-b').fhir_url}/Patient/$PATIENT/\\$everything"
        chart = shell.run(f'curl -sS -H "Authorization: Bearer {token}" "{url}"')
        for kind in ("Patient", "Encounter", "Condition", "Observation", "MedicationRequest"):
            assert f'"resourceType":"{kind}"' in chart
        changed = "medlock access decide $REQUEST --permit --days 1 --as auditor-a"
        assert "only on its own terms" in shell.run(changed)


def test_an_allergy_reaches_the_receivers_own_chart(tmp_path):
    blocks = console_blocks(
        (ROOT / "docs" / "reference" / "transfer-tutorial.md").read_text("utf-8")
    )
    with document_shell(blocks, tmp_path, tls=False) as shell:
        shell.path += f":{sysconfig.get_path('scripts')}"  # It has mllp_send.
        for block in blocks[1:-1]:
            shell.check(block)
        assert shell.variables["OTHER"] == shell.variables["PATIENT"]
