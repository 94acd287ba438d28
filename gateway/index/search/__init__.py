"""The FHIR search index, stored in the gateway's database (ADR 0044).

`tables` defines a resource's rows, `index` writes them, `conditions` translates criteria to SQL,
`matches` finds a page of matches, and `search` serves requests. Every search statement includes the
reader's permissions. This package knows nothing about the ledger's state or HTTP.
"""
