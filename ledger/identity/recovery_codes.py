"""Every code that the rules for patients' keys refuse with; see `ledger.codes`."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

RECOVERY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "key.not_present": Explanation(
            "The category key is not sealed to the encryption key that the patient has now.",
            "Read the patient's key and the time of its change again, and seal to that key.",
        ),
        "patient.has_keys": Explanation(
            "The patient has keys already.",
            "If they have lost them, open a recovery: medlock recovery open.",
        ),
        "patient.has_no_keys": Explanation(
            "The patient has never had keys, so there is nothing to recover.",
            "Give them their first keys: medlock patient activate.",
        ),
        "patient.incomplete_keys": Explanation(
            "A patient is registered with both keys, or with none.",
            "Name the signing key and the encryption key, or neither.",
        ),
        "patient.merge_loses_keys": Explanation(
            "The id that would be replaced has keys and the other has none, so the patient's "
            "device would open no new records.",
            "Merge the other way round.",
        ),
        "recovery.not_due": Explanation(
            "The waiting time, in which the patient can object, is not over.",
            "Wait; the hospital's gateway completes the recovery when it is due.",
        ),
        "recovery.not_hospital": Explanation(
            "Only an administrator, clinician or service of the hospital that registered the "
            "patient can give them keys.",
            "Send the patient to that hospital.",
        ),
        "recovery.not_judge": Explanation(
            "An objection is overruled by a privacy officer (an auditor) of a regulator, or of "
            "another organization that treats patients.",
            "Have one of them check the case and sign.",
        ),
        "recovery.not_objected": Explanation(
            "Nobody has objected to the patient's latest recovery.",
            "See where it stands: medlock recovery show.",
        ),
        "recovery.not_party": Explanation(
            "Only the patient, their guardians and their hospital can cancel a recovery.",
            "Have one of them sign.",
        ),
        "recovery.not_waiting": Explanation(
            "No recovery of this patient is waiting.",
            "See where it stands: medlock recovery show.",
        ),
        "recovery.objection_final": Explanation(
            "The objection was made 30 days ago or more, and can no longer be overruled.",
            "Have the hospital check the patient's identity again, and open a new recovery.",
        ),
        "recovery.other_keys": Explanation(
            "The patient's latest recovery is for other keys.",
            "Check the new one before you sign: medlock recovery show.",
        ),
        "recovery.overruled": Explanation(
            "A privacy officer has overruled an earlier objection to this recovery.",
            "Go to the hospital with proof of your identity; it can still withdraw the recovery.",
        ),
    }
)
