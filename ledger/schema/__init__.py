"""Actions, state entries and state tables, with one module per subject.

An action is a tagged record whose tag is its name on the wire ("record.put"). Entries are stored in
tables (`ledger.schema.table`). Indexes are either tables too or follow from key order, so state
proofs cover them. Field types declare their own limits; checks that need the state are in the other
`ledger` packages. The docstrings here are the source of the generated reference.

No field contains clinical content or free text about a patient. Both are stored in encrypted
attachments, which actions reference by the hash of the ciphertext.
"""
