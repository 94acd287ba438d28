"""Explanations for the rejection codes of the rules for identity changes."""

from collections.abc import Mapping
from typing import Final

from ledger.explanation import Explanation

RECOVERY_REJECTIONS: Final[Mapping[str, Explanation]] = frozendict(
    {
        "identity.denied": Explanation(
            "A patient concerned has denied access to the proposer or the approver of this "
            "identity change.",
            "Ask staff whom the patient has not denied to propose and approve the change.",
        ),
        "identity.exists": Explanation(
            "An identity change with this id already exists.",
            "Use a new random id.",
        ),
        "identity.expired": Explanation(
            "No privacy officer approved this identity change within 30 days.",
            "Verify the patient's identity again, and propose a new change.",
        ),
        "identity.needs_person": Explanation(
            "An admission feed cannot merge patients who have been separated.",
            "Ask a clinician or an administrator to propose the merge.",
        ),
        "identity.needs_regulator": Explanation(
            "A patient concerned has denied access to the hospital, so its privacy officers "
            "cannot approve this identity change.",
            "Ask a regulator's privacy officer to approve. If the change was already approved, "
            "propose it again first.",
        ),
        "identity.needs_second_person": Explanation(
            "Someone has already asked to withdraw these first keys. That takes two people, and "
            "one of them must be a privacy officer.",
            "Ask a privacy officer to cancel the change too or, if you are one, a clinician or an "
            "administrator of the hospital.",
        ),
        "identity.not_approver": Explanation(
            "Only a privacy officer (an auditor) with a wallet, of the patient's hospital or of a "
            "regulator, can approve an identity change.",
            "Ask such an officer to approve. The proposer cannot approve their own change.",
        ),
        "identity.not_due": Explanation(
            "The identity change is not approved yet, or the waiting period in which the patient "
            "can object has not ended.",
            "Wait. The hospital's gateway completes an approved change automatically. For a join, "
            "ask the patient to agree with each of their cards.",
        ),
        "identity.not_hospital": Explanation(
            "Only an administrator, clinician or gateway of the hospital that registered the "
            "patients can change their keys, or merge, separate or join them.",
            "Refer the patient to that hospital.",
        ),
        "identity.not_independent": Explanation(
            "Only a privacy officer (an auditor) of a regulator or of another treating "
            "organization can overrule an objection.",
            "Ask one of these auditors to review the case.",
        ),
        "identity.not_objected": Explanation(
            "This identity change has no active objection.",
            "Check the id and the status of the change.",
        ),
        "identity.not_party": Explanation(
            "Only the patients concerned and their guardians can object to an identity change. "
            "Only a privacy officer or the proposer can withdraw it. First keys that already work "
            "need an officer and a clinician or administrator of the hospital.",
            "Ask one of these people to cancel the change.",
        ),
        "identity.not_pending": Explanation(
            "No identity change with this id is waiting for this step.",
            "Check the id and the status of the change.",
        ),
        "identity.not_proposer": Explanation(
            "A clinician or an administrator of the hospital must propose an identity change. "
            "Only the gateway can send it on their behalf.",
            "Name yourself as the actor or, as the gateway, the person who asked.",
        ),
        "identity.objected": Explanation(
            "The patient has objected to an identity change of this kind, and the objection "
            "has not been overruled.",
            "Ask the patient to co-sign, or an outside privacy officer to overrule the objection.",
        ),
        "identity.overruled": Explanation(
            "A privacy officer has overruled an earlier objection to this identity change.",
            "Take proof of your identity to the hospital, which can still withdraw the change.",
        ),
        "identity.provisional": Explanation(
            "Until their waiting period ends, a patient's first keys cover only the records of "
            "the hospital that issued them.",
            "Wait until the period ends. Until then, request erasures one record at a time.",
        ),
        "identity.too_many_consents": Explanation(
            "The patient has more than 80 active consents, which is too many to copy the denials "
            "along with the moved records.",
            "Ask the patient to revoke the consents that they no longer need.",
        ),
        "identity.too_many_grants": Explanation(
            "A patient can have 32 consents and proxies during the waiting period of their first "
            "keys.",
            "Revoke a consent that is no longer needed, or wait until that period has ended.",
        ),
        "identity.unconfirmed": Explanation(
            "An admission feed merged this patient with another, and the merge is not confirmed "
            "yet.",
            "Ask a privacy officer to approve each merge, and then let the waiting period pass.",
        ),
        "identity.void": Explanation(
            "Since this identity change was proposed, its proposer, its approver or their "
            "organization was suspended or blocked, or a patient was merged.",
            "Withdraw the change, and propose it again.",
        ),
        "key.not_present": Explanation(
            "The category key is not sealed to the patient's current encryption key.",
            "Fetch the patient's current key and the time it changed, and seal to that key.",
        ),
        "patient.has_keys": Explanation(
            "The patient already has keys, under this id or a linked one.",
            "Ask the patient. If the keys are lost, start a recovery with medlock recovery open.",
        ),
        "patient.has_no_keys": Explanation(
            "The patient has no keys, so there is nothing to recover.",
            "Set up their first keys with medlock patient activate.",
        ),
        "patient.join_not_permitted": Explanation(
            "The card's owner does not permit the proposer to read for treatment, or their first "
            "keys are still provisional.",
            "Ask the patient for access, and propose the join once they have permitted it.",
        ),
        "patient.joined": Explanation(
            "This change conflicts with a join. A joined id belongs to one card, gets no first "
            "keys, and cannot be merged with an id whose keys have not signed that join.",
            "Use the card. To undo the join, separate the card's id from the joined id, without "
            "records.",
        ),
        "patient.merge_loses_keys": Explanation(
            (
                "The patient id being merged has keys but the one that would remain has none, so "
                "the patient's device could not open new records."
            ),
            "Merge the patients in the opposite direction.",
        ),
        "record.move_not_logged": Explanation(
            "The cited access is not a read of this record by the person who proposed the "
            "separation or join.",
            "Log that read first, and cite it.",
        ),
        "record.not_readable": Explanation(
            "The person who proposes a separation or join must be permitted to read each record "
            "that it moves.",
            "Ask a clinician who may read these records to propose the change.",
        ),
        "record.not_separated": Explanation(
            "No completed separation or join assigns this record to that patient.",
            "Propose a separation that lists the record, and wait until it is complete.",
        ),
    }
)
