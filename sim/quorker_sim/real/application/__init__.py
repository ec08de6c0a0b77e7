"""Runs a real `App` in the client processes of a simulated cluster, and judges what its users see.

`calls` draws what is enqueued, with its options. `program` builds the App of one process and runs
its worker, `tasks` and `bodies` are its code, and `actions` uses it as an application or an
operator would. All of them report to the `ledger`, whose `timeline` and `workflows` hold the
oracles. After each recovery, `audit` reads everything back. `workload` connects these parts with
the run.

`api_user` calls any operation that `public_api` finds, with what `arguments` draws from its
signature. `answers` says what each read must return, and `effects` checks each change.

The oracles do not predict replies, as the reference model does. They compare what callers asked
for with what tasks experienced and with what readers are told.
"""
