"""Explanations for the rejection codes of the rules for patients' keys."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

RECOVERY_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "key.not_present": Explanation(
            "The category key is not sealed to the patient's current encryption key.",
            "Fetch the patient's current key and the time it changed, and seal to that key.",
        ),
        "patient.has_keys": Explanation(
            "The patient already has keys.",
            "If the keys are lost, start a recovery with medlock recovery open.",
        ),
        "patient.has_no_keys": Explanation(
            "The patient has never had keys, so there is nothing to recover.",
            "Set up their first keys with medlock patient activate.",
        ),
        "patient.incomplete_keys": Explanation(
            "A patient must be registered with both keys or with none.",
            "Provide both the signing key and the encryption key, or neither.",
        ),
        "patient.merge_loses_keys": Explanation(
            (
                "The patient id being merged has keys but the one that would remain has none, so "
                "the patient's device could not open new records."
            ),
            "Merge the patients in the opposite direction.",
        ),
        "recovery.not_due": Explanation(
            "The waiting period, during which the patient can object to the new keys, has not "
            "ended.",
            "Wait. The hospital's gateway completes the recovery automatically.",
        ),
        "recovery.not_hospital": Explanation(
            (
                "Only an administrator, clinician or service of the hospital that registered the "
                "patient can set the patient's keys."
            ),
            "Refer the patient to that hospital.",
        ),
        "recovery.not_judge": Explanation(
            (
                "Only a privacy officer (an auditor) of a regulator or of another treating "
                "organization can overrule an objection to a key recovery."
            ),
            "Ask one of these auditors to review the case.",
        ),
        "recovery.not_objected": Explanation(
            "No one has objected to the patient's latest recovery.",
            "Check the recovery's status with medlock recovery show.",
        ),
        "recovery.not_party": Explanation(
            "Only the patient, their guardians and their hospital can cancel a recovery.",
            "Send the transaction as the patient, a guardian or the hospital.",
        ),
        "recovery.not_waiting": Explanation(
            "This patient has no pending recovery.", "Check the status with medlock recovery show."
        ),
        "recovery.objection_final": Explanation(
            "The objection to the key recovery is at least 30 days old and can no longer be "
            "overruled.",
            "Ask the hospital to verify the patient's identity again and open a new recovery.",
        ),
        "recovery.other_keys": Explanation(
            "The patient's latest recovery is for different keys.",
            "Review the latest recovery with medlock recovery show before you sign.",
        ),
        "recovery.overruled": Explanation(
            "A privacy officer has overruled an earlier objection to this recovery.",
            "Take proof of your identity to the hospital, which can still withdraw the recovery.",
        ),
    }
)
