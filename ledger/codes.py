"""Every code that a transaction can be refused with: the rule in a sentence, and what to do.

Results on the chain carry the code and the field only; these sentences are for people.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation
from ledger.governance.codes import GOVERNANCE_REJECTIONS
from ledger.identity.recovery_codes import RECOVERY_REJECTIONS
from ledger.supply.codes import SUPPLY_REJECTIONS
from ledger.supply.quality.codes import QUALITY_REJECTIONS

_RECORDS_AND_CARE: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "access.basis_not_in_force": Explanation(
            "The cited basis does not permit this access now.",
            "GET /v1/patients/{id}/decision explains why. Cite a basis that is in force, or ask "
            "the patient for consent.",
        ),
        "access.consent_not_fitting": Explanation(
            "An answer that permits a request must name a consent of this patient for the "
            "requester that is in force and permits; a denial names none.",
            "Grant the consent first; the same transaction can do both.",
        ),
        "access.decided_already": Explanation(
            "The patient has already answered this request.",
            "To withdraw a permission, revoke the consent; to grant one, grant a consent.",
        ),
        "access.disputed_already": Explanation(
            "This access is already disputed.",
            "Wait for the privacy officer's answer.",
        ),
        "access.exists": Explanation(
            "A request or an access with this id already exists.",
            "Generate a new random id.",
        ),
        "access.local_log_broken": Explanation(
            "A deferred access does not continue the organization's local log as the chain knows "
            "it.",
            "Check the local log for changes, and commit its lines in order without omitting any.",
        ),
        "access.not_deferrable": Explanation(
            "Without a quorum, an organization can read only its own records and those opened by "
            "an emergency.",
            "Wait for a quorum and log the access before you read.",
        ),
        "access.not_disputed": Explanation(
            "This access is not disputed.",
            "Check the id of the access.",
        ),
        "access.not_reader": Explanation(
            "Clinicians and services read for their organization, and a service can sign for its "
            "colleagues; patients and proxies read for themselves.",
            "Have the reader sign, or a service of the same organization.",
        ),
        "access.not_resolver": Explanation(
            "A dispute is resolved by a privacy officer (an auditor) of the patient's hospital or "
            "of a regulator. If that hospital made the access, an auditor of another one can "
            "resolve it too.",
            "Have one of them sign.",
        ),
        "access.reader_suspended": Explanation(
            "The reader, or the reader's organization, is suspended.",
            "Wait until the members lift the suspension.",
        ),
        "access.resolved_already": Explanation(
            "This dispute is already resolved.",
            "Read the answer.",
        ),
        "access.unknown": Explanation(
            "No request and no logged access has this id.",
            "Check the id. A logged access has its final id only after it is committed.",
        ),
        "approval.key_not_valid": Explanation(
            "An approval was made with a key that is not valid for its principal at this block.",
            "Have the principal co-sign with a valid key.",
        ),
        "approval.missing": Explanation(
            "The holder of a new key, and a proxy who is appointed, must co-sign the transaction.",
            "Add an approval under that principal's id; for a new key, made with that key.",
        ),
        "approval.unknown_principal": Explanation(
            "An approval names a principal that is not enrolled.",
            "Remove the approval, or enrol the principal first.",
        ),
        "attachment.erased": Explanation(
            "The attachment was erased, and its hash cannot be used again.",
            "If the content may still be written, seal it again.",
        ),
        "careplan.exists": Explanation(
            "A care plan with this id already exists.",
            "Revise that plan, or generate a new random id.",
        ),
        "careplan.not_accepted": Explanation(
            "Goals can be reported only after the patient has accepted the current version of the "
            "plan.",
            "Wait for the patient's answer.",
        ),
        "careplan.not_author": Explanation(
            "Only the organization that proposed a care plan can revise it.",
            "Propose a plan of your own.",
        ),
        "careplan.not_clinician": Explanation(
            "Only clinicians propose and revise care plans.",
            "Have a clinician sign.",
        ),
        "careplan.unknown": Explanation(
            "No care plan has this id.",
            "Check the id, or propose the plan first.",
        ),
        "careplan.version_out_of_order": Explanation(
            "A revision must have the number of the current version plus one, and an answer must "
            "name the current version.",
            "Read the current version, check what changed, and submit again.",
        ),
        "category.already_open": Explanation(
            "The author has already opened this category for this owner.",
            "Use its current epoch, or a new category id.",
        ),
        "category.epoch_not_current": Explanation(
            "The content is sealed under an epoch of the category key that has ended.",
            "Read the current epoch, or start a new one if it has ended; seal the content "
            "under its key and submit again.",
        ),
        "category.epoch_out_of_order": Explanation(
            "A new epoch must have the number of the current one plus one.",
            "Read the current epoch and submit again.",
        ),
        "category.not_author": Explanation(
            "Only staff of an organization, or patients for themselves, can open and rotate "
            "categories.",
            "Have one of them sign.",
        ),
        "category.not_open": Explanation(
            "The author has not opened this category for this owner.",
            "Open it with category.open first; the same transaction can do both.",
        ),
        "consent.exists": Explanation(
            "A consent with this id already exists.",
            "Generate a new random id.",
        ),
        "consent.grantee_unknown": Explanation(
            "The grantee is neither an organization nor a clinician of the consortium.",
            "Check the grantee in the consent's id.",
        ),
        "consent.revoked_already": Explanation(
            "This consent is already revoked.",
            "Nothing to do: it is no longer in force.",
        ),
        "consent.standing_not_covered": Explanation(
            "A standing key can only be part of a consent that permits access to its category.",
            "Remove the key, or add its category to the consent.",
        ),
        "consent.too_many": Explanation(
            "The patient has as many consents in force for this grantee as the policy "
            "consents_in_force_max allows.",
            "Revoke one that is no longer needed.",
        ),
        "consent.unknown": Explanation(
            "No consent has this id.",
            "Check the id, or grant the consent first.",
        ),
        "emergency.beyond_summary": Explanation(
            "Break-glass access covers only the emergency summary, unless the policy "
            "emergency_beyond_summary allows more.",
            "Name no categories.",
        ),
        "emergency.exists": Explanation(
            "An emergency with this id already exists.",
            "Generate a new random id.",
        ),
        "emergency.in_force": Explanation(
            "An emergency can be reviewed only after its end.",
            "Close it, or wait until it ends by itself.",
        ),
        "emergency.not_clinician": Explanation(
            "Only a clinician can open an emergency, and only a clinician of the same "
            "organization can close it.",
            "Have a clinician sign.",
        ),
        "emergency.not_first": Explanation(
            "A transaction opens one emergency, as its first action.",
            "Open each emergency in a transaction of its own.",
        ),
        "emergency.not_open": Explanation(
            "The emergency has already ended.",
            "Nothing to do: it gives no more access.",
        ),
        "emergency.not_reviewer": Explanation(
            "An emergency is reviewed by a privacy officer (an auditor) of the patient's hospital "
            "or of a regulator. If that hospital opened it, an auditor of another one can review "
            "it too.",
            "Have one of them sign.",
        ),
        "emergency.not_treating": Explanation(
            "Only organizations that treat patients open emergencies; the policy treating_roles "
            "says which roles these are.",
            "Ask the patient's hospital, or the patient for consent.",
        ),
        "emergency.open_already": Explanation(
            "The organization already has an emergency in force for this patient.",
            "Use that one.",
        ),
        "emergency.review_overdue": Explanation(
            "The organization owes the review of another organization's emergency, and cannot open "
            "one of its own until the review is done.",
            "Have the privacy officer review it: medlock emergency list --as AUDITOR names it.",
        ),
        "emergency.reviewed_already": Explanation(
            "This emergency is already reviewed.",
            "Read the review.",
        ),
        "emergency.too_many": Explanation(
            "Too many emergencies of the organization are open or wait for their review.",
            "Close those that are over, and ask the patients' hospitals or a regulator to review "
            "them.",
        ),
        "emergency.unknown": Explanation(
            "No emergency has this id.",
            "Check the id.",
        ),
        "erasure.attested_already": Explanation(
            "The member has already attested this erasure.",
            "Nothing to do.",
        ),
        "erasure.exists": Explanation(
            "An erasure with this id already exists.",
            "Generate a new random id.",
        ),
        "erasure.not_approver": Explanation(
            "An erasure is approved by an administrator or auditor of the patient's hospital or "
            "of a regulator.",
            "Have one of them sign.",
        ),
        "erasure.not_erased": Explanation(
            'An erasure can be attested only when its status is "erased".',
            "Wait until it is approved completely.",
        ),
        "erasure.not_pending": Explanation(
            "The erasure is complete, or was refused.",
            "Read its status. After a refusal, request it again when the retention period is over.",
        ),
        "erasure.not_storing": Explanation(
            "An erasure is attested by an administrator or service of a member that runs a node.",
            "Have one of them sign.",
        ),
        "erasure.on_hold": Explanation(
            "A legal hold protects this from erasure.",
            "Wait until the hold is released.",
        ),
        "erasure.retention_unmet": Explanation(
            "The scope has records whose retention period (policy retention_ms) is not over.",
            "Request the erasure again when the retention period is over.",
        ),
        "erasure.too_many_categories": Explanation(
            "Too many categories of this patient were revoked or erased to erase another one "
            "separately.",
            "Erase everything of the patient.",
        ),
        "erasure.unknown": Explanation(
            "No erasure has this id.",
            "Check the id.",
        ),
        "goal.exists": Explanation(
            "A report with this id already exists for this plan.",
            "Generate a new random id.",
        ),
        "hold.exists": Explanation(
            "A legal hold with this id already exists.",
            "Generate a new random id.",
        ),
        "hold.not_permitted": Explanation(
            "Legal holds are placed by an administrator or auditor of the patient's hospital or "
            "of a regulator, and released by the organization that placed them or by a regulator.",
            "Have one of them sign.",
        ),
        "hold.released_already": Explanation(
            "This legal hold is already released.",
            "Nothing to do.",
        ),
        "hold.too_many": Explanation(
            "The patient has the maximum number of legal holds in force.",
            "Release one that is no longer needed.",
        ),
        "hold.unknown": Explanation(
            "No legal hold has this id.",
            "Check the id.",
        ),
        "key.in_use": Explanation(
            "The new key is already a key of this principal or organization.",
            "Generate a new key.",
        ),
        "key.just_replaced": Explanation(
            "An earlier transaction of the same block has ended a signing key of the sender.",
            "Sign again, with a key that is still valid.",
        ),
        "key.leased": Explanation(
            "This principal signs in with the organization's identity provider, and has no lasting "
            "key that could be replaced.",
            "End their sessions at the identity provider: their keys end within five minutes.",
        ),
        "key.not_author": Explanation(
            "Only the author releases a category key: an administrator, clinician or service of "
            "the organization, or patients for self-reports.",
            "Have the author sign.",
        ),
        "key.not_logged": Explanation(
            "The access does not cover this category of this author.",
            "Release only keys that the access names.",
        ),
        "key.not_permitted": Explanation(
            "Keys are replaced by their principal, and those of staff also by an administrator of "
            "the organization. Only an administrator replaces the key of the organization.",
            "Have one of them sign.",
        ),
        "key.overlap_too_long": Explanation(
            "The overlap is longer than the parameter key_overlap_ms_max.",
            "Choose a shorter overlap.",
        ),
        "key.released_already": Explanation(
            "This epoch of the key was already released to this reader.",
            "Use the seal that the state names.",
        ),
        "key.too_many_overlapping": Explanation(
            "The principal has the maximum number of signing keys that are valid at the same time.",
            "Wait until one has ended, or choose an overlap of 0.",
        ),
        "key.unknown_epoch": Explanation(
            "The author has not opened this epoch of the category.",
            "Read the current epoch.",
        ),
        "lease.needs_wallet": Explanation(
            "Only an administrator with a wallet enrols administrators, replaces their keys or "
            "those of a service that signs staff in, and decides who may sign in that way.",
            "Have an administrator sign with their wallet.",
        ),
        "lease.not_delegated": Explanation(
            "No administrator has allowed this service to sign in staff of this kind.",
            "Have an administrator run `medlock gateway allow-sign-in` with this kind.",
        ),
        "lease.not_own_service": Explanation(
            "Only a service of the administrator's organization can sign in its staff.",
            "Name the service of the organization's gateway.",
        ),
        "organization.rekey_too_soon": Explanation(
            "The organization replaced its key less than an hour ago.",
            "Wait until the hour is over.",
        ),
        "owner.foreign": Explanation(
            "Staff can write about patients and their own organization, and patients about "
            "themselves.",
            "Check the owner in the id.",
        ),
        "owner.unknown": Explanation(
            "No registered patient and no organization has this id.",
            "Register the patient first; the same transaction can do both.",
        ),
        "patient.merged_already": Explanation(
            "One of the two is replaced by another patient already.",
            "Name the patient who replaces them.",
        ),
        "patient.not_registrar": Explanation(
            "Patients are registered by clinicians, administrators and services of hospitals and "
            "clinics.",
            "Have one of them sign.",
        ),
        "patient.not_sender": Explanation(
            "Only the patient, or a proxy whom the patient has appointed, can do this.",
            "Have one of them sign.",
        ),
        "patient.other_hospital": Explanation(
            "Only the hospital that registered both patients merges or separates them.",
            "Have its staff sign.",
        ),
        "patient.same": Explanation(
            "A patient cannot be merged with themselves, or separated from themselves.",
            "Name two patients.",
        ),
        "patient.separated_already": Explanation(
            "A hospital has said that these are two people.",
            "To correct that, merge these two directly.",
        ),
        "patient.too_many_links": Explanation(
            "A patient can have links to at most 16 others.",
            "Check whether all of them are right.",
        ),
        "patient.unknown": Explanation(
            "No registered patient has this id.",
            "Check the id, or register the patient first.",
        ),
        "principal.exists": Explanation(
            "A principal with this id already exists.",
            "Generate a new random id.",
        ),
        "principal.id_reserved": Explanation(
            "This id is reserved: it is the owner id of an organization.",
            "Generate a new random id.",
        ),
        "principal.not_administrator": Explanation(
            "Only an administrator can enrol principals, and only in the same organization.",
            "Have an administrator sign.",
        ),
        "principal.unknown": Explanation(
            "No principal has this id.",
            "Check the id, or enrol the principal first.",
        ),
        "proxy.beyond_scope": Explanation(
            "The proxy's appointment does not cover this action, or not all of its categories.",
            "Name only categories that it covers, or have the patient sign.",
        ),
        "proxy.not_appointed": Explanation(
            "The appointment of this proxy is not in force: it has ended, was revoked, has not "
            "begun, or does not exist.",
            "Have the patient appoint the proxy.",
        ),
        "proxy.not_party": Explanation(
            "An appointment can be ended only by the patient or by the proxy.",
            "Have one of them sign.",
        ),
        "proxy.not_patient": Explanation(
            "Only patients can appoint proxies, and only for themselves.",
            "Have the patient sign.",
        ),
        "proxy.self_appointed": Explanation(
            "Patients cannot appoint themselves as proxies.",
            "Appoint somebody else.",
        ),
        "proxy.unknown": Explanation(
            "A proxy must be a patient, somebody's proxy already, or new and then named with keys.",
            "Check the id, or add the keys of the new proxy.",
        ),
        "reader.not_colleague": Explanation(
            "Only the reader's own organization tells the patient the reader's name.",
            "Have somebody of that organization sign.",
        ),
        "record.exists": Explanation(
            "A record with this id already exists.",
            "Amend that record if it is yours, or generate a new random id.",
        ),
        "record.not_author": Explanation(
            "Only the author's organization can amend or retract a record, and only the patient a "
            "self-report.",
            "Ask the author, or add a record of your own.",
        ),
        "record.not_copied": Explanation(
            "A record can be moved only after all of its versions were put again under the new id, "
            "and no other record was moved to that id.",
            "Put every version again under a new id, then move the record.",
        ),
        "record.not_mover": Explanation(
            "Records are moved by administrators, clinicians and services.",
            "Have one of them sign.",
        ),
        "record.not_separated": Explanation(
            "Records move only between two patients whom their hospital has separated.",
            "Have the hospital separate them first.",
        ),
        "record.not_writer": Explanation(
            "Records are written by clinicians, devices, services and patients.",
            "Have one of them sign.",
        ),
        "record.retracted": Explanation(
            "The record was retracted as entered in error, and has no further versions.",
            "Add a new record.",
        ),
        "record.unknown": Explanation(
            "No record has this id.",
            "Check the id, or add the record first.",
        ),
        "record.version_out_of_order": Explanation(
            "A new version must have the number of the current version plus one.",
            "Read the current version, check what changed, and submit again.",
        ),
        "scope.erased": Explanation(
            "This content is erased, or being erased: nothing can be written, granted, released "
            "or read there.",
            "Use another category, unless everything of the patient is erased.",
        ),
        "validity.ended": Explanation(
            "The period is empty, or already over.",
            "Choose a later end.",
        ),
        "validity.retroactive": Explanation(
            "The period begins before the block, and nothing is granted retroactively.",
            "Leave out the start, so that the period begins with the block.",
        ),
    }
)
"""Rules that need the state. A transaction that breaks one is committed with this result."""

REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    dict(
        sorted(
            {
                **_RECORDS_AND_CARE,
                **GOVERNANCE_REJECTIONS,
                **RECOVERY_REJECTIONS,
                **SUPPLY_REJECTIONS,
                **QUALITY_REJECTIONS,
            }.items()
        )
    )
)

INVALID: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "access.foreign_record": Explanation(
            "An access can name records of one patient only, whose id its own id begins with.",
            "Log a separate access for each patient.",
        ),
        "access.unclear_basis": Explanation(
            "An access must cite a consent or an emergency if that is its basis, and nothing "
            "otherwise.",
            "Add or remove the id of the consent or emergency.",
        ),
        "access.unclear_target": Explanation(
            "An access must name either records, or one category and its author.",
            "Name one or the other.",
        ),
        "action.empty_period": Explanation(
            "A period or a range ends before it begins.",
            "Correct its limits.",
        ),
        "action.not_in_order": Explanation(
            "A list that represents a set must have distinct values in ascending order.",
            "Sort the list and remove duplicates.",
        ),
        "address.malformed": Explanation(
            "An address of a node is not HOST:PORT, with a DNS name, an IPv4 address or an IPv6 "
            "address in brackets, and a port from 1 to 65535.",
            "Correct the address, for example node.example.org:7400 or [2001:db8::1]:7400.",
        ),
        "capture.no_parent": Explanation(
            "An event that packs, unpacks, attaches or detaches must name a parent.",
            "Add the parentID.",
        ),
        "capture.not_canonical": Explanation(
            "An amount is not in canonical form: its mantissa ends with 0 although the exponent "
            "is negative.",
            "Remove trailing zeros and increase the exponent.",
        ),
        "capture.too_many_items": Explanation(
            "An event names too many items individually.",
            "Split the event, or name their container.",
        ),
        "capture.unclear_action": Explanation(
            "Transformation events have no action, and all other events must have one.",
            "Add or remove the action.",
        ),
        "capture.unclear_declaration": Explanation(
            "An error declaration must have an id of its own.",
            "Generate a new id for the declaration.",
        ),
        "capture.unclear_item": Explanation(
            "An item is not named in canonical form: packs are 01/GTIN/21/serial, lots "
            "01/GTIN/10/lot, and a stem ends before the last slash.",
            "Use the names that the client library makes.",
        ),
        "capture.unfit_field": Explanation(
            "An event has a field that its kind of event cannot have.",
            "Remove the field, or use another kind of event.",
        ),
        "card.altered": Explanation(
            "A signature of the member card is not valid: the card was changed after it was "
            "signed.",
            "Ask the organization for its card.json again, and compare the fingerprint with them.",
        ),
        "card.not_signed": Explanation(
            "The member card does not have a signature for each of its signing keys.",
            "Use the card.json that medlock init made for the organization.",
        ),
        "card.not_staff": Explanation(
            "The member card names a patient or a proxy.",
            "Name only staff, devices and services; patients are registered later.",
        ),
        "card.too_many_principals": Explanation(
            "The member card names more than eight principals.",
            "Enrol the others after the admission.",
        ),
        "certificate.malformed": Explanation(
            "The transport certificate of a node does not follow the template that all nodes use.",
            "Announce the node with medlock node announce, which makes its certificate.",
        ),
        "certificate.not_self_signed": Explanation(
            "The transport certificate of a node is not signed with the key that it names.",
            "Announce the node with medlock node announce, which makes its certificate.",
        ),
        "codec.malformed": Explanation(
            "The bytes are not MessagePack after a format version.",
            "Encode them with a Medlock client of the same format version.",
        ),
        "codec.not_canonical": Explanation(
            "The value is not in its canonical encoding.",
            "Use the shortest encodings, and no trailing bytes.",
        ),
        "codec.too_large": Explanation(
            "The encoding is longer than the limit for its kind.",
            "Split it, and put large content into an attachment.",
        ),
        "codec.version_unsupported": Explanation(
            "The format version is newer than this release supports.",
            "Upgrade the node, or write the older format.",
        ),
        "codec.wrong_type": Explanation(
            "A field has a wrong type, length or number of elements.",
            "Correct the named field.",
        ),
        "erasure.unclear_scope": Explanation(
            "An erasure covers one category, one record of the patient or, with neither, "
            "everything of the patient.",
            "Name only one of them.",
        ),
        "genesis.no_administrator": Explanation(
            "The member has no administrator.",
            "Use the card.json that medlock init made for the organization.",
        ),
        "genesis.repeated_principal": Explanation(
            "Two principals have the same id.",
            "Generate a new random id for one of them.",
        ),
        "genesis.reserved_principal": Explanation(
            "The id of a principal in genesis is reserved: it is the owner id of an organization.",
            "Generate a new random id for the principal.",
        ),
        "handover.shared": Explanation(
            "Another action names the attachment of a handover.",
            "Give each action an attachment of its own.",
        ),
        "key.invalid_point": Explanation(
            "A signing key is not a canonical Ed25519 key of prime order, or nobody can seal to an "
            "encryption key.",
            "Generate the key with a library for its algorithm, and send its raw public bytes.",
        ),
        "key.nothing_new": Explanation(
            "The rotation has neither a new signing key nor a new encryption key.",
            "Add at least one new key.",
        ),
        "key.unknown_suite": Explanation(
            "An encryption key names an unknown suite.",
            "Use suite 1 (X25519) or 2 (ML-KEM-768 with X25519).",
        ),
        "key.wrong_length": Explanation(
            "The length of an encryption key does not match its suite.",
            "Send the raw public key of that suite.",
        ),
        "organization.unclear_succession": Explanation(
            "A proposal to release a member names a successor or says what is lost, not both.",
            "Give exactly one of them.",
        ),
        "readiness.wrong_signature": Explanation(
            "The readiness of a node is not signed with the key that it names, for this network.",
            "Fetch it from the node again, and submit it unchanged.",
        ),
        "recall.unclear_counts": Explanation(
            "The acknowledgement has more notified patients than identified ones.",
            "Count as notified only patients who are among the identified ones.",
        ),
        "rules.changed": Explanation(
            "Another version of the rules became active while the transaction was checked.",
            "Submit it again.",
        ),
        "rules.unknown_version": Explanation(
            "The chain needs a version of the rules that this release does not have.",
            "Install the release that the consortium agreed on.",
        ),
        "text.unclear": Explanation(
            "A text has invisible characters or spaces at an end, or is not in Unicode's form NFC.",
            "Type it again, without those characters.",
        ),
        "transaction.attachment_too_large": Explanation(
            "An attachment is larger than the parameter attachment_bytes_max.",
            "Split the content.",
        ),
        "transaction.expired": Explanation(
            "The block time has reached valid_until_ms.",
            "Sign again with a later valid_until_ms. The expired transaction can no longer be "
            "committed.",
        ),
        "transaction.missing_attachment": Explanation(
            "An action names an attachment that the transaction does not list.",
            "List every attachment that an action names.",
        ),
        "transaction.repeated": Explanation(
            "The block contains the transaction twice.",
            "Nothing to do: the first copy counts.",
        ),
        "transaction.repeated_approval": Explanation(
            "Two approvals name the same principal.",
            "Keep one approval for each principal.",
        ),
        "transaction.repeated_attachment": Explanation(
            "The transaction lists an attachment twice.",
            "List each attachment once.",
        ),
        "transaction.too_heavy": Explanation(
            "The actions can cause more state writes than the parameter transaction_weight_max "
            "allows.",
            "Split the transaction.",
        ),
        "transaction.too_large": Explanation(
            "The transaction is larger than the parameter transaction_bytes_max.",
            "Split the transaction.",
        ),
        "transaction.too_many_actions": Explanation(
            "The transaction has more actions than the parameter actions_max.",
            "Split the transaction.",
        ),
        "transaction.too_many_attachments": Explanation(
            "The transaction has more attachments than the parameter attachments_max.",
            "Split the transaction.",
        ),
        "transaction.unknown_sender": Explanation(
            "The sender is unknown, or has no valid key at this block.",
            "Check the id, and enrol or register the sender first.",
        ),
        "transaction.unused_attachment": Explanation(
            "The transaction lists an attachment that no action names.",
            "Remove the attachment.",
        ),
        "transaction.valid_too_long": Explanation(
            "valid_until_ms is further ahead of block time than the parameter validity_ms_max "
            "allows.",
            "Sign again with an earlier valid_until_ms.",
        ),
        "transaction.wrong_approval": Explanation(
            "The signature of an approval is not valid for the key that it names.",
            "Co-sign the same sender, nonce and actions, for this network.",
        ),
    }
)
"""What no block holds: malformed, beyond a limit, out of its time, or from a stranger."""
