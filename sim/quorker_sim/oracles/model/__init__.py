"""The reference model is a second, slow and simple job store that checks the real one.

It shares the command records with `quorker_core.jobs`, but no rule, so a mistake must be made twice
to go unnoticed. Only the store can create ids and tokens: the model takes them from the store's
replies and checks that they are new.

* `reference_model` replays each log entry, and compares replies, notices and the final state.
* `commands` computes the expected reply to each command.
* `state` holds the data. The rules are functions of that data, in one module for each subject:
  `lifecycle`, `dispatch`, `leases`, `limits`, `tenants`, `batches`, `control`, `eviction`,
  `maintenance` and `storage_api`.
* `collections` and `recurring` keep their own data.
"""
