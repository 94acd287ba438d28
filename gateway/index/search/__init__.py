"""The FHIR search index, stored in the gateway's database.

`tables` defines a resource's rows, `index` writes them, `conditions` translates criteria to SQL,
`matches` finds a page of matches, and `search` serves requests. Every search statement includes the
reader's permissions. This package knows nothing about the ledger's state or HTTP.

An index in memory would grow with every resource, and would be loaded at every start. The gateway
chooses query plans itself, because database statistics would keep samples of patient data that an
erasure does not reach. Page tokens are encrypted and contain no row ID, because a stamp or an ID
could reveal hidden rows. A client-assigned ID is hashed with its author, so another member cannot
capture references by choosing the same ID.
"""
